"""The attempts of a job on their host: results, time limits, restarts of the agent and the guard, and logs."""

import json
import os
import random
import re
import signal
import socket
import time
from pathlib import Path
from typing import Any

import pytest

from cluster import Cluster, Node, environment
from support import TIMEOUT, background, missing, process_tree, send_signal, wait_for

# `mark` records a step and its node, and `until_exists` waits for the test.
PRELUDE = (
    'mark() { echo "$1 $MUSTER_NODE" >> "$D/marks"; }; until_exists() { until [ -e "$D/$1" ]; do sleep 0.05; done; }; '
)


def task(name: str, script: str, keys: str = "", exec_keys: str = "") -> str:
    command = json.dumps(["/bin/sh", "-c", PRELUDE + script])
    return (
        f'[[service.task]]\nname = "{name}"\n{keys}\n'
        f'[service.task.exec]\ncommand = {command}\nenv.D = "@D@"\n{exec_keys}\n'
    )


class Job:
    """A job with a directory of its own, which its tasks know as `$D`."""

    def __init__(self, cluster: Cluster, name: str, *tasks: str, keys: str = "") -> None:
        self.cluster, self.name, self.dir = cluster, name, cluster.dir / f"job-{name}"
        self.dir.mkdir()
        (self.dir / "marks").touch()
        text = f'[[service]]\nname = "{name}"\nmode = "job"\n{keys}\n{"".join(tasks)}'
        cluster.apply(text.replace("@D@", str(self.dir)))

    def start(self) -> int:
        return int(self.cluster.ctl("job", "run", self.name)["id"])

    def finished(self) -> list[Any]:
        history = self.cluster.ctl("job", "history", self.name)["history"]
        return sorted(
            (entry["run"] for entry in history if entry["kind"] == "run" and entry["run"]["ended"]),
            key=lambda run: run["id"],
        )

    def result(self, number: int) -> Any:
        return wait_for(lambda: next((run for run in self.finished() if run["id"] == number), None), "the run's end")

    def run(self) -> Any:
        return self.result(self.start())

    def marks(self) -> list[str]:
        return [line.split()[0] for line in (self.dir / "marks").read_text().splitlines()]

    def reached(self, mark: str) -> Node:
        """Waits for a mark, and returns the node that has made it last."""
        wait_for(lambda: mark in self.marks(), f"the mark {mark}")
        nodes = dict(line.split() for line in (self.dir / "marks").read_text().splitlines())
        return self.cluster.node(nodes[mark])

    def release(self, name: str = "go") -> None:
        (self.dir / name).touch()

    def logs(self, number: int, *options: str) -> list[str]:
        return [line["line"] for line in self.cluster.ctl_lines("job", "logs", self.name, str(number), *options)]


def outcome(run: Any) -> tuple[str, int | None]:
    return run["state"], run["exit_code"]


def guard_tasks(node: Node, job: Job) -> list[Any]:
    """Returns the guard's entries for a job, as an observer sees them."""
    hello = {"lowest": 5, "highest": 5, "role": "observer", "events": False}
    request = json.dumps({"id": 1, "request": {"hello": hello}}).encode()
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(node.socket.parent / "guard.sock"))
        connection.sendall(len(request).to_bytes(4, "big") + request)
        with connection.makefile("rb") as stream:
            frame = json.loads(stream.read(int.from_bytes(stream.read(4), "big")))
    return [entry for entry in frame["reply"]["outcome"]["done"]["welcome"]["tasks"] if job.name in str(entry["slot"])]


def wait_for_exits(node: Node, job: Job) -> None:
    wait_for(lambda: all("exited" in entry["state"] for entry in guard_tasks(node, job)), "the tasks to exit")


def test_tasks_run_once_in_order_and_know_their_run(cluster: Cluster) -> None:
    show = 'mark "$MUSTER_RUN/$MUSTER_RUN_ATTEMPT/${MUSTER_RUN_SCHEDULED-none}"; [ $MUSTER_RUN_ATTEMPT = 2 ]'
    job = Job(cluster, "plain", task("first", "mark first"), task("second", show), keys="attempts = 2")
    run = job.run()
    assert [outcome(attempt)[0] for attempt in run["attempts"]] == ["failed", "succeeded"]
    assert job.marks() == ["first", f"{run['id']}/1/none", "first", f"{run['id']}/2/none"]
    wait_for(lambda: not any(guard_tasks(node, job) for node in cluster.nodes), "the guards to drop their entries")


def test_the_first_failure_decides_and_stops_the_other_tasks(cluster: Cluster) -> None:
    slow = task("slow", "trap 'mark stopped; exit 9' TERM; touch $D/up; until_exists never")
    job = Job(cluster, "failing", slow, task("bad", "until_exists up; exit 7", "after = []"), task("last", "mark last"))
    run = job.run()
    assert (outcome(run), run["message"]) == (("failed", 7), "task bad exited with status 7")
    assert job.marks() == ["stopped"]


