"""Schedules on real agents: each tick is run or recorded once, through leader changes, clock steps and outages."""

import os
import time
from datetime import datetime
from pathlib import Path
from unittest import mock

import pytest

from cluster import Cluster, run, service_file
from support import LONG, TIMEOUT, binary, missing, wait_for

EVERY_OTHER_SECOND = "*/2 * * * * *"
GRACE_PERIOD = 60
KEPT_HISTORY = 100


def create(cluster, name, schedule, extra=""):
    """Creates a job that appends the ID of each run to a file."""
    script = f"echo $MUSTER_RUN >> {cluster.dir / name}.runs"
    cluster.apply(service_file(name, mode="job", script=script, extra=f'schedule = "{schedule}"\n{extra}'))


def seconds(text):
    return datetime.fromisoformat(text).timestamp()


def history(cluster, name, kind=None):
    entries = cluster.ctl("job", "history", name)["history"]
    return [entry[kind] for entry in entries if entry["kind"] == kind] if kind else entries


def wait_for_success(cluster, name, after):
    def has_succeeded():
        return any(
            run["state"] == "succeeded" and seconds(run["tick"]) > after for run in history(cluster, name, "run")
        )

    wait_for(has_succeeded, f"a run of {name}", interval=0.3)


def assert_each_tick_is_settled_once(cluster, name):
    """Stops a job that runs every other second, and compares its history with its ticks and its executions."""
    cluster.ctl("service", "stop", name)
    entries = history(cluster, name)
    runs = [entry["run"] for entry in entries if entry["kind"] == "run"]
    ticks = [int(seconds(run["tick"])) for run in runs]
    for skipped in (entry["skipped"] for entry in entries if entry["kind"] == "skipped"):
        covered = range(int(seconds(skipped["first"])), int(seconds(skipped["last"])) + 1, 2)
        assert len(covered) == skipped["count"]
        ticks.extend(covered)
    executed = [int(line) for line in (cluster.dir / f"{name}.runs").read_text().split()]
    assert executed == sorted(set(executed))
    if len(entries) >= KEPT_HISTORY:
        # A run is listed when it ends, so later ticks may have left the history before it.
        ticks = [tick for tick in ticks if tick > seconds(runs[0]["ended"])]
        executed = [each for each in executed if each >= runs[0]["id"]]
    assert sorted(ticks) == list(range(min(ticks), max(ticks) + 1, 2)), entries
    assert max(ticks) <= time.time()
    assert {run["id"] for run in runs if run["state"] == "succeeded"} <= set(executed) <= {run["id"] for run in runs}
    cluster.ctl("service", "remove", name)


def problems(cluster):
    found = cluster.ctl("status")["cluster"]["problems"]
    return "\n".join(problem["message"] for problem in found if problem["kind"] == "job_schedule")


def test_each_tick_is_settled_once_across_leader_changes(cluster):
    create(cluster, "report", EVERY_OTHER_SECOND)
    for number in range(4 if LONG else 1):
        wait_for_success(cluster, "report", time.time())
        leader = cluster.leader()
        if number % 2:
            leader.kill()
        else:
            leader.kill_agent()
        wait_for(lambda leader=leader: cluster.leader() != leader, "another leader")
        leader.start()
        cluster.wait_healthy()
    wait_for_success(cluster, "report", time.time())
    assert_each_tick_is_settled_once(cluster, "report")


