"""Tests `musterctl setup --upgrade` from the newest release. The long tests use real packages on hosts with systemd."""

import json
import re
import shutil
import signal

import pytest

from cluster import run
from ssh_hosts import build_package, build_released_package, debian_hosts, light_hosts, light_package
from support import BIN_DIR, background, binary, released_program, wait_for
from systemd_host import DIRECTORY, hosts, shell

ADDRESSES = {f"h{number}": f"10.0.0.{number}" for number in (1, 2, 3)}
SERVICES = """[[service]]
name = "exclusive"
[[service.task]]
name = "main"
exec = { command = ["/bin/sleep", "100001"] }

[[service]]
name = "everywhere"
mode = "everywhere"
[[service.task]]
name = "main"
exec = { command = ["/bin/sleep", "100002"] }
"""
# It runs until /run/NAME exists.
FRAGILE = """[[service]]
name = "NAME"
mode = "everywhere"
[[service.task]]
name = "main"
exec = { command = ["/bin/sh", "-c", "until [ -e /run/NAME ]; do sleep 0.5; done; exit 1"] }
"""
# The package asks policy-rc.d before it restarts the agent. This one lists its ancestors up to dpkg, and hangs.
STALLED_POLICY = """#!/bin/sh
pid=$$
while echo $pid; [ "$(cat /proc/$pid/comm)" != dpkg ]; do pid=$(($(ps -o ppid= -p $pid))); done >/root/ancestors
mv /root/ancestors /root/reached
exec sleep 1000
"""
TASKS = "pgrep -f '^/bin/sleep 10000[12]$'"
UPGRADE = "upgrade Muster 0.4.0-1 to another build of that version"
BREAK_AGENT = "echo mistake >>/etc/muster/agent.toml"
REPAIR_AGENT = "sed -i /^mistake/d /etc/muster/agent.toml"


def ctl(operator, *arguments):
    return json.loads(operator.run("-o", "json", *arguments).stdout)


def version(programs):
    return run(binary("muster", programs), "--version").stdout.split()[1]


def versions(operator):
    return {it for node in ctl(operator, "status")["nodes"] for it in (node["version"], node["guard_version"])}


def test_an_upgrade_stops_at_a_failure_continues_and_refuses_a_downgrade(tmp_path):
    released = released_program("muster").parent
    old, new = light_package(tmp_path / "old", released), light_package(tmp_path / "new", BIN_DIR, feature_level=20)
    both = leader, worker = list(ADDRESSES.values())[:2]
    setup = ["setup", *both, "--package"]
    with light_hosts(bare=True) as operator:
        for address in both:
            operator.trust(address, operator.home / "host_key.pub")
        operator.run(*setup, old)
        operator.run("service", "apply", "-f", "-", input=SERVICES)
        tasks = [operator.ssh(address, TASKS) for address in both]

        plain = operator.run(*setup, new)
        assert "nothing to change" in plain.stdout
        assert plain.stderr.count("another build of that version; add --upgrade") == 2

        operator.ssh(worker, BREAK_AGENT)
        for step in (UPGRADE, "finish the upgrade"):
            error = operator.run(*setup, new, "--upgrade", status=1).stderr
            assert f"error: {worker}: {step}" in error
            assert "the agent does not start" in error
            assert version(released) in operator.ssh(leader, "muster --version")

        operator.ssh(worker, REPAIR_AGENT)
        steps = ctl(operator, *setup, new, "--upgrade")["steps"]
        assert steps == [f"{worker}: finish the upgrade", f"{leader}: {UPGRADE}"]
        wait_for(lambda: versions(operator) == {version(BIN_DIR)}, "all agents and guards to report the new version")
        assert [operator.ssh(address, TASKS) for address in both] == tasks
        assert ctl(operator, *setup, new, "--upgrade")["steps"] == []
        assert operator.run(*setup, old, "--upgrade", status=107).stderr.count("does not downgrade") == 2


def wait_for_line(log, text):
    wait_for(lambda: text in log.read_text(), text, timeout=300, interval=0.05)


