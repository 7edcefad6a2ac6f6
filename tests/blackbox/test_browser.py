"""The dashboard in headless Chromium, against a cluster of `muster dev`.

Every tab also fails its test on a CSP violation, a console error or a request to another origin; see `browser.Tab`.
"""

import contextlib
import json
import re
import shlex
import signal

import pytest
from playwright.sync_api import expect

from browser import DESKTOP, PHONE, Tab, launch
from cluster import Cluster, environment, service_file
from support import LONG, TIMEOUT, background, binary, require_tool, wait_for
from ui_client import local_server, origin_of

# It would create an element or an attribute wherever it was not escaped. Program names cannot contain spaces.
MARKUP = "\"'><x-injected/data-injected><img/src='x'onerror=alert(1)>"
RIGHT_TO_LEFT = "\u202e"
INJECTED = "x-injected, [data-injected], [onerror]"
DISPLAYS = [("light", DESKTOP), ("dark", PHONE)] + ([("dark", DESKTOP), ("light", PHONE)] if LONG else [])


@pytest.fixture(scope="module")
def browser():
    with launch() as started:
        yield started


@pytest.fixture(scope="module")
def cluster():
    """A cluster with one finished recovery, and with markup in every text that a user can set."""
    with Cluster(dev=True) as cluster:
        script = f"printf '%s\\n' {shlex.quote(MARKUP + RIGHT_TO_LEFT)}; printf '\\033[32mINFO\\033[0m ready\\n'"
        script += "; while :; do date +%s%N; sleep 1; done"
        cluster.apply(
            service_file("orders", script=script, extra='rto = "30s"')
            + service_file("web", mode="replicated", extra='count = 2\n[service.update]\nmin_healthy = "0s"')
        )
        task = f'[[service.task]]\nname = "main"\n[service.task.exec]\ncommand = {json.dumps(["/" + MARKUP])}\n'
        broken = f'[[service]]\nname = "broken"\n[service.restart]\nbackoff = "1h..1h"\n{task}'
        unplaced = service_file("unplaced", extra='[service.placement]\nrequire = ["has gpu"]')
        cluster.ctl("service", "apply", "-f", "-", "--detach", input=broken + unplaced)
        cluster.ctl("node", "label", "n1", f"note={MARKUP}{RIGHT_TO_LEFT}", f"zone={MARKUP}")
        cluster.ctl("service", "annotate", "orders", f"owner={MARKUP}{RIGHT_TO_LEFT}")
        cluster.ctl("drill", "orders")
        yield cluster


def dev_link(cluster):
    return new_link(cluster.dev_process, cluster.dir / "dev.log")


def new_link(process, log):
    """Requests a new login link from `muster dev`."""

    def links():
        return re.findall(r"(http://\S+#code=\S+)\s", log.read_text())

    known = len(wait_for(links, "the first link"))
    process.send_signal(signal.SIGUSR1)
    return wait_for(lambda: links()[known:], "another link")[0]


@contextlib.contextmanager
def logged_in(browser, link):
    with Tab(browser, origin_of(link)) as tab:
        tab.log_in(link)
        yield tab


@pytest.fixture
def tab(browser, cluster):
    with logged_in(browser, dev_link(cluster)) as tab:
        yield tab


def all_pages(cluster):
    """Returns the address and the kind of each page."""
    recovery = cluster.ctl("recoveries")["recoveries"][0]["revision"]
    return {
        "/": "overview",
        "/services": "services",
        **{f"/services/{path}": "service" for path in ("orders", "broken", "unplaced")},
        **{f"/services/orders/{path}": "service" for path in ("logs", "events", "spec", "versions")},
        "/backups": "backups",
        "/routes": "routes",
        "/nodes": "nodes",
        "/nodes/n1": "node",
        "/recoveries": "recoveries",
        f"/recoveries/{recovery}": "recovery",
        "/what-if?node=n1": "what-if",
        "/events": "events",
        "/audit": "audit",
        "/services/absent": "error",
    }


def service(cluster, name):
    return next(entry for entry in cluster.ctl("status")["services"] if entry["name"] == name)


def violations(tab, label):
    found = []
    for theme, size in DISPLAYS:
        tab.display(theme, size)
        found += [f"{label}, {theme}, {size[0]} px: {violation}" for violation in tab.accessibility_violations()]
    tab.display("light", DESKTOP)
    return found