def test_a_signal_and_a_failed_start_are_failures(cluster: Cluster) -> None:
    assert outcome(Job(cluster, "killed", task("main", "kill -9 $$")).run()) == ("failed", 137)
    run = Job(cluster, "nobody", task("main", "true", exec_keys='user = "no-such-user"')).run()
    assert outcome(run) == ("failed", None)
    assert "task main could not be started: user no-such-user does not exist" in run["message"]


def test_a_cancelled_run_is_not_a_success_when_its_task_exits_cleanly(cluster: Cluster) -> None:
    job = Job(cluster, "cancelled", task("main", "trap 'mark stopped; exit 0' TERM; mark up; until_exists never"))
    number = job.start()
    job.reached("up")
    cluster.ctl("job", "cancel", job.name)
    assert (job.result(number)["state"], job.marks()) == ("cancelled", ["up", "stopped"])


def test_the_timeout_covers_a_task_that_waits_for_a_path(cluster: Cluster) -> None:
    waiting = task("second", "mark second", 'requires_path = "@D@/never"')
    job = Job(cluster, "waiting", task("first", "true"), waiting, keys='timeout = "1s"')
    assert (job.run()["state"], job.marks()) == ("timed_out", [])


def test_secrets_files_and_mounts(cluster: Cluster) -> None:
    if os.geteuid() != 0:
        missing("mounts need root")
    cluster.run("secret", "create", "job-token", input="s3cret")
    mounts = 'mounts = [{ path = "@D@/scratch", type = "tmpfs" }]'
    script = 'echo "$TOKEN-$(cat $MUSTER_FILES/note)" > $D/scratch/result'
    writer = task("write", script, mounts, 'env.TOKEN = { secret = "job-token" }')
    writer += '[[service.task.files]]\npath = "note"\ncontent = "text"\n'
    job = Job(cluster, "equipped", writer, task("read", 'mark "$(cat $D/scratch/result)"', mounts))
    (job.dir / "scratch").mkdir(exist_ok=True)
    assert [job.run()["state"] for _ in range(2)] == ["succeeded"] * 2
    assert job.marks() == ["s3cret-text"] * 2
    assert not (job.dir / "scratch/result").exists()


def test_a_restarted_agent_repeats_nothing_and_loses_no_status(cluster: Cluster) -> None:
    """The agent is away while a task runs, while it exits, and between the run's end and the commit of its report."""
    first = task("first", "mark first; until_exists go")
    job = Job(cluster, "restarted", first, task("second", "mark second; until_exists end; exit 7"))
    number = job.start()
    node = job.reached("first")
    # The leases then outlast the loss of the quorum below.
    cluster.ctl("cluster", "pause", "--for", "10m")
    node.kill_agent()
    job.release()
    wait_for_exits(node, job)
    guard = node.guard_pid()
    assert guard
    send_signal([guard], signal.SIGHUP)
    wait_for(lambda: "continuing as version" in (node.data_dir / "logs/guard.log").read_text(), "the hand-over")
    node.start()
    job.reached("second")

    others = [pid for other in cluster.nodes if other is not node and (pid := other.agent_pid())]
    send_signal(others, signal.SIGSTOP)
    try:
        job.release("end")
        wait_for(lambda: "task second exited with status 7" in node.log.read_text(), "the report to be queued")
        node.kill_agent()
    finally:
        send_signal(others, signal.SIGCONT)
    node.start()
    assert (outcome(job.result(number)), job.marks()) == (("failed", 7), ["first", "second"])
    cluster.ctl("cluster", "resume")
    cluster.wait_healthy()


def test_the_guard_enforces_the_timeout_without_an_agent(cluster: Cluster) -> None:
    script = "trap 'mark stopped; exit 0' TERM; mark up; until_exists never"
    job = Job(cluster, "limited", task("main", script), keys='timeout = "5s"')
    number = job.start()
    node = job.reached("up")
    node.kill_agent()
    job.reached("stopped")
    node.start()
    assert (job.result(number)["state"], job.marks()) == ("timed_out", ["up", "stopped"])
    cluster.wait_healthy()


def test_a_crash_of_the_guard_loses_the_run_and_repeats_nothing(cluster: Cluster) -> None:
    job = Job(cluster, "crashed", task("main", "mark up; until_exists go"))
    number = job.start()
    guard = job.reached("up").guard_pid()
    assert guard
    send_signal([guard], signal.SIGKILL)
    assert job.result(number)["state"] == "lost"
    cluster.wait_healthy()
    job.release()
    assert (job.run()["state"], job.marks()) == ("succeeded", ["up", "up"])


