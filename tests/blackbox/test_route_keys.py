"""The keys of a route, from `redirect` to `access_log`. The tests of this file share one cluster."""

import base64
import contextlib
import gzip
import json
import subprocess

import pytest

from cluster import environment
from hosts import CLIENT_IP, Hosts
from routes import PLAIN, Authority, connect, fetch, require_haproxy, routed_service, secret
from support import wait_for

CA = Authority()
TLS = CA.context()
SHOP, WWW, CHAT = "shop.example.test", "www.example.test", "chat.example.test"
# Both have the password "pw".
ANN = "ann:$2y$05$abcdefghijklmnopqrstuuHIrMEWpUCQe2YqFR3sXwQ75u4od..9q\n"
BOB = "bob:$5$abcdefgh$ijtOJ//yvc/9bq1g0llFn9dB688BwBDRD90DlKKSKE1\n"
POLICY = "default-src 'self'; # \"%[src]\" $HOME \\ " + "x" * 2500
QUICK = 'drain = "0s"'
SHOP_KEYS = f"""{QUICK}
redirect = {{ "{WWW}" = "{SHOP}", "/.well-known/carddav" = "/dav/", "/old" = "/new?a=%[src]#top" }}
keep_query = true
headers = {{ Content-Security-Policy = {json.dumps(POLICY)}, Server = "" }}
compress = true
access_log = true

[[service.port]]
name = "admin"
port = 8080
host = "{SHOP}"
path = "/admin"
certificate = {secret("tls")}
allow = ["192.0.2.0/24"]
basic_auth = {{ secret = "users", strip_header = true }}
{QUICK}

[[service.port]]
name = "staff"
port = 8080
host = "{SHOP}"
path = "/staff"
certificate = {secret("tls")}
basic_auth = {secret("users")}
redirect = {{ "/staff/old" = "/staff/new" }}
{QUICK}

[[service.port]]
name = "api"
port = 8080
host = "{SHOP}"
path = "/api/v1"
certificate = {secret("tls")}
strip_path = true
{QUICK}"""
SERVICE = routed_service("shop", [SHOP, WWW], certificate=secret("tls"), port_extra=SHOP_KEYS)


@pytest.fixture(scope="module")
def hosts():
    """The voter n1 and the worker n2 serve routes. The client is a trusted proxy, so it can act for any address."""
    require_haproxy()
    with Hosts(nodes=4, node_settings=lambda node: 'role = "worker"' * (node.name == "n2")) as hosts:
        hosts.ctl("cluster", "set", "ingress.require=node in (n1, n2)", f"ingress.trusted_proxies={CLIENT_IP}")
        hosts.ctl("secret", "create", "tls", input=CA.issue(SHOP, WWW))
        hosts.ctl("secret", "create", "users", input=ANN)
        chat = routed_service("chat", CHAT, port=8081, certificate=PLAIN, count=2, port_extra=f"{QUICK}\nsticky = true")
        hosts.apply(SERVICE + chat)
        for node in hosts.nodes[:2]:
            wait_for(lambda node=node: fetch(hosts, node.ip, SHOP, tls=TLS).json(), "the route")
        yield hosts


def get(hosts, path="/", name=SHOP, **options):
    """Sends a request to the worker."""
    return fetch(hosts, hosts.nodes[1].ip, name, path, tls=TLS, **options)


def basic(login):
    return f"Basic {base64.b64encode(login.encode()).decode()}"


def admin(hosts, login=None, client="192.0.2.7", path="/admin", method="GET"):
    """Returns the status of a request for the restricted route."""
    headers = {"X-Forwarded-For": client}
    if login:
        headers["Authorization"] = basic(login)
    return get(hosts, path, method=method, headers=headers).status


