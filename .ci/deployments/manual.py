"""The blocks of commands in the manual, and what must hold around them."""

import contextlib
import itertools
import re
import subprocess
import textwrap
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from machines import PATIENCE_S, Machine, eventually, require

REPOSITORY = Path(__file__).resolve().parents[2]
VERSION = re.findall(r'(?m)^version = "(.*)"', (REPOSITORY / "Cargo.toml").read_text())[0]
RELEASED = "0.1.7"
ASKS_FOR_CERTIFICATES = "--clients-have-certificates"
NOT_LET_IN = "with a certificate of its CA"
STEPS = "sudo ssh mv quorate quorate-server kubectl docker"
STEPS_MAX = 200
# Each script runs in a new shell, which lacks the variable that the manual's backup has set.
NEWEST_BACKUP = "backup=$(ls -t backup-*.tar | head -n 1)\n"


def steps(page: str, heading: str, *phrases: str) -> str:
    """A script of the blocks below a heading, which ends at the first that fails.

    Each phrase selects the one block that contains it. Without phrases, all blocks run. A block of settings becomes
    the command that writes them.
    """
    print(f"{time.strftime('%T')} {page}: {heading} {list(phrases)}")
    section = re.split(r"(?m)^##+ ", (REPOSITORY / f"docs/{page}.md").read_text().split(f"# {heading}\n")[1])[0]
    blocks = []
    for language, indented in re.findall(r"(?ms)^ *```(sh|bash|toml)\n(.*?)^ *```", section):
        text = textwrap.dedent(indented)
        blocks.append(f"sudo tee /etc/quorate/main.toml <<'END'\n{text}END\n" if language == "toml" else text)
    require(blocks, f"{page} has no commands below {heading}")

    def select(phrase: str) -> str:
        found = [block for block in blocks if phrase in block]
        require(len(found) == 1, f"{len(found)} blocks below {heading} contain {phrase!r}")
        return found[0]

    return "".join(f"{{\n{block}}} || exit\n" for block in list(map(select, phrases)) or blocks)


def fail_each_step(machine: Machine, script: str, check: Callable[[], None], done_before: str | None = None) -> str:
    """Runs a script with its first step failing, then its second, and at last none. Returns the last output.

    The last run may fail with the words `done_before`, if the script refuses to repeat what an earlier run completed.
    """
    machine.run(
        f"mkdir -p ~/failing; rm -f ~/failing/*; for step in {STEPS}; do ln -s /share/step ~/failing/$step; done"
    )
    for step in itertools.count():
        done = machine.attempt(f"PATH=~/failing:$PATH\n{script}")
        said = f"{script}\n{done.stdout}{done.stderr}"
        if not machine.works("rmdir ~/failing/has-failed"):
            break
        require(step < STEPS_MAX, f"a command differs in each run: extend the pattern in guest/step:\n{said}")
        require(done.returncode != 0, f"this succeeds although step {step + 1} has failed:\n{said}")
        check()
    is_complete = done.returncode == 0 or (done_before is not None and done_before in done.stderr)
    require(step > 0 and is_complete, f"this fails after {step} runs with a failing step:\n{said}")
    check()
    print(f"  each of {step} steps has failed once")
    return done.stdout


def never_empty_or_open(client: Machine, servers: list[str]) -> None:
    """No node lets a stranger in, and none lacks the key `greeting`."""
    ask = f"for node in {' '.join(servers)}; do quorate --servers $node get greeting --timeout 1s 2>&1 & done; wait"
    of_strangers = client.attempt(f"unset QUORATE_TOKEN; {ask}").stdout
    require("hello" not in of_strangers.splitlines(), "a cluster is open")
    require("is absent" not in of_strangers + client.attempt(ask).stdout, "a cluster is empty")


def require_refusal(machine: Machine, script: str, words: str) -> None:
    done = machine.attempt(script)
    said = done.stdout + done.stderr
    require(done.returncode != 0 and words in said, f"this was to fail with {words!r}:\n{script}\n{said}")


def await_status(client: Machine, words: str) -> None:
    eventually(f"status says {words}", lambda: words in client.attempt("quorate status").stdout)


@contextlib.contextmanager
def load(client: Machine, *, may_fail: bool = False) -> Iterator[None]:
    """Counts through a Redis proxy. No call may fail, and each must return the next number."""
    pipe = subprocess.PIPE
    with subprocess.Popen(client.shell("exec /share/load"), stdin=pipe, stdout=pipe, text=True) as process:
        require(process.stdout and process.stdout.readline() == "counting\n", "the load does not start")
        yield
        said = process.communicate(timeout=PATIENCE_S)[0]
    require(may_fail or process.returncode == 0, f"calls have failed: {said}")
    print(f"  {said.splitlines()[-1]}")
