"""The routing, headers and supervision of the ingress. The tests of this file share one cluster."""

import contextlib
import json
import os
import pwd
import re
import signal
import socket
import ssl
import struct
import subprocess
import time
from pathlib import Path

import pytest

from hosts import CLIENT_IP, Host, Hosts
from routes import (
    HEALTH_PATH,
    PLAIN,
    Authority,
    connect,
    direct_responses,
    fetch,
    haproxies,
    require_haproxy,
    routed_service,
    runners,
    secret,
)
from support import binary, is_running, require_tool, wait_for

CA = Authority()
TLS = CA.context()
SHOP, OPEN = "shop.example.test", "open.example.test"
QUICK = 'drain = "0s"'


def plain(name: str, host: str | list[str], port: int, **options) -> str:
    return routed_service(name, host, port=port, certificate=PLAIN, port_extra=QUICK, **options)


def supplied(name: str, host: str | list[str], port: int, certificate: str = "tls", **options) -> str:
    return routed_service(name, host, port=port, certificate=secret(certificate), port_extra=QUICK, **options)


@pytest.fixture(scope="module")
def hosts():
    """n1 is the only voter. n2 is a worker whose HAProxy is not installed yet, and a sender of PROXY headers."""
    require_haproxy()

    def config(node):
        keys = {"n1": 'proxy_protocol_from = ["10.0.0.1", "10.0.0.2"]', "n2": f'program = "{node.cluster.dir}/haproxy"'}
        return f"[ingress]\n{keys[node.name]}"

    with Hosts(nodes=2, config=config, node_settings=lambda node: 'role = "worker"' * (node.name == "n2")) as hosts:
        hosts.dir.chmod(0o755)
        assert not any(map(runners, hosts.nodes)), "there is no route yet"
        hosts.ctl("cluster", "set", "ingress.require=node == n1")
        hosts.ctl("secret", "create", "tls", input=CA.issue(SHOP, "*.apps.example.test"))
        hosts.apply(
            supplied("shop", [SHOP, "*.apps.example.test"], 8080)
            + supplied("api", [SHOP, "exact.apps.example.test"], 8081, path="/api")
            + plain("open", OPEN, 8082)
        )
        wait_for(lambda: service_of(hosts, SHOP, "/api") == "api", "the routes")
        yield hosts


def get(hosts, name, path="/", **options):
    return fetch(hosts, hosts.nodes[0].ip, name, path, **options)


def service_of(hosts, name, path="/", tls=TLS, **options):
    """Returns the service that responds, or the status."""
    response = get(hosts, name, path, tls=tls, **options)
    return response.json()["service"] if response.status == 200 else response.status


def problems(hosts) -> str:
    return "\n".join(item["reason"] for item in hosts.ctl("check", check=False)["items"])


def curl(hosts, *arguments: str) -> subprocess.CompletedProcess[str]:
    authority = hosts.dir / "ca.pem"
    authority.write_text(CA.pem)
    options = ["-fsS", "--noproxy", "*", "--cacert", authority, "--resolve", f"{SHOP}:443:{hosts.nodes[0].ip}"]
    return hosts.client.run(require_tool("curl"), *options, *arguments, check=False)


def served_certificate(hosts, host: Host, name: str) -> bytes:
    with contextlib.closing(connect(hosts, host.ip, name, TLS)) as connection:
        return connection.sock.getpeercert(binary_form=True)


def der(pem: str) -> bytes:
    return ssl.PEM_cert_to_DER_cert(pem[: pem.index("-----BEGIN PRIVATE")].strip())


def test_an_exact_host_and_then_the_longest_prefix_wins(hosts):
    for name, path, expected in [
        (SHOP, "/", "shop"),
        (SHOP, "/api", "api"),
        (SHOP, "/api/", "api"),
        (SHOP, "/api/v1?x=/", "api"),
        (SHOP, "/api?x=1", "api"),
        (SHOP, "/apis", "shop"),
        (SHOP, "/API", "shop"),
        (SHOP, "/%61pi/x", "api"),
        (SHOP, "/%2Fapi//x", "api"),
        (SHOP, "/api/100%", "api"),
        (SHOP, "/api/..x/.well-known", "api"),
        (SHOP, "/x/../api", 400),
        (SHOP, "/api/%2E%2e", 400),
        ("any.apps.example.test", "/api", "shop"),
        ("exact.apps.example.test", "/api", "api"),
        ("exact.apps.example.test", "/", 404),
    ]:
        assert service_of(hosts, name, path) == expected, (name, path)
    assert get(hosts, SHOP, "/api/v1?x=1", tls=TLS).json()["path"] == "/api/v1?x=1"
    # HAProxy 3.0 rejects this header itself.
    malformed = 404 if "version 2." in hosts.client.run(require_haproxy(), "-v").stdout else 400
    for header, expected in [
        ("SHOP.Example.test:443", "shop"),
        (f"{SHOP}.", "shop"),
        ("apps.example.test", 404),
        ("two.labels.apps.example.test", 404),
        (f"{SHOP}/api", malformed),
        ("[::1]:443", 404),
    ]:
        assert service_of(hosts, SHOP, headers={"Host": header}) == expected, header


