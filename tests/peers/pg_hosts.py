"""The hosts of the PostgreSQL benchmark: three for the database, and one for the application."""

import os
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from lab import NETWORK, Failed, Lab, now, run, wait

APPLICATION = 4
CLEAN_ENVIRONMENT = "env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8"


class Hosts(Lab):
    """A lab with an address on its bridge, with the application's host, and with hosts that can be frozen."""

    def connect(self) -> None:
        # Without an address of its own, a bridge changes its MAC address when a port is replaced.
        run("ip", "-n", self.switch, "link", "set", "br0", "address", "02:00:00:00:00:64")
        run("ip", "-n", self.switch, "addr", "add", f"{NETWORK}100/24", "dev", "br0")
        self.cable(APPLICATION)

    def clean(self) -> None:
        run("ip", "netns", "del", self.namespace(APPLICATION), check=False)
        super().clean()

    def shell(self, host: int, script: str, timeout_s: int = 600) -> str:
        """Runs commands on a host as root, up to the first that fails, and returns their output."""
        top = self.power[host].pid
        first = wait(f"host {host} to boot", lambda: next(descendants(top), None))
        enter = ["nsenter", "--target", str(first), "--mount", "--uts", "--ipc", "--net", "--pid"]
        # A pipe would stay open in the daemons that the commands start.
        with open(Path(self.dir, "log", f"h{host}-commands"), "a+") as log:
            log.write(f"$ {script}\n")
            log.flush()
            start = log.tell()
            command = ["timeout", str(timeout_s), *enter, *CLEAN_ENVIRONMENT.split(), "bash", "-ec", script]
            status = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log).returncode
            log.seek(start)
            output = log.read()
        if status:
            raise Failed(f"on host {host}, status {status}: {script}\n{output}")
        return output

    def cable(self, host: int) -> None:
        """A host keeps its MAC address across a crash, so the ARP caches of the others remain valid."""
        super().cable(host)
        run("ip", "-n", self.namespace(host), "link", "set", "eth0", "address", f"02:00:00:00:00:{host:02x}")

    def cgroup(self, host: int) -> Path | None:
        """The directory of a host's cgroup, or None if there is no cgroup v2 hierarchy."""
        own = own_cgroup()
        return own / self.namespace(host) if own else None

    def enter_cgroup(self, host: int) -> str:
        """Creates the host's cgroup, and returns the command that moves a shell into it."""
        group = self.cgroup(host)
        if not group:
            raise Failed("no cgroup v2 hierarchy is mounted")
        group.mkdir(exist_ok=True)
        return f"echo 0 > {shlex.quote(str(group / 'cgroup.procs'))}"

    def off(self, host: int) -> None:
        """Also removes the host's cgroups, as a power cut does."""
        super().off(host)
        group = self.cgroup(host)
        if group and group.exists():
            wait(f"{group} to be empty", lambda: "populated 0" in (group / "cgroup.events").read_text())
            for directory, _, _ in os.walk(group, topdown=False):
                os.rmdir(directory)

    def kill(self, matches: Callable[[list[str]], bool]) -> None:
        """Kills the processes of all hosts whose command lines match."""
        victims = []
        for pid in (pid for top in self.power.values() for pid in descendants(top.pid)):
            with suppress(FileNotFoundError, ProcessLookupError):
                if matches(Path(f"/proc/{pid}/cmdline").read_text(errors="replace").split("\0")):
                    victims.append(pid)
        if len(victims) < len(self.power.keys() - {APPLICATION}):
            raise Failed(f"only {len(victims)} processes to kill were found")
        for pid in victims:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def freeze(self, host: int, frozen: bool = True) -> int:
        """Stops or continues every process of a host, and returns the time."""
        at = now()
        for pid in descendants(self.power[host].pid):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP if frozen else signal.SIGCONT)
        return at


def own_cgroup() -> Path | None:
    """The directory of this process in the cgroup v2 hierarchy, if that is mounted."""
    mounts = [line.split() for line in Path("/proc/self/mounts").read_text().splitlines()]
    points = [fields[1] for fields in mounts if fields[2] == "cgroup2"]
    paths = [line[4:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::/")]
    return Path(points[0], paths[0]) if points and paths else None


def can_create_cgroups() -> bool:
    """Whether hosts can have cgroups. A guard without them kills its tasks instead of suspending them."""
    group = own_cgroup()
    return group is not None and os.access(group, os.W_OK)


def descendants(root: int) -> Iterator[int]:
    """Yields each process before it reads its children, so that a process that the caller stops cannot add any."""
    children: list[str] = []
    with suppress(FileNotFoundError, ProcessLookupError):
        for task in os.listdir(f"/proc/{root}/task"):
            with suppress(FileNotFoundError, ProcessLookupError):
                children += Path(f"/proc/{root}/task/{task}/children").read_text().split()
    for child in map(int, children):
        yield child
        yield from descendants(child)
