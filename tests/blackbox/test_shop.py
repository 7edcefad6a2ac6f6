"""The examples `shop` and `web` of `muster dev`, and the published ports and DNS of a plain `muster dev`."""

import contextlib
import json
import re
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from backend import backend_service
from cluster import environment, run
from hosts import require_namespaces
from support import (
    TIMEOUT,
    background,
    binary,
    free_port,
    is_running,
    missing,
    process_tree,
    require_tool,
    wait_for,
)

SHOP = ("--netns", "--example", "shop")
# Seconds for the start and one round of faults. Only a failing test waits this long.
ROUND_TIMEOUT = 900
SHOP_URL = "https://shop.example.com"
# On a real host, the services write here.
HOST_PATHS = ["/var/lib/postgresql/shop", "/var/lib/redis/shop", "/var/lib/shop-queue", "/run/shop-nginx.pid"]
AS_NOBODY = ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups", "env", "-i", "PATH=/usr/bin:/bin"]
ROW = re.compile(r"^  (\S.*?) +(\d+) +(\d+) +\d+ ms +(\d+) +(\d+) +(\d+)$", re.MULTILINE)


class Dev:
    """A running `muster dev`."""

    def __init__(self, process, directory, log):
        self.process, self.dir, self.log = process, directory, log

    def output(self):
        return self.log.read_text()

    def wait_for_output(self, text, timeout=TIMEOUT):
        wait_for(lambda: text in self.output() or self.process.poll() is not None, f"'{text}'", timeout, interval=0.5)
        if "Debian packages are missing" in self.output():
            missing(self.output())
        assert text in self.output()

    def ctl(self, *arguments, **options):
        context = ["--context", self.dir / "context.toml", "--timeout", "170s"]
        return run(binary("musterctl"), *context, *arguments, **options)

    def client(self, *command):
        """Runs a program on the clients' network, and returns its output."""
        enter = ["ip", "netns", "exec", f"muster-dev-{self.process.pid}-net"] if "--netns" in self.process.args else []
        return run(*enter, *command).stdout

    def http(self, url, *options):
        return self.client("curl", "-sS", "--noproxy", "*", "--max-time", "20", "--fail-with-body", *options, url)

    def interrupt(self):
        """Stops it as Ctrl-C does, and checks that nothing remains."""
        processes = process_tree(self.process.pid)
        self.process.send_signal(signal.SIGINT)
        assert self.process.wait(TIMEOUT) == 0
        wait_for(lambda: not any(map(is_running, processes)), "all processes to exit")
        self.assert_nothing_remains()

    def assert_nothing_remains(self):
        assert not list(Path("/run/netns").glob(f"muster-dev-{self.process.pid}-*"))
        assert not list(self.dir.iterdir())
        assert not [path for path in HOST_PATHS if Path(path).exists()]


@contextlib.contextmanager
def muster_dev(*arguments, prefix=()):
    """Runs a copy of the program under `prefix`, if there is one, in a directory of the user `nobody`."""
    if "--netns" in arguments:
        require_namespaces()
    require_tool("curl")
    # The services' users must be able to enter it.
    parent = Path(tempfile.mkdtemp(prefix="muster-test-"))
    parent.chmod(0o755)
    directory, log = parent / "dev", parent / "dev.log"
    program = binary("muster")
    if prefix:
        program = shutil.copy(program, parent)
        shutil.chown(parent, "nobody")
    command = [*prefix, program, "dev", "--dir", directory, "--timing", "cloud", *arguments]
    try:
        with background(command, log, env=environment(), umask=0o022) as process:
            try:
                yield Dev(process, directory, log)
            finally:
                # pytest shows this after a failure.
                print(log.read_text())
                for path in sorted([*directory.glob("n?/agent.log"), *directory.glob("n?/data/logs/**/*.log")]):
                    print(f"==> {path} <==", *path.read_text(errors="replace").splitlines()[-10:], sep="\n")
                process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(TIMEOUT)
    finally:
        shutil.rmtree(parent, ignore_errors=True)


def check_report(output, rounds):
    """Every fault was survived, and no acknowledged order is missing or unprocessed."""
    rows = [(name, *map(int, numbers)) for name, *numbers in ROW.findall(output)]
    zones = ["zone a (n1, n4)", "zone b (n2, n5)", "zone c (n3)"]
    faults = [fault for n in range(rounds) for fault in ("virtual IP (n", "database primary (n", zones[n % 3])]
    for row, expected in zip(rows, ["no fault", *faults, "total"], strict=True):
        name, requests, failed, acknowledged, lost, unprocessed = row
        assert name.startswith(expected)
        assert acknowledged > 0 and requests >= 2 * acknowledged + failed
        assert (lost, unprocessed) == (0, 0)
    assert rows[-1][3] == sum(row[3] for row in rows[:-1])
    assert output.count("orders are acknowledged without") == len(faults)
    assert output.count("all services are healthy after") == len(faults)


