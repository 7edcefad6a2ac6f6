"""The dashboard on `ui.listen`: replicated logins, peers and TLS. n3 has no dashboard until a test gives it one."""

import http.client
import json
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from cluster import Cluster
from support import LONG, wait_for
from ui_client import Client, chromium_page, create_certificate, log_in, origin_of, problems, read_to_end


def origin(node):
    return f"http://{node.spare_address}"


def configure(node):
    peers = json.dumps([origin(peer) for peer in node.cluster.nodes[:2]])
    return "" if node.name == "n3" else f'[ui]\nlisten = "{node.spare_address}"\npeers = {peers}\n'


@pytest.fixture(scope="module")
def cluster():
    with Cluster(config=configure) as started:
        yield started


def link(cluster, *arguments, **target):
    return cluster.ctl("ui", "--link", *arguments, **target)["url"]


def reconfigure(node, config):
    node.write_config(config)
    node.kill_agent()
    node.start()


def test_a_login_is_valid_on_every_dashboard_until_logout(cluster):
    first, second = (Client(origin(node)) for node in cluster.nodes[:2])
    url = link(cluster)
    login = second.redeem(url).json()
    assert (login["user"], login["role"]) == ("admin", "admin")
    assert timedelta(hours=7) < datetime.fromisoformat(login["expires"]) - datetime.now(UTC) < timedelta(hours=8.1)
    first, second = (replace(client, token=login["token"]) for client in (first, second))
    assert first.get("/ui/overview").status == 200
    with first.open("GET", "/v1/watch?ticks=only") as stream:
        assert stream.status == 200
        assert second.post("/logout").status == 204
        read_to_end(stream)
    assert [client.get("/v1/status").status for client in (first, second)] == [401, 401]
    assert first.post("/logout").status == 204
    records = cluster.run("-o", "json", "audit").stdout
    assert "ui link" in records and "ui login" in records
    for secret in (url[-64:], login["token"][-64:]):
        assert secret not in records + "".join(node.log.read_text() for node in cluster.nodes)


def test_a_code_is_redeemed_once_even_on_two_agents_at_a_time(cluster):
    clients = [Client(origin(node)) for node in cluster.nodes[:2]] * 4
    with ThreadPoolExecutor(len(clients)) as pool:
        for _ in range(100 if LONG else 2):
            replies = pool.map(Client.redeem, clients, [link(cluster)] * len(clients))
            assert sorted(reply.refusal() for reply in replies) == [(200, None)] + [(401, "MU1081")] * 7


def test_codes_and_tokens_are_not_interchangeable(cluster):
    url = link(cluster)
    anonymous = Client(origin_of(url))
    assert replace(anonymous, token=url.partition("#code=")[2]).get("/v1/status").status == 401
    api_token = cluster.ctl("user", "token", "create", "admin")["token"]
    for text in (api_token, log_in(url).token, "musterapi1.1." + "0" * 64, "nonsense"):
        assert anonymous.post("/login", {"code": text}).refusal() == (401, "MU1081")
    for path in ("/v1/status", "/ui/overview"):
        assert anonymous.get(path).status == 401
    assert anonymous.get("/").status == 200


def test_a_login_does_not_outrank_its_user(cluster):
    viewer = log_in(link(cluster, context=cluster.create_user("vera", "viewer")))
    for client in (viewer, log_in(link(cluster, "--read-only"))):
        assert client.get("/v1/status").status == 200
        assert client.get("/v1/audit").status == 403
        assert client.post("/v1/nodes/n1/cordon").refusal() == (403, "MU2030")


def test_a_login_does_not_outlive_its_user_or_certificate(cluster):
    context = cluster.dir / "short.toml"
    certificate = cluster.ctl("user", "create", "olga", "--role", "operator", "--ttl", "1h", "--out", context)
    url, unused = link(cluster, context=context), link(cluster, context=context)
    login = Client(origin_of(url)).redeem(url).json()
    assert login["expires"] <= certificate["ends"]
    client = Client(origin_of(url), login["token"])
    with client.open("GET", "/v1/watch?ticks=only") as stream:
        assert stream.status == 200
        cluster.ctl("user", "remove", "olga")
        read_to_end(stream)
    cluster.create_user("olga", "operator")
    assert client.get("/v1/status").status == 401
    assert client.redeem(unused).refusal() == (401, "MU1081")


