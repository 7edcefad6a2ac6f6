"""Tests `musterctl setup` with real sshd. The long tests use Debian hosts with systemd, sudo, apt and WireGuard."""

import json
import re
import signal
import tomllib

import pytest

from cluster import run
from ssh_hosts import build_package, debian_hosts, light_hosts
from support import background, require_tool, wait_for
from systemd_host import DIRECTORY, TAG, hosts, shell

NAMES = ["h1", "h2", "h3", "h4"]
ADDRESSES = [f"10.0.0.{number}" for number in range(1, 5)]
THREE, FOURTH = ADDRESSES[:3], ADDRESSES[3]
TOKEN = "muster1."
SERVICE = """[[service]]
name = "app"
placement = { prefer = [{ label = "node == h2", weight = 100 }] }
[[service.task]]
name = "main"
exec = { command = ["/bin/sleep", "100000"] }
"""
# The files and processes that a repeated run must leave alone.
FINGERPRINT = """find /etc /var/lib/dpkg /var/lib/apt -type f -printf '%p %T@\\n' | sort | md5sum
systemctl show -p InvocationID muster muster-guard wg-quick@wg-muster"""


def ctl(operator, *arguments):
    return json.loads(operator.run("-o", "json", *arguments).stdout)


def nodes(operator):
    """Returns the addresses of the nodes, read through the context that `setup` has written."""
    return {node["name"]: node["addresses"][0] for node in ctl(operator, "status")["nodes"]}


def test_setup_checks_the_hosts_and_forms_a_cluster_without_showing_a_token():
    both = ADDRESSES[:2]
    with light_hosts() as operator:
        context, key = operator.home / ".config", operator.home / "host_key.pub"
        operator.trust(both[0], key)
        # Cloud images answer root's login like this.
        operator.commands.touch()
        authorized = operator.home / "key.pub"
        plain = authorized.read_text()
        for status in (142, 0):
            authorized.write_text(f'command="echo Log in as cloudadmin.; exit {status}" {plain}')
            before = operator.commands.read_text()
            assert "Log in as cloudadmin." in operator.run("setup", both[0], status=107).stderr
            assert operator.commands.read_text().removeprefix(before).count("\n") == 1
            run(operator.home / "ssh", "-O", "exit", "-S", *operator.home.glob(".ssh/m*"), both[0])
        authorized.write_text(plain)

        refused = operator.run("setup", *both, f"root@{both[0]}", "--network", "192.0.2.0/24", status=107).stderr
        assert re.search(r"10\.0\.0\.2: ssh failed .*Host key verification failed", refused)
        assert "10.0.0.1: it has no address in 192.0.2.0/24" in refused
        assert "root@10.0.0.1: 10.0.0.1 is also named h1" in refused
        assert both[1] not in operator.known_hosts.read_text()

        operator.trust(both[1], key)
        planned = ctl(operator, "setup", *both, "--dry-run")
        assert planned["steps"] == [
            "10.0.0.1: create the cluster as node h1 at 10.0.0.1",
            "10.0.0.2: join as node h2 at 10.0.0.2",
            "write the context 'muster'",
        ]
        assert not context.exists()

        formed = operator.run("-o", "json", "setup", *both)
        assert json.loads(formed.stdout)["steps"] == planned["steps"]
        wait_for(lambda: nodes(operator) == {"h1": "10.0.0.1:7420", "h2": "10.0.0.2:7420"}, "the context to work")
        assert ctl(operator, "setup", *both)["steps"] == []
        for address in both:
            config = tomllib.loads(operator.ssh(address, "cat /etc/muster/agent.toml"))
            assert config["balancer"]["listen"] == [address, "127.0.0.1"]

        # Without a response from systemd, the agent's unit must not count as disabled.
        operator.ssh(both[1], "touch /run/overloaded")
        assert "systemd does not list its units" in operator.run("setup", *both, status=107).stderr

        commands = "".join(file.read_text() for file in operator.home.glob("*.commands"))
        assert '"muster", "join"' in commands
        assert TOKEN not in commands + formed.stdout + formed.stderr


def assert_a_repetition_changes_nothing(operator, *arguments):
    before = [shell(FINGERPRINT, name) for name in NAMES]
    assert ctl(operator, "setup", *arguments)["steps"] == []
    assert [shell(FINGERPRINT, name) for name in NAMES] == before


def firewall(name, *arguments):
    return run("ip", "netns", "exec", f"{TAG}-{name}", require_tool("nft"), *arguments).stdout


def block(name, rule):
    firewall(name, f"table inet test {{ chain input {{ type filter hook input priority 0; {rule} drop; }}; }}")


