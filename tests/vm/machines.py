"""QEMU guests in a network namespace of their own. All state is in files, so another process can take them over.

Guest hN has 10.0.0.N on the cluster network, which tests can cut, and 10.0.1.N on the control network, which carries
commands and the client's writes. The harness has 10.0.0.100 and 10.0.1.100. There is no route to anything else.
"""

import contextlib
import ctypes
import json
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, TypeVar

import support
from image import Image

T = TypeVar("T")

DIRECTORY = Path(os.environ.get("VM_DIR", "/var/tmp/muster-vm")).resolve()
NAMESPACE = DIRECTORY.name
HARNESS_IP = "10.0.0.100"
MEMORY_MIB = int(os.environ.get("VM_MEMORY", "1024"))
SECOND_DISK_BYTES = 4 << 30
# Seconds. Only a failing test waits this long. A guest is ten times slower on a busy machine.
TIMEOUT = float(os.environ.get("VM_TIMEOUT", "300"))
SHELL_PORT = 7000
CLONE_NEWNET = 0x40000000
# With norandmaps, the emulator reuses translated code between processes.
KERNEL_ARGUMENTS = "console=hvc0 mitigations=off norandmaps init_on_alloc=0 cryptomgr.notests no_timer_check"


def wait_for(condition: Callable[[], T | None], what: str, timeout: float = TIMEOUT) -> T:
    """Polls like `support.wait_for`, but less often, because the guests need the CPU."""
    return support.wait_for(condition, what, timeout, interval=1)


def in_parallel(action: Callable[["Guest"], T], guests: Iterable["Guest"]) -> list[T]:
    """Applies a function to all guests at once."""
    with ThreadPoolExecutor() as threads:
        return list(threads.map(action, guests))


def _ip(*commands: str) -> None:
    subprocess.run(["ip", "-netns", NAMESPACE, "-batch", "-"], input="\n".join(commands), text=True, check=True)


def enter_network() -> None:
    """Moves the calling thread, and the threads and processes that it starts later, into the guests' network."""
    path = Path("/run/netns", NAMESPACE)
    if not path.exists():
        subprocess.run(["ip", "netns", "add", NAMESPACE], check=True)
        _ip("link set lo up")
        for n in (0, 1):
            _ip(f"link add br{n} address 52:54:00:00:0{n}:64 up type bridge", f"addr add 10.0.{n}.100/24 dev br{n}")
    with path.open() as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), f"cannot enter {path}")


def remove_network() -> None:
    """Deletes the network namespace."""
    if Path("/run/netns", NAMESPACE).exists():
        subprocess.run(["ip", "netns", "delete", NAMESPACE], check=True)


def process_of(pid_file: Path) -> int | None:
    """Returns the process in a PID file, if it is running and its command line names the file's directory."""
    with contextlib.suppress(OSError, ValueError):
        pid = int(pid_file.read_text())
        if any(str(pid_file.parent) in argument for argument in support.arguments_of(pid)):
            return pid
    return None