def review(tab, action, plan, command, **fields):
    """Opens an action and fills its form. Checks that it shows its plan and command, and has changed nothing yet."""
    page, writes = tab.page, len(tab.writes)
    page.locator(f"button[data-action={action}]").click()
    for name, value in fields.items():
        field = page.locator(f"#action [name={name}]")
        (field.select_option if name == "to" else field.fill)(value)
    expect(page.locator("#command")).to_have_text(re.compile(command))
    expect(page.locator("#confirm")).to_be_enabled()
    expect(page.locator("#plan")).to_contain_text(plan)
    assert tab.writes[writes:] == []


def confirm(tab, request):
    writes = len(tab.writes)
    tab.page.locator("#confirm").click()
    expect(tab.page.locator("#action")).to_be_hidden()
    assert tab.writes[writes:] == [f"POST {request}"]


def demo(tab, node, verb):
    """Crashes or restarts a node on its page."""
    tab.visit(f"/nodes/{node}", "node")
    tab.page.locator(f"button[data-action={'crash' if verb == 'crash' else 'restart-node'}]").click()
    confirm(tab, f"/demo/nodes/{node}/{verb}")


def test_the_checks_detect_faults(browser, cluster):
    with pytest.raises(AssertionError, match="CSP violation"), logged_in(browser, dev_link(cluster)) as tab:
        # The content security policy is the second line of defense, should any markup ever be left unescaped.
        inject = "(text) => { try { document.body.innerHTML = text; } catch { return 'blocked'; } }"
        outcome = tab.page.evaluate(inject, MARKUP)
        tab.page.evaluate("document.querySelector('main:not([hidden])').append(document.createElement('button'))")
        found = tab.accessibility_violations()
    assert outcome == "blocked"
    assert any(violation.startswith("button-name") for violation in found)


def test_markup_stays_text(cluster, tab):
    page = tab.page
    wait_for(lambda: MARKUP in json.dumps(service(cluster, "broken")).replace('\\"', '"'), "the start to fail")
    with_markup = {"/", "/services/broken", "/services/orders/logs", "/services/orders/spec", "/nodes/n1", "/events"}
    for path, kind in all_pages(cluster).items():
        root = tab.visit(path, kind)
        if path in with_markup | {"/audit"}:
            expect(root).to_contain_text("<x-injected/data-injected>")
        assert page.locator(INJECTED).count() == 0, path
        assert RIGHT_TO_LEFT not in page.locator("body").text_content(), path

    # The same text in an address, a search, a form and an error message.
    tab.failed_requests_expected = True
    page.evaluate("(text) => { location.hash = `/nodes/${encodeURIComponent(text)}`; }", MARKUP)
    expect(page.locator("[data-page=error]")).to_contain_text(MARKUP)
    tab.visit("/services", "services").locator("input[name=q]").fill(MARKUP)
    expect(page.locator("[data-notice=empty]")).to_be_visible()
    page.locator("button[data-action=apply]").click()
    page.locator("[name=file]").fill(f"[[service]]\nname = {json.dumps(MARKUP)}")
    expect(page.locator("#action-error")).to_contain_text("<x-injected")
    assert page.locator(INJECTED).count() == 0


def test_logs_are_live(tab):
    lines = tab.visit("/services/orders/logs", "service").locator("[data-log] > span")
    expect(lines.first).to_contain_text(MARKUP + "\\u{202e}")
    expect(lines.nth(lines.count())).to_contain_text("orders/0")


def test_logs_are_filtered_paused_and_downloaded(tab):
    root = tab.visit("/services/orders/logs", "service")
    shown = root.locator("[data-log] > span:visible")
    root.locator("[name=instance]").select_option("orders/0")
    root.locator("[name=task]").select_option("main")
    root.locator("[name=text]").fill("info")
    expect(shown.first.locator(".ok")).to_have_text("INFO")
    expect(shown.filter(has_not_text="INFO ready")).to_have_count(0)
    with tab.page.expect_download() as download:
        root.locator("[name=download]").click()
    assert download.value.suggested_filename == "orders.log"
    assert re.fullmatch(r"(\S+Z orders/0 main on n\d: INFO ready\n)+", download.value.path().read_text())

    root.locator("[name=text]").fill("")
    root.locator("[name=pause]").click()
    before = shown.count()
    expect(root.locator("output")).to_have_text(re.compile("paused; new lines: [1-9]"))
    assert shown.count() == before
    root.locator("[name=pause]").click()
    assert shown.count() > before


