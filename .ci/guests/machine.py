"""Emulated machines with Debian's kernel, each of which runs one node. They need no KVM."""

import contextlib
import re
import shutil
import subprocess
from pathlib import Path

from disks.volumes import MKFS, call
from guests.disk import Disk

NODES = 1, 2, 3
SUBNET = "192.168.77"
DISK_BYTES = 320 << 20  # mkfs.xfs refuses under 300 MiB.

# ext4's checksums span several sectors. If a cut tears the journal's commit block, Linux 6.1 says that the transaction
# is corrupt, and refuses to mount. Later kernels accept that block: see jbd2_commit_block_csum_verify_partial.
MKFS_OPTIONS = {"ext4": ["-O^metadata_csum"], "xfs": []}

# Each needs only those before it. ext4 is a part of the kernel.
MODULES = (
    *("virtio", "virtio_ring", "virtio_pci_legacy_dev", "virtio_pci_modern_dev", "virtio_pci", "virtio_blk"),
    *("failover", "net_failover", "virtio_net", "libcrc32c", "xfs"),
)


def fetch_system(directory: Path) -> None:
    """Unpacks the kernel and BusyBox of Debian 12, unless they are there. To install a kernel would change the host."""
    if directory.exists():
        return
    partial = directory.with_suffix(".partial")
    packages = "linux-image-cloud-amd64,busybox-static"
    call("debootstrap", "--download-only", "--variant=minbase", f"--include={packages}", "bookworm", partial / "all")
    for pattern in "linux-image-[0-9]*.deb", "busybox-static*.deb":
        call("dpkg-deb", "--extract", next(partial.rglob(pattern)), partial)
    shutil.rmtree(partial / "all")
    partial.rename(directory)


def build_initramfs(system: Path, server: Path, scratch: Path) -> Path:
    tree = scratch / "tree"
    for name in "bin", "proc", "sys", "dev", "data", "modules":
        (tree / name).mkdir(parents=True)
    shutil.copy(Path(__file__).with_name("init"), tree)
    shutil.copy(system / "bin/busybox", tree / "bin")
    (tree / "bin/sh").symlink_to("busybox")
    shutil.copy(server, tree / "bin")
    for library in re.findall(r"/(\S+) \(", call("ldd", server)):
        (tree / library).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(f"/{library}", tree / library)
    for number, name in enumerate(MODULES):
        shutil.copy(next(system.rglob(f"{name}.ko")), tree / f"modules/{number:02}.ko")
    call("sh", "-ec", 'cd "$0"; find . | bin/busybox cpio -o -H newc >../initramfs', tree)
    return scratch / "initramfs"


def connect_machines() -> None:
    """Joins the machines and this process by a bridge. The process must have a network namespace of its own."""
    call("ip", "link", "add", "bridge0", "up", "type", "bridge")
    call("ip", "address", "add", f"{SUBNET}.100/24", "dev", "bridge0")
    for node in NODES:
        call("ip", "tuntap", "add", f"tap{node}", "mode", "tap")
        call("ip", "link", "set", f"tap{node}", "master", "bridge0", "up")


class Machine:
    """It has no power at first. Whatever is made for it ends with `stack`."""

    def __init__(
        self, stack: contextlib.ExitStack, node: int, fs: str, kernel: Path, initramfs: Path, is_lying: bool
    ) -> None:
        self.stack = stack
        self.address = f"{SUBNET}.{node}:7401"
        self.console = initramfs.with_name(f"console-{node}")
        image = initramfs.with_name(f"disk-{node}")
        call("truncate", f"--size={DISK_BYTES}", image)
        call(*MKFS[fs], *MKFS_OPTIONS[fs], image)
        self.disk = Disk(stack, image, is_lying)
        # The first options save seconds of each boot, and keep a slow one from failing.
        options = "quiet mitigations=off cryptomgr.notests no_timer_check ipv6.disable=1 console=ttyS0 panic=-1"
        self.command = [
            *("qemu-system-x86_64", "-accel", "tcg", "-cpu", "kvm64", "-m", "384"),
            *("-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio"),
            *("-kernel", str(kernel), "-initrd", str(initramfs)),
            *("-append", f"{options} node={node} fs={fs} subnet={SUBNET}"),
            *("-drive", f"file=nbd:unix:{self.disk.address},format=raw,if=virtio,cache=writeback"),
            *("-netdev", f"tap,id=net,ifname=tap{node},script=no,downscript=no"),
            *("-device", f"virtio-net-pci,netdev=net,mac=52:54:00:00:00:0{node},romfile="),
        ]

    def power_on(self) -> None:
        self.disk.power_on()
        with self.console.open("wb") as console:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=console, stderr=console)
        self.stack.callback(self.process.wait)
        self.stack.callback(self.process.kill)

    def said(self) -> str:
        """What the kernel and the node have logged since the last boot."""
        return self.console.read_text(errors="replace")

    def has_failed(self) -> bool:
        return self.process.poll() is not None or "guest:" in self.said()
