"""Measures the write outage of common PostgreSQL drivers and their pools, all at once, with the profile `lan`.

    tests/blackbox/run test bench_pools.py -s

Each event runs twice: with the Raft leader on another host, and on the primary's. The table has the longer outage.
The outage lasts from the last commit on the old primary to the pool's first on the new one, or is a later gap if that
is longer. A `writing` pool inserts ten rows a second. A `waiting` pool has a statement that TCP has acknowledged and
that waits for a lock. The primary is the first host of every list, and the clients get no help from ARP.
"""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import psycopg
import pytest

import pools
from hosts import Hosts
from support import require_tool, wait_for

DRIVERS = (*pools.DRIVERS, "libpq")
LEASE = 1.0
# A pool that has not written again after this many seconds has missed every budget.
WATCH = 17.0
# Seconds for which the pools are still observed after the last one has written again.
SETTLE = 1.5
# The number of statements of each pool before an event.
WARM_UP = 5
# Longer than the delay of an ACK.
ACKNOWLEDGED = 0.3
INSERT = "INSERT INTO ledger SELECT 1 {} RETURNING pg_postmaster_start_time()::text"
STATEMENTS = {"writing": INSERT.format(""), "waiting": INSERT.format("FROM pg_advisory_xact_lock_shared(1)")}


@dataclass(frozen=True)
class Route:
    """A path to the primary. With the documented settings, libpq and psycopg use `libpq_field`."""

    title: str
    field: str
    budget: float
    libpq_field: str | None = None

    def pool(self, driver: str, printed: Any, label: str, sql: str) -> pools.Pool:
        field = self.libpq_field if self.libpq_field and driver in ("psycopg", "libpq") else self.field
        return pools.Pool(self.pool_name(label), printed[field], sql, is_documented=self.libpq_field is not None)

    def pool_name(self, label: str) -> str:
        return f"{self.libpq_field or self.field}/{label}"


LOCAL = Route("local port, defaults", "local_uri", LEASE + 1)
VIP = Route("virtual IP, defaults", "vip_uri", 8)
TUNED_VIP = Route("virtual IP, documented settings", "vip_uri", 15, "vip_connection_string")
REMOTE = Route("other hosts' ports, documented settings", "published_uri", 15, "published_connection_string")
CASES = [*itertools.product((LOCAL, VIP, REMOTE), STATEMENTS), (TUNED_VIP, "waiting")]

Key = tuple[Route, str, str]


@pytest.fixture(scope="module")
def hosts() -> Iterator[Hosts]:
    require_tool("nft")
    with Hosts(4, profile="lan") as started:
        # All clients and servers share the CPUs, so password hashes would delay the reconnections.
        pools.create_database(started, 3, "trust")
        # As behind a router, a connection to a dead host does not fail for lack of an ARP response.
        started.client.ip(
            *(f"neighbor replace {it.ip} lladdr 02:00:00:00:00:{it.number:02x} dev eth0" for it in started.nodes)
        )
        with connect(started, pools.ready(started)) as connection:
            connection.execute("CREATE TABLE ledger (id int)")
        yield started


def connect(hosts: Hosts, printed: Any) -> psycopg.Connection[Any]:
    with hosts.client.entered():
        return psycopg.connect(pools.completed("libpq", printed["connection_string"]), autocommit=True)


@contextlib.contextmanager
def clients(
    hosts: Hosts, printed: Any, cases: Sequence[tuple[Route, str]], statements: dict[str, str]
) -> Iterator[Callable[[], dict[Key, list[pools.Attempt]]]]:
    """Runs a pool of each driver for each case, and yields a function that returns their attempts."""
    started: dict[Key, pools.Client] = {}
    with contextlib.ExitStack() as stack:
        for driver, is_local in itertools.product(DRIVERS, (True, False)):
            own = [(route, label) for route, label in cases if (route is LOCAL) == is_local]
            each = [route.pool(driver, printed, label, statements[label]) for route, label in own]
            namespace = hosts.node("n4").namespace if is_local else hosts.client
            log = hosts.dir / f"{driver}-{'local' if is_local else 'remote'}.log"
            client = stack.enter_context(pools.client(driver, namespace, each, log))
            started |= {(route, label, driver): client for route, label in own}
        yield lambda: {key: client.attempts(key[0].pool_name(key[1])) for key, client in started.items()}


@contextlib.contextmanager
def crash(hosts: Hosts) -> Iterator[None]:
    hosts.node("n1").kill()
    yield
    hosts.node("n1").start()