def test_plain_http_is_redirected_unless_the_route_has_no_certificate(hosts):
    response = get(hosts, SHOP, "/api/x?y=1", method="POST", headers={"Host": f"{SHOP}:80"})
    assert (response.status, response.headers["Location"]) == (308, f"https://{SHOP}/api/x?y=1")
    assert service_of(hosts, OPEN, tls=None) == "open"
    assert service_of(hosts, "unknown.example.test", tls=None) == 404


def test_tls_needs_a_known_name_and_version_1_2(hosts):
    with pytest.raises(ssl.SSLError, match="UNRECOGNIZED_NAME"):
        get(hosts, "unknown.example.test", tls=TLS)
    client = [require_tool("openssl"), "s_client", "-connect", f"{hosts.nodes[0].ip}:443", "-servername", SHOP]
    for version, is_accepted in [("-tls1_1", False), ("-tls1_2", True), ("-tls1_3", True)]:
        done = hosts.client.run(*client, version, "-cipher", "DEFAULT@SECLEVEL=0", check=False)
        assert (done.returncode == 0) == is_accepted, done.stderr


def test_http_2_and_ipv6_are_served(hosts, tmp_path):
    host = hosts.nodes[0]
    (tmp_path / "ca.pem").write_text(CA.pem)
    has_ipv6 = Path("/proc/net/if_inet6").exists()
    options = ["--cacert", tmp_path / "ca.pem", "--resolve", f"{SHOP}:443:{host.ipv6 if has_ipv6 else host.ip}"]
    curl = [require_tool("curl"), "-sS", "--noproxy", "*", "--http2", "-w", "\n%{http_version}", *options]
    body, version = hosts.client.run(*curl, "-d", "x" * 100_000, f"https://{SHOP}/api").stdout.split("\n")
    response = json.loads(body)
    assert (version, response["service"], response["body_bytes"]) == ("2", "api", 100_000)
    if has_ipv6:
        assert response["headers"]["forwarded"] == ['for="[fd00:1::200]";proto=https']


def test_only_a_get_without_a_body_reuses_a_connection_to_the_instance(hosts):
    def is_reused() -> bool:
        ports = [each.json()["peer_port"] for each in direct_responses(hosts, hosts.nodes[0].ip, OPEN)]
        return len(set(ports)) < len(ports)

    wait_for(is_reused, "a reused connection")
    for method, body in [("GET", b"x"), ("POST", b""), ("DELETE", None)]:
        assert is_reused() and not get(hosts, OPEN, method=method, body=body).is_direct(), method
    counter = r'muster_ingress_responses_total\{(?=.*"open")(?=.*"2xx").*\} (\d+)'
    wait_for(lambda: [int(n) >= 12 for n in re.findall(counter, hosts.nodes[0].get("/metrics"))] == [True], "one total")


def test_a_cut_response_without_a_length_does_not_look_complete(hosts):
    def is_direct() -> bool:
        return bool(direct_responses(hosts, hosts.nodes[0].ip, SHOP, "/api", TLS))

    def send_until_direct() -> bool:
        is_direct()
        assert get(hosts, SHOP, "/api?end=close", tls=TLS).body == b"row"
        return not is_direct()

    url = f"https://{SHOP}/api?end="
    wait_for(is_direct, "the direct path")
    # Only the load balancer can signal the cut, so the first such response ends the direct path.
    wait_for(send_until_direct, "the direct path to end")
    for options in (["--http1.1"], ["--http2"], ["--http2", "-d", "x"]):
        complete = curl(hosts, *options, "-i", f"{url}close")
        assert (complete.returncode, complete.stdout[-3:]) == (0, "row") and "muster" not in complete.stdout, options
        assert curl(hosts, *options, f"{url}reset").returncode != 0, options


