"""Jobs as operators see them: the command line, the HTTP API, metrics and the dashboard."""

import json
import re
import shlex
import subprocess

import pytest
from playwright.sync_api import expect

from api_support import Api
from browser import DESKTOP, PHONE, Tab, launch
from cluster import Cluster, environment, run, service_file
from support import LONG, REPOSITORY, TIMEOUT, binary, wait_for
from ui_client import local_server, origin_of

MARKUP = "\"'><x-injected/data-injected><img/src='x'onerror=alert(1)>"
FOREVER = "echo started; exec sleep 86400"
YEARLY = 'schedule = "0 4 1 7 *"\nzone = "Europe/Berlin"'


def job_file(name: str, script: str = "true", extra: str = "") -> str:
    return service_file(name, mode="job", script=script, extra=extra)


def until_exists(path) -> str:
    return f"until [ -e {path} ]; do sleep 0.05; done"


def runs(cluster: Cluster, job: str) -> list[dict]:
    return [entry["run"] for entry in cluster.ctl("job", "history", job)["history"] if entry["kind"] == "run"]


def start(cluster: Cluster, job: str) -> dict:
    """Requests a run of a job that prints `started`, and returns the run once it has done so."""
    requested = cluster.ctl("job", "run", job)["id"]
    wait_for(lambda: "started" in cluster.run("job", "logs", job, requested).stdout, f"run {requested} to start")
    return runs(cluster, job)[-1]


def problems(cluster: Cluster, job: str) -> list[str]:
    return [it["kind"] for it in cluster.ctl("status")["cluster"]["problems"] if it["service"] == job]


def findings(cluster: Cluster, job: str) -> list[str]:
    return [it["reason"] for it in cluster.ctl("check", check=False)["items"] if it["service"] == job]


def metrics(cluster: Cluster, job: str) -> dict[str, float]:
    """Returns the leader's series of a job, by name and any further label value."""
    found = re.findall(
        rf'^(\w+){{service="{job}"(?:,\w+="(\w+)")?}} (\S+)$', cluster.leader().get("/metrics"), re.MULTILINE
    )
    return {f"{name} {label}".strip(): float(value) for name, label, value in found}


class Waiting:
    """`job run --wait` in the background."""

    def __init__(self, cluster: Cluster, job: str, **target) -> None:
        self._paths = [cluster.dir / f"{job}.{name}" for name in ("out", "err")]
        command = cluster.command("job", "run", job, "--wait", **target)
        with self._paths[0].open("w") as out, self._paths[1].open("w") as err:
            self._process = subprocess.Popen(command, stdout=out, stderr=err, env=environment())

    def __enter__(self):
        return self

    def __exit__(self, *_) -> None:
        self._process.kill()
        self._process.wait()

    def output(self) -> str:
        return self._paths[0].read_text()

    def progress(self) -> str:
        return self._paths[1].read_text()

    def status(self) -> int:
        return self._process.wait(TIMEOUT)


@pytest.mark.parametrize(
    ("keys", "line", "cause"),
    [
        ('schedule = "61 * * * *"', 4, "not a valid minute"),
        ('schedule = "0 0 30 2 *"', 4, "never"),
        ('schedule = "@daily"\nzone = "Europe/Berlim"', 5, "Europe/Berlin"),
    ],
)
def test_a_bad_schedule_is_refused_with_its_line(cluster, keys, line, cause):
    for verb in ("validate", "plan", "apply"):
        done = cluster.run("service", verb, "-f", "-", input=job_file("bad", extra=keys), check=False)
        assert done.returncode == 78 and f"stdin:{line}: " in done.stderr and cause in done.stderr, done.stderr


def test_the_template_and_the_example_are_valid():
    template = run(binary("musterctl"), "service", "init", "job", "backup").stdout
    for text in (template, (REPOSITORY / "deploy/examples/job.toml").read_text()):
        assert 'mode = "job"' in text
        run(binary("musterctl"), "service", "validate", "-f", "-", input=text)


