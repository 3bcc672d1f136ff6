"""Machines in namespaces. Their root is an account without rights on the host."""

import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

ROOT_ID = 200_000
PATIENCE_S = 300
PATH = "/usr/sbin:/usr/bin:/sbin:/bin:/share/tools/bin"
PACKAGES = (
    "systemd systemd-sysv dbus sudo openssh-server iproute2 iptables conntrack procps curl python3 openssl binutils "
    "redis-tools podman runc catatonit containerd containernetworking-plugins"
)
CGROUPS = Path("/sys/fs/cgroup")


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise AssertionError(otherwise)


def eventually(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not holds():
        require(time.monotonic() < deadline, f"waited in vain: {what}")
        time.sleep(0.5)


def host(script: str, directory: Path | None = None) -> None:
    subprocess.run(["bash", "-ec", script], cwd=directory, stdout=subprocess.DEVNULL, check=True)


def make_system(work: Path) -> None:
    """Installs Debian once, with an account `admin` that may use sudo, and ssh to each copy."""
    if (work / "system").exists():
        return
    host(
        f"""rm -rf new; unshare --mount debootstrap --variant=minbase bookworm new; cp /etc/hosts new/etc
        unshare -mpf --mount-proc=new/proc chroot new bash -ec '
            printf "#!/bin/sh\\nexit 101\\n" | install /dev/stdin /usr/sbin/policy-rc.d
            DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends {PACKAGES}
            apt-get clean; useradd -m -s /bin/bash admin; echo "admin ALL=(ALL) NOPASSWD: ALL" >/etc/sudoers.d/admin
            su - admin -c "ssh-keygen -qt ed25519 -N \\"\\" -f ~/.ssh/id_ed25519; cp .ssh/*.pub .ssh/authorized_keys"
            echo "* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" >/etc/ssh/ssh_known_hosts
            rm -f /usr/sbin/policy-rc.d /etc/systemd/system/*.wants/{{apt,containerd,podman,cni,e2scrub,fstrim}}*
            : >/etc/resolv.conf; ln -s podman /usr/bin/docker'""",
        work,
    )
    for path in [work / "new", *(work / "new").rglob("*")]:
        found = path.lstat()
        if found.st_uid < ROOT_ID:
            os.lchown(path, found.st_uid + ROOT_ID, found.st_gid + ROOT_ID)
            if not path.is_symlink():
                path.chmod(found.st_mode)  # A change of the owner clears the setuid bit.
    (work / "new").rename(work / "system")


def groups_of(process: str) -> dict[str, Path]:
    """The cgroups of a process by their hierarchies. With only version 2, the one hierarchy has no name."""
    lines = [line.split(":", 2) for line in Path(f"/proc/{process}/cgroup").read_text().splitlines()]
    unified = "" if (CGROUPS / "cgroup.procs").exists() else "unified"
    paths = {kind.removeprefix("name=") or unified: path for _, kind, path in lines}
    return {kind: CGROUPS / kind / path.lstrip("/") for kind, path in paths.items() if (CGROUPS / kind).exists()}


def new_groups(work: Path, name: str) -> dict[str, Path]:
    # In version 2, a group with processes cannot pass its controllers on.
    name = f"quorate-{work.stat().st_ino}-{name}"
    return {kind: (own if kind else CGROUPS) / name for kind, own in groups_of("self").items()}


def remove_groups(work: Path) -> None:
    def remove() -> bool:
        tops = [top for its in new_groups(work, "*").values() for top in its.parent.glob(its.name)]
        groups = [group for top in tops for group, _, _ in os.walk(top, topdown=False)]
        return not groups or subprocess.run(["rmdir", *groups], capture_output=True, check=False).returncode == 0

    eventually("the machines end", remove)


def within(groups: dict[str, Path]) -> list[str]:
    """The start of a command line that runs in these cgroups."""
    return ["sh", "-c", "".join(f"echo 0 >'{its}/cgroup.procs'; " for its in groups.values()) + 'exec "$@"', "-"]


class Network:
    """One switch, and the user namespace of its machines. The caller has its own mounts and links."""

    def __init__(self, work: Path) -> None:
        shutil.rmtree(work / "machines", ignore_errors=True)
        # The machines' root may not enter the directories above this one.
        host("mkdir machines; mount --bind . /mnt; ip link add switch up type bridge", work)
        self.work = Path("/mnt")
        self.users = subprocess.Popen(["unshare", "--user", "sleep", "infinity"])
        process = Path(f"/proc/{self.users.pid}")
        eventually("a user namespace", lambda: not (process / "uid_map").read_text())
        for file in "uid_map", "gid_map":
            (process / file).write_text(f"0 {ROOT_ID} 65536")


class Machine:
    """A machine with systemd. Commands run as `user`, in a shell that has read `profile`."""

    def __init__(self, network: Network, name: str, address: str, user: str = "admin") -> None:
        self.name, self.address, self.user, self.profile = name, address, user, ""
        self.root = network.work / "machines" / name
        host(
            f"""install -d -o {ROOT_ID} -g {ROOT_ID} {self.root}
            cp -al usr {self.root}; cp -a $(ls | grep -vx usr) {self.root}""",
            network.work / "system",
        )
        groups = new_groups(network.work, name)
        for kind, group in groups.items():
            group.mkdir()
            for file in ["cpuset.cpus", "cpuset.mems"] if kind == "cpuset" else []:
                (group / file).write_text((group.parent / file).read_text())
            host(f"chown -R {ROOT_ID}:{ROOT_ID} .", group)
        boot = ["nsenter", f"-t{network.users.pid}", "-U", "unshare", "-mnpuiCf", "/mnt/share/boot", name, *groups]
        parent = subprocess.Popen(within(groups) + boot, env={"PATH": PATH, "container": "other"}).pid
        find = ["pgrep", "--parent", str(parent), "systemd"]
        eventually(f"{name} boots", lambda: subprocess.run(find, capture_output=True, check=False).stdout)
        self.init = subprocess.check_output(find, text=True).strip()
        host(f"ip link add {name} master switch up type veth peer name eth0 netns {self.init}")
        eventually(f"{name} is up", lambda: self.works("systemctl is-active multi-user.target"))
        self.run(f"sudo ip address add {address}/14 dev eth0; sudo ip link set eth0 up")

    def shell(self, script: str) -> list[str]:
        enter = ["nsenter", f"-t{self.init}", "-U", "-m", "-n", "-p", "-u", "-i", "-C"]
        login = ["setpriv", f"--reuid={self.user}", f"--regid={self.user}", "--init-groups", "--reset-env"]
        script = f"cd; PATH={PATH}\n{self.profile}\n{script}"
        return [*within(groups_of(self.init)), *enter, *login, "bash", "-c", script]

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs commands as a terminal would: one that fails does not end them."""
        command = self.shell(script)
        return subprocess.run(command, input="", capture_output=True, text=True, timeout=3 * PATIENCE_S, check=False)

    def works(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def paste(self, script: str) -> str:
        """Runs commands whose last must succeed, and returns their output."""
        done = self.attempt(script)
        require(done.returncode == 0, f"{self.name}: code {done.returncode} of\n{script}\n{done.stdout}{done.stderr}")
        return done.stdout.strip()

    def run(self, script: str) -> str:
        """Runs commands that must all succeed."""
        return self.paste(f"set -e -o pipefail\n{script}")