def test_the_shop_survives_the_loss_of_hosts_and_of_a_zone():
    with muster_dev(*SHOP) as dev:
        dev.wait_for_output("Ctrl-C", ROUND_TIMEOUT)
        check_report(dev.output(), rounds=1)

        tls = ["--cacert", dev.dir / "shop/shop.crt", "--resolve", "shop.example.com:443:10.0.0.50"]
        assert "<h1>Shop</h1>" in dev.http(f"{SHOP_URL}/", *tls)
        dev.http(f"{SHOP_URL}/api/carts/mine", *tls, "-X", "PUT", "-d", '{"tea": 2}')
        order = f"{SHOP_URL}/api/orders/mine"
        for _ in range(2):
            dev.http(order, *tls, "-X", "PUT")
        wait_for(lambda: json.loads(dev.http(order, *tls))["processed"], "the order's processing")

        # The files that it wrote for the user describe the running services.
        dev.ctl("service", "plan", "-f", dev.dir / "shop")
        dev.interrupt()


@pytest.mark.long
def test_the_shop_survives_the_loss_of_each_zone_twice():
    with muster_dev(*SHOP, "--tour", "--rounds", "6") as dev:
        dev.wait_for_output("acknowledged orders missing", 6 * ROUND_TIMEOUT)
        assert dev.process.wait(TIMEOUT) == 0
        check_report(dev.output(), rounds=6)
        dev.assert_nothing_remains()


def test_an_interrupted_start_leaves_nothing():
    with muster_dev(*SHOP) as dev:
        dev.wait_for_output("applying the service files")
        wait_for(lambda: list(dev.dir.glob("n?/root/var/lib/postgresql/shop*")), "PostgreSQL to start")
        dev.interrupt()


def printed_curl(dev):
    dev.wait_for_output("Ctrl-C")
    return re.search(r"^  (.*curl --noproxy .*)$", dev.output(), re.MULTILINE)[1]


@pytest.mark.smoke
def test_the_web_example_serves_https_for_an_ordinary_user():
    require_namespaces()
    require_tool("haproxy")
    with muster_dev("--example", "web", prefix=AS_NOBODY) as dev:
        curl = printed_curl(dev)
        assert "https://web.localhost:" in curl and " 0 failed" in dev.output()
        assert re.fullmatch(r"hello 127\.0\.0\.\d from n\d\n", run(*AS_NOBODY, "sh", "-c", curl).stdout)
        assert "PRIVATE KEY" not in (dev.dir / "web.crt").read_text()
        dev.ctl("service", "plan", "-f", dev.dir / "web.toml")
        dev.interrupt()


def test_the_web_example_names_the_package_if_haproxy_is_missing():
    require_namespaces()
    hide = f'mount --bind /dev/null {require_tool("haproxy")} && exec "$@"'
    with muster_dev("--example", "web", prefix=["unshare", "--mount", "sh", "-c", hide, "sh"]) as dev:
        curl = printed_curl(dev)
        assert "install the package haproxy" in dev.output()
        assert run("sh", "-c", curl).stdout.startswith("hello client from n")
        dev.interrupt()


def test_missing_packages_are_named_before_anything_starts(tmp_path):
    require_namespaces()
    hidden = [path for path in ("/usr/lib/rabbitmq", "/usr/lib/python3/dist-packages") if Path(path).exists()]
    script = "".join(f"mount -t tmpfs none {path} && " for path in hidden) + 'exec "$@"'
    command = [binary("muster"), "dev", *SHOP, "--dir", tmp_path / "dev"]
    done = run("unshare", "--mount", "sh", "-c", script, "sh", *command, check=False)
    assert done.returncode == 107
    assert re.search("apt install .*python3-pika python3-psycopg2 python3-redis rabbitmq-server", done.stderr)
    assert not (tmp_path / "dev").exists()


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        (["--example", "shop"], "--netns"),
        ([*SHOP, "--nodes", "3"], "remove --nodes"),
        (["--example", "web", "--nodes", "2"], "raise --nodes"),
        (["--example", "postgres", "--rounds", "2"], "--rounds applies only"),
    ],
)
def test_unsuitable_arguments_are_refused(arguments, remedy):
    done = run(binary("muster"), "dev", *arguments, check=False)
    assert done.returncode == 107 and remedy in done.stderr


@pytest.mark.parametrize("netns", [False, True], ids=["loopback", "netns"])
def test_a_plain_cluster_serves_dns_and_published_ports(netns):
    require_tool("dig")
    with muster_dev(*(["--netns"] if netns else [])) as dev:
        dev.wait_for_output("Ctrl-C")
        publish = free_port()
        service = backend_service(port=free_port(), publish=publish, loopback=not netns)
        dev.ctl("service", "apply", "-f", "-", input=service)
        addresses = [f"{'10' if netns else '127'}.0.0.{n}" for n in (1, 2, 3)]
        dig = re.search(r"^DNS: .*(dig .*) SERVICE", dev.output(), re.MULTILINE)[1].split()
        wait_for(lambda: sorted(dev.client(*dig, "+short", "web.service.muster").split()) == addresses, "the records")
        for address in addresses:
            wait_for(
                lambda url=f"http://{address}:{publish}/": json.loads(dev.http(url))["node"], f"{address} to serve"
            )
        dev.interrupt()
