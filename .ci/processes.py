"""Starts programs for the scripts in this directory, calls them, waits for them and stops them."""

import contextlib
import os
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

PATIENCE_S = 120  # how long anything may take
POLL_S = 0.05
ENVIRONMENT = {name: text for name, text in os.environ.items() if not name.startswith("QUORATE_")}


class Wrong(Exception):
    """A program has failed, or something has not happened in time."""


def start(stack: contextlib.ExitStack, log: Path, *command: str | Path) -> None:
    """Runs a program until `stack` closes."""
    with log.open("ab") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=ENVIRONMENT)
    stack.callback(process.wait)
    stack.callback(process.kill)


def call(*command: str | Path) -> str:
    """Returns the output of a program that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=PATIENCE_S, check=False)
    if done.returncode != 0:
        raise Wrong(f"{' '.join(map(str, command))} has failed: {done.stderr.strip()}")
    return done.stdout


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            raise Wrong(f"waited in vain until {what}")
        time.sleep(POLL_S)
