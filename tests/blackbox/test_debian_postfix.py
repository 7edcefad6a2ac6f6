"""Tests the Postfix recipe of docs/how-to/debian-packages.md.

The short tests use the Postfix of this machine. In the long tests, the Debian hosts h1 and h2 run the gateway, and
share a loop device for its queue. h3 sends all mail, and is also its destination.
"""

import os
import re
import shlex
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import Cluster, run
from package_hosts import PackageHosts
from support import REPOSITORY, TIMEOUT, wait_for
from systemd_host import DIRECTORY, booted, hosts, install_muster, install_packages, shell

SECTION = (REPOSITORY / "docs/how-to/debian-packages.md").read_text().partition("\n## Postfix")[2]
PREPARE, SERVICE, QUEUE_COMMANDS, VOLUME = re.findall(r"```(?:sh|toml)\n(.*?)```", SECTION, re.DOTALL)
LIST, FLUSH = QUEUE_COMMANDS.splitlines()
LOCAL_SERVICE = re.sub(r"(mounts|enforcement) = .*\n", "", SERVICE)
VOLUME_SERVICE = LOCAL_SERVICE.rpartition("[[service.task]]")[0] + VOLUME
GATEWAYS = {"h1", "h2"}
DEVICE = "/dev/disk/by-id/scsi-mail"
SEND = """import smtplib, sys
with smtplib.SMTP("10.0.0.50", local_hostname="h3", timeout=float(sys.argv[3])) as client:
    client.sendmail(f"{sys.argv[1]}@example.com", sys.argv[2], f"Subject: {sys.argv[1]}\\r\\n\\r\\nText")"""
# Prints every message, with the address of its client in the header X-Peer.
RECEIVER = "python3 -u -m smtpd --nosetuid --class DebuggingServer 10.0.0.25:25"


@pytest.mark.parametrize("service", [SERVICE, LOCAL_SERVICE, VOLUME_SERVICE], ids=["shared", "local", "volume"])
def test_the_service_is_valid(service: str) -> None:
    with Cluster(nodes=1) as cluster:
        cluster.run("service", "validate", "-f", "-", input=service)


def test_the_gateway_queues_a_message_and_relays_it_from_the_virtual_ip() -> None:
    with PackageHosts(1, ["postmulti"]) as cluster:
        [host], client, received = cluster.nodes, cluster.client, cluster.dir / "received.log"
        defaults = (
            "for name in main.cf.debian master.cf.dist; do cp /usr/share/postfix/$name /etc/postfix/${name%.*}; done"
        )
        host.shell(f"{defaults}\n{PREPARE}")
        host.shell(f"printf %s {shlex.quote(LOCAL_SERVICE)} | musterctl service apply -f -")
        client.run(sys.executable, "-c", SEND, "first", "user@example.com", str(TIMEOUT))
        wait_for(lambda: re.search(r"^\w+ .* first@example\.com$", host.shell(LIST), re.MULTILINE), "the deferred mail")
        client.ip("address add 10.0.0.25/24 dev eth0")
        with client.background(RECEIVER.split(), received):
            wait_for(lambda: client.run("ss", "-Hltn", "src", "10.0.0.25:25").stdout, "the receiver")
            wait_for(lambda: "Mail queue is empty" in host.shell(f"{FLUSH}\n{LIST}"), "an empty queue", interval=0.5)
        assert re.findall(r"(?:Subject|X-Peer): ([\w.]+)", received.read_text()) == ["first", "10.0.0.50"]


def attach(device: str, host: str) -> None:
    number = os.stat(device).st_rdev
    shell(f"mkdir -p {os.path.dirname(DEVICE)}; mknod {DEVICE} b {os.major(number)} {os.minor(number)}", host)