def test_an_idle_job_is_healthy_everywhere(cluster):
    cluster.run("secret", "create", "token", input="one")
    secret = 'env = { TOKEN = { secret = "token" } }\n'
    text = job_file("yearly", extra=YEARLY) + job_file("batch", "echo $TOKEN") + secret
    notes = cluster.run("service", "apply", "-f", "-", input=text).stderr
    assert len(re.findall(r"-07-01 04:00:00 CEST", notes)) == 3 and "'musterctl job run batch'" in notes, notes

    jobs = {job["name"]: job for job in cluster.ctl("job", "list")["jobs"]}
    assert jobs["yearly"]["state"] == jobs["batch"]["state"] == "idle"
    assert jobs["yearly"]["next_tick"].endswith("-07-01T02:00:00.000Z") and jobs["batch"]["next_tick"] is None
    assert runs(cluster, "batch") == [] and findings(cluster, "yearly") == []
    assert "not in desired state" not in cluster.run("status").stdout
    assert "0 4 1 7 * (Europe/Berlin)" in cluster.run("service", "show", "yearly").stdout
    assert cluster.ctl("service", "explain", "batch")["items"][0]["to"]
    cluster.run("wait", "service/yearly", "--for", "healthy")
    exported = cluster.run("service", "export", "yearly", "batch").stdout
    assert {it["result"] for it in cluster.apply(exported)["services"]} == {"unchanged"}
    plan = cluster.ctl("service", "plan", "-f", "-", input=job_file("batch", "false"), check=False)
    assert "next attempt" in plan["items"][0]["reason"]
    series = metrics(cluster, "yearly")
    assert series["muster_job_next_tick_timestamp_seconds"] > 0 and "muster_service_wanted" not in series

    cluster.run("secret", "set", "token", "--restart", input="two")
    assert cluster.run("job", "run", "batch", "--wait").stdout == "two\n"
    for command in (["failover"], ["drill"], ["service", "restart"]):
        done = cluster.run("--yes", *command, "batch", check=False, once=True)
        assert done.returncode == 107 and "a job cannot be" in done.stderr, done.stderr

    cluster.run("service", "stop", "yearly")
    assert cluster.ctl("job", "history", "yearly")["next_tick"] is None
    assert "musterctl service start yearly" in cluster.run("job", "run", "yearly", check=False).stderr
    cluster.run("service", "start", "yearly")
    cluster.ctl("service", "remove", "yearly", "batch")
    assert cluster.run("job", "history", "batch", check=False).returncode == 105


def test_a_failed_run_is_reported_until_one_succeeds(cluster):
    fixed = cluster.dir / "fixed"
    cluster.apply(job_file("flaky", f"echo run $MUSTER_RUN; [ -e {fixed} ] || exit 3", "attempts = 2"))
    done = cluster.run("job", "run", "flaky", "--wait", check=False)
    [failed] = runs(cluster, "flaky")
    assert (done.returncode, done.stdout) == (3, f"run {failed['id']}\n" * 2), done.stderr
    assert [(it["state"], it["exit_code"]) for it in failed["attempts"]] == [("failed", 3)] * 2
    assert re.search(r"#1 .* failed .*#2 .* failed", cluster.run("job", "history", "flaky").stdout, re.DOTALL)
    assert problems(cluster, "flaky") == ["job_failed"]
    assert f"musterctl job logs flaky {failed['id']}" in findings(cluster, "flaky")[0]
    series = metrics(cluster, "flaky")
    assert (series["muster_job_failed"], series["muster_job_runs_total failed"]) == (1, 1)

    fixed.touch()
    second = cluster.ctl("job", "run", "flaky", "--wait")["run"]
    assert second["state"] == "succeeded" and problems(cluster, "flaky") == []
    series = metrics(cluster, "flaky")
    assert series["muster_job_failed"] == 0 and series["muster_job_last_success_timestamp_seconds"] > 0
    assert [it["line"] for it in cluster.ctl_lines("job", "logs", "flaky")] == [f"run {second['id']}"]
    assert len(cluster.ctl_lines("job", "logs", "flaky", failed["id"], "--follow")) == 2
    assert cluster.run("job", "logs", "flaky", "1", check=False).returncode == 105


def test_a_closed_pipe_does_not_hide_a_failure(cluster):
    cluster.apply(job_file("noisy", "seq 100000; exit 3"))
    for options in ([], ["-o", "json"]):
        command = cluster.command(*options, "job", "run", "noisy", "--wait")
        assert run("bash", "-c", '"$@" | true; echo "${PIPESTATUS[0]}"', "-", *command).stdout == "3\n"
    cluster.ctl("service", "remove", "noisy")


def test_the_tail_applies_to_each_attempt(cluster):
    cluster.apply(job_file("twice", "seq 5; exit 1", 'attempts = 2\nplacement.require = ["zone == n1"]'))
    cluster.run("job", "run", "twice", "--wait", check=False)
    assert [it["line"] for it in cluster.ctl_lines("job", "logs", "twice", "--tail", "1")] == ["5", "5"]
    cluster.ctl("service", "remove", "twice")


