"""What the owner of a site sees in `status`, `check` and the dashboard: when all is well, and after a host crash."""

import contextlib
import http.client
import json
import re
import threading

import pytest
from playwright.sync_api import expect

from browser import DESKTOP, PHONE, Tab, launch
from routes import fetch, require_haproxy
from short_hosts import ShortHosts
from support import wait_for
from ui_client import local_server, origin_of

HOST = "site.test"
URL = f"http://{HOST}/"
FILE = f"""
[[service]]
name = "db"
task = [{{ postgres.databases.site = {{}} }}]

[[service]]
name = "cache"
task = [{{ redis = {{}} }}]

[[service]]
name = "web"
mode = "replicated"
count = 2
port = [{{ name = "http", port = "auto", host = "{HOST}", certificate = "none" }}]
[[service.task]]
release = ["/bin/echo", "migrated"]
health.path = "/"
exec.command = ["/usr/bin/python3", "-m", "http.server", "${{PORT}}"]
exec.directory = "/usr/games"
exec.env = {{ DATABASE_URL.url = "db/site", REDIS_URL.url = "cache" }}
"""
# Seconds. The history gets a point every 30 s, and the CPU usage needs two.
HISTORY_TIMEOUT = 120


@contextlib.contextmanager
def visitor(site):
    stop = threading.Event()

    def visit():
        while not stop.wait(0.3):
            with contextlib.suppress(OSError, http.client.HTTPException):
                fetch(site, site.nodes[0].ip, HOST)

    thread = threading.Thread(target=visit)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


@pytest.fixture(scope="module")
def site():
    require_haproxy()
    with ShortHosts() as site:
        applied = site.run("service", "apply", "-f", "-", "--timeout", "120s", input=FILE)
        assert "the release command of web has succeeded" in applied.stderr
        with visitor(site):
            yield site


@pytest.fixture(scope="module")
def tab(site):
    with launch() as browser, local_server(site) as server:
        link = server.new_link()
        with Tab(browser, origin_of(link)) as tab:
            tab.log_in(link)
            yield tab


def causes(site):
    """Returns the warnings of `check` that have no known cause, and those that have one."""
    health = json.loads(site.run("-o", "json", "check", check=False).stdout)["health"]
    warnings = [finding for finding in health if finding["severity"] != "advice"]
    return [it for it in warnings if not it["caused_by"]], [it for it in warnings if it["caused_by"]]


def check_displays(tab):
    for theme, size in [("dark", PHONE), ("light", DESKTOP)]:
        tab.display(theme, size)
        assert tab.accessibility_violations() == []


def test_status_begins_with_the_site(site):
    def summary():
        (found,) = site.ctl("status")["sites"]
        assert found["traffic"]["requests_per_second"] > 0
        return found

    found = wait_for(summary, "requests in the status")
    assert (found["url"], found["state"], found["version"]) == (URL, "serving", "/usr/games")
    assert found["deployed"]["time"] and found["deployed"]["author"]
    assert {each["service"]: each["condition"] for each in found["data"]} == {"cache": "uncovered", "db": "uncovered"}
    assert site.run("status").stdout.splitlines()[1].split()[:2] == [URL, "serving"]
    wait_for(lambda: all(node["space"]["disk_free_bytes"] > 0 for node in site.ctl("status")["nodes"]), "all hosts")

    assert re.search(r"postgresql://127.0.0.1:\d+/site ", site.run("service", "show", "db").stdout)
    assert "redis://127.0.0.1:" in site.run("service", "show", "cache").stdout


def test_a_healthy_site_has_charts_and_no_warning(site, tab):
    wait_for(lambda: causes(site) == ([], []), "all standbys", 60)
    for service, charts in [("web", ["requests", "latency", "cpu", "memory"]), ("db", ["cpu", "memory", "data"])]:
        root = tab.visit(f"/services/{service}", "service")
        for chart in charts:
            expect(root.locator(f"[data-chart={chart}] b")).to_contain_text(
                re.compile(r"\d"), timeout=HISTORY_TIMEOUT * 1000
            )
        expect(root.locator(".warn")).to_have_count(0)
        check_displays(tab)

    root = tab.visit("/", "overview")
    expect(root.locator("[data-site=web]")).to_contain_text(URL)
    expect(root.locator("[data-verdict=ok]").first).to_be_visible()
    expect(root.locator(".warn")).to_have_count(0)
    check_displays(tab)

    release = tab.visit("/jobs", "jobs").locator("[data-job=muster-release-web]")
    expect(release).to_contain_text("for each new version")
    expect(release.locator("[data-action=run]")).to_have_count(0)


def test_a_site_whose_database_is_stopped_is_not_said_to_serve(site):
    site.run("--yes", "service", "stop", "cache")
    (found,) = site.ctl("status")["sites"]
    assert (found["state"], found["reason"]) == ("degraded", "cache is stopped")
    site.run("service", "start", "cache")
    wait_for(lambda: causes(site) == ([], []), "all standbys", 60)


def test_a_lost_host_is_one_problem_and_the_site_serves(site, tab):
    lost = next(host for host in site.running_on("web") if host is not site.nodes[0])
    tab.failed_requests_expected = True
    lost.kill()

    def only_cause():
        found, consequences = causes(site)
        assert len(found) == 1, found
        cause = found[0]
        assert cause["effect"] == "the site serves; one more failure would stop it"
        assert {"quorum_at_risk", "cannot_fail_over"} <= {finding["kind"] for finding in consequences}
        return cause

    assert wait_for(only_cause, "one cause for all warnings", 60)["node"] == lost.name
    checked = site.run("check", check=False)
    assert checked.returncode == 2
    assert f"node {lost.name} is lost; the site serves" in checked.stdout
    assert f"{lost.name} is lost, so its output is not shown" in site.run("service", "logs", "db").stdout

    root = tab.visit("/", "overview")
    expect(root.locator("[data-severity=warning]")).to_have_count(1)
    expect(root.locator("[data-kind=node_lost] [data-effect=quorum_at_risk]")).to_be_visible()
    check_displays(tab)
    expect(tab.visit("/services/web", "service")).to_contain_text(f"The share of {lost.name} is missing")
