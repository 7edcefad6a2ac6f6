"""`musterctl ui`: logins, protection from other sites, `--read-only`, and the loss of an agent."""

import json
import os
import pty
import re
import signal
import socket
import subprocess
import time
from pathlib import Path

import pytest

from cluster import Cluster, environment, service_file
from support import TIMEOUT, background, wait_for
from ui_client import Client, chromium_page, local_server, log_in, origin_of, read_to_end

LINK = re.compile(r"http://127\.0\.0\.1:\d+/#code=[0-9a-f]{64}")


@pytest.fixture(scope="module")
def server(cluster):
    cluster.apply(service_file("web", script="echo hello; exec sleep 86400"))
    with local_server(cluster) as started:
        yield started


@pytest.fixture
def admin(server):
    return log_in(server.new_link())


def test_a_code_works_once_and_is_not_a_token(server):
    link = server.new_link()
    anonymous = Client(origin_of(link))
    assert anonymous.get("/login").json() == {"oidc": False, "demo": False, "peers": []}
    assert Client(anonymous.origin, link.partition("=")[2]).get("/v1/status").status == 401
    login = anonymous.redeem(link).json()
    assert (login["user"], login["role"]) == ("admin", "admin")
    assert anonymous.redeem(link).refusal() == (401, "MU1081")
    assert len(Client(anonymous.origin, login["token"]).get("/v1/status").json()["nodes"]) == 3
    assert login["token"] not in server.log.read_text()
    for body in ({}, {"code": 1}, [], {"code": "a" * 5000}):
        assert anonymous.post("/login", body).status == 400


def test_only_the_shell_is_served_without_a_login(admin):
    for client in (Client(admin.origin), Client(admin.origin, "0" * 64)):
        assert client.get("/").status == 200
        for path in ("/v1/status", "/v1/watch", "/ui/overview"):
            assert client.get(path).refusal() == (401, "MU2042"), path
        assert client.get("/assets/../v1/status").status == 404
        assert client.post("/v1/nodes/n1/cordon").status == 401


def test_changes_are_audited_under_the_operators_name(cluster, admin):
    assert admin.post("/v1/nodes/n3/cordon").status == 200
    cluster.run("node", "uncordon", "n3")
    records = [json.dumps(record) for record in cluster.ctl_lines("audit")]
    assert any("node cordon" in record and "user admin" in record for record in records), records


def test_there_are_no_demo_routes(admin):
    assert admin.post("/demo/nodes/n1/crash").status == 404


def test_logout_ends_one_login_and_its_streams(server, admin):
    other = log_in(server.new_link())
    with admin.open("GET", "/v1/watch?ticks=only") as stream:
        assert stream.status == 200
        assert admin.post("/logout").status == 204
        read_to_end(stream)
    assert admin.get("/v1/status").status == 401
    assert admin.post("/logout").status == 204
    assert other.get("/v1/status").status == 200


def test_other_sites_are_refused(admin):
    assert admin.get("/v1/status", Origin=admin.origin).status == 200
    assert admin.get("/v1/status", Host="localhost:9", Origin="http://localhost:9").status == 200, "an SSH tunnel"
    for path in ("/", "/login", "/v1/status"):
        assert admin.get(path, Host="rebound.example.org").refusal() == (403, "MU9030")
    for origin in ("https://example.org", "null", "http://127.0.0.1:9"):
        for method in ("GET", "POST", "OPTIONS"):
            reply = admin.request(method, "/v1/nodes/n1/cordon", Origin=origin)
            assert reply.refusal() == (403, "MU9030")
            assert "Access-Control-Allow-Origin" not in reply.headers
    for kind in ("text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=a"):
        assert admin.post("/v1/nodes/n1/cordon", {}, Content_Type=kind).refusal() == (415, "MU9030")


def test_every_response_has_the_security_headers(admin):
    data = [admin.get(path) for path in ("/login", "/v1/status", "/ui/overview", "/unknown")]
    data += [Client(admin.origin).get("/v1/status"), admin.get("/", Host="example.org")]
    for reply in [*data, admin.get("/")]:
        policy = reply.headers["Content-Security-Policy"]
        assert "default-src 'none'" in policy and "connect-src 'self';" in policy and "unsafe" not in policy
        assert reply.headers["X-Content-Type-Options"] == "nosniff"
        assert "Set-Cookie" not in reply.headers
    assert {reply.headers["Cache-Control"] for reply in data} == {"no-store"}


def test_read_only_is_limited_to_the_viewer_role_on_every_route(cluster, admin):
    paths = admin.get("/v1/openapi.json").json()["paths"]
    viewer_context = cluster.create_user("vera", "viewer")
    with local_server(cluster, "--read-only") as limited, local_server(cluster, context=viewer_context) as real:
        assert limited.links()[0]["role"] == "viewer"
        read_only, viewer = log_in(limited.new_link()), log_in(real.new_link())
        reads = {}
        for template, operations in paths.items():
            path = re.sub(r"\{\w+\}", "n1" if "/nodes/" in template else "web", template)
            for method in operations.keys() & {"post", "put", "patch", "delete"}:
                assert read_only.request(method.upper(), path).refusal() == (403, "MU2030"), (method, path)
            if "get" in operations:
                with read_only.open("GET", path) as own, viewer.open("GET", path) as reference:
                    assert own.status == reference.status, path
                    reads[path] = own.status
        assert (reads["/v1/status"], reads["/v1/audit"], reads["/v1/services/web/logs"]) == (200, 403, 403)
        assert read_only.get("/v1/services/web/logs?follow=true").status == 403
        assert read_only.post("/logout").status == 204


