"""Measures the longest wait of a Kafka producer in each event, with the example and the manual's client settings.

    tests/blackbox/run test bench_kafka.py -s

The producer sends ten records per second to each of three partitions, and each broker leads one of them.
MUSTER_BENCH_ROUNDS sets the number of times that each failure is repeated.
"""

import functools
import os
import statistics
from collections.abc import Callable

from hosts import Host
from kafka_system import Kafka, running_kafka

ROUNDS = int(os.environ.get("MUSTER_BENCH_ROUNDS", "3"))
CRASH_BUDGET_S = 5
ISOLATION_BUDGET_S = 30
BLACKOUT_S = 5
# The producer refreshes its metadata during this many writes, and so has the chance to return to a failed broker.
WRITES_DURING_FAILURE = 50


def victim(kafka: Kafka, is_controller: bool) -> Host:
    controller = kafka.controller()
    return next(host for host in kafka.members if (host is controller) == is_controller)


def drain(kafka: Kafka) -> None:
    host = kafka.controller()
    kafka.ctl("drain", host.name)
    kafka.wait_for_writes("after the drain")
    kafka.ctl("undrain", host.name)


def crash(kafka: Kafka, is_controller: bool) -> None:
    host = victim(kafka, is_controller)
    host.kill()
    kafka.wait_for_writes("after the crash", WRITES_DURING_FAILURE)
    host.start()


def isolation(kafka: Kafka, is_controller: bool) -> None:
    with kafka.dropping(victim(kafka, is_controller)):
        kafka.wait_for_writes("during the partition", WRITES_DURING_FAILURE)


def blackout(kafka: Kafka) -> None:
    before = kafka.servers()
    kafka.black_out(BLACKOUT_S)
    kafka.hosts.wait_healthy()
    kafka.wait_until_whole("after the blackout")
    assert kafka.servers() == before, "a broker was restarted"


# The name, the event, the number of runs, and the budget in seconds.
EVENTS: list[tuple[str, Callable[[Kafka], None], int, int | None]] = [
    ("Rolling update", Kafka.update, 1, None),
    ("Drain and undrain", drain, 1, None),
    ("Crash of the active controller's host", functools.partial(crash, is_controller=True), ROUNDS, CRASH_BUDGET_S),
    ("Crash of another host", functools.partial(crash, is_controller=False), ROUNDS, CRASH_BUDGET_S),
    (
        "The active controller's host loses only its peers",
        functools.partial(isolation, is_controller=True),
        ROUNDS,
        ISOLATION_BUDGET_S,
    ),
    (
        "Another host loses only its peers",
        functools.partial(isolation, is_controller=False),
        ROUNDS,
        ISOLATION_BUDGET_S,
    ),
    (f"Blackout of {BLACKOUT_S} s, no broker restarted", blackout, ROUNDS, None),
]


def longest_wait_s(kafka: Kafka, event: Callable[[Kafka], None]) -> float:
    """Includes the return of the broker and of its leaderships."""
    kafka.ask("longest-wait")
    event(kafka)
    kafka.wait_until_whole("after the event")
    return float(kafka.ask("longest-wait")["ms"] / 1000)


def test_longest_waits() -> None:
    over_budget = []
    with running_kafka(profile="lan") as kafka:
        kafka.wait_until_whole("after the start")
        print("\n| Event | Longest wait, median | Each run | Budget |\n|---|---|---|---|", flush=True)
        for name, event, runs, budget in EVENTS:
            waits = [longest_wait_s(kafka, event) for _ in range(runs)]
            each = ", ".join(f"{wait:.1f}" for wait in waits)
            limit = f"{budget} s" if budget else "no failed send"
            print(f"| {name} | {statistics.median(waits):.1f} s | {each} | {limit} |", flush=True)
            if budget and max(waits) > budget:
                over_budget.append(name)
        records, failed = kafka.ask("read"), kafka.ask("progress")["failed"]
        print(f"\n{records['acknowledged']} records acknowledged, {records['lost']} lost, {failed} sends failed")
        assert (records["lost"], failed, over_budget) == (0, 0, [])
