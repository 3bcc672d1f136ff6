"""Runs each part in namespaces of its own. When it ends, the kernel ends its processes, mounts and links."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import machines
import on_kubernetes
import on_podman
import on_systemd

PARTS = {"systemd": on_systemd.run, "container": on_podman.run, "kubernetes": on_kubernetes.run}


def main() -> None:
    work, parts = Path(sys.argv[1]), sys.argv[2:] or list(PARTS)
    if not set(parts) <= set(PARTS):
        sys.exit(f"deployments: choose from {', '.join(PARTS)}")
    if os.getpid() == 1:
        return PARTS[parts[0]](machines.Network(work))
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    machines.make_system(work)
    for part in parts:
        apart = ["unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
        try:
            if subprocess.run([*apart, sys.executable, "-Bu", __file__, work, part], check=False).returncode:
                sys.exit(f"deployments: {part} has failed. The files of its machines are in {work}/machines")
        finally:
            machines.remove_groups(work)
        print(f"deployments: {part} has passed", flush=True)


if __name__ == "__main__":
    main()