def test_every_page_is_accessible(browser, cluster, tab):
    found = []
    for path, kind in all_pages(cluster).items():
        expect(tab.visit(path, kind).locator("[data-notice=error]")).to_have_count(int(kind == "error"))
        found += violations(tab, path)
    tab.visit("/nodes/n2", "node")
    review(tab, "drain", "Plan", "drain .*n2")
    found += violations(tab, "action")
    tab.page.keyboard.press("Escape")
    tab.page.locator("#goto-open").click()
    expect(tab.page.locator("#goto-results a").first).to_be_visible()
    found += violations(tab, "go to")
    with Tab(browser, tab.origin) as anonymous:
        anonymous.page.goto(tab.origin)
        anonymous.expect_state("login")
        found += violations(anonymous, "login")
    assert not found, "\n".join(found)


def test_the_theme_follows_the_system_until_it_is_switched(tab):
    def color():
        return tab.page.evaluate("getComputedStyle(document.body).backgroundColor")

    tab.display("dark", DESKTOP)
    dark = color()
    tab.display("light", DESKTOP)
    assert color() != dark
    tab.page.locator("#theme").click()
    tab.page.reload()
    tab.wait_for_page("overview")
    assert color() == dark


@pytest.mark.parametrize("kind", ["viewer", pytest.param("read-only", marks=pytest.mark.long)])
def test_a_viewer_can_change_nothing(browser, cluster, kind):
    def settings():
        status = cluster.ctl("status")
        nodes = [(node["name"], node["cordoned"], node["drain"], node["labels"]) for node in status["nodes"]]
        return nodes, [(entry["name"], entry["revision"], entry["rollout"]) for entry in status["services"]]

    arguments = ["--read-only"] if kind == "read-only" else []
    context = cluster.create_user("viewer", "viewer") if kind == "viewer" else None
    before = settings()
    with local_server(cluster, *arguments, context=context) as server, logged_in(browser, server.new_link()) as tab:
        expect(tab.page.locator("#role")).to_have_text("viewer")
        for path, page in all_pages(cluster).items():
            root = tab.visit(path, page)
            assert root.locator("button[data-action]:enabled").count() == 0, path
            if path in ("/audit", "/services/orders/logs"):
                expect(root.locator("[data-notice=forbidden]")).to_be_visible()
        assert tab.request("GET", "/v1/status").status == 200
        for method, path, body in [
            ("POST", "/v1/nodes/n1/drain", {}),
            ("POST", "/v1/services/web/scale", {"count": 3}),
            ("POST", "/v1/services/web/restart", {}),
            ("POST", "/v1/services/orders/move", {"to": "n1"}),
            ("POST", "/v1/apply", {"service": [{"name": "x", "task": [{"name": "t", "exec": {"command": ["/x"]}}]}]}),
            ("DELETE", "/v1/services/web?confirm=true", None),
            ("GET", "/v1/services/orders/logs?follow=true", None),
            ("GET", "/v1/audit", None),
        ]:
            assert tab.request(method, path, body).status == 403, path
        assert tab.request("POST", "/demo/nodes/n1/crash", {}).status == (404 if kind == "viewer" else 403)
    assert settings() == before


@pytest.mark.smoke
def test_service_actions_show_their_plan_and_then_take_effect(cluster, tab):
    root = tab.visit("/services/web", "service")
    review(tab, "scale", "web/2", "^musterctl service scale .*web.* 3", count="3")
    assert service(cluster, "web")["wanted"] == 2
    confirm(tab, "/v1/services/web/scale")
    expect(root.locator("[data-instance][data-state=running]")).to_have_count(3)

    rollout = service(cluster, "web")["rollout"]
    review(tab, "restart", "web", "^musterctl service restart .*web")
    confirm(tab, "/v1/services/web/restart")
    assert service(cluster, "web")["rollout"] > rollout

    root = tab.visit("/services/orders", "service")
    target = next(node.name for node in cluster.nodes if node not in cluster.running_on("orders"))
    review(tab, "move", f"→ {target}", f"^musterctl move .*{target}", to=target)
    confirm(tab, "/v1/services/orders/move")
    expect(root.locator("[data-instance='orders/0'][data-state=running]")).to_have_attribute("data-on", target)

    root = tab.visit("/services", "services")
    review(tab, "apply", "added", "^musterctl service apply", file=service_file("added"))
    confirm(tab, "/v1/apply")
    expect(root.locator("[data-service=added]")).to_have_attribute("data-state", "running")


