"""Hosts take turns to reboot: with the shipped hand-over script, and with unattended-upgrades on hosts with systemd."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from cluster import Cluster, environment, service_file
from ssh_hosts import build_package, debian_hosts
from support import REPOSITORY, TIMEOUT, background, binary, is_running, wait_for
from systemd_host import DIRECTORY, hosts, shell


@contextmanager
def handoff(node, action, target="reboot"):
    """Starts the script as systemd does on its way to `target`. Yields the process and its log."""
    tools = node.dir / "bin"
    tools.mkdir(exist_ok=True)
    scripts = {
        "systemctl": f"case $* in list-jobs*{target}.target*) echo start ;; reboot) echo rebooting ;; esac",
        "musterctl": f'exec {binary("musterctl")} --endpoint unix:{node.socket} "$@"',
    }
    for name, text in scripts.items():
        (tools / name).write_text(f"#!/bin/sh\n{text}\n")
        (tools / name).chmod(0o755)
    variables = {"PATH": f"{tools}:{os.environ['PATH']}", "MUSTER_NODE__DATA_DIR": str(node.data_dir)}
    log = node.dir / f"{action}-{target}.log"
    with background([REPOSITORY / "deploy/systemd/handoff", action], log, env=environment() | variables) as process:
        yield process, log


def finish(node, action, target="reboot"):
    with handoff(node, action, target) as (process, log):
        assert process.wait(TIMEOUT) == 0, log.read_text()
    return log.read_text()


def test_a_reboot_waits_for_its_turn_and_a_power_off_does_not(cluster: Cluster):
    cluster.apply(service_file("web"))
    first = cluster.leader()
    second, third = (node for node in cluster.nodes if node is not first)

    def shown(node):
        return cluster.ctl("node", "show", node.name, node=third)

    assert "waits" not in finish(first, "leave")
    with handoff(second, "leave") as (waiting, log):
        reason = f"{first.name} is rebooting"
        wait_for(lambda: f"{second.name} waits for its turn to reboot: {reason}" in log.read_text(), "the wait")
        assert shown(second)["reboot_wait"]["obstacle"] == reason
        assert "waits to reboot" in cluster.run("status").stdout
        assert reason in cluster.run("node", "show", second.name).stdout

        assert "waits" not in finish(third, "leave", "poweroff")
        assert cluster.running_on("web") == [second], "a waiting host takes instances"
        finish(third, "return")

        first.kill()
        wait_for(lambda: shown(first)["state"] == "lost", "the loss of the first host")
        first.start()
        wait_for(lambda: shown(first)["state"] == "alive", "its return")
        assert waiting.poll() is None and shown(second)["drain"] is None
        finish(first, "return")
        assert waiting.wait(TIMEOUT) == 0, log.read_text()
        assert "without its turn" not in log.read_text()
    assert (shown(second)["reboot_wait"], shown(second)["drain"]["remaining"]) == (None, 0)

    timed_out = cluster.run("--timeout", "3s", "drain", third.name, "--reboot", check=False)
    assert timed_out.returncode == 124 and f"{second.name} is rebooting" in timed_out.stderr
    with handoff(third, "reboot") as (waiting, log):
        wait_for(lambda: "waits for its turn" in log.read_text(), "the wait")
        assert "rebooting" not in log.read_text().splitlines()
        cluster.run("drain", third.name, "--reboot", "--force", "--detach")
        assert waiting.wait(TIMEOUT) == 0 and log.read_text().endswith("\nrebooting\n"), log.read_text()
    assert "waits" not in finish(third, "leave")
    finish(third, "return")
    assert shown(third)["drain"] is None


NAMES = ["h1", "h2", "h3"]
# A package whose update asks for a reboot, as a kernel does.
UPDATE = """mkdir -p /srv/updates /tmp/p/DEBIAN; cd /tmp
printf '#!/bin/sh\\n[ -z "$2" ] || touch /run/reboot-required\\n' >p/DEBIAN/postinst; chmod 755 p/DEBIAN/postinst
for version in 1 2; do
    printf 'Package: kernel\\nVersion: %s\\nArchitecture: all\\nMaintainer: test\\nDescription: test\\n' \\
        $version >p/DEBIAN/control
    dpkg-deb --build p $version.deb
done
dpkg --install 1.deb; cp 2.deb /srv/updates; cd /srv/updates
apt-ftparchive packages . >Packages
apt-ftparchive release -o APT::FTPArchive::Release::Origin=Debian -o APT::FTPArchive::Release::Label=Debian-Security \\
    -o APT::FTPArchive::Release::Codename=$(. /etc/os-release; echo $VERSION_CODENAME)-security . >/tmp/Release
mv /tmp/Release .
echo 'deb [trusted=yes] file:/srv/updates ./' >>/etc/apt/sources.list; apt-get update -qq
"""
DATABASE = """[[service]]
name = "db"
mode = "promotable"
count = 3
port = [{ name = "sql", port = 5432, publish = 15432 }]
[[service.task]]
name = "server"
[service.task.postgres]
version = 15
data = "/var/lib/postgresql/site"
password = { secret = "replication" }
"""


@pytest.mark.long
def test_unattended_upgrades_reboots_the_hosts_in_turn(tmp_path):
    page = (REPOSITORY / "docs/how-to/hosts.md").read_text().partition("## Automatic updates")[2]
    commands = re.search(r"```sh\n(.*?)```", page, re.DOTALL)[1]
    packages = "postgresql unattended-upgrades apt-utils"
    with debian_hosts(NAMES, packages) as operator:
        addresses = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
        operator.run("setup", *addresses, "--package", build_package(tmp_path), "--with", "postgresql")
        operator.run("secret", "create", "replication", input="secret")
        operator.run("service", "apply", "-f", "-", "--timeout", "3m", input=DATABASE)
        wait_for(lambda: operator.run("check"), "a healthy cluster", 180)
        for name in NAMES:
            shell(f"export DEBIAN_FRONTEND=noninteractive\n{commands}\napt-get install -y apt-utils\n{UPDATE}", name)
            shell("""echo 'Unattended-Upgrade::Automatic-Reboot-Time "now";' >/etc/apt/apt.conf.d/99now""", name)

        off, overlaps = set(), []

        def update(name):
            pid = int((DIRECTORY / f"{name}.pid").read_text())
            shell("systemctl start --no-block apt-daily-upgrade.service", name)
            wait_for(lambda: not is_running(pid), f"the reboot of {name}", 600)
            overlaps.extend((name, other) for other in off.copy())
            off.add(name)
            hosts("on", name)
            off.remove(name)

        with ThreadPoolExecutor() as threads:
            list(threads.map(update, NAMES))
        assert not overlaps
        assert [shell("dpkg-query -W -f '${Version}' kernel", name) for name in NAMES] == ["2"] * 3
        wait_for(lambda: operator.run("check"), "a healthy cluster", 180)
        events = operator.run("events", "--limit", "1000").stdout
        assert events.count("is being drained for its reboot") == 3 and "although" not in events, events
        assert "waits for its turn to reboot" in events
        # Each change of the primary was a switchover.
        assert "host-lost" not in operator.run("-o", "json", "recoveries").stdout