def test_each_way_of_ending_has_its_own_exit_status(cluster):
    cluster.apply(job_file("slow", FOREVER, 'timeout = "1s"') + job_file("endless", FOREVER))
    assert cluster.run("job", "run", "slow", "--wait", check=False).returncode == 121
    with Waiting(cluster, "endless") as waiting:
        wait_for(waiting.output, "the output")
        assert cluster.run("job", "run", "endless", check=False).returncode == 107
        assert cluster.ctl("job", "cancel", "endless")["changed"]
        assert runs(cluster, "endless")[-1]["state"] == "cancelled"
        assert waiting.status() == 123
    assert not cluster.ctl("job", "cancel", "endless")["changed"] and problems(cluster, "endless") == []
    cluster.run("service", "stop", "slow")
    assert problems(cluster, "slow") == []


def test_a_run_without_a_node_says_why_and_starts_when_it_has_one(cluster):
    cluster.apply(job_file("picky", "echo $MUSTER_NODE", 'placement.require = ["has tape"]'))
    with Waiting(cluster, "picky") as waiting:
        wait_for(lambda: "tape" in waiting.progress(), "the reason")
        [finding] = [it for it in cluster.ctl("check", check=False)["health"] if it["service"] == "picky"]
        assert "tape" in finding["message"] and "musterctl service explain picky" in finding["remedy"]
        assert metrics(cluster, "picky")["muster_job_unplaced"] == 1
        cluster.ctl("node", "label", "n2", "tape=lto")
        assert (waiting.status(), waiting.output()) == (0, "n2\n")


def test_a_stalled_attempt_is_reported(cluster):
    second = '[[service.task]]\nname = "second"\nrequires_path = "/nonexistent"\nexec.command = ["true"]\n'
    cluster.apply(job_file("stalled") + second)
    with Waiting(cluster, "stalled") as waiting:
        wait_for(lambda: "/nonexistent" in waiting.progress(), "the reason")
        assert "/nonexistent" in findings(cluster, "stalled")[0]
    cluster.ctl("service", "remove", "stalled")


def test_a_drain_waits_for_a_run(cluster):
    release = cluster.dir / "release-drain"
    cluster.apply(job_file("report", f"echo started; {until_exists(release)}"))
    current = start(cluster, "report")
    node = current["attempts"][0]["node"]
    assert "is not repeated" in cluster.run("-o", "wide", "simulate", "--lose", node).stdout
    refused = cluster.run("drill", f"node/{node}", "--dry-run", check=False, once=True)
    assert f"run {current['id']} of job report" in refused.stderr
    try:
        [item] = [it for it in cluster.ctl("drain", node, "--detach")["items"] if it["service"] == "report"]
        assert "may finish" in item["reason"] and cluster.ctl("node", "show", node)["drain"]["remaining"] == 1
        release.touch()
        cluster.run("wait", f"node/{node}", "--for", "drained")
    finally:
        cluster.ctl("undrain", node)
    assert runs(cluster, "report")[-1]["state"] == "succeeded"


def test_the_history_has_skipped_ticks_and_a_rewind_needs_confirmation(cluster):
    cluster.apply(job_file("busy", FOREVER, 'schedule = "* * * * * *"') + job_file("rare", extra=YEARLY))

    def skip_reasons() -> list[str]:
        return [it["skipped"]["reason"] for it in cluster.ctl("job", "history", "busy")["history"] if "skipped" in it]

    wait_for(lambda: "overlap" in skip_reasons(), "a skipped tick")
    assert re.search(
        r"(queued|running).*skipped", cluster.run("job", "history", "busy").stdout.split("RUN")[1], re.DOTALL
    )
    assert metrics(cluster, "busy")["muster_job_skipped_ticks_total overlap"] > 0
    cluster.ctl("service", "remove", "busy")

    refused = cluster.run("job", "rewind", "rare", check=False)
    assert refused.returncode == 107 and "will fire again" in refused.stderr
    year = int(cluster.ctl("job", "history", "rare")["next_tick"][:4]) - 1
    assert cluster.ctl("job", "rewind", "rare", "--to", f"{year}-06-30")["changed"]
    [fired] = wait_for(lambda: runs(cluster, "rare"), "the repeated tick")
    assert fired["tick"] == f"{year}-07-01T02:00:00.000Z"
    assert not cluster.ctl("job", "rewind", "rare")["changed"]