@contextlib.contextmanager
def partition(hosts: Hosts) -> Iterator[None]:
    """The primary's host loses the other nodes, but not the clients."""
    primary, *others = hosts.nodes
    peers = "{ " + ", ".join(node.ip for node in others) + " }"
    hosts.switch.run(
        "nft",
        "add table bridge cut; add chain bridge cut forward { type filter hook forward priority 0; };"
        f"add rule bridge cut forward iifname {primary.name} ip daddr {peers} drop;"
        f"add rule bridge cut forward oifname {primary.name} ip saddr {peers} drop",
    )
    yield
    hosts.switch.run("nft", "delete table bridge cut")


@contextlib.contextmanager
def switchover(hosts: Hosts) -> Iterator[None]:
    hosts.ctl("service", "switchover", "db", "--to", "n2")
    yield


Event = Callable[[Hosts], contextlib.AbstractContextManager[None]]


def prepare(hosts: Hosts, is_leader: bool) -> Any:
    """Makes n1 the primary, and returns the replication status."""
    hosts.wait_healthy()
    if pools.ready(hosts)["primary"] != "n1":
        hosts.ctl("service", "switchover", "db", "--to", "n1", "--force")
    if (hosts.leader().name == "n1") != is_leader:
        hosts.ctl("raft", "transfer-leader", *(["--to", "n1"] if is_leader else []))
    return pools.ready(hosts)


def outage(attempts: Sequence[pools.Attempt], old: str, begun: float) -> float | None:
    commits = [attempt.time for attempt in attempts if attempt.is_ok and attempt.text != old]
    return max(later - earlier for earlier, later in itertools.pairwise([begun, *commits])) if commits else None


def measure(hosts: Hosts, event: Event, is_leader: bool) -> dict[Key, float | None]:
    printed = prepare(hosts, is_leader)
    with (
        contextlib.closing(connect(hosts, printed)) as holder,
        contextlib.ExitStack() as repair,
        clients(hosts, printed, CASES, STATEMENTS) as attempts,
    ):

        def are_writing() -> bool:
            for (route, label, driver), each in attempts().items():
                assert len(each) >= WARM_UP and each[-1].is_ok, (driver, route.title, label, each[-1:])
            return True

        wait_for(are_writing, "all pools")
        [old] = {each[-1].text for each in attempts().values()}
        holder.execute("SELECT pg_advisory_lock(1)")
        blocked = (len(DRIVERS) * sum(label == "waiting" for _, label in CASES),)
        query = "SELECT count(*) FROM pg_locks WHERE NOT granted AND locktype = 'advisory'"
        wait_for(lambda: holder.execute(query).fetchone() == blocked, "the waiting pools")
        time.sleep(ACKNOWLEDGED)
        repair.enter_context(event(hosts))
        deadline = time.monotonic() + WATCH
        while time.monotonic() < deadline and any(outage(each, old, 0) is None for each in attempts().values()):
            time.sleep(1)
        time.sleep(SETTLE)
        found = attempts()
    begun = max(it.time for key, each in found.items() for it in each if key[1] == "writing" and it.text == old)
    return {key: outage(each, old, begun) for key, each in found.items()}


def test_outages(hosts: Hosts) -> None:
    rows = ["| Event | Path | Pool | Budget | " + " | ".join(DRIVERS) + " |", "|---" * (4 + len(DRIVERS)) + "|"]
    missed = []
    events: list[Event] = [crash, partition, switchover]
    for event in events:
        rounds = [measure(hosts, event, is_leader) for is_leader in (False, True)]
        for route, label in CASES:
            cells = []
            for driver in DRIVERS:
                longest = max(each[route, label, driver] or float("inf") for each in rounds)
                text = f"over {WATCH:g}" if longest == float("inf") else f"{longest:.1f}"
                cells.append(f"**{text}**" if longest > route.budget else text)
                if longest > route.budget:
                    missed.append((event.__name__, route, label, driver))
            rows.append(f"| {event.__name__} | {route.title} | {label} | {route.budget:g} | {' | '.join(cells)} |")
    print("", *rows, f"\n{len(missed)} outages, in bold, exceed their budgets.", sep="\n")
    assert not missed


def test_a_long_query(hosts: Hosts) -> None:
    """Only the two documented settings that the manual calls statement limits may end a query of 60 s."""
    cases = [(route, "long") for route in (LOCAL, VIP, REMOTE)]
    with clients(hosts, pools.ready(hosts), cases, {"long": "SELECT 'done' FROM pg_sleep(60)"}) as attempts:
        wait_for(lambda: all(attempts().values()), "all results", timeout=120, interval=1)
        failed = {(route, driver) for (route, _, driver), each in attempts().items() if each[0].text != "done"}
    assert failed == {(REMOTE, "jdbc"), (REMOTE, "node-postgres")}
    print("\nA query of 60 s succeeds with all defaults, and fails only with socketTimeout and query_timeout.")