def test_large_headers_pass_and_the_http_2_window_is_large(hosts):
    # Older releases of curl cannot send much more over HTTP/2.
    cookies = "; ".join(f"c{number}={'x' * 4000}" for number in range(15))
    for options in (["--http1.1"], ["--http2"], ["--http2", "-d", "x"]):
        done = curl(hosts, *options, "-i", "-H", f"Cookie: {cookies}", f"https://{SHOP}/?cookies=16")
        assert done.stdout.count("set-cookie: ") == 16 and cookies in done.stdout, (options, done.stderr)
    assert get(hosts, SHOP, tls=TLS, headers={"Cookie": "x" * 65_000}).status == 200
    context = CA.context()
    context.set_alpn_protocols(["h2"])
    with contextlib.closing(connect(hosts, hosts.nodes[0].ip, SHOP, context)) as connection:
        # The preface and empty settings. The reply begins with the server's settings, of which 4 is the window.
        connection.sock.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]))
        assert struct.pack(">HI", 4, 1 << 20) in connection.sock.recv(4096)


def test_only_listed_addresses_send_a_proxy_header_and_the_health_url_needs_no_host(hosts):
    host, sender = hosts.nodes

    def exchange(namespace, header: str, path: str = "/") -> str:
        with namespace.connect(host.ip, 80) as connection, contextlib.suppress(ConnectionResetError):
            connection.sendall(f"{header}GET {path} HTTP/1.1\r\nhost: {OPEN}\r\nconnection: close\r\n\r\n".encode())
            return b"".join(iter(lambda: connection.recv(4096), b"")).decode()
        return ""

    header = f"PROXY TCP4 192.0.2.7 {host.ip} 1234 80\r\n"
    assert '"x-forwarded-for": ["192.0.2.7"]' in exchange(sender.namespace, header)
    assert exchange(sender.namespace, header, HEALTH_PATH).endswith("\r\n\r\nok\n")
    assert exchange(sender.namespace, "") == ""
    assert "192.0.2.7" not in exchange(hosts.client, header)
    # The agent's probe sends no header, although its host is listed.
    assert exchange(host.namespace, "").startswith("HTTP/1.1 200")
    assert get(hosts, host.ip, HEALTH_PATH).status == get(hosts, SHOP, HEALTH_PATH).status == 200


