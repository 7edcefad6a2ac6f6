"""Endpoints, service addresses, and the commands that show or wait for draining, autoscaling and files."""

import json
import socket
import subprocess

import pytest
from playwright.sync_api import expect

from api_support import Api
from backend import backend_service
from browser import PHONE, Tab, launch
from cluster import Cluster, environment, run, service_file
from support import TIMEOUT, binary, free_port, wait_for
from ui_client import local_server, origin_of

SERVICE_ADDRESSES = {"n2": 'service_address = "127.0.1.2"', "n3": 'service_address = ["::1", "127.0.0.3"]'}
NO_PAUSE = '[service.update]\nmin_healthy = "0s"\n'
# No sample is due during a test, so the count changes only when the test changes it.
SCALE = '[service.scale]\nmin = 1\nmax = 3\nmetric = "connections"\ntarget = 50\ninterval = "1h"\ndown_after = "1h"\n'


@pytest.fixture(scope="module")
def cluster():
    with Cluster(distinct_ips=True, node_settings=lambda node: SERVICE_ADDRESSES.get(node.name, "")) as cluster:
        gate = json.dumps(["/bin/sh", "-c", f'test ! -e "{cluster.dir}/hold-$MUSTER_NODE"'])
        ports = port("http", 8080) + port("admin", 9090)
        health = f'[service.task.health]\nexec = {gate}\ninterval = "200ms"\ntimeout = "10s"\nrestart_after = "1s"\n'
        cluster.apply(service_file("web", mode="replicated", extra=f"count = 3\n{NO_PAUSE}{ports}") + health)
        yield cluster


@pytest.fixture(scope="module")
def api(cluster):
    return Api(cluster, "script", "operator")


def port(name, number):
    return f'[[service.port]]\nname = "{name}"\nport = {number}\ndrain = "0s"\n'


def endpoints(cluster, name, *arguments):
    return cluster.ctl("service", "endpoints", name, *arguments)["services"][0]["endpoints"]


def states(cluster, name):
    return sorted(endpoint["state"] for endpoint in endpoints(cluster, name, "--all"))


def show(cluster, name):
    return cluster.ctl("service", "show", name)


def history(cluster, name, *arguments):
    """Returns the output of `service history` once it includes a change of the spec."""

    def read():
        output = cluster.run(*arguments, "service", "history", name).stdout
        return "was changed" in output and output

    return wait_for(read, "the event")


def autoscaled(name, number, extra=""):
    return service_file(name, mode="replicated", extra=f"{extra}\n{SCALE}{port('http', number)}")


def with_file(name, content, extra=""):
    file = f'[[service.task.files]]\npath = "app.conf"\non_change = "none"\ncontent = {json.dumps(content)}\n{extra}\n'
    return service_file(name) + file


def test_a_node_registers_its_service_addresses(cluster):
    expected = {"n1": ["127.0.0.1"], "n2": ["127.0.1.2"], "n3": ["::1", "127.0.0.3"]}
    assert {node["name"]: node["service_addresses"] for node in cluster.ctl("node", "list")["nodes"]} == expected
    assert "127.0.1.2" in cluster.run("node", "show", "n2").stdout
    assert "127.0.1.2" not in cluster.nodes[0].get("/v1/status")


@pytest.mark.parametrize(
    ("value", "cause"),
    [('"0.0.0.0"', "wildcard"), ('["10.0.0.1", "10.0.0.2"]', "at most one IPv4"), ('"10.0.0.1:80"', "without a port")],
)
def test_an_unusable_service_address_is_refused(tmp_path, value, cause):
    config = tmp_path / "agent.toml"
    config.write_text(f'[node]\nservice_address = {value}\nname = "n1"\ndata_dir = "{tmp_path}/data"\n')
    done = run(binary("muster"), "init", "--config", config, check=False)
    assert done.returncode == 78 and "agent.toml:2" in done.stderr and cause in done.stderr, done.stderr


