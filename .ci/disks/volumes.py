"""Real file systems on block devices that are as slow as a cloud volume."""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

# These options leave nothing for the kernel to initialise later, which would count as writes.
EXT4 = ["mkfs.ext4", "-qF", "-b4096", "-m0", "-Enodiscard,lazy_itable_init=0,lazy_journal_init=0"]
MKFS = {"ext4": EXT4, "xfs": ["mkfs.xfs", "-qfK", "-ssize=4096"], "ext4-no-journal": [*EXT4, "-O^has_journal"]}

# The unit of /sys/block/*/stat, whatever the device's own sectors are.
SECTOR_BYTES = 512


class Failed(Exception):
    """There is no result."""


def call(*command: object) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise Failed(f"{' '.join(words)}: {(done.stderr or done.stdout).strip()}")
    return done.stdout.strip()


def isolate() -> None:
    """Runs this script again with mounts and a network of its own, so that fixed paths and ports are free."""
    if os.geteuid() != 0:
        raise Failed("only root may mount a loop device")
    if "DISKS_ISOLATED" not in os.environ:
        environment = {name: text for name, text in os.environ.items() if not name.startswith("QUORATE_")}
        command = ["unshare", "--mount", "--net", sys.executable, *sys.argv]
        os.execvpe("unshare", command, environment | {"DISKS_ISOLATED": "1"})
    call("ip", "link", "set", "lo", "up")
    # Loop devices outlast the namespace, so the script must clean up.
    for ending in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
        signal.signal(ending, lambda number, _: sys.exit(128 + number))


def build_device(directory: Path) -> Path:
    """Compiles device.c, and returns the program."""
    program = directory / "device"
    libfuse = call("pkg-config", "--cflags", "--libs", "fuse3").split()
    call("cc", "-O2", Path(__file__).with_name("device.c"), "-o", program, *libfuse)
    return program


@dataclass(frozen=True)
class Volume:
    file_system: str
    size_bytes: int
    latency_ms: float
    bytes_per_second: int


def add_device_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--ms", type=float, default=2, help="the latency of each write of a device [2]")
    add("--mb-per-second", type=int, default=1000, help="the bandwidth of a device [1000]")
    add("--size-mib", type=int, default=3072, help="the size of a device [3072]")


def volume_of(options: argparse.Namespace, file_system: str) -> Volume:
    return Volume(file_system, options.size_mib << 20, options.ms, options.mb_per_second * 1_000_000)


@dataclass(frozen=True)
class Written:
    """What a device has written so far."""

    writes: int
    bytes: int


class Mounted:
    """An empty volume, mounted at `directory` until `stack` ends. Its contents are in memory."""

    def __init__(self, stack: contextlib.ExitStack, device_program: Path, volume: Volume, directory: Path) -> None:
        memory = os.memfd_create("image")
        stack.callback(os.close, memory)
        os.ftruncate(memory, volume.size_bytes)
        image = f"/proc/{os.getpid()}/fd/{memory}"
        call(*MKFS[volume.file_system], image)

        slow_image = directory.with_suffix(".image")
        slow_image.touch()
        call(device_program, image, slow_image, round(1000 * volume.latency_ms), volume.bytes_per_second)
        # The kernel may release the loop device a moment after it was detached.
        stack.callback(call, "umount", "--lazy", slow_image)

        device = Path(call("losetup", "--find", "--show", "--direct-io=on", "--sector-size=4096", slow_image))
        stack.callback(call, "losetup", "--detach", device)
        self.kernel = Path("/sys/block", device.name)
        # A cloud volume has no volatile cache, so it gets no flushes. The setting outlasts the use of the device.
        cache = self.kernel / "queue/write_cache"
        stack.callback(cache.write_text, cache.read_text())
        cache.write_text("write through")

        call("mount", device, directory)
        stack.callback(call, "umount", directory)

    def written(self) -> Written:
        fields = (self.kernel / "stat").read_text().split()
        return Written(writes=int(fields[4]), bytes=SECTOR_BYTES * int(fields[6]))