@pytest.mark.long
def test_the_released_packages_are_upgraded_despite_failures_and_interruptions(tmp_path, monkeypatch):
    old, new = build_released_package(tmp_path / "old"), build_package(tmp_path / "new")
    released, log = version(released_program("muster").parent), tmp_path / "setup.log"
    setup = ["setup", *ADDRESSES.values(), "--package"]
    upgrade = [*setup, new, "--upgrade"]
    with debian_hosts(list(ADDRESSES), "ca-certificates") as operator:
        operator.run(*setup, old)
        operator.run("cluster", "set", "timing.profile=cloud")
        services = [SERVICES, FRAGILE.replace("NAME", "earlier"), FRAGILE.replace("NAME", "later")]
        operator.run("service", "apply", "-f", "-", input="\n".join(services))
        shell("touch /run/earlier")
        wait_for(lambda: "earlier" in operator.run("check", status=2).stdout, "a problem before the upgrade")
        tasks = {name: shell(TASKS, name) for name in ADDRESSES}
        planned = ctl(operator, *upgrade, "--dry-run")["steps"]
        first, second, last = (f"h{step.split(':')[0][-1]}" for step in planned)
        assert last == ctl(operator, "status")["cluster"]["leader"]

        # A service begins to fail during the first host's upgrade.
        with background(operator.command(*upgrade), log) as process:
            wait_for_line(log, f"{ADDRESSES[first]}: upgrade Muster")
            shell("touch /run/later", first)
            wait_for(lambda: process.poll() is not None, "the command to end", timeout=400)
        print(log.read_text())
        assert process.returncode == 1
        assert re.findall(r"service (\w+)", log.read_text().split("has not recovered")[1])[:1] == ["later"]
        assert released in shell("muster --version", second)
        for name in ("earlier", "later"):
            operator.run("service", "remove", name, "--yes")

        # The second host's agent does not start.
        shell(BREAK_AGENT, second)
        error = operator.run(*upgrade, status=1).stderr
        print(error)
        assert "the agent does not start" in error
        assert "agent.toml" in error
        assert released in shell("muster --version", last)
        shell(REPAIR_AGENT, second)

        # The command is interrupted, and dpkg is killed after it has unpacked the package on the last host.
        policy = DIRECTORY / last / "usr/sbin/policy-rc.d"
        policy.write_text(STALLED_POLICY)
        policy.chmod(0o755)
        with background(operator.command(*upgrade), log) as process:
            wait_for((DIRECTORY / last / "root/reached").exists, "the last host's installation", timeout=300)
            process.send_signal(signal.SIGINT)
            assert process.wait() == 130
        policy.write_text("#!/bin/sh\nexit 101\n")
        shell("kill -9 $(tac /root/reached)", last)
        done = operator.run(*upgrade)
        print(done.stderr, done.stdout)
        assert f"{ADDRESSES[last]}: complete the installation" in done.stderr
        wait_for(lambda: versions(operator) == {version(BIN_DIR)}, "all agents and guards to report the new version")
        assert ctl(operator, *upgrade)["steps"] == []
        assert operator.run(*setup, old, "--upgrade", status=107).stderr.count("does not downgrade") == 3

        # A later package is installed while a host is off.
        monkeypatch.setenv("REVISION", "2")
        later = build_package(tmp_path / "later")
        assert {name: shell(TASKS, name) for name in ADDRESSES} == tasks
        off = min(tasks, key=lambda name: len(tasks[name].split()))
        hosts("off", off)
        del tasks[off]
        wait_for(lambda: f"node {off} is lost" in operator.run("check", status=2).stdout, "the loss")
        rest = ["setup", *(ADDRESSES[name] for name in tasks), "--package", later, "--upgrade"]
        unconfirmed = operator.run(*rest, status=107)
        assert f"without {off}, the cluster has no quorum" in unconfirmed.stderr
        done = operator.run(*rest, "--yes")
        print(done.stderr, done.stdout)
        number = version(BIN_DIR).partition("+")[0]
        assert done.stderr.count(f"upgrade Muster from {number}-1 to {number}-2") == 2
        assert f"node {off} is not among the hosts" in done.stderr
        assert {name: shell(TASKS, name) for name in tasks} == tasks


def install_by_hand(package, host):
    shutil.copy(package, DIRECTORY / host / "root/muster.deb")
    shell("DEBIAN_FRONTEND=noninteractive apt-get install -y --reinstall --allow-downgrades /root/muster.deb", host)


@pytest.mark.long
def test_an_unfinished_upgrade_is_rolled_back_without_restarting_a_task(tmp_path):
    old = build_released_package(tmp_path / "old")
    new = build_package(tmp_path / "new")
    released = version(released_program("muster").parent)
    upgraded = ("h1", "h2")
    with debian_hosts(list(ADDRESSES), "ca-certificates") as operator:
        operator.run("setup", *ADDRESSES.values(), "--package", old)
        operator.run("cluster", "set", "timing.profile=cloud")
        for name in upgraded:
            install_by_hand(new, name)
            wait_for(lambda: operator.run("status", "--check"), f"the upgrade of {name}")
        assert versions(operator) == {released, version(BIN_DIR)}

        # The new version stores these services, and starts their tasks on its hosts.
        operator.run("raft", "transfer-leader", "--to", "h1")
        operator.run("service", "apply", "-f", "-", input=SERVICES)
        operator.run("move", "exclusive", "--to", "h1")
        tasks = {name: shell(TASKS, name) for name in ADDRESSES}

        for name in upgraded:
            install_by_hand(old, name)
            wait_for(lambda: operator.run("status", "--check"), f"the downgrade of {name}")
        wait_for(lambda: versions(operator) == {released}, "all agents and guards to report the released version")
        assert {name: shell(TASKS, name) for name in ADDRESSES} == tasks

        hosts("off", "h1")
        exclusive = "pgrep -f '^/bin/sleep 100001$' || true"
        wait_for(lambda: shell(exclusive, "h2") + shell(exclusive, "h3"), "the failover of the exclusive service")