def test_forwarding_headers_are_replaced_unless_the_client_is_trusted(hosts):
    sent = {"X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "ftp", "X-Forwarded-Host": "other"}
    sent |= {"X-Real-IP": "192.0.2.1", "Forwarded": "for=192.0.2.1", "X_Forwarded_For": "192.0.2.1"}

    def received() -> list:
        headers = get(hosts, SHOP, tls=TLS, headers=sent).json()["headers"]
        return [headers.get(name.lower()) for name in sent]

    replaced = [[CLIENT_IP], ["https"], None, None, [f"for={CLIENT_IP};proto=https"], None]
    assert received() == replaced
    hosts.ctl("cluster", "set", f"ingress.trusted_proxies={CLIENT_IP}/25")
    kept = [[f"192.0.2.1, {CLIENT_IP}"], ["ftp"], ["other"], ["192.0.2.1"], ["for=192.0.2.1"], ["192.0.2.1"]]
    wait_for(lambda: received() == kept, "the headers to be kept")
    hosts.ctl("cluster", "set", "ingress.trusted_proxies=")
    wait_for(lambda: received() == replaced, "the headers to be replaced")


def test_a_new_certificate_is_served_and_a_websocket_survives_the_reload(hosts):
    host = hosts.nodes[0]
    with contextlib.closing(connect(hosts, host.ip, SHOP, TLS)) as connection:
        key = {"Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==", "Sec-WebSocket-Version": "13"}
        connection.request("GET", "/", headers={"Connection": "Upgrade", "Upgrade": "websocket", **key})
        assert connection.getresponse().status == 101
        for _ in range(2):
            pem = CA.issue(SHOP, "*.apps.example.test")
            hosts.ctl("secret", "set", "tls", input=pem)
            wait_for(lambda pem=pem: served_certificate(hosts, host, SHOP) == der(pem), "the new certificate")
            wait_for(lambda: len(haproxies(host)) == 2, "one retiring process")
            connection.sock.sendall(b"ping")
            assert connection.sock.recv(4) == b"ping"
    wait_for(lambda: len(haproxies(host)) == 1, "the retiring process to exit")


def test_unusable_and_missing_certificates_affect_only_their_hosts(hosts, tmp_path):
    host = hosts.nodes[0]
    before = served_certificate(hosts, host, SHOP)
    # Muster can parse this one, but OpenSSL refuses an issuer with such a small key.
    weak = ["-newkey", "rsa:512", "-nodes", "-subj", "/CN=weak", "-keyout", tmp_path / "key"]
    issuer = hosts.client.run(require_tool("openssl"), "req", "-x509", *weak).stdout
    hosts.ctl("secret", "create", "weak", input=CA.issue("weak.example.test") + issuer)
    hosts.ctl("secret", "set", "tls", input=CA.issue(SHOP, "*.apps.example.test") + issuer)
    ports = "".join(
        f'[[service.port]]\nname = "p{port}"\nport = {port}\nhost = "{name}"\ncertificate = {source}\n{QUICK}\n'
        for port, name, source in [(8084, "weak.example.test", secret("weak")), (8085, "new.example.test", '"acme"')]
    )
    hosts.ctl("service", "apply", "-f", "-", "--detach", input=plain("more", "more.example.test", 8083) + ports)
    wait_for(lambda: service_of(hosts, "more.example.test", tls=None) == "more", "the other route")
    wait_for(lambda: "HAProxy on n1 rejects the certificate in secret weak" in problems(hosts), "the problem")
    assert served_certificate(hosts, host, SHOP) == before
    for name in ("weak.example.test", "new.example.test"):
        assert get(hosts, name).status == 308
        with pytest.raises(ssl.SSLError, match="UNRECOGNIZED_NAME"):
            get(hosts, name, tls=TLS)
    hosts.ctl("secret", "set", "tls", input=CA.issue(SHOP, "*.apps.example.test"))
    hosts.ctl("service", "remove", "more")
    wait_for(lambda: "rejects" not in problems(hosts), "the problem to be resolved")
    # The problem can end before the last reload, which would reset the counter that the next test reads.
    wait_for(lambda: service_of(hosts, "more.example.test", tls=None) == 404, "the route to be removed")
    wait_for(lambda: len(haproxies(host)) == 1, "the retiring process to exit")


def test_a_stopped_service_gets_503_which_is_counted_and_logged(hosts):
    host = hosts.nodes[0]
    hosts.ctl("service", "stop", "open")
    assert service_of(hosts, OPEN, "/page?token=1", tls=None, method="POST", body=b"x") == 503
    assert get(hosts, host.ip, HEALTH_PATH).status == 200
    counter = r'muster_ingress_responses_total\{(?=.*"open")(?=.*"5xx").*\} 1'
    wait_for(lambda: re.search(counter, host.get("/metrics")), "the metric")
    line = f'open:http {CLIENT_IP} "{OPEN}" POST "/page" status=503 '
    wait_for(lambda: line in (host.data_dir / "logs/ingress.log").read_text(), "the log line")
    hosts.ctl("service", "start", "open")


def test_haproxy_has_no_privileges_and_no_key_stays_in_a_file(hosts):
    host = hosts.nodes[0]
    [pid] = wait_for(lambda: len(found := haproxies(host)) == 1 and found, "one process")
    directory = Path(os.readlink(f"/proc/{pid}/cwd"))
    assert (directory.parent, directory.stat().st_mode & 0o777) == (Path("/dev/shm"), 0o700)
    assert not any("PRIVATE KEY" in path.read_text() for path in directory.rglob("*") if path.is_file())
    status = dict(line.split(":\t") for line in Path(f"/proc/{pid}/status").read_text().splitlines() if ":\t" in line)
    user = pwd.getpwnam("haproxy")
    if subprocess.run(["test", "-x", binary("muster")], user=user.pw_uid, extra_groups=[]).returncode == 0:
        assert (set(status["Uid"].split()), int(status["CapPrm"], 16)) == ({str(user.pw_uid)}, 0)
    else:
        assert "the ingress runs as root" in host.log.read_text()


def test_a_worker_serves_routes_only_once_it_is_selected_and_has_haproxy_and_the_ports(hosts):
    worker = hosts.nodes[1]
    assert not runners(worker) and "muster-route-" not in worker.run("cat", "/proc/net/unix").stdout
    with worker.namespace.entered(), socket.create_server(("", 443)):
        hosts.ctl("cluster", "set", "ingress.require=")
        wait_for(lambda: re.search("n2 cannot find .* install the package haproxy", problems(hosts)), "the problem")
        (hosts.dir / "haproxy").symlink_to(require_haproxy())
        wait_for(lambda: "n2 cannot listen on 0.0.0.0:443" in problems(hosts), "the problem")
        with pytest.raises(ConnectionRefusedError):
            fetch(hosts, worker.ip, OPEN)
    wait_for(lambda: fetch(hosts, worker.ip, SHOP, tls=TLS).json(), "the route on the worker")
    wait_for(lambda: "ingress on" not in problems(hosts), "the problems to be resolved")

    # With the only voter down, a restarted agent obtains neither a current state nor the keys.
    before = haproxies(worker)
    hosts.nodes[0].kill_agent()
    worker.kill_agent()
    worker.start(wait=False)
    wait_for(lambda: worker.get("/metrics"), "the agent")
    os.kill(before[0], signal.SIGKILL)
    wait_for(lambda: haproxies(worker) not in ([], before) and served_certificate(hosts, worker, SHOP), "a restart")
    before = haproxies(worker)
    hosts.nodes[0].start()
    wait_for(lambda: "muster_ingress_up 1" in worker.get("/metrics"), "the agent to find the ingress")
    assert haproxies(worker) == before

    hosts.ctl("cluster", "set", "ingress.require=node == n1")
    wait_for(lambda: not runners(worker) and not is_running(before[0]), "the ingress to stop")


def test_a_runner_that_exits_is_restarted(hosts):
    host = hosts.nodes[0]
    [pid] = runners(host)
    directory = Path(os.readlink(f"/proc/{haproxies(host)[0]}/cwd"))
    os.kill(pid, signal.SIGKILL)
    wait_for(lambda: runners(host) not in ([], [pid]) and service_of(hosts, SHOP) == "shop", "a new runner")
    assert not directory.exists()


@pytest.mark.long
@pytest.mark.parametrize("find", [haproxies, runners])
def test_a_hung_process_is_replaced(hosts, find):
    host = hosts.nodes[0]
    [pid] = wait_for(lambda: len(found := find(host)) == 1 and found, "one process")
    os.kill(pid, signal.SIGSTOP)
    wait_for(lambda: "muster_ingress_up 0" in host.get("/metrics"), "the metric")
    wait_for(lambda: not is_running(pid), "the process to be killed", timeout=120)
    wait_for(lambda: service_of(hosts, SHOP) == "shop", "a new process")


@pytest.mark.long
def test_slow_clients_are_closed_and_slow_responses_are_not(hosts):
    with hosts.client.connect(hosts.nodes[0].ip, 80, 30) as slow:
        slow.sendall(b"GET / HTTP/1.1\r\n")
        assert slow.recv(100).startswith(b"HTTP/1.1 408")
    with contextlib.closing(connect(hosts, hosts.nodes[0].ip, SHOP, TLS)) as connection:
        connection.sock.settimeout(120)
        connection.request("GET", "/?seconds=80")
        assert connection.getresponse().status == 200


@pytest.mark.long
def test_many_changes_share_reloads_and_leave_few_processes(hosts):
    host, idle = hosts.nodes[0], []
    for _ in range(200):
        pem = CA.issue(SHOP, "*.apps.example.test")
        hosts.ctl("secret", "set", "tls", input=pem)
        idle.append(connect(hosts, host.ip, SHOP, TLS))
        assert len(haproxies(host)) <= 17
        time.sleep(0.1)
    wait_for(lambda: served_certificate(hosts, host, SHOP) == der(pem), "the last certificate")
    for connection in idle:
        connection.close()


def test_the_ingress_stops_with_the_last_route(hosts):
    host = hosts.nodes[0]
    for service in ("shop", "api"):
        hosts.ctl("service", "remove", service)
    wait_for(lambda: ":443 " not in host.run("ss", "-ltn").stdout, "the HTTPS port to be closed")
    assert service_of(hosts, OPEN, tls=None) == "open"
    directory = Path(os.readlink(f"/proc/{haproxies(host)[-1]}/cwd"))
    hosts.ctl("service", "remove", "open")
    wait_for(lambda: not runners(host), "the ingress to stop")
    assert not directory.exists()
    wait_for(lambda: "muster-route-" not in host.run("cat", "/proc/net/unix").stdout, "the route sockets to be closed")
