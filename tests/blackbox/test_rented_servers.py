"""Tests docs/tutorials/rented-servers.md.

The short test types the commands from the settings to the first row, with this machine's packages and without systemd.
The long test types the page's commands on Debian hosts with systemd, the package and the page's firewall. The only
difference is the CA: Pebble and a DNS server run on a fourth host, which is also the client. No host has a default
route.
"""

import contextlib
import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from acme_ca import Ca
from cluster import Cluster, run
from package_hosts import PackageHosts
from routes import fetch
from support import BIN_DIR, REPOSITORY, background, missing, require_tool, wait_for
from systemd_host import DIRECTORY, TAG, booted, hosts, shell

PAGE = (REPOSITORY / "docs/tutorials/rented-servers.md").read_text()
INSTALL, FORM, SETTINGS, DATABASE, SITE, APPLY = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
ROUTES, WRITE, SHOW, READ, CHECK = re.findall(r"```console\n\$ (.*?)\n(.*?)```", PAGE, re.DOTALL)
SERVERS = ["h1", "h2", "h3"]
CLIENT, CLIENT_IP = "h4", "203.0.113.4"
APT_SETTINGS = "APT::Get::Assume-Yes true;\nBinary::apt::APT::Keep-Downloaded-Packages true;\n"
# The rules of step 1, without SSH.
FIREWALL = """table inet provider {
    chain input {
        type filter hook input priority 0; policy drop;
        iif lo accept
        ct state established,related accept
        tcp dport { 80, 443 } accept
        ip saddr 10.0.0.0/24 tcp dport { 7420, 5432, 8000 } accept
        ip saddr 10.0.0.0/24 udp dport 7420 accept
    }
}
"""
# It exits at the first failed request.
REQUESTS = """while [ ! -e stop ]; do
    curl -fsS --max-time 20 --resolve www.example.com:443:203.0.113.1 https://www.example.com/
done"""


def test_the_page_has_twenty_commands_and_valid_service_files():
    repeated = len(SERVERS) * len(INSTALL.splitlines())
    single = [*(FORM + SETTINGS + APPLY).splitlines(), DATABASE, SITE, ROUTES, WRITE, SHOW, READ, CHECK]
    assert repeated + len(single) == 20
    files = [command.split("\n", 1)[1].removesuffix("EOF\n") for command in (DATABASE, SITE)]
    with Cluster(nodes=1) as cluster:
        cluster.run("service", "validate", "-f", "-", input="\n".join(files))


def test_the_site_gets_a_certificate_and_stores_a_row():
    programs = ["/usr/lib/postgresql/15/bin/postgres", "/usr/bin/psql", "/usr/bin/python3"]
    with PackageHosts(3, programs) as cluster, Ca(cluster, cluster.nodes[0]) as ca:
        if run("/usr/bin/python3", "-c", "import psycopg2", check=False).returncode != 0:
            missing("python3-psycopg2 is not installed")

        def request(host, method="GET"):
            return fetch(cluster, host.ip, "www.example.com", tls=ca.tls, method=method).body.decode()

        first = cluster.nodes[0]
        first.shell(SETTINGS + DATABASE + SITE + APPLY)
        wait_for(lambda: all(request(host).startswith("likes: 0") for host in cluster.nodes), "all servers to serve")
        assert request(first, "POST").startswith("likes: 1, served by n")
        assert all(request(host).startswith("likes: 1") for host in cluster.nodes)
        shown = set(SHOW[1].splitlines()) - {"..."}
        wait_for(lambda: shown <= set(first.shell(SHOW[0]).splitlines()), "the database to be ready for a failover")


def outside(host, *command):
    """Returns a command line that runs a program of this machine on a host's network."""
    return ["ip", "netns", "exec", f"{TAG}-{host}", *command]


def rent_servers(directory):
    """Provides public addresses, the firewall, Muster's package and, instead of a mirror, apt's cache."""
    root = directory / "package"
    run("env", f"BINARIES={BIN_DIR}", f"DESTDIR={root}", REPOSITORY / "deploy/install.sh")
    shutil.copy(REPOSITORY / "deploy/packages/host", root / "usr/lib/muster/package")
    run("strip", *(root / "usr/bin").iterdir())
    run("env", "DPKG_DEB_COMPRESSOR_LEVEL=0", REPOSITORY / "deploy/packages/build-deb", root, directory)
    [package] = directory.glob("muster_*.deb")
    for number, host in enumerate([*SERVERS, CLIENT], 1):
        run(*outside(host, "ip", "address", "add", f"203.0.113.{number}/24", "dev", "eth0"))
    for host in SERVERS:
        run(*outside(host, require_tool("nft"), "-f", "-"), input=FIREWALL)
        shutil.copy(package, DIRECTORY / host / "root")
        shutil.copy("/etc/resolv.conf", DIRECTORY / host / "etc")
        (DIRECTORY / host / "etc/apt/apt.conf.d/test").write_text(APT_SETTINGS)
        download = f"cd /root; apt-get update -qq; {INSTALL.splitlines()[0]} --download-only"
        run("chroot", DIRECTORY / host, "sh", "-ec", download)