def test_the_logs_of_a_run_have_all_its_attempts_and_nothing_else(cluster: Cluster) -> None:
    script = 'seq 150; printf "$MUSTER_RUN/$MUSTER_RUN_ATTEMPT"; [ $MUSTER_RUN_ATTEMPT = 2 ]'
    job = Job(cluster, "talker", task("z-first", "echo begin"), task("a-second", script), keys="attempts = 2")
    numbers = [job.run()["id"] for _ in range(3)]
    for number in numbers:
        expected = [line for n in (1, 2) for line in ("begin", *map(str, range(1, 151)), f"{number}/{n}")]
        assert job.logs(number) == job.logs(number, "--follow") == expected
    assert job.logs(numbers[0], "--task", "a-second", "--tail", "1") == [f"{numbers[0]}/1", f"{numbers[0]}/2"]
    between = cluster.ctl_lines("service", "logs", job.name, "--task", "a-second", "--tail", "1")
    assert [line["line"] for line in between] == [f"{numbers[-1]}/2"]
    unknown = cluster.run("job", "logs", job.name, "1", check=False)
    assert unknown.returncode != 0 and "no run 1" in unknown.stderr


def test_following_a_queued_run_ends_with_that_run(cluster: Cluster) -> None:
    script = 'echo "begin $MUSTER_RUN"; until_exists $MUSTER_RUN; printf "end $MUSTER_RUN"'
    job = Job(cluster, "followed", task("main", script), keys='overlap = "queue"')
    before, number, after = job.start(), job.start(), job.start()
    output = job.dir / "output"
    command = cluster.command("-o", "json", "job", "logs", job.name, str(number), "--follow")
    with background(command, output, env=environment()) as follower:
        job.release(str(before))
        wait_for(lambda: f"begin {number}" in output.read_text(), "the first line")
        job.release(str(number))
        assert follower.wait(TIMEOUT) == 0
    job.release(str(after))
    lines = [json.loads(line)["line"] for line in output.read_text().splitlines() if line.startswith("{")]
    assert lines == [f"begin {number}", f"end {number}"]


def test_a_lost_attempt_is_repeated_and_its_output_is_reported_missing(cluster: Cluster) -> None:
    script = "echo attempt $MUSTER_RUN_ATTEMPT; mark up; [ $MUSTER_RUN_ATTEMPT = 2 ] || until_exists never"
    job = Job(cluster, "moved", task("main", script), keys='on_lost = "retry"')
    number = job.start()
    node = job.reached("up")
    wait_for(lambda: job.logs(number), "the first line")
    node.kill()
    assert [attempt["state"] for attempt in job.result(number)["attempts"]] == ["lost", "succeeded"]
    partial = cluster.run("job", "logs", job.name, str(number), check=False)
    assert partial.returncode != 0 and "attempt 2" in partial.stdout
    assert f"node {node.name} could not be reached" in partial.stderr
    notice, line = job.logs(number, "--follow")
    assert notice.startswith("[muster: the output of attempt 1 is incomplete") and line == "attempt 2"
    node.start()
    cluster.wait_healthy()
    assert job.logs(number) == ["attempt 1", "attempt 2"]


@pytest.mark.long
def test_a_tick_tells_its_time(cluster: Cluster) -> None:
    job = Job(cluster, "ticking", task("main", "mark $MUSTER_RUN_SCHEDULED"), keys='schedule = "* * * * *"')
    run = wait_for(job.finished, "the first tick", timeout=60 + TIMEOUT)[0]
    cluster.ctl("service", "stop", job.name)
    assert job.marks()[0] == run["tick"].replace(".000Z", "Z")


@pytest.mark.long
def test_rotated_output_is_reported(cluster: Cluster) -> None:
    # The pauses keep the output within the buffer of the log process.
    script = "for n in $(seq 1500); do head -c 64000 /dev/zero | tr '\\0' x; echo; sleep 0.005; done; echo last"
    job = Job(cluster, "chatty", task("main", script))
    number = job.start()
    wait_for(job.finished, "the run's end", timeout=5 * TIMEOUT)
    lines = job.logs(number)
    assert "may have been rotated away" in lines[0] and lines[-1] == "last"


@pytest.mark.long
def test_a_shutdown_of_the_guard_stops_the_run_in_order(cluster: Cluster) -> None:
    job = Job(cluster, "halted", task("main", "trap 'mark stopped; exit 0' TERM; mark up; until_exists never"))
    number = job.start()
    guard = job.reached("up").guard_pid()
    assert guard
    send_signal([guard], signal.SIGTERM)
    assert (job.result(number)["state"], job.marks()) == ("lost", ["up", "stopped"])
    cluster.wait_healthy()