class Guest:
    """One virtual machine, with a blank second disk `/dev/vdb`."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.name = f"h{number}"
        self.ip = f"10.0.0.{number}"
        self.control_ip = f"10.0.1.{number}"
        self.dir = DIRECTORY / self.name
        # The kernel's messages and the journal, of all boots.
        self.console = self.dir / "console.log"

    def __repr__(self) -> str:
        return self.name

    def create(self, image: Image) -> None:
        """Creates the disks and the network interfaces."""
        self.dir.mkdir(parents=True)
        self.create_disks(image)
        for n in (0, 1):
            _ip(f"tuntap add {self.name}-{n} mode tap", f"link set {self.name}-{n} master br{n} up")
        _ip(f"neighbour replace {self.control_ip} lladdr {self._mac(1)} dev br1")

    def create_disks(self, image: Image) -> None:
        """Creates the files from which the guest boots."""
        image.write_overlay(self.dir / "root.qcow2")
        (self.dir / "kernel").symlink_to(image.kernel)
        (self.dir / "initramfs").symlink_to(image.initramfs)
        with (self.dir / "second.img").open("wb") as disk:
            disk.truncate(SECOND_DISK_BYTES)

    def _mac(self, network: int) -> str:
        return f"52:54:00:00:{network:02x}:{self.number:02x}"

    def pid(self) -> int | None:
        """Returns the guest's process ID, unless it is powered off."""
        return process_of(self.dir / "pid")

    def power_on(self, wait: bool = True) -> None:
        """Boots the guest, unless it is running."""
        if not self.pid():
            self.start(f"guest={self.number} systemd.hostname={self.name} net.ifnames=0")
        if wait:
            self.wait_booted()

    def start(self, arguments: str) -> None:
        """Starts QEMU with these arguments for the kernel."""
        # cache=unsafe omits only this machine's fsync: a flushed write has left QEMU, and survives `power_off`.
        options = f"""
            -name {self.name} -machine pc -accel tcg -cpu qemu64 -m {MEMORY_MIB} -nodefaults -display none
            -kernel {self.dir}/kernel -initrd {self.dir}/initramfs
            -drive file={self.dir}/root.qcow2,format=qcow2,if=virtio,cache=unsafe
            -drive file={self.dir}/second.img,format=raw,if=virtio,cache=unsafe
            -chardev file,id=console,path={self.console},append=on
            -device virtio-serial-pci,max_ports=1 -device virtconsole,chardev=console
            -device virtio-rng-pci -device i6300esb -action watchdog=reset
            -qmp unix:{self.dir}/qmp,server=on,wait=off -pidfile {self.dir}/pid -daemonize
        """.split()
        for n in (0, 1):
            options += ["-netdev", f"tap,id=n{n},ifname={self.name}-{n},script=no,downscript=no"]
            options += ["-device", f"virtio-net-pci,netdev=n{n},mac={self._mac(n)},romfile="]
        arguments += f" {KERNEL_ARGUMENTS}"
        subprocess.run(["qemu-system-x86_64", *options, "-append", arguments], stdin=subprocess.DEVNULL, check=True)

    def wait_booted(self) -> None:
        """Waits until the guest runs commands."""
        wait_for(lambda: self.run("echo up", timeout=5), f"{self} to boot; see {self.console}")

    def power_off(self) -> None:
        """Cuts the power. The page cache is lost; writes that have reached the virtual disks are not."""
        support.kill_all(support.process_tree(pid) if (pid := self.pid()) else [])

    def pause(self, clock: bool = False) -> None:
        """Stops the guest. With `clock`, its clock stops too, so that it cannot detect the pause."""
        if clock:
            self.qmp("stop")
        elif pid := self.pid():
            os.kill(pid, signal.SIGSTOP)

    def resume(self) -> None:
        """Ends a pause."""
        if pid := self.pid():
            os.kill(pid, signal.SIGCONT)
            self.qmp("cont")

    def cut(self, peer: "Guest | None" = None) -> None:
        """Silently drops the guest's packets on the cluster network: all, or only those from and to `peer`."""
        if peer:
            _ip(*(f"link set {guest.name}-0 type bridge_slave isolated on" for guest in (self, peer)))
        else:
            _ip(f"link set {self.name}-0 nomaster")

    def reconnect(self) -> None:
        """Ends a cut."""
        _ip(f"link set {self.name}-0 master br0", f"link set {self.name}-0 type bridge_slave isolated off")

    def take_image(self) -> None:
        """Keeps the present content of the first disk of a running guest, as a hosting provider does."""
        self.qmp("blockdev-snapshot-sync", {"device": "virtio0", "snapshot-file": str(self.dir / "later.qcow2")})

    def restore_image(self) -> None:
        """Cuts the power, and discards all writes since `take_image`."""
        self.power_off()
        (self.dir / "later.qcow2").unlink()

    def qmp(self, command: str, arguments: dict[str, str] | None = None) -> Any:
        """Runs a command of QEMU's monitor, such as `query-blockstats`, and returns its result."""
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(TIMEOUT)
            connection.connect(str(self.dir / "qmp"))
            requests = [{"execute": "qmp_capabilities"}, {"execute": command, "arguments": arguments or {}, "id": 1}]
            connection.sendall("".join(map(json.dumps, requests)).encode())
            with connection.makefile() as lines:
                return next(message for message in map(json.loads, lines) if "id" in message)["return"]

    def execute(self, script: str, input: str | bytes = b"", timeout: float = TIMEOUT) -> tuple[int, str, str]:
        """Runs a script with `bash -e` as root, also while the guest is cut off. Returns status, stdout and stderr."""
        data = input.encode() if isinstance(input, str) else input
        with socket.create_connection((self.control_ip, SHELL_PORT), timeout) as connection:
            connection.sendall(json.dumps([script, len(data)]).encode() + b"\n" + data)
            with connection.makefile("rb") as response:
                if not (text := response.read()):
                    raise ConnectionError(f"{self} closed the connection")
        status, stdout, stderr = json.loads(text)
        return status, stdout, stderr

    def run(self, script: str, input: str | bytes = b"", timeout: float = TIMEOUT) -> str:
        """Runs a script that must succeed, and returns its standard output."""
        status, stdout, stderr = self.execute(script, input, timeout)
        assert status == 0, f"{self}: '{script}' exited with {status}:\n{stdout}{stderr}"
        return stdout

    def write(self, path: str, content: str | bytes, mode: int = 0o644) -> None:
        """Writes a file and its parent directories. It survives a loss of power."""
        self.run(f"install -D -m {mode:o} /dev/stdin '{path}'; sync '{path}'", content)

    def drbd(self) -> str:
        """Returns the lines of `/proc/drbd` that have the state of a device."""
        return self.run("grep -s ' cs:' /proc/drbd || true", timeout=30).strip()
