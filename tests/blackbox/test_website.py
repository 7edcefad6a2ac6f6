"""One event of the site benchmark, and tests of the benchmark's own judgements."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from support import TIMEOUT
from website.events import EVENTS
from website.monitor import Verdict
from website.outcome import Outcome
from website.software import require_programs
from website.visitors import Request

BUDGETS = {event.name: event.budget for event in EVENTS}


def test_the_site_works_after_a_switchover_and_has_every_acknowledged_write(tmp_path):
    require_programs()
    # The benchmark needs a process of its own for its mount namespace. Every wait in it has a limit.
    command = [sys.executable, "-m", "website", "switchover", "--out", tmp_path]
    benchmark = subprocess.Popen(command, cwd=Path(__file__).parent)
    try:
        assert benchmark.wait() == 0, "".join(log.read_text() for log in tmp_path.glob("*.log"))
    finally:
        benchmark.terminate()
        benchmark.wait(TIMEOUT)
    [row] = json.loads((tmp_path / "results.json").read_text())
    assert row["acknowledged_writes"] > 0 and row["lost_writes"] == 0, row
    assert row["finished_tasks"] > 0 and not row["defects"], row
    # The old primary restarts as a standby.
    assert row["restarts"]["db"] > 0, row


def counted(*requests):
    outcome = Outcome()
    outcome.count_requests([Request(*each) for each in requests], start=100)
    return outcome


def test_a_second_is_disturbed_by_a_failed_or_slow_request_that_was_sent_in_it():
    outcome = counted((98, 99, "early"), (98.5, 115, "timeout"), (101.2, 102.1), (103, 104.5), (103.5, 103.6, "reset"))
    assert (outcome.requests, outcome.failed, outcome.disturbed) == (4, 2, [0, 3])


@pytest.mark.parametrize(
    ("event", "requests", "is_met"),
    [
        ("rolling-update", [(101, 103)], True),
        ("rolling-update", [(101, 101.1, "reset")], False),
        ("switchover", [(101, 101.3, "status 500"), (101.2, 101.4, "status 500")], True),
        ("switchover", [(101, 101.1, "status 503")], False),
        ("switchover", [(101, 101.1, "status 500"), (101.2, 101.4, "status 500")], False),
        ("switchover", [(101, 103)], False),
        ("switchover+pgbouncer", [(101, 101.1, "status 500")], False),
        ("crash", [(100 + second, 106) for second in range(4)], True),
        ("crash", [(100 + second, 106) for second in range(5)], False),
        ("blackout-5", [(110.9, 113)], True),
        ("blackout-5", [(111, 113)], False),
    ],
)
def test_budgets(event, requests, is_met):
    assert BUDGETS[event].is_met(counted(*requests)) == is_met


def test_a_missing_write_is_lost_only_if_it_was_acknowledged_and_misses_every_budget():
    outcome = Outcome()
    requests = [Request(1, 2, write="stored"), Request(1, 2, write="lost"), Request(1, 2, "reset", "refused")]
    outcome.count_writes(requests, {"stored"}, set())
    assert (outcome.acknowledged_writes, outcome.lost_writes) == (2, 1)
    assert not any(budget.is_met(outcome) for budget in BUDGETS.values())


@pytest.mark.parametrize(
    ("disturbed", "before", "during", "after", "expected"),
    [
        (30, [], ["warning node_lost n1"], [], "right"),
        (30, [], [], [], "missed"),
        (30, ["warning restart_loop web"], ["warning restart_loop web"], [], "missed"),
        (5, [], [], [], "not due"),
        (5, [], [], ["critical no_primary db"], "false alarm"),
    ],
)
def test_check_must_report_a_lasting_disturbance(disturbed, before, during, after, expected):
    outcome = Outcome(disturbed=list(range(disturbed)))
    samples = {-1: before, 3: [], 15: during, 40: after}
    outcome.judge_check([Verdict(time, frozenset(problems)) for time, problems in samples.items()], start=0)
    assert outcome.check == expected


@pytest.mark.long
def test_heavy_load_causes_no_restart_switchover_or_paused_update():
    require_programs()
    subprocess.run([sys.executable, "-m", "website.overload"], cwd=Path(__file__).parent, check=True)
