"""Tests docs/tutorials/rented-servers.md, and the rules for ufw in docs/how-to/hosts.md.

The short test types the commands that follow `setup`, with this machine's packages and a program in place of the
container. The long test types all commands on a fourth Debian host, against three with systemd and Docker. The CA is
Pebble, and the image is made from Debian's package of the application. No host has a default route.
"""

import contextlib
import json
import re
import shlex
import shutil
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from acme_ca import Ca
from cluster import Cluster, run
from package_hosts import PackageHosts
from routes import fetch
from s3_store import S3Store
from ssh_hosts import MIRRORED, build_package, debian_hosts, mirror
from support import REPOSITORY, background, require_tool, wait_for
from systemd_host import DIRECTORY, TAG, hosts, shell

PAGE = (REPOSITORY / "docs/tutorials/rented-servers.md").read_text()
BLOCKS = re.findall(r"^```(\w*)\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE)
KINDS = ["", "sh", "sh", "sh", "toml", "sh", "sh", "sh", "sh"]
assert [kind for kind, _ in BLOCKS] == KINDS, "a block would not be counted"
RECORDS, INSTALL, FORM, SECRET, FILE, APPLY, ENABLE, RELEASE, RESTORE = (text for _, text in BLOCKS)
FINISH = re.search(r"`(musterctl service restore db --finish)`", PAGE)[1] + "\n"
SHOW, READY = re.search(r"`(musterctl service show db)`.*`(failover +ready)`", PAGE, re.DOTALL).groups()
OLD, NEW = re.search(r"change `([\d.]+)` to `([\d.]+)`", PAGE).groups()
IMAGE = re.search(r'image = "(.*)"', FILE)[1]
NEW_IMAGE = IMAGE.replace(OLD, NEW)
EDIT = f"sed -i 's/{OLD}/{NEW}/' site.toml\n"
UFW = re.search(r"```sh\n(.*?)```", (REPOSITORY / "docs/how-to/hosts.md").read_text(), re.DOTALL)[1]
PASSWORD = "typed-by-the-reader"
TYPED_SECRET = f"{SECRET.rstrip()} <<<{PASSWORD}\n"
# Without a terminal, `apply` does not ask. test_short_files.py tests its question.
ACCEPT_TERMS = "musterctl cluster set acme.accept_terms=true\n"
SERVERS = ["h1", "h2", "h3"]
CLIENT, CLIENT_IP = "h4", "203.0.113.4"
# Responds with the role of its connection to the database.
STAND_IN = """import http.server, os, subprocess
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        psql = ["/usr/lib/postgresql/15/bin/psql", "-XAtc", "SELECT user", os.environ["DATABASE_URL"]]
        body = b"" if self.path == "/healthcheck" else subprocess.check_output(psql)
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""
# It fails if it runs twice for one version.
MIGRATION = r'/usr/lib/postgresql/15/bin/psql -Xc "CREATE TABLE \"$VERSION\" AS SELECT 1" "$DATABASE_URL"'
# It exits at the first failed request.
REQUESTS = """while [ ! -e stop ]; do
    curl -fsS --max-time 20 --resolve www.example.com:443:203.0.113.1 https://www.example.com/healthcheck; sleep 0.05
done"""


def save(file):
    return f"printf %s {shlex.quote(file)} > site.toml\n"


def is_ready(shown):
    return {"state      running", READY} <= set(shown.splitlines())


def enable(store, ca_file):
    """The page's command for this store. The key is in variables, because there is no terminal."""
    key = " ".join(f"{name}={value}" for name, value in store.key.environment.items())
    return key + " command " + re.sub(r"https://\S+", f"{store.url} --ca-file {ca_file} --yes", ENABLE)


def restore_to_now():
    """The page's commands that return to this moment, with their confirmations."""
    commands = re.sub(r"'.*'", f"'{datetime.now(UTC):%F %T.%f}"[:-3] + "+00'", RESTORE) + FINISH
    return commands.replace("musterctl", "command musterctl --yes")


def test_the_page_has_six_commands_after_the_installation_and_25_lines_of_a_valid_file():
    commands = (FORM + SECRET + APPLY + ENABLE + RELEASE + RESTORE).splitlines()
    assert len(commands) <= 6
    assert len(INSTALL.splitlines()) == 1
    assert NEW_IMAGE != IMAGE
    assert not re.search(r";|&&|\|\|", "".join(commands))
    assert len(FILE.splitlines()) <= 25
    assert (REPOSITORY / "deploy/examples/container-site.toml").read_text().split("\n", 1)[1] == FILE
    with Cluster(nodes=1) as cluster:
        cluster.run("service", "validate", "-f", "-", input=FILE)


def test_the_site_gets_a_certificate_and_reaches_its_database_also_after_a_release_and_a_restore():
    program = f"[service.task.exec]\ncommand = {json.dumps(['/usr/bin/python3', '-c', STAND_IN])}\n"
    file = re.sub(r"\[service.task.container]\nimage.*\n", lambda _: f'{program}env.VERSION = "{OLD}"\n', FILE)
    file = re.sub(r"release = .*", lambda _: f"release = {json.dumps(['/bin/sh', '-c', MIGRATION])}", file)
    file = file.replace("container_port = 8080, ", "")
    programs = ["/usr/lib/postgresql/15/bin/postgres", "/usr/bin/python3", "pgbackrest", "restic"]
    with PackageHosts(3, programs) as cluster, Ca(cluster, cluster.nodes[0]) as ca, S3Store.of(cluster) as store:

        def role(host):
            return fetch(cluster, host.ip, "www.example.com", tls=ca.tls).body

        first = cluster.nodes[0]
        first.shell(TYPED_SECRET + save(file) + APPLY)
        wait_for(lambda: all(role(host) == b"site\n" for host in cluster.nodes), "all servers to serve the site")
        wait_for(lambda: is_ready(first.shell(SHOW)), "the database to be ready for a failover")

        def sql(statement):
            psql = f"/usr/lib/postgresql/15/bin/psql -XAtc '{statement}' $DATABASE_URL"
            return first.shell(f"musterctl service exec site -- sh -c {shlex.quote(psql)}")

        sql("CREATE TABLE categories AS SELECT 1")
        assert sql(f'TABLE "{OLD}"') == "1\n"
        first.shell(enable(store, store.ca_file))
        first.shell(EDIT + RELEASE)
        assert sql(f'TABLE "{NEW}"') == "1\n"
        restore = restore_to_now()
        sql("DROP TABLE categories")
        first.shell(restore)
        assert wait_for(lambda: sql("TABLE categories"), "the restored table") == "1\n"
        wait_for(lambda: role(first) == b"site\n", "the site to reach the restored database")


def outside(host, *command):
    """Returns a command line that runs a program of this machine on a host's network."""
    return ["ip", "netns", "exec", f"{TAG}-{host}", *command]


def build_image(directory):
    """Packs Debian 13's Miniflux and C library as a root file system."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOSTS_SUITE", "trixie")
        [package] = mirror("miniflux").glob("miniflux_*.deb")
    root = directory / "image"
    run("dpkg-deb", "--extract", package, root)
    libraries = "usr/lib/*/libc.so.6 usr/lib/*/ld-linux* usr/lib*/ld-linux* lib*"
    run("sh", "-ec", f"cd {DIRECTORY}/base-trixie; cp -a --parents {libraries} {root}")
    run("tar", "-C", root, "-cf", directory / "image.tar", ".")
    return directory / "image.tar"


def import_image(image):
    """Replaces the registry, as soon as the servers have Docker."""
    settings = "-c 'USER 65534' -c 'ENV LISTEN_ADDR=0.0.0.0:8080' -c 'CMD [\"/usr/bin/miniflux\"]'"
    for host in SERVERS:
        wait_for(lambda host=host: shell("docker version", host), "Docker", timeout=600, interval=3)
        shutil.copy(image, DIRECTORY / host / "root")
        shell(f"docker import {settings} image.tar {IMAGE}; docker tag {IMAGE} {NEW_IMAGE}", host)


def rent_servers(operator, package):
    """Leaves each host with only a public address, and gives the reader the package and root's login."""
    home = DIRECTORY / CLIENT / "home/admin"
    for number, host in enumerate([*SERVERS, CLIENT], 1):
        shell(f"ip address flush dev eth0 scope global; ip address add 203.0.113.{number}/24 dev eth0", host)
    for host in SERVERS:
        # This machine's kernel may have no WireGuard, and lack modules of iptables-nft.
        shell(
            """mkdir -p .ssh; cp ~admin/.ssh/authorized_keys .ssh
            apt-get update -qq; apt-get install -y -qq --no-install-recommends wireguard-go iptables
            command -v wireguard-go || ln -s wireguard /usr/bin/wireguard-go
            for name in iptables ip6tables; do update-alternatives --set $name /usr/sbin/$name-legacy; done""",
            host,
        )
    shutil.copy(package, home)
    shutil.copy(operator.key, home / ".ssh/id_ed25519")
    (home / ".ssh/known_hosts").write_text(operator.known_hosts.read_text().replace("10.0.0.", "203.0.113."))
    shell("chown -R admin ~admin; echo 'APT::Get::Assume-Yes true;' > /etc/apt/apt.conf.d/test", CLIENT)


@contextlib.contextmanager
def certificate_authority(directory):
    """Runs Pebble and a DNS server with the page's records. The client uses the one and trusts the other."""
    key, config = directory / "ca.key", directory / "pebble.json"
    certificate = DIRECTORY / CLIENT / "srv/ca.crt"
    request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=pebble -addext subjectAltName=IP:{CLIENT_IP}".split()
    run("openssl", *request, "-addext", "basicConstraints=CA:FALSE", "-keyout", key, "-out", certificate)
    listeners = {"listenAddress": ":14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80}
    config.write_text(json.dumps({"pebble": {**listeners, "certificate": str(certificate), "privateKey": str(key)}}))
    unused = ["-defaultIPv4=", "-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="]
    dns = [require_tool("pebble-challtestsrv"), *unused, "-dns01=127.0.0.1:53", "-management=127.0.0.1:8055"]
    options = ["PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0"]
    pebble = ["env", *options, require_tool("pebble"), "-config", config, "-dnsserver", "127.0.0.1:53"]
    with (
        background(outside(CLIENT, *dns), directory / "dns.log"),
        background(outside(CLIENT, *pebble), directory / "pebble.log"),
    ):
        records = json.dumps({"host": "www.example.com.", "addresses": re.findall(r" A +([\d.]+)\n", RECORDS)})
        add = f"curl -fsS -d '{records}' http://127.0.0.1:8055/add-a; echo done"
        wait_for(lambda: shell(add, CLIENT), "the DNS server")
        trust = "curl -fsSk https://127.0.0.1:15000/roots/0 | tee /etc/ssl/certs/ca-certificates.crt"
        shell("mkdir -p /etc/ssl/certs; echo nameserver 127.0.0.1 > /etc/resolv.conf", CLIENT)
        wait_for(lambda: shell(trust, CLIENT), "Pebble")
        follow(f"musterctl cluster set acme.directory=https://{CLIENT_IP}:14000/dir acme.ca=@/srv/ca.crt")
        yield


def follow(commands):
    """Types commands on the reader's computer."""
    output = shell(f"cd ~admin; runuser -u admin -- bash -ec {shlex.quote(commands)} 2>&1", CLIENT)
    print(f"$ {commands}\n{output}")
    return output


def categories(server=None, options=""):
    """Calls the application's API, on one server or wherever DNS leads."""
    if server:
        options += f" --resolve www.example.com:443:203.0.113.{server[1]}"
    curl = f"curl -fsS --connect-timeout 10 --max-time 30 -u admin:{PASSWORD} {options}"
    return shell(f"{curl} https://www.example.com/v1/categories", CLIENT)


def primary():
    return re.search(r"^primary +(h\d)", follow(SHOW), re.MULTILINE)[1]


def wait_until_whole(*titles):
    """Waits until nothing needs attention, and every server shows these categories."""
    wait_for(lambda: is_ready(follow(SHOW)) and follow("musterctl check"), "a healthy cluster", timeout=180, interval=3)
    for server in SERVERS:
        listed = wait_for(lambda server=server: categories(server), f"{server} to serve the site")
        assert set(titles) <= {category["title"] for category in json.loads(listed)}


def assert_only_the_site_is_public():
    for host in SERVERS:
        listeners = [line.split()[3].rsplit(":", 1) for line in shell("ss -Hltn", host).splitlines()]
        public = {port for address, port in listeners if not address.startswith(("127.", "[::1]", "10.74.20."))}
        assert public == {"22", "80", "443"}, listeners
        for rule in shell("iptables -t nat -S DOCKER", host).splitlines():
            assert "DNAT" not in rule or re.search(r" -d (127|10\.74\.20)\.", rule), rule


def cut_power(host):
    # A host without power sends no TCP resets.
    run("ip", "-n", f"{TAG}-switch", "link", "set", host, "down")
    hosts("off", host)
    assert "before" in wait_for(categories, "the site to respond")
    assert primary() != host
    categories(options="""-d '{"title": "during"}'""")
    run("ip", "-n", f"{TAG}-switch", "link", "set", host, "up")
    hosts("on", host)


def maintain(package):
    """Releases the new version, and upgrades the packages on the server that the client uses."""
    follow(EDIT + RELEASE)
    assert sum(NEW_IMAGE.rsplit("/", 1)[1] in shell("docker ps", host) for host in SERVERS) == 2
    shutil.copy(package, DIRECTORY / "h1/root")
    shell("dpkg -i muster_*.deb /srv/mirror/haproxy_*.deb")
    wait_until_whole()
    # As docs/how-to/install.md says, Debian's own service does not conflict with the ingress.
    shell("systemctl unmask haproxy; systemctl start haproxy; systemctl is-active haproxy; systemctl stop haproxy")


def back_up_and_undo_a_mistake(store):
    """Returns the kit, once the restored database has a backup."""
    shutil.copy(store.ca_file, DIRECTORY / CLIENT / "srv/store.crt")
    follow(enable(store, "/srv/store.crt"))
    wait_until_whole("before")
    restore = restore_to_now()
    categories(options="""-d '{"title": "mistake"}'""")
    follow(restore)
    wait_until_whole("before")
    assert "mistake" not in categories()
    status = "musterctl -o json backup status"
    wait_for(lambda: json.loads(follow(status))["services"][0]["condition"] == "ok", "a backup", 240, interval=5)
    return (DIRECTORY / CLIENT / "home/admin/site.kit").read_text()


def rebuild(store, kit, image):
    """Restores the site on new servers. The CA is gone, so the certificate must come from the backup."""
    store.move(f"/run/netns/{TAG}-{CLIENT}")
    (DIRECTORY / CLIENT / "home/admin/site.kit").write_text(kit)
    with ThreadPoolExecutor() as pool:
        pool.submit(import_image, image)
        follow(re.sub(r"--with \S+", "--restore site.kit --yes", INSTALL + FORM))
    for server in SERVERS:
        listed = wait_for(lambda server=server: categories(server, "-k -w '%{certs}'"), f"{server} to serve the site")
        assert ['"before"' in listed, "mistake" in listed, "Pebble" in listed] == [True, False, True]
    assert_only_the_site_is_public()


@pytest.fixture
def kept():
    """Holds resources that outlive the hosts."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.mark.long
@pytest.mark.parametrize("suite", ["bookworm", "trixie"])
def test_the_page_leads_to_a_site_that_survives_a_power_cut_a_reboot_and_its_loss(suite, tmp_path, monkeypatch, kept):
    monkeypatch.setenv("HOSTS_SUITE", suite)
    monkeypatch.setenv("HOSTS_ENGINE", "1")
    package, image = build_package(tmp_path), build_image(tmp_path)
    docker = "docker.io" if suite == "bookworm" else "docker.io docker-cli"
    with debian_hosts([*SERVERS, CLIENT], f"{MIRRORED} {docker} ufw") as operator, contextlib.ExitStack() as stack:
        rent_servers(operator, package)
        follow(INSTALL + FORM)
        stack.enter_context(certificate_authority(tmp_path))
        import_image(image)
        follow(ACCEPT_TERMS + TYPED_SECRET + save(FILE) + APPLY)
        wait_until_whole()
        categories(options="""-d '{"title": "before"}'""")
        assert_only_the_site_is_public()
        for host in SERVERS:
            shell(f"DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends ufw\n{UFW}", host)

        cut_power(primary())
        wait_until_whole("before", "during")

        lost = "musterctl events --since 1h --kind InstanceLost | wc -l"
        losses = follow(lost)
        hosts("reboot", primary())
        wait_until_whole("before", "during")
        assert "DrainStarted" in follow("musterctl events --since 1h --kind DrainStarted")
        assert follow(lost) == losses

        with ThreadPoolExecutor() as pool:
            requests = pool.submit(shell, REQUESTS, CLIENT)
            try:
                maintain(package)
            finally:
                shell("touch stop", CLIENT)
            assert "OK" in requests.result()

        store = kept.enter_context(S3Store(CLIENT_IP, f"/run/netns/{TAG}-{CLIENT}"))
        kit = back_up_and_undo_a_mistake(store)

    with debian_hosts([*SERVERS, CLIENT], f"{MIRRORED} {docker} ufw") as operator:
        rent_servers(operator, package)
        rebuild(store, kit, image)
