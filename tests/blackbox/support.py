"""Test support that does not depend on a cluster: prerequisites, waiting, ports and processes."""

import contextlib
import os
import random
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, NoReturn, TypeVar

import pytest

T = TypeVar("T")

REPOSITORY = Path(__file__).resolve().parents[2]
TARGET_DIR = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")).resolve()
BIN_DIR = Path(os.environ.get("MUSTER_BIN_DIR", TARGET_DIR / "debug")).resolve()
NODE_MODULES = Path(os.environ.get("MUSTER_NODE_MODULES", TARGET_DIR / "blackbox/npm/node_modules")).resolve()
# The commits of the releases that these tests run, oldest first.
RELEASES: dict[str, str] = dict(
    line.split()
    for line in subprocess.check_output([REPOSITORY / ".ci/releases", "list", "tested"], text=True).splitlines()
)
LONG = os.environ.get("MUSTER_LONG") == "1"

# Seconds. Only a failing test waits this long.
TIMEOUT = 60.0
# Below the kernel's ephemeral range, so that no outgoing connection takes the port of a stopped node.
PORTS = range(20000, 32000)

_port_reservations: list[socket.socket] = []


def missing(reason: str) -> NoReturn:
    """Skips the test for lack of a prerequisite, or fails it if MUSTER_REQUIRE_ALL=1."""
    if os.environ.get("MUSTER_REQUIRE_ALL") == "1":
        pytest.fail(f"{reason} (MUSTER_REQUIRE_ALL=1 forbids skipping)", pytrace=False)
    pytest.skip(reason)


def require_tool(*names: str) -> str:
    """Returns the path of the first of these programs that is installed."""
    for name in names:
        if path := shutil.which(name):
            return path
    missing(f"{' or '.join(names)} is not installed")


def require_node_module(name: str) -> Path:
    """Returns the directory of an npm package."""
    if not (NODE_MODULES / name).is_dir():
        missing(f"the npm package {name} is not in {NODE_MODULES}: use tests/blackbox/run")
    return NODE_MODULES / name


def binary(name: str, directory: Path = BIN_DIR) -> str:
    """Returns the path of `muster` or `musterctl`."""
    if not (directory / name).is_file():
        pytest.fail(f"{directory / name} does not exist: run 'cargo build', or set MUSTER_BIN_DIR", pytrace=False)
    return str(directory / name)


def newest_release() -> str:
    """Returns the commit of the newest release."""
    return list(RELEASES.values())[-1]


def released_program(name: str) -> Path:
    """Returns a program of the newest release."""
    directory = REPOSITORY / os.environ.get("MUSTER_RELEASED", "/var/tmp/muster-releases")
    path = (directory / newest_release() / name).resolve()
    if not path.exists():
        missing(f"{path} does not exist: run .ci/releases, or set MUSTER_RELEASED")
    return path


def wait_for(condition: Callable[[], T | None], what: str, timeout: float = TIMEOUT, interval: float = 0.0) -> T:
    """Polls until `condition` returns a true value, and returns it.

    A failed assertion or system call means "not yet", and so does a field or element that is still null or absent.
    Most polls start a program, so without `interval` the pause is a fifth of the time waited so far, from 50 to 500 ms.
    """
    begun = time.monotonic()
    while True:
        error = None
        try:
            if value := condition():
                return value
        except (AssertionError, OSError, LookupError, TypeError, StopIteration) as caught:
            error = caught
        waited = time.monotonic() - begun
        if waited > timeout:
            detail = f": {type(error).__name__}: {error}" if error else ""
            raise AssertionError(f"timed out after {timeout:g} s waiting for {what}{detail}") from error
        time.sleep(interval or min(max(waited / 5, 0.05), 0.5))


def free_port() -> int:
    """Returns a loopback port that is free for TCP and UDP, and that no concurrent test run will be given."""
    for port in random.SystemRandom().sample(PORTS, 200):
        reservation = socket.socket(socket.AF_UNIX)
        try:
            reservation.bind(f"\0muster-test-port-{port}")
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(socket.AF_INET, kind) as probe:
                    probe.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
            continue
        _port_reservations.append(reservation)
        return port
    raise OSError(f"no free port in {PORTS}")


def arguments_of(pid: int) -> list[str]:
    """Returns the command line of a process, which is empty once the process has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")[:-1]
    except OSError:
        return []


def _threads(pid: int) -> list[Path]:
    try:
        return list(Path(f"/proc/{pid}/task").iterdir())
    except OSError:
        return []


def _stat(directory: Path) -> list[str]:
    """Returns the fields of `stat` that follow the program name: state, parent, and so on."""
    try:
        return (directory / "stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return []


def is_running(pid: int) -> bool:
    """Tells whether any thread of a process has not exited yet, and may therefore hold its sockets and locks."""
    return any(_stat(thread)[:1] not in ([], ["Z"], ["X"]) for thread in _threads(pid))


def parent_of(pid: int) -> int | None:
    """Returns the parent of a process that still exists."""
    return int(fields[1]) if (fields := _stat(Path(f"/proc/{pid}"))) else None


def process_tree(pid: int) -> list[int]:
    """Returns a process and its descendants, parents first."""
    children: dict[int, list[int]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and (fields := _stat(entry)):
            children.setdefault(int(fields[1]), []).append(int(entry.name))
    tree = [pid]
    for parent in tree:
        tree.extend(children.get(parent, []))
    return tree


def send_signal(pids: Sequence[int], number: signal.Signals) -> None:
    """Signals the processes that still exist."""
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def kill_all(pids: Sequence[int]) -> None:
    """Kills processes and waits until they have exited."""
    send_signal(pids, signal.SIGKILL)
    wait_for(lambda: not any(map(is_running, pids)), f"the processes {pids} to exit", interval=0.01)


@contextlib.contextmanager
def background(command: Sequence[str | Path], log: Path, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a program with its output in `log`, and kills it and its descendants on exit."""
    with log.open("ab") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options)
    try:
        yield process
    finally:
        if process.poll() is None:
            kill_all(process_tree(process.pid))
        process.wait()