@contextlib.contextmanager
def certificate_authority(directory):
    """Runs Pebble and a DNS server with the page's records. The client uses the one and trusts the other."""
    key, certificate, config = directory / "ca.key", DIRECTORY / "h1/root/ca.crt", directory / "pebble.json"
    request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:{CLIENT_IP}".split()
    run("openssl", *request, "-addext", "basicConstraints=CA:FALSE", "-keyout", key, "-out", certificate)
    listeners = {"listenAddress": ":14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80}
    config.write_text(json.dumps({"pebble": {**listeners, "certificate": str(certificate), "privateKey": str(key)}}))
    unused = ["-defaultIPv4=", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]
    dns = [require_tool("pebble-challtestsrv"), *unused, "-dns01=127.0.0.1:53", "-management=127.0.0.1:8055"]
    pebble = ["env", "PEBBLE_VA_NOSLEEP=1", require_tool("pebble"), "-config", config, "-dnsserver", "127.0.0.1:53"]
    with (
        background(outside(CLIENT, *dns), directory / "dns.log"),
        background(outside(CLIENT, *pebble), directory / "pebble.log"),
    ):
        records = json.dumps({"host": "www.example.com.", "addresses": re.findall(r" A +([\d.]+)\n", PAGE)})
        add = f"curl -fsS -d '{records}' http://127.0.0.1:8055/add-a; echo done"
        wait_for(lambda: shell(add, CLIENT), "the DNS server")
        trust = "curl -fsSk https://127.0.0.1:15000/roots/0 | tee /etc/ssl/certs/ca-certificates.crt"
        shell("mkdir -p /etc/ssl/certs; echo nameserver 127.0.0.1 > /etc/resolv.conf", CLIENT)
        wait_for(lambda: shell(trust, CLIENT), "Pebble")
        yield


def follow(command, host="h1"):
    output = shell(command, host)
    print(f"{host}# {command}\n{output}")
    return output


def get(server):
    """Requests the site from one server."""
    return shell(f"curl -fsS --resolve www.example.com:443:203.0.113.{server[1]} https://www.example.com/", CLIENT)


def maintain():
    """Updates the site, and upgrades the packages on the server that the client uses."""
    follow(f"sed -i 's/served by/version 2, served by/' site.toml; {APPLY}")
    follow("dpkg -i muster_*.deb /var/cache/apt/archives/haproxy_*.deb")
    wait_for(lambda: follow(CHECK[0]), "a healthy cluster", interval=2)
    # As docs/how-to/install.md says, Debian's own service does not conflict with the ingress.
    follow("systemctl unmask haproxy; systemctl start haproxy; systemctl is-active haproxy; systemctl stop haproxy")


@pytest.mark.long
def test_the_page_leads_to_a_site_that_survives_the_loss_of_a_server(tmp_path):
    with booted(4), certificate_authority(tmp_path):
        rent_servers(tmp_path)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: shell(f"export DEBIAN_FRONTEND=noninteractive\n{INSTALL}", host), SERVERS))
        init, *joins = FORM.splitlines()
        token = re.search(r"^token: (\S+)", follow(init), re.MULTILINE)[1]
        for host, join in zip(SERVERS[1:], joins, strict=True):
            follow(f"echo {token} | {join}", host)
        assert "cloud" in follow("musterctl cluster show")
        follow(f'musterctl cluster set acme.directory=https://{CLIENT_IP}:14000/dir "acme.ca=$(cat ca.crt)"')
        for command in (SETTINGS, DATABASE, SITE, APPLY):
            follow(command)

        wait_for(lambda: all(get(server).startswith("likes: 0") for server in SERVERS), "all servers to serve the site")
        follow(ROUTES[0])
        assert follow(WRITE[0], CLIENT).startswith("likes: 1, served by h")
        shown = follow(SHOW[0])
        assert set(SHOW[1].splitlines()) - {"..."} <= set(shown.splitlines())

        primary = re.search(r"^primary +(h\d)", shown, re.MULTILINE)[1]
        # A host without power sends no TCP resets.
        run("ip", "-n", f"{TAG}-switch", "link", "set", primary, "down")
        hosts("off", primary)
        assert follow(READ[0], CLIENT).startswith("likes: 1, served by h")
        run("ip", "-n", f"{TAG}-switch", "link", "set", primary, "up")
        hosts("on", primary)
        wait_for(lambda: follow(CHECK[0]), "a healthy cluster", timeout=120, interval=5)
        assert get(primary).startswith("likes: 1")

        with ThreadPoolExecutor() as pool:
            requests = pool.submit(shell, REQUESTS, CLIENT)
            try:
                maintain()
            finally:
                shell("touch stop", CLIENT)
            assert "version 2" in requests.result()