def test_the_http_routes_and_their_roles(cluster):
    operator, viewer = Api(cluster, "job-operator", "operator"), Api(cluster, "job-viewer", "viewer")
    cluster.apply(job_file("hook", "echo hello", 'overlap = "queue"') + job_file("broken", "exit 7"))
    first, retry = (operator("POST jobs/hook/run?wait=60s", {}, key="one", node=n).ok() for n in cluster.nodes[:2])
    assert first["id"] == retry["id"] and retry["run"]["state"] == "succeeded"
    assert [it["run"]["id"] for it in viewer("GET jobs/hook/history").ok()["history"]] == [first["id"]]
    assert "hook" in [job["name"] for job in viewer("GET jobs").ok()["jobs"]]
    assert [it["line"] for it in operator(f"GET jobs/hook/logs?run={first['id']}").ok()["lines"]] == ["hello"]
    stream = run(*operator.curl("jobs/hook/logs?follow=true")).stdout
    assert re.findall(r"^event: (\w+)", stream, re.MULTILINE)[:2] == ["line", "finished"]

    failed = operator("POST jobs/broken/run?wait=60s", {})
    assert "failed" in failed.error(409) and failed.json["result"]["run"]["exit_code"] == 7
    assert not operator("POST jobs/hook/cancel", {"run": first["id"]}).ok()["changed"]
    assert "has no schedule" in operator("POST jobs/hook/rewind?confirm=true", {}).error(409)
    for address in ("POST jobs/hook/run", "POST jobs/hook/cancel", "POST jobs/hook/rewind?confirm=true"):
        viewer(address, {}).error(403)
    viewer("GET jobs/hook/logs").error(403)


def test_the_dashboard_runs_and_cancels_a_job_and_shows_its_output(cluster):
    script = f"printf '%s\\n' {shlex.quote(MARKUP)}; exec sleep 86400"
    missing = job_file("missing").replace('["/bin/sh", "-c", "true"]', json.dumps(["/" + MARKUP]))
    cluster.apply(job_file("shown", script, YEARLY) + missing)
    assert cluster.run("job", "run", "missing", "--wait", check=False).returncode != 0
    with local_server(cluster) as ui, launch() as browser, Tab(browser, origin_of(ui.links()[0]["url"])) as tab:
        tab.log_in(ui.links()[0]["url"])
        page = tab.page
        row = tab.visit("/jobs", "jobs").locator("[data-job=shown]")
        expect(row).to_contain_text("0 4 1 7 * (Europe/Berlin)")
        row.locator("[data-action=run]").click()
        expect(page.locator("#command")).to_have_text("musterctl job run shown")
        page.locator("#confirm").click()
        expect(row).to_have_attribute("data-state", "running")

        tab.visit("/jobs/shown", "job").locator("[data-run] a").first.click()
        expect(page.locator("[data-log]")).to_contain_text(MARKUP)
        page.locator(".acts [data-action=cancel]").click()
        page.locator("#confirm").click()
        expect(page.locator("[data-attempt]")).to_contain_text("cancelled")
        assert tab.writes == ["POST /v1/jobs/shown/run", "POST /v1/jobs/shown/cancel"]

        expect(tab.visit("/jobs/missing", "job").locator("[data-run]")).to_contain_text("x-injected")
        for path, kind, size in [("/jobs", "jobs", PHONE), ("/services/missing/logs", "job", DESKTOP)]:
            tab.display("light", size)
            expect(tab.visit(path, kind).locator("x-injected, [onerror]")).to_have_count(0)
            assert not LONG or tab.accessibility_violations() == []


def test_waiting_survives_the_restart_of_the_leader_and_of_the_agent_of_the_run(cluster):
    release, leader = cluster.dir / "release-restart", cluster.leader()
    script = f"echo before; {until_exists(release)}; seq 300; exit 5"
    cluster.apply(job_file("long", script, f'placement.require = ["zone == {leader.name}"]'))
    with Waiting(cluster, "long", node=leader) as waiting:
        wait_for(waiting.output, "the first line")
        leader.kill_agent()
        release.touch()
        leader.start()
        assert waiting.status() == 5, waiting.progress()
        assert waiting.output().split() == ["before", *map(str, range(1, 301))]
    assert len(runs(cluster, "long")) == 1


@pytest.mark.long
def test_a_run_whose_host_dies_is_lost():
    with Cluster() as cluster:
        cluster.apply(job_file("doomed", FOREVER, 'suspend_for = "5s"'))
        with Waiting(cluster, "doomed") as waiting:
            wait_for(waiting.output, "the output")
            cluster.node(runs(cluster, "doomed")[0]["attempts"][0]["node"]).kill()
            assert waiting.status() == 122, waiting.progress()
        assert problems(cluster, "doomed") == ["job_failed"]