def test_a_service_is_measured_rolled_back_stopped_and_started(cluster, tab):
    quick = '[service.update]\nmin_healthy = "0s"'
    for priority in (11, 22):
        cluster.apply(service_file("shop", extra=f"priority = {priority}\n{quick}"))
    root = tab.visit("/services/shop", "service")
    expect(root.locator("[data-usage='shop/0']")).to_contain_text(re.compile(r"\d\.\d\d[\d,]+ [KM]iB"))
    expect(root.locator("[data-task=main]")).to_contain_text("exec")

    root = tab.visit("/services/shop/versions", "service")
    expect(root.locator("[data-section=version-0] pre")).to_have_text("- priority = 11\n+ priority = 22")
    review(tab, "rollback", "no instance is affected", "^musterctl service rollback .*--to")
    confirm(tab, "/v1/services/shop/rollback")
    assert service(cluster, "shop")["priority"] == 11

    for action, state in [("stop", "stopped"), ("start", "running")]:
        review(tab, action, "shop", f"^musterctl service {action} .*shop")
        confirm(tab, f"/v1/services/shop/{action}")
        expect(root.locator("[data-service=shop]")).to_have_attribute("data-state", state)

    cluster.run("service", "stop", "shop")
    tab.visit("/services", "services")
    changed = service_file("shop", script=MARKUP + RIGHT_TO_LEFT, extra=f"priority = 33\n{quick}")
    review(tab, "apply", "Drift of shop: the service was stopped", "^musterctl service apply", file=changed)
    expect(tab.page.locator("#plan pre .bad").first).to_have_text("- priority = 11")
    expect(tab.page.locator("#plan pre .ok").last).to_contain_text("onerror=alert(1)>\\u{202e}")
    expect(tab.page.locator(INJECTED)).to_have_count(0)
    assert tab.accessibility_violations() == []
    tab.page.keyboard.press("Escape")
    cluster.ctl("service", "remove", "shop", "--yes")


def test_a_node_is_drained_with_the_keyboard_alone(cluster, tab):
    page, keyboard, node = tab.page, tab.page.keyboard, cluster.running_on("orders")[0].name

    def tab_to(selector):
        expect(page.locator(selector)).to_be_enabled()
        for _ in range(50):
            keyboard.press("Tab")
            if page.locator(f"{selector}:focus-visible").count():
                return
        raise AssertionError(f"the Tab key does not reach {selector}")

    keyboard.press("/")
    expect(page.locator("#goto-input")).to_be_focused()
    keyboard.type(node)
    keyboard.press("Enter")
    root = tab.wait_for_page("node")
    expect(page.locator("#title")).to_have_text(node)

    tab_to("button[data-action=drain]")
    keyboard.press("Enter")
    expect(page.locator("#plan")).to_contain_text("orders/0")
    keyboard.press("Escape")
    expect(page.locator("button[data-action=drain]")).to_be_focused()
    keyboard.press("Enter")
    expect(page.locator("#command")).to_have_text(re.compile(f"^musterctl (node )?drain .*{node}"))
    expect(page.locator("#confirm")).to_be_enabled()
    # Holding the key that opened the dialog must not confirm it.
    expect(page.locator("#confirm")).not_to_be_focused()
    tab_to("#confirm")
    assert tab.writes == []
    keyboard.press("Enter")
    expect(root.locator("[data-instance='orders/0']")).to_have_count(0)
    assert tab.writes == [f"POST /v1/nodes/{node}/drain"]

    review(tab, "undrain", "Plan", f"^musterctl (node )?undrain .*{node}")
    confirm(tab, f"/v1/nodes/{node}/undrain")
    assert not cluster.ctl("node", "show", node)["cordoned"]