@pytest.fixture(scope="module")
def disk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Prepares the hosts, and yields the loop device."""
    image = tmp_path_factory.mktemp("postfix") / "queue"
    with booted(3):
        for host in ("h1", "h2", "h3"):
            install_muster(host)
        shell("muster init --now --listen 10.0.0.3; ip address add 10.0.0.25/24 dev eth0", "h3")
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: install_packages("postfix e2fsprogs", host), GATEWAYS))
        for host in sorted(GATEWAYS):
            shell(PREPARE, host)
            token = shell("musterctl -q token create", "h3").strip()
            shell(f"echo {shlex.quote(token)} | muster join --now --listen 10.0.0.{host[1]} 10.0.0.3:7420", host)
        wait_for(lambda: "quorum 3/3" in shell("musterctl status", "h3"), "three voters")
        run("mkfs.ext4", "-q", "-O", "mmp", "-E", "mmp_update_interval=1", image, "64M")
        device = run("losetup", "--find", "--show", image).stdout.strip()
        try:
            for host in GATEWAYS:
                attach(device, host)
            yield device
        finally:
            run("losetup", "--detach", device)


@pytest.fixture
def gateway(disk: str, request: pytest.FixtureRequest) -> Iterator[None]:
    """Runs the service, while the destination of its mail is down."""
    shell(f"printf %s {shlex.quote(getattr(request, 'param', SERVICE))} | musterctl service apply -f -", "h3")
    yield
    shell("systemctl stop receiver || true; rm -f /root/received; musterctl --yes service remove mail", "h3")


def active(among: set[str] = GATEWAYS) -> str:
    """Waits until one of the hosts listens on the virtual IP, and returns it."""
    (host,) = wait_for(
        lambda: [host for host in among if shell("ss -Hltn src 10.0.0.50:25", host)], "the gateway", timeout=90
    )
    return host


def send(name: str, recipient: str = "user@example.com") -> None:
    shell(f"python3 -c {shlex.quote(SEND)} {name} {recipient} 5", "h3")


def assert_queued(*names: str) -> None:
    def senders() -> list[str]:
        # Messages that are being delivered have an asterisk after their ID.
        return sorted(re.findall(r"^\w+ .* (\w+)@example\.com$", shell(LIST, "h3"), re.MULTILINE))

    wait_for(lambda: senders() == sorted(names), f"the queue to hold {names}")


def assert_delivered(*names: str) -> None:
    """Starts the destination, flushes the queue, and checks all mail that has arrived during the test."""
    start = f"systemd-run --unit receiver --property StandardOutput=append:/root/received {RECEIVER}"
    shell(f"systemctl is-active receiver || {start}", "h3")
    wait_for(lambda: shell("ss -Hltn src 10.0.0.25:25", "h3"), "the receiver")
    wait_for(lambda: "Mail queue is empty" in shell(f"{FLUSH}\n{LIST}", "h3"), "an empty queue", interval=0.5)
    received = (DIRECTORY / "h3/root/received").read_text()
    assert sorted(re.findall(r"Subject: (\w+)", received)) == sorted(names)
    assert set(re.findall(r"X-Peer: ([\d.]+)", received)) == {"10.0.0.50"}


def crash_and_return(disk: str) -> tuple[str, str]:
    """Powers the gateway's host off until the other one has taken over. Returns the old and the new host."""
    old = active()
    hosts("off", old)
    new = active(GATEWAYS - {old})
    hosts("on", old)
    attach(disk, old)
    return old, new


def move(host: str) -> None:
    wait_for(lambda: shell(f"musterctl --yes move mail --to {host}", "h3"), f"the move to {host}", interval=0.5)
    assert active() == host


@pytest.mark.long
@pytest.mark.usefixtures("gateway")
def test_a_shared_queue_follows_a_crash_and_a_move(disk: str) -> None:
    send("first")
    assert_queued("first")
    send("second")
    old, _ = crash_and_return(disk)
    send("third")
    move(old)
    assert_queued("first", "second", "third")
    assert_delivered("first", "second", "third")


@pytest.mark.long
@pytest.mark.usefixtures("gateway")
@pytest.mark.parametrize("gateway", [LOCAL_SERVICE], indirect=True, ids=["local"])
def test_a_local_queue_waits_for_the_service_to_return(disk: str) -> None:
    send("first")
    assert_queued("first")
    old, _ = crash_and_return(disk)
    send("second")
    assert_delivered("second")
    move(old)
    assert_delivered("first", "second")


@pytest.mark.long
@pytest.mark.usefixtures("gateway")
def test_the_gateway_reloads_and_the_hosts_keep_their_own_mail() -> None:
    with pytest.raises(AssertionError, match="Relay access denied"):
        send("first", "user@example.net")
    shell("postconf -c /etc/postfix-mx -e relay_domains=example.com,example.net", active())
    shell("musterctl service reload mail", "h3")
    wait_for(lambda: send("first", "user@example.net") is None, "the new configuration")
    assert_delivered("first")
    assert "postfix-mx/smtp" in shell("journalctl --grep status=sent", active())
    for host in GATEWAYS:
        shell("echo 'Subject: local' | sendmail root", host)
    wait_for(lambda: all(shell("grep 'Subject: local' /var/mail/root", host) for host in GATEWAYS), "local mail")


@pytest.mark.long
@pytest.mark.usefixtures("gateway")
def test_the_queue_survives_a_killed_master_and_a_package_upgrade() -> None:
    send("first")
    host = active()
    master = "ss -Hltnp src 10.0.0.50:25 | grep -oP '\"master\",pid=\\K[0-9]+'"
    killed = shell(master, host)
    shell(f"kill -KILL {killed}", host)
    wait_for(lambda: shell(master, host) != killed, "a new master process")
    for each in GATEWAYS:
        shell("DEBIAN_FRONTEND=noninteractive dpkg -i /var/cache/apt/archives/postfix_*", each)
    assert active() == host
    send("second")
    shell("musterctl --yes service restart mail", "h3")
    assert_delivered("first", "second")