def test_link_works_on_the_socket_and_finds_an_agent_with_a_dashboard(cluster):
    local = log_in(link(cluster, node=cluster.node("n2")))
    assert local.origin == origin(cluster.node("n2"))
    assert local.get("/v1/audit").status == 200
    assert local.post("/demo/nodes/n1/crash").status == 404
    assert log_in(link(cluster, "--endpoint", cluster.node("n3").address)).get("/v1/status").status == 200


def test_only_peers_may_make_cross_origin_requests(cluster):
    first, second, third = map(origin, cluster.nodes)
    client = log_in(link(cluster, node=cluster.node("n1")))
    assert client.get("/login").json() == {"oidc": False, "demo": False, "peers": [second]}
    assert f"connect-src 'self' {second};" in client.get("/").headers["Content-Security-Policy"]
    preflight = Client(first).request("OPTIONS", "/v1/apply", Origin=second, Access_Control_Request_Method="POST")
    assert preflight.status == 204 and "Authorization" in preflight.headers["Access-Control-Allow-Headers"]
    for reply in (preflight, client.get("/v1/status", Origin=second), Client(first).get("/v1/status", Origin=second)):
        assert reply.headers["Access-Control-Allow-Origin"] == second
        assert "Access-Control-Allow-Credentials" not in reply.headers
    assert client.get("/v1/status", Origin=third).refusal() == (403, "MU9030")
    assert client.get("/v1/status", Host="example.org").refusal() == (403, "MU9030")


def test_other_addresses_than_loopback_use_the_nodes_certificate(cluster):
    node = cluster.node("n3")
    port = node.spare_address.partition(":")[2]
    reconfigure(node, f'[ui]\nlisten = "0.0.0.0:{port}"\nurl = "https://127.0.0.1:{port}"\n')
    url = link(cluster, node=node)
    tls = ssl.create_default_context(cadata=cluster.ctl("cert", "ca")["pem"])
    client = Client(f"https://127.0.0.1:{port}", tls=tls)
    assert origin_of(url) == client.origin
    assert client.logged_in(url).get("/v1/status").status == 200
    with pytest.raises((http.client.BadStatusLine, ConnectionError)):
        Client(origin(node)).get("/")


def test_faults_are_reported_and_repairs_need_no_restart(cluster):
    node = cluster.node("n3")
    certificate, key = node.dir / "ui.crt", node.dir / "ui.key"
    node.kill_agent()
    with socket.create_server(("127.0.0.1", int(node.spare_address.partition(":")[2]))):
        files = f'certificate_file = "{certificate}"\nkey_file = "{key}"\n'
        reconfigure(node, f'[ui]\nlisten = "{node.spare_address}"\n{files}')
        for text in ("cannot listen on", "has no certificate"):
            wait_for(lambda text=text: text in problems(cluster, node), f"the problem '{text}'")
            assert text in node.log.read_text()
    for _ in range(2):
        client = Client(f"https://{node.spare_address}", tls=create_certificate(certificate, key))
        wait_for(lambda client=client: client.get("/").status == 200, "the new certificate to be served")
    wait_for(lambda: not problems(cluster, node), "the problems to end")
    key.write_text("damaged")
    wait_for(lambda: "still uses its previous certificate" in problems(cluster, node), "the damaged key to be reported")
    assert client.get("/").status == 200


@pytest.mark.long
def test_the_page_switches_to_a_peer_when_its_agent_fails(cluster):
    node = cluster.node("n1")
    with chromium_page() as page:
        page.goto(link(cluster, node=node))
        page.wait_for_selector('html[data-state="live"] [data-page="overview"]')
        try:
            node.kill()
            page.wait_for_selector('html[data-state="live"] [data-node="n1"][data-state="lost"]')
        finally:
            node.start()


def test_a_login_can_read_without_a_quorum(cluster):
    client = log_in(link(cluster, node=cluster.node("n1")))
    for node in cluster.nodes[1:]:
        node.kill_agent()
    wait_for(lambda: client.get("/v1/status?stale=true").refusal() == (503, "MU9009"), "the loss of the quorum")
    assert client.get("/v1/nodes?stale=true").status == 200
    assert client.get("/ui/overview").status == 200