@pytest.mark.long
def test_setup_installs_continues_and_adds_and_removes_a_host(tmp_path):
    options = ["--package", build_package(tmp_path), "--with", "haproxy,postgresql", "--name", "prod"]
    with debian_hosts(NAMES) as operator:
        shell("mv /etc/sudoers.d/admin /root", "h2")
        block("h3", "tcp dport 7420")
        before = shell(FINGERPRINT)
        refused = operator.run("setup", *THREE, *options, "--with", "postgresql-9", status=107).stderr
        for obstacle in ["10.0.0.2: sudo is missing", "10.0.0.3: no other host can connect", "no package postgresql-9"]:
            assert obstacle in refused
        shell("mv /root/admin /etc/sudoers.d", "h2")
        firewall("h3", "flush ruleset")
        assert "10.0.0.3: join as node h3" in operator.run("setup", *THREE, *options, "--dry-run").stdout
        assert shell(FINGERPRINT) == before

        log = tmp_path / "interrupted.log"
        for step in ["install haproxy", "join as node h2"]:
            with background(operator.command("setup", *THREE, *options), log) as process:
                wait_for(lambda step=step: step in log.read_text(), step, timeout=600, interval=0.1)
                process.send_signal(signal.SIGINT)
                assert process.wait() == 130, log.read_text()
        result = ctl(operator, "setup", *THREE, *options)
        assert (result["nodes"], result["voters"], result["context"]) == (NAMES[:3], 3, "prod")
        assert not any("install" in step or "create" in step for step in result["steps"])
        for name in NAMES[:3]:
            shell("test -x /usr/sbin/haproxy -a -x /usr/lib/postgresql/*/bin/postgres", name)
            assert shell("pgrep haproxy || pgrep postgres || ls /var/lib/postgresql", name) == ""
            assert TOKEN not in shell("journalctl", name)
        assert_a_repetition_changes_nothing(operator, *THREE, *options)

        assert ctl(operator, "setup", THREE[0], FOURTH, *options[:2], "--name", "prod")["nodes"] == NAMES
        shell("test -x /usr/sbin/haproxy -a -x /usr/lib/postgresql/*/bin/postgres; ! pgrep 'haproxy|postgres'", "h4")
        assert ctl(operator, "setup", *THREE, "--remove", FOURTH)["nodes"] == NAMES[:3]
        assert_a_repetition_changes_nothing(operator, *THREE, "--remove", FOURTH)

        # A host that the cluster has removed can still leave, and then join again.
        operator.run("setup", *ADDRESSES)
        shell("systemctl stop muster-handoff muster muster-guard", "h4")
        wait_for(lambda: operator.run("node", "remove", "h4", "--host-is-off", "--yes"), "the removal")
        shell("systemctl start muster", "h4")
        assert "muster leave --now" in operator.run("setup", *ADDRESSES, status=107).stderr
        assert "has left" in wait_for(lambda: shell("muster leave --now", "h4"), "the host to leave")
        assert "has already left" in shell("muster leave --now", "h4")
        assert ctl(operator, "setup", *ADDRESSES)["nodes"] == NAMES


@pytest.mark.long
def test_setup_connects_the_hosts_with_wireguard(tmp_path):
    options = ["--package", build_package(tmp_path), "--wireguard"]
    with debian_hosts(NAMES) as operator:
        for name in NAMES:
            # wg-quick uses this program if the kernel has no WireGuard. Debian 12 installs it under another name.
            shell("apt-get update -qq; apt-get install -y -qq --no-install-recommends wireguard-go", name)
            shell("command -v wireguard-go || ln -s wireguard /usr/bin/wireguard-go", name)
        routes = shell("ip route; ip rule")
        block("h3", "meta l4proto udp")
        refused = operator.run("setup", *THREE, *options, status=107).stderr
        assert re.findall(r"(\S+): no other host can connect .* UDP port 51820", refused) == ["10.0.0.3"]
        assert "cannot reach" not in refused
        shell("test ! -e /usr/bin/muster")
        firewall("h3", "flush ruleset")
        assert ctl(operator, "setup", *THREE, *options)["profile"] == "cloud"
        assert nodes(operator) == {f"h{number}": f"10.74.20.{number}:7420" for number in (1, 2, 3)}
        assert shell("ip route | grep -v '^10.74.20.0/24 dev wg-muster'; ip rule") == routes
        assert firewall("h1", "list ruleset") == ""
        assert_a_repetition_changes_nothing(operator, *THREE, *options)

        operator.run("service", "apply", "-f", "-", input=SERVICE)
        if not shell("pgrep -x sleep -a | grep 100000 || true", "h2"):
            operator.run("move", "app", "--to", "h2")
        assert "node h3 is missing" in operator.run("setup", *THREE[:2], FOURTH, *options, status=107).stderr
        assert ctl(operator, "setup", *ADDRESSES, *options)["nodes"] == NAMES
        assert len(shell("wg show wg-muster peers").split()) == 3
        for name in NAMES:
            key = (DIRECTORY / name / "etc/wireguard/wg-muster.key").read_text().strip()
            assert key not in operator.commands.read_text() + shell("journalctl", name)
        assert ctl(operator, "setup", *THREE, "--remove", FOURTH)["nodes"] == NAMES[:3]
        assert len(shell("wg show wg-muster peers").split()) == 2
        assert shell("ls /etc/wireguard; ip -o link | grep wg-muster || true", "h4") == ""

        hosts("reboot", "h2")
        operator.run("wait", "node/h2", "--for", "alive", "--timeout", "2m")
        events = operator.run("events").stdout
        assert "DrainStarted" in events
        assert "InstanceLost" not in events


@pytest.mark.long
def test_a_backup_is_restored_on_a_new_host_without_a_configuration(tmp_path):
    package, backup, key = build_package(tmp_path), tmp_path / "backup.age", tmp_path / "backup.key"
    with debian_hosts(NAMES[:2]) as operator:
        operator.run("setup", ADDRESSES[0], "--package", package)
        recipient = re.search(r"age1\w+", operator.run("snapshot", "keygen", key).stdout)[0]
        operator.run("snapshot", "save", backup, "--recipient", recipient)
        hosts("off", "h1")
        run("cp", package, backup, key, DIRECTORY / "h2/root")
        recover = "muster recover --from backup.age --key backup.key"
        shell("apt-get install -y ./muster_*.deb", "h2")
        for option in ["", "--listen 10.0.0.2"]:
            assert "h2 at 10.0.0.2:7420" in shell(
                f"{recover} {option} --dry-run; test ! -e /etc/muster/agent.toml", "h2"
            )
        shell(f"{recover} --confirm muster; systemctl start muster; musterctl wait node/h2 --for alive", "h2")