@pytest.mark.long
def test_a_run_finishes_on_a_node_in_maintenance_or_being_drained(cluster: Cluster) -> None:
    for name, begin, end in (
        ("kept", ("node", "maintenance", "on", "@"), ("node", "maintenance", "off", "@")),
        ("drained", ("drain", "@", "--detach"), ("undrain", "@")),
    ):
        job = Job(cluster, name, task("first", "mark first; until_exists go"), task("second", "mark second"))
        number = job.start()
        node = job.reached("first")
        cluster.ctl(*(word.replace("@", node.name) for word in begin))
        job.release()
        assert (job.result(number)["state"], job.reached("second")) == ("succeeded", node)
        cluster.ctl(*(word.replace("@", node.name) for word in end))


@pytest.mark.long
def test_the_deadline_of_a_drain_moves_a_run_that_may_be_repeated(cluster: Cluster) -> None:
    script = "trap 'mark stopped; exit 0' TERM; mark up; [ $MUSTER_RUN_ATTEMPT = 2 ] || until_exists never"
    job = Job(cluster, "evicted", task("main", script), keys='on_lost = "retry"')
    number = job.start()
    node = job.reached("up")
    cluster.ctl("drain", node.name, "--deadline", "1s", "--detach")
    first, second = job.result(number)["attempts"]
    cluster.ctl("undrain", node.name)
    assert (first["state"], second["state"], job.marks()) == ("lost", "succeeded", ["up", "stopped", "up"])
    assert second["node"] != node.name


def resources(pid: int | None) -> tuple[int, int]:
    """Returns the anonymous memory in KiB and the number of open files."""
    found = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    assert found
    return int(found[1]), len(os.listdir(f"/proc/{pid}/fd"))


@pytest.mark.long
def test_agents_that_are_killed_at_random_run_each_task_once() -> None:
    with Cluster(nodes=1, profile="wan") as cluster:
        [node] = cluster.nodes
        tasks = task("a", "mark a$MUSTER_RUN"), task("b", "mark b$MUSTER_RUN; exit 7")
        job = Job(cluster, "shaken", *tasks, keys='overlap = "queue"')
        numbers, pauses = [], random.Random(1)
        for _ in range(30):
            numbers += [job.start() for _ in range(3)]
            time.sleep(pauses.uniform(0, 0.15))
            node.kill_agent()
            node.start()
        job.result(numbers[-1])
        assert job.marks() == [f"{name}{number}" for number in numbers for name in "ab"]
        assert {outcome(run) for run in job.finished()} == {("failed", 7)}


@pytest.mark.long
def test_thousands_of_runs_leave_nothing_behind() -> None:
    with Cluster(nodes=1, profile="wan") as cluster:
        [node] = cluster.nodes
        main = task("main", "echo $MUSTER_RUN; mark $MUSTER_RUN")
        # One job makes at most two runs a second on the same node.
        runs: dict[Job, list[int]] = {Job(cluster, f"busy{n}", main, keys='overlap = "queue"'): [] for n in range(10)}
        samples = []
        for _ in range(4):
            for job in list(runs) * 50:
                runs[job].append(job.start())
            for job, numbers in runs.items():
                assert job.result(numbers[-1])["state"] == "succeeded"
            wait_for(lambda: not any(guard_tasks(node, job) for job in runs), "the guard to drop its entries")
            samples.append((resources(node.guard_pid()), resources(node.agent_pid())))
        print("guard and agent (KiB, files) after every 500 runs:", samples)
        (guard_before, agent_before), (guard, agent) = samples[0], samples[-1]
        assert guard[0] <= guard_before[0] + 256 and guard[1] <= guard_before[1] + 4
        assert agent[1] <= agent_before[1] + 16

        def only_lasting_processes_remain() -> bool:
            names = [Path(f"/proc/{pid}/comm").read_text().strip() for pid in process_tree(node.guard_pid() or 0)]
            of_guard = ["muster", "muster-log", "muster-rmdir"]
            of_voter = ["muster", "muster-init", "muster-log", "muster-reap"]
            assert sorted(name for name in names if name != "muster-shim") == sorted(of_guard + of_voter)
            # The voter process has one shim. Runs that overlap get up to eight, which later runs reuse.
            assert names.count("muster-shim") <= 1 + 8
            return True

        wait_for(only_lasting_processes_remain, "the processes of the last run to exit")
        wait_for(lambda: len(list(node.data_dir.glob("logs/busy*/0/*"))) == 10 * 101, "old logs to be deleted")
        for job, numbers in runs.items():
            assert job.marks() == list(map(str, numbers))
            assert job.logs(numbers[-100]) == [str(numbers[-100])]
        assert "busy" not in cluster.run("check", check=False).stdout