def test_hosts_and_paths_are_redirected(hosts):
    for name, path, expected in [
        (WWW, "/a?b=c", f"https://{SHOP}/a?b=c"),
        (SHOP, "/.well-known/carddav", "/dav/"),
        (SHOP, "/.well-known/carddav?", "/dav/"),
        (SHOP, "/.well-known/carddav?b=%20&c", "/dav/?b=%20&c"),
        (SHOP, "/old", "/new?a=%[src]#top"),
        (SHOP, "/old?b=c", "/new?a=%[src]&b=c#top"),
        (SHOP, "/staff/old?b=c", "/staff/new"),
    ]:
        response = get(hosts, path, name)
        assert (response.status, response.headers["Location"]) == (308, expected)
    routes = {route["url"]: route for route in hosts.ctl("route", "list")["routes"]}
    assert routes[f"https://{WWW}/"]["redirect"] == SHOP
    assert routes[f"https://{SHOP}/admin"]["rules"] == ["allow", "basic_auth"]


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_requests_and_responses_are_changed_only_on_their_routes(hosts, method):
    response = get(hosts, method=method, headers={"Accept-Encoding": "gzip"})
    assert (response.headers["Content-Security-Policy"], response.headers["Server"]) == (POLICY, None)
    assert json.loads(gzip.decompress(response.body))["method"] == method
    for path, expected in [("/api/v1", "/"), ("/api/v1/a/b?c=/", "/a/b?c=/")]:
        response = get(hosts, path, method=method, headers={"Accept-Encoding": "gzip"})
        assert (response.json()["path"], response.json()["headers"]["x-forwarded-prefix"]) == (expected, ["/api/v1"])
        assert response.headers["Server"] and "Content-Security-Policy" not in response.headers


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_restricted_route_needs_an_address_and_a_password(hosts, method):
    for login, client, expected in [
        ("ann:pw", "192.0.2.7", 200),
        ("ann:wrong", "192.0.2.7", 401),
        (None, "192.0.2.7", 401),
        ("ann:pw", "198.51.100.1", 403),
        ("ann:pw", "192.0.2.7, 198.51.100.1", 403),
        ("ann:pw", "unknown", 403),
    ]:
        assert admin(hosts, login, client, method=method) == expected, (login, client)


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_password_is_withheld_only_on_request_and_other_credentials_are_kept(hosts, method):
    for path, value, is_passed in [
        ("/admin", basic("ann:pw"), False),
        ("/", basic("ann:pw"), False),
        ("/staff", basic("ann:pw"), True),
        ("/", basic("ann:other"), True),
        ("/", "Bearer token", True),
    ]:
        response = get(hosts, path, method=method, headers={"Authorization": value, "X-Forwarded-For": "192.0.2.7"})
        assert response.json()["headers"].get("authorization") == ([value] if is_passed else None), (path, value)


def test_the_ways_around_a_restriction_are_named(hosts):
    """`strip_path` leads to /admin. The second host only redirects, unless that key is removed."""
    assert admin(hosts, path="/api/v1/admin", client="198.51.100.1") == 200
    for command in (["service", "validate"], ["service", "plan"], ["service", "apply"]):
        said = hosts.run(*command, "-f", "-", input=SERVICE, check=False).stderr
        assert f"at {SHOP}/api/v1/admin without a restriction" in said and WWW not in said, command
    second_host = SERVICE.replace(f'"{WWW}" = "{SHOP}", ', "")
    assert f"at {WWW}/admin without" in hosts.run("service", "plan", "-f", "-", input=second_host, check=False).stderr


def test_no_spelling_of_a_restricted_path_reaches_the_open_route(hosts):
    spellings = r"/ADMIN //admin /%61dmin /%2561dmin /admin%2fx /admin;x /admin./ /\admin /admin%00 //x/admin"
    for path in [*spellings.split(), "/x/..%2fadmin", "/x/..;/admin", "/%61dmin/100%"]:
        assert admin(hosts, path=path) == 400, path
    for path in ["/administrator", "/x/a%2Fb", "/x/100%25", "/x//a;b"]:
        assert admin(hosts, path=path) == 200, path