def test_a_script_gets_the_address_and_port_of_each_instance(cluster, api):
    lines = cluster.run("service", "endpoints", "web", "--port", "http", "-o", "name").stdout.split()
    assert sorted(lines) == ["127.0.0.1:8080", "127.0.1.2:8080", "[::1]:8080"]
    table = cluster.run("service", "endpoints").stdout
    assert all(address in table for address in ("127.0.0.3:9090", "[::1]:9090", "127.0.1.2:8080")), table

    expected = cluster.ctl("service", "endpoints", "web", "--port", "admin")["services"]
    assert api("GET services/web/endpoints?port=admin").ok()["services"] == expected
    assert api("GET endpoints?port=admin&stale=true").ok()["services"] == expected
    assert "did you mean http?" in api("GET services/web/endpoints?port=htp").error(404)
    api("GET services/absent/endpoints").error(404)


def test_only_ready_instances_are_listed_and_counted(cluster):
    hold, metric = cluster.dir / "hold-n2", 'muster_service_endpoints_ready{service="web"} '
    hold.touch()
    try:
        wait_for(lambda: {endpoint["node"] for endpoint in endpoints(cluster, "web")} == {"n1", "n3"}, "n2 to fail")
        waiting = wait_for(
            lambda: [it for it in endpoints(cluster, "web", "--all") if it["state"] == "starting"], "the restart"
        )
        assert [(it["node"], it["ready"]) for it in waiting] == [("n2", False)] and waiting[0]["reason"]
        assert "not ready: 1; add --all" in cluster.run("service", "endpoints", "web").stderr
        wait_for(lambda: f"{metric}2" in cluster.nodes[0].get("/metrics"), "the metric")
    finally:
        hold.unlink()
    wait_for(lambda: states(cluster, "web") == ["ready"] * 3, "n2 to recover")


def test_a_manual_count_pauses_autoscaling_and_is_no_change_of_the_spec(cluster, api):
    declared = autoscaled("auto", 8081)
    cluster.apply(declared)
    assert "musterctl service scale auto --auto" in cluster.run("service", "scale", "auto", "2").stderr
    assert "paused; resume with" in cluster.run("service", "show", "auto").stdout
    assert cluster.run("service", "scale", "auto", "3", "--auto", check=False).returncode == 64

    assert api("POST services/auto/autoscale?wait=60s").ok()["changed"]
    assert not cluster.ctl("service", "scale", "auto", "--auto")["changed"]
    status = api("GET services/auto").ok()
    assert (status["wanted"], status["autoscaling"]["paused"], status["autoscaling"]["max"]) == (2, False, 3)

    assert not cluster.ctl("service", "plan", "-f", "-", input=declared)["changes"]
    [applied] = cluster.apply(autoscaled("auto", 8081, "priority = 7"))["services"]
    assert (applied["result"], applied["status"]["running"]) == ("changed", 2)
    events = history(cluster, "auto", "-o", "json").splitlines()
    changes = [change for event in events for change in json.loads(event)["detail"].get("changes", [])]
    assert [change["key"] for change in changes] == ["priority"]
    assert "[service.scale]" in cluster.run("service", "scale", "web", "--auto", check=False).stderr


def test_an_edit_of_an_autoscaled_count_is_ignored_with_a_warning(cluster):
    cluster.apply(autoscaled("edited", 8082, "count = 2"), "--detach")
    editor = "VISUAL=sed -i 's/^count = 2/count = 3/'"
    done = run("env", editor, *cluster.command("service", "edit", "edited", "--detach"))
    assert "its count is ignored" in done.stderr and "unchanged" in done.stdout, done
    assert show(cluster, "edited")["wanted"] == 2


def test_files_are_compared_by_line_and_survive_an_export(cluster):
    lines = [f"line {number}\n" for number in range(20)]
    cluster.apply(with_file("conf", "".join(lines)))
    lines[10] = "\tcolor \x1b[31m ''' \"\"\" \\ \r\n"
    changed = with_file("conf", "".join(lines))
    diff = "      line 9\n    - line 10\n    + \tcolor \\u{1b}[31m ''' \"\"\" \\ \\r\n      line 11\n"
    plan = cluster.run("service", "plan", "-f", "-", input=changed, check=False).stdout
    assert diff in plan and "line 0" not in plan, plan
    cluster.apply(changed)
    assert diff in history(cluster, "conf")
    for output in ("table", "json", "yaml"):
        exported = cluster.run("service", "export", "-o", output).stdout
        assert {service["result"] for service in cluster.apply(exported, "--detach")["services"]} == {"unchanged"}


