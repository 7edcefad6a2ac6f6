"""The cut-over of docs/how-to/migrate-keepalived.md, from real keepalived daemons to the imported service."""

import contextlib
import itertools
import socket
import statistics
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import pytest

from cluster import run
from hosts import VIRTUAL_IP, Host, Hosts
from support import TIMEOUT, binary, require_tool, wait_for

# A host answers a connection to a closed port with a reset, which shows that the address is reachable.
CLOSED_PORT = 9
PROBE_TIMEOUT = 0.02

CONFIGURATION = """\
global_defs {{
    script_user root
}}
vrrp_script healthy {{
    script "/usr/bin/test ! -e {broken}"
    interval 1
    timeout 10
}}
vrrp_instance WEB {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    advert_int 1
    authentication {{
        auth_type PASS
        auth_pass hunter2
    }}
    virtual_ipaddress {{
        {address}/24
    }}
    track_script {{
        healthy
    }}
    notify_master "/usr/bin/touch {notified}"
    notify_backup "/bin/rm -f {notified}"
}}
"""


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    require_tool("keepalived")
    with Hosts() as started:
        yield started


def holds(host: Host) -> bool:
    with host.namespace.entered(), socket.socket() as probe:
        try:
            probe.bind((VIRTUAL_IP, 0))
        except OSError:
            return False
    return True


def holders(hosts: Hosts) -> list[str]:
    return [host.name for host in hosts.nodes if holds(host)]


class Observer:
    """Records when a client reaches the address, and whether two hosts ever hold it."""

    def __init__(self, hosts: Hosts) -> None:
        self.answers: list[float] = []
        self.conflicts: list[set[str]] = []
        self._hosts = hosts
        self._done = threading.Event()
        self._thread = threading.Thread(target=self._run)

    def __enter__(self) -> Self:
        self._thread.start()
        self.wait_for_answer()
        return self

    def __exit__(self, *exception: object) -> None:
        self._done.set()
        self._thread.join()
        assert not self.conflicts, "two hosts held the address"

    def _run(self) -> None:
        while not self._done.wait(0.005):
            # Hosts are read one after the other, so a holder counts only if it is seen twice.
            if len(both := set(holders(self._hosts)) & set(holders(self._hosts))) > 1:
                self.conflicts.append(both)
            try:
                self._hosts.client.connect(VIRTUAL_IP, CLOSED_PORT, PROBE_TIMEOUT).close()
            except ConnectionRefusedError:
                self.answers.append(time.monotonic())
            except OSError:
                continue

    def wait_for_answer(self) -> None:
        count = len(self.answers) + 1
        wait_for(lambda: len(self.answers) > count, "the client to reach the address")

    def longest_gap(self) -> float:
        return max(later - earlier for earlier, later in itertools.pairwise(self.answers))


class Migration:
    """keepalived on n1 (master) and n2 (backup), and the service file that is imported from their files."""

    def __init__(self, hosts: Hosts, stack: contextlib.ExitStack) -> None:
        self.hosts, self._stack = hosts, stack
        self.broken, self.notified = hosts.dir / "broken", hosts.dir / "notified"
        self.file = hosts.dir / "web.toml"
        for name, priority in (("n1", 200), ("n2", 100)):
            values = {"priority": priority, "address": VIRTUAL_IP, "broken": self.broken, "notified": self.notified}
            self._configuration(name).write_text(CONFIGURATION.format(**values))
        sources = [f"{name}={self._configuration(name)}" for name in ("n1", "n2")]
        self.file.write_text(run(binary("musterctl"), "service", "import", *sources).stdout)
        assert "hunter2" not in self.file.read_text()
        self._daemons = {}

    def _configuration(self, name: str) -> Path:
        return self.hosts.node(name).dir / "keepalived.conf"

    def start_keepalived(self) -> None:
        for name in ("n1", "n2"):
            host = self.hosts.node(name)
            files = ["--use-file", self._configuration(name), "--pid", host.dir / "k.pid", "-r", host.dir / "v.pid"]
            command = ["keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp", *files]
            daemon = host.namespace.background(command, self.hosts.dir / f"keepalived-{name}.log")
            self._daemons[name] = self._stack.enter_context(daemon)
        wait_for(lambda: holders(self.hosts) == ["n1"], "keepalived to elect n1")

    def stop_keepalived(self, name: str) -> None:
        daemon = self._daemons.pop(name)
        daemon.terminate()
        daemon.wait(TIMEOUT)

    def cut_over(self) -> float:
        """Runs the steps of the guide, and returns the longest time for which the address did not answer."""
        self.stop_keepalived("n2")
        with Observer(self.hosts) as observer:
            self.stop_keepalived("n1")
            assert holders(self.hosts) == []
            self.notified.unlink(missing_ok=True)
            self.hosts.run("service", "apply", "-f", self.file, "--detach")
            wait_for(lambda: holders(self.hosts) == ["n1"], "Muster to add the address on the preferred node")
            observer.wait_for_answer()
        wait_for(self.notified.exists, "notify_master to run")
        return observer.longest_gap()

    def remove_service(self) -> None:
        self.hosts.ctl("service", "remove", "web")
        wait_for(lambda: holders(self.hosts) == [], "Muster to release the address")


@pytest.fixture
def migration(hosts: Hosts) -> Iterator[Migration]:
    with contextlib.ExitStack() as stack:
        yield Migration(hosts, stack)


def test_cut_over_then_failover_failback_and_track_script(hosts, migration):
    migration.start_keepalived()
    print(f"the address did not answer for {migration.cut_over():.2f} s")

    with Observer(hosts) as observer:
        hosts.ctl("drain", "n1")
        wait_for(lambda: holders(hosts) == ["n2"], "the address to move to the other keepalived host")
        observer.wait_for_answer()
        hosts.ctl("undrain", "n1")
        wait_for(lambda: holders(hosts) == ["n1"], "the failback")
        wait_for(migration.notified.exists, "notify_master to run")

        migration.broken.touch()
        wait_for(lambda: holders(hosts) == [], "the failing track script to remove the address")
        wait_for(lambda: not migration.notified.exists(), "notify_backup to run")
        migration.broken.unlink()
        wait_for(lambda: holders(hosts), "the address to return")
        observer.wait_for_answer()
    migration.remove_service()


@pytest.mark.long
def test_an_early_apply_leaves_the_address_to_keepalived(hosts, migration):
    migration.start_keepalived()
    migration.stop_keepalived("n2")
    with Observer(hosts) as observer:
        hosts.run("service", "apply", "-f", migration.file, "--detach")
        wait_for(lambda: "another machine has" in hosts.run("service", "explain", "web").stdout, "the conflict")
        assert holders(hosts) == ["n1"]
        migration.stop_keepalived("n1")
        wait_for(lambda: holders(hosts), "Muster to add the address")
        observer.wait_for_answer()
    migration.remove_service()


@pytest.mark.long
def test_repeated_cut_overs_and_rollbacks(migration):
    gaps = []
    for _ in range(5):
        migration.start_keepalived()
        gaps.append(migration.cut_over())
        migration.remove_service()
    print(f"gap: median {statistics.median(gaps):.2f} s, from {min(gaps):.2f} s to {max(gaps):.2f} s")