def test_users_are_checked_and_a_missing_secret_closes_the_route(hosts):
    for arguments, text, expected in [
        (["secret", "set", "users"], "ann:hunter2", "line 1 has no bcrypt"),
        (["secret", "remove", "users", "--yes"], "", "shop"),
        (["service", "apply", "-f", "-"], SERVICE.replace('"users"', '"tls"'), "secret tls is unusable"),
    ]:
        refused = hosts.run(*arguments, input=text, check=False)
        assert refused.returncode != 0
        assert expected in refused.stderr and "hunter2" not in refused.stderr
    hosts.ctl("secret", "set", "users", input=BOB)
    wait_for(lambda: [admin(hosts, "ann:pw"), admin(hosts, "bob:pw")] == [401, 200], "the new user")

    hosts.ctl("secret", "remove", "users", "--force")
    wait_for(lambda: [admin(hosts), admin(hosts, "bob:pw")] == [503, 503], "the route to be closed")
    assert get(hosts).status == 200
    assert hosts.ctl("route", "list", "--host", SHOP)["routes"][1]["state"] == "down"
    wait_for(lambda: "secret users does not exist" in json.dumps(hosts.ctl("check", check=False)), "the problem")
    hosts.ctl("secret", "create", "users", input=ANN)
    wait_for(lambda: admin(hosts, "ann:pw") == 200, "the route to be served again")


def test_the_access_log_has_the_requests_of_its_routes_from_all_ingress_nodes(hosts, tmp_path):
    def logged(service, *options):
        return hosts.run("service", "logs", service, "--access", "-o", "json", *options).stdout

    followed = tmp_path / "followed"
    command = hosts.command("service", "logs", "shop", "--access", "--follow", "-o", "json")
    with followed.open("w") as output, subprocess.Popen(command, stdout=output, env=environment()) as follower:
        try:
            for node in hosts.nodes[:2]:
                wait_for(lambda node=node: fetch(hosts, node.ip, CHAT).json(), "the route")
                fetch(hosts, node.ip, CHAT, "/quiet").json()
                fetch(hosts, node.ip, SHOP, "/api/v1/quiet", tls=TLS).json()
                fetch(hosts, node.ip, SHOP, f"/via-{node.name}?token=1", tls=TLS).json()
            wait_for(lambda: all(f"/via-{name}" in followed.read_text() for name in ("n1", "n2")), "the lines")
        finally:
            follower.terminate()
    lines = [json.loads(line) for line in logged("shop").splitlines()]
    for name in ("n1", "n2"):
        expected = f'shop:http {CLIENT_IP} "{SHOP}" GET "/via-{name}" status=200 '
        assert [line["node"] for line in lines if line["line"].startswith(expected)] == [name]
    assert "quiet" not in logged("shop") + logged("chat")


def test_a_client_keeps_its_instance_on_all_nodes_and_when_a_replica_is_added(hosts):
    first, second = (node.ip for node in hosts.nodes[:2])

    def by_address(ip):
        addresses = [f"192.0.2.{number}" for number in range(50)]
        return [fetch(hosts, ip, CHAT, headers={"X-Forwarded-For": address}) for address in addresses]

    def nodes(responses):
        return [response.json()["node"] for response in responses]

    def spread(count):
        """Returns responses from `count` instances, once both ingress nodes agree on them."""
        responses = by_address(first)
        return len(set(nodes(responses))) == count and nodes(by_address(second)) == nodes(responses) and responses

    before = wait_for(lambda: spread(2), "two instances")
    assert all("muster-sticky" not in response.headers for response in before)
    cookies = {response.json()["node"]: response.headers["Set-Cookie"].split(";")[0] for response in before}
    hosts.ctl("service", "scale", "chat", "3")
    after = wait_for(lambda: spread(3), "three instances")
    # Without a cookie, a client moves only to the new instance.
    assert all(new == old or new not in cookies for old, new in zip(nodes(before), nodes(after), strict=True))

    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}
    for ip in (first, second):
        for node, cookie in cookies.items():
            for method, body in [("GET", None), ("POST", b"x" * 100_000)]:
                response = fetch(hosts, ip, CHAT, method=method, headers={"Cookie": cookie}, body=body)
                assert (response.json()["node"], response.headers["Set-Cookie"]) == (node, None)
            with contextlib.closing(connect(hosts, ip, CHAT)) as connection:
                connection.request("GET", "/", headers={"Cookie": cookie, **upgrade})
                accepted = connection.getresponse()
                # Another instance would have set its own cookie.
                assert (accepted.status, accepted.headers["Set-Cookie"]) == (101, None)
    name = next(iter(cookies.values())).split("=")[0]
    assert fetch(hosts, first, CHAT, headers={"Cookie": f"{name}=0123"}).headers["Set-Cookie"].startswith(name)