def test_apply_and_rollback_wait_for_files_and_report_a_rejected_one(cluster, api):
    validate = (
        """validate = ["/bin/sh", "-c", 'sleep 0.3; grep -q good "$0" || { echo malformed; exit 1; }', "{file}"]"""
    )

    def content():
        [file] = api("GET services/live/files").ok()["files"]
        with open(file["host_path"]) as opened:
            return file["state"], opened.read()

    cluster.apply(with_file("live", "good 1", validate))
    cluster.apply(with_file("live", "good 2", validate))
    assert content() == ("current", "good 2")
    for _ in range(2):
        done = cluster.run("service", "apply", "-f", "-", input=with_file("live", "bad", validate), check=False)
        assert done.returncode != 0 and "app.conf of live/0" in done.stderr and "malformed" in done.stderr, done.stderr
    assert content() == ("failed", "good 2")
    listed = cluster.run("service", "files", "live", check=False)
    assert listed.returncode == 2 and "failed" in listed.stdout, listed.stdout
    cluster.run("service", "rollback", "live")
    assert content() == ("current", "good 2")


def draining_backend(cluster, name, drain):
    """Starts one instance, and returns a connection to it."""
    number = free_port()
    extra = f'[service.placement]\nrequire = ["zone != n2"]\n{NO_PAUSE}'
    cluster.apply(
        backend_service(name, count=1, port=number, loopback=True, extra=extra, port_extra=f'drain = "{drain}"')
    )
    [node] = cluster.running_on(name)
    return socket.create_connection((f"127.0.0.{node.name[1:]}", number))


def restart(cluster, name, *arguments):
    command = cluster.command(*arguments, "service", "restart", name)
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, env=environment())


def test_a_restart_is_not_done_until_the_replaced_instance_has_drained(cluster):
    def serves_throughout():
        status = show(cluster, "slow")
        if (status["state"], status["healthy"]) != ("running", 1):
            pytest.fail(f"the service was reported as down: {status}")
        return states(cluster, "slow") == ["leaving", "ready"]

    with draining_backend(cluster, "slow", "10m") as connection, restart(cluster, "slow", "--timeout", "2m") as command:
        try:
            wait_for(serves_throughout, "the replacement to take over")
            wait_for(
                lambda: "draining connections" in cluster.run("-o", "wide", "service", "show", "slow").stdout,
                "a remark",
            )
            assert cluster.ctl("service", "rollout", "status", "slow")["state"] == "running"
            waited = cluster.run("--timeout", "10s", "wait", "service/slow", "--for", "running", check=False)
            assert "to stop: draining connections" in waited.stderr, waited.stderr
            assert command.poll() is None
        finally:
            connection.close()
        assert command.wait(TIMEOUT) == 0, command.stdout.read()
    assert states(cluster, "slow") == ["ready"]
    assert cluster.ctl("service", "rollout", "status", "slow")["state"] == "done"
    # A stop is no rollout, even while the instance of the last one drains.
    cluster.run("service", "stop", "slow", "--detach")
    wait_for(lambda: states(cluster, "slow") != ["ready"], "the stop")
    assert cluster.ctl("service", "rollout", "status", "slow")["state"] == "done"


@pytest.mark.long
def test_a_drain_may_outlast_the_default_time_limit(cluster):
    with draining_backend(cluster, "slower", "45s"), restart(cluster, "slower") as command:
        assert command.wait(45 + TIMEOUT) == 0, command.stdout.read()
    assert states(cluster, "slower") == ["ready"]


def test_the_dashboard_shows_endpoints_and_resumes_autoscaling(cluster):
    cluster.apply(autoscaled("shown", 8083), "--detach")
    cluster.run("service", "scale", "shown", "3")
    with launch() as browser, local_server(cluster) as server:
        link = server.new_link()
        with Tab(browser, origin_of(link)) as tab:
            tab.log_in(link)
            root = tab.visit("/services/shown", "service")
            expect(root.locator("[data-readiness=ready]")).to_have_count(3)
            expect(root.locator("[data-section=endpoints]")).to_contain_text("127.0.1.2:8083")
            tab.display("dark", PHONE)
            assert tab.accessibility_violations() == []
            root.locator("button[data-action=autoscale]").click()
            expect(tab.page.locator("#command")).to_contain_text("--auto")
            tab.page.locator("#confirm").click()
            expect(root.locator("[data-section=autoscaling]")).to_contain_text("enabled")
    assert not show(cluster, "shown")["autoscaling"]["paused"]