def test_removing_the_user_ends_access(cluster):
    with local_server(cluster, context=cluster.create_user("olga", "operator")) as server:
        operator = log_in(server.new_link())
        assert operator.get("/v1/audit").status == 200
        cluster.ctl("user", "remove", "olga")
        wait_for(lambda: operator.get("/v1/status").status in (401, 403), "the agents to refuse the certificate")


def test_unusable_addresses_are_refused(cluster, admin):
    exposed = cluster.run("ui", "--listen", "0.0.0.0:0", check=False)
    assert exposed.returncode == 64 and "loopback" in exposed.stderr
    taken = cluster.run("ui", "--listen", admin.origin.removeprefix("http://"), check=False)
    assert taken.returncode == 1 and "--listen" in taken.stderr


def test_link_needs_an_agent_with_a_dashboard(cluster):
    refused = cluster.run("ui", "--link", check=False)
    assert refused.returncode == 107 and "MU2050" in refused.stderr


def test_the_browser_gets_the_code_in_a_private_file(cluster):
    browser, record = cluster.dir / "browser", cluster.dir / "browser-arguments"
    browser.write_text(f'#!/bin/sh\necho "$@" > {record}\n')
    browser.chmod(0o700)
    log = cluster.dir / "ui-browser.log"
    with background(cluster.command("ui"), log, env=environment() | {"BROWSER": str(browser)}) as process:
        page = Path(wait_for(lambda: record.read_text().strip(), "the browser to start"))
        assert page.stat().st_mode & 0o777 == 0o600
        for link in (LINK.findall(page.read_text())[0], LINK.findall(log.read_text())[0]):
            assert link.partition("=")[2] not in str(page)
            assert log_in(link).get("/v1/status").status == 200
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT) == 0
    assert not page.exists()


def test_enter_prints_another_link(cluster):
    keyboard, terminal = pty.openpty()
    log = cluster.dir / "ui-terminal.log"
    command = ["setsid", "--ctty", *cluster.command("ui", "--no-open")]
    with log.open("wb") as output:
        process = subprocess.Popen(command, stdin=terminal, stdout=output, stderr=output, env=environment())
    try:
        wait_for(lambda: "press Enter" in log.read_text(), "the first link")
        os.write(keyboard, b"\n")
        link = wait_for(lambda: LINK.findall(log.read_text())[1:], "the second link")[0]
        assert log_in(link).get("/v1/status").status == 200
    finally:
        process.kill()
        process.wait()
        os.close(keyboard)
        os.close(terminal)


def test_it_outlives_the_only_agent_that_it_was_given(cluster):
    first = cluster.node("n1")
    with local_server(cluster, "--endpoint", first.address) as server:
        client = log_in(server.new_link())
        first.kill_agent()
        try:
            wait_for(lambda: client.get("/v1/status").status == 200, "another agent to answer")
            wait_for(lambda: client.post("/v1/nodes/n2/cordon").status == 200, "a write to succeed")
        finally:
            first.start()


@pytest.mark.long
def test_it_outlives_each_agent_in_turn(cluster):
    with local_server(cluster, "--endpoint", cluster.node("n1").address) as server:
        client = log_in(server.new_link())
        for node in cluster.nodes * 3:
            node.freeze()
            wait_for(lambda: client.get("/v1/status").status == 200, f"an answer without {node.name}")
            node.restart()
            cluster.wait_healthy()


@pytest.mark.long
def test_codes_and_idle_connections_expire(server):
    link = server.new_link()
    host, port = origin_of(link).removeprefix("http://").split(":")
    with socket.create_connection((host, int(port)), timeout=TIMEOUT) as idle:
        idle.sendall(b"GET / HT")
        while idle.recv(4096):
            pass
    time.sleep(61)  # the lifetime of a code
    assert Client(origin_of(link)).redeem(link).refusal() == (401, "MU1081")


@pytest.mark.long
def test_chromium_follows_the_private_file(cluster):
    record, log = cluster.dir / "opened", cluster.dir / "ui-chromium.log"
    variables = environment() | {"BROWSER": f"sh -c 'echo $0 > {record}'"}
    with chromium_page() as page, background(cluster.command("ui"), log, env=variables):
        page.goto("file://" + wait_for(lambda: record.read_text().strip(), "the browser to start"), wait_until="commit")
        page.wait_for_selector('html[data-state="live"]')


@pytest.mark.long
def test_addresses_that_do_not_serve_users_are_not_learned():
    with Cluster() as cluster:
        first, second, _ = cluster.nodes
        second.write_config(f'[admin]\nlisten = "{second.spare_address}"')
        second.restart()
        with local_server(cluster, "--endpoint", first.address) as server:
            client = log_in(server.new_link())
            first.kill_agent()
            wait_for(lambda: client.get("/v1/status").status == 200, "the third agent to answer")