class Clocks:
    """Restarts the agents under libfaketime. Their guards and tasks keep the real clock."""

    def __init__(self, cluster):
        libraries = list(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
        if not libraries:
            missing("libfaketime is not installed")
        self.cluster = cluster
        for node in cluster.nodes:
            self.set([node], "+0")
            node.kill_agent()
            settings = {
                "LD_PRELOAD": str(libraries[0]),
                "FAKETIME_TIMESTAMP_FILE": str(node.dir / "clock"),
                "FAKETIME_CACHE_DURATION": "1",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            }
            with mock.patch.dict(os.environ, settings):
                node.start(wait=False)
        cluster.wait_healthy()

    def set(self, nodes, offset):
        for node in nodes:
            (node.dir / "clock.new").write_text(offset)
            (node.dir / "clock.new").replace(node.dir / "clock")

    def wait_until_reported(self, node, direction):
        def is_reported():
            found = self.cluster.ctl("status")["cluster"]["problems"]
            return any(f"clock of {node.name}" in each["message"] and direction in each["message"] for each in found)

        wait_for(is_reported, f"the clock of {node.name} to be reported")


def test_the_clock_of_the_leader_does_not_decide(cluster):
    clocks = Clocks(cluster)
    create(cluster, "steady", EVERY_OTHER_SECOND)
    leader = cluster.leader()
    for offset, direction in [("+20d", "ahead of"), ("-3h", "behind")]:
        clocks.set([leader], offset)
        clocks.wait_until_reported(leader, direction)
        wait_for_success(cluster, "steady", time.time())
    clocks.set([leader], "+0")
    assert_each_tick_is_settled_once(cluster, "steady")


@pytest.mark.long
def test_clocks_that_stop_a_schedule_are_reported():
    with Cluster() as cluster:
        clocks = Clocks(cluster)
        create(cluster, "report", EVERY_OTHER_SECOND)

        # The majority is wrong, and the leader follows it although its own clock does not step.
        followers = [node for node in cluster.nodes if node != cluster.leader()]
        clocks.set(followers, "+2h")
        wait_for_success(cluster, "report", time.time() + 3600)
        clocks.set(followers, "+0")
        wait_for(lambda: "musterctl job rewind report" in problems(cluster), "the cursor to be reported")
        cluster.ctl("job", "rewind", "report")
        rewound = time.time()
        wait_for(lambda: rewound < seconds(history(cluster, "report", "run")[-1]["tick"]) < time.time(), "a run")
        wait_for(lambda: not problems(cluster), "the problem to end")

        # One voter is down and one is behind, so no majority has passed the next tick.
        down, behind = [node for node in cluster.nodes if node != cluster.leader()]
        down.kill()
        clocks.set([behind], "-3h")
        wait_for(lambda: "reachable voters disagree" in problems(cluster), "the disagreement to be reported")
        assert "reachable voters differ" in cluster.run("--yes", "job", "rewind", "report", check=False).stderr
        clocks.set([behind], "+0")
        wait_for(lambda: not problems(cluster), "the problem to end")


@pytest.mark.long
def test_ticks_during_a_loss_of_quorum_follow_the_policy():
    with Cluster() as cluster:
        # Three ticks in one minute, which recur only after an hour.
        first = int(time.time()) + 25
        first += 3 if first % 60 > 57 else 0
        ticks = [first, first + 1, first + 2]
        for policy in ("last", "skip", "all"):
            create(cluster, policy, f"{first % 60}-{first % 60 + 2} {first // 60 % 60} * * * *", f'missed = "{policy}"')
        for node in cluster.nodes[1:]:
            node.kill()
        assert time.time() < first, "the machine is too slow to set up the outage"
        wait_for(lambda: time.time() > ticks[-1] + GRACE_PERIOD + 1, "the grace period", 2 * TIMEOUT)
        for node in cluster.nodes[1:]:
            node.start()

        def outcome(name):
            runs = [seconds(run["tick"]) for run in history(cluster, name, "run") if run["state"] == "succeeded"]
            return runs, [(each["reason"], each["count"]) for each in history(cluster, name, "skipped")]

        expected = {"last": (ticks[2:], [("missed", 2)]), "skip": ([], [("missed", 3)]), "all": (ticks, [])}
        wait_for(lambda: all(history(cluster, name) for name in expected), "the missed ticks to be settled")
        wait_for(lambda: all(job["state"] == "idle" for job in cluster.ctl("job", "list")["jobs"]), "the runs to end")
        assert {name: outcome(name) for name in expected} == expected


@pytest.mark.long
def test_ticks_since_a_backup_are_unknown_and_not_repeated():
    with Cluster(nodes=1) as cluster:
        [node] = cluster.nodes
        key, recipients, backup = (cluster.dir / name for name in ("backup.key", "backup.pub", "backup.age"))
        recipients.write_text(run(binary("musterctl"), "snapshot", "keygen", key).stdout)
        create(cluster, "report", EVERY_OTHER_SECOND, 'missed = "all"')
        wait_for_success(cluster, "report", 0)
        cluster.run("snapshot", "save", backup, "--recipients-file", recipients)
        saved = time.time()
        wait_for_success(cluster, "report", saved + 4)
        node.kill()

        recover = ["recover", "--config", node.config, "--from", backup, "--key", key, "--confirm", cluster.name]
        node.run(binary("muster"), *recover)
        node.start()
        cluster.ctl("recover", "finish", node=node)
        # The recovered cluster has a new CA.
        cluster.context = cluster.dir / "recovered.toml"
        cluster.run("user", "create", "operator", "--role", "admin", "--out", cluster.context, node=node)
        wait_for_success(cluster, "report", time.time())

        [unknown] = history(cluster, "report", "unknown")
        assert seconds(unknown["from"]) <= saved < saved + 4 < seconds(unknown["to"])
        assert not [
            run for run in history(cluster, "report", "run") if saved < seconds(run["tick"]) <= seconds(unknown["to"])
        ]
        executed = [int(line) for line in (cluster.dir / "report.runs").read_text().split()]
        assert executed == sorted(set(executed))