def fail_over(browser, cluster, tab):
    """Crashes a service's node in `tab`, and watches through a `musterctl ui` that uses the agent of that node."""
    # Services that cannot run are an outage, during which the overview shows no finished failover.
    for name in ("broken", "unplaced"):
        cluster.ctl("service", "stop", name)
    old = wait_for(lambda: cluster.running_on("orders"), "the service to run")[0]
    with local_server(cluster, "--endpoint", old.address) as server, logged_in(browser, server.new_link()) as watcher:
        watcher.failed_requests_expected = tab.failed_requests_expected = True
        demo(tab, old.name, "crash")
        overview = watcher.page.locator("[data-page=overview]")
        expect(overview.locator(f"[data-node={old.name}]")).to_have_attribute("data-state", "lost")
        lane = overview.locator(f"[data-section=failover] [data-recovery='orders/0'][data-from={old.name}]")
        expect(lane).to_have_attribute("data-state", "recovered")
        expect(lane).to_have_attribute("data-to", cluster.running_on("orders")[0].name)
        watcher.expect_state("live")
        demo(tab, old.name, "restart")
        expect(overview.locator(f"[data-node={old.name}]")).to_have_attribute("data-state", "alive")
        assert watcher.loads == 1
    cluster.wait_healthy()


def test_a_failover_appears_without_a_reload_although_the_pages_agent_is_lost(browser, cluster, tab):
    fail_over(browser, cluster, tab)


def test_the_page_is_stale_while_its_server_is_silent(browser, cluster):
    with local_server(cluster) as server, logged_in(browser, server.new_link()) as tab:
        tab.failed_requests_expected = True
        server.process.send_signal(signal.SIGSTOP)
        tab.expect_state("stale")
        expect(tab.page.locator("#stale")).to_have_text(re.compile(r"^Stale since \d\d:\d\d:\d\d"))
        found = violations(tab, "stale")
        assert not found, "\n".join(found)
        server.process.send_signal(signal.SIGCONT)
        tab.expect_state("live")
        expect(tab.page.locator("#stale")).to_be_hidden()
        server.process.kill()
        expect(tab.page.locator("#stale")).to_contain_text("is not responding")
        expect(tab.page.locator("[data-node=n1]")).to_be_visible()


def test_the_page_is_stale_without_a_quorum(cluster, tab):
    tab.failed_requests_expected = True
    for node in ("n1", "n2"):
        assert tab.request("POST", f"/demo/nodes/{node}/crash", {}).ok
    expect(tab.page.locator("#stale")).to_contain_text("the quorum is lost")
    tab.expect_state("stale")
    first = tab.page.locator("[data-section]").first
    expect(first).to_have_attribute("data-kind", "quorum_lost")
    expect(first.locator("header")).to_have_css("background-color", "rgb(180, 35, 44)")
    expect(tab.page).to_have_title(re.compile("^⚠ The quorum is lost"))
    for node in ("n1", "n2"):
        assert tab.request("POST", f"/demo/nodes/{node}/restart", {}).ok
    tab.expect_state("live")
    cluster.wait_healthy()


@pytest.mark.long
def test_the_page_follows_many_failovers(browser, cluster, tab):
    for _ in range(12):
        fail_over(browser, cluster, tab)
    assert tab.loads == 1


@contextlib.contextmanager
def postgres_example(log):
    """Runs `muster dev --example postgres`, which needs a new cluster, and yields a login link."""
    require_tool("psql")
    with background([binary("muster"), "dev", "--example", "postgres"], log, env=environment()) as process:
        try:
            wait_for(lambda: "Ctrl-C" in log.read_text() or process.poll() is not None, "the example", 3 * TIMEOUT)
            assert process.poll() is None, log.read_text()
            yield new_link(process, log)
        finally:
            process.terminate()
            process.wait(TIMEOUT)


@pytest.mark.long
def test_a_database_is_switched_over(browser, tmp_path):
    with postgres_example(tmp_path / "dev.log") as link, logged_in(browser, link) as tab:
        root = tab.visit("/services/db", "service")
        expect(root.locator("[data-replica][data-role=standby]")).to_have_count(2)
        found = violations(tab, "database")
        assert not found, "\n".join(found)
        replicas = tab.request("GET", "/v1/services/db").json()["replication"]["instances"]
        standby = next(replica for replica in replicas if replica["role"] == "standby")
        review(tab, "switchover", "db", f"switchover .*{standby['node']}", to=standby["node"])
        confirm(tab, "/v1/services/db/switchover")
        primary = root.locator("[data-replica][data-role=primary]")
        expect(primary).to_have_attribute("data-replica", standby["instance"])
