"""Planned changes of services, hosts and the cluster."""

import pytest

from backup import Backup
from ledger import MOUNT, Ledger, is_suspended, server_pid, service_file
from machines import Guest, in_parallel, wait_for


def test_planned_move(lab):
    with Ledger(lab) as ledger:
        ledger.move(ledger.hosts()[1])
        assert not ledger.errors


def test_drain(lab):
    with Ledger(lab) as ledger:
        old, new = ledger.hosts()
        lab.run("drain", old.name)
        ledger.wait_writes(new)
        lab.run("undrain", old.name)

        old.cut()
        ledger.wait_stale(old)
        refused = lab.run("--timeout", "10s", "drain", new.name, check=False)
        assert refused.returncode != 0, "the only current copy was drained"
        assert "only current copy" in " ".join((refused.stdout + refused.stderr).split())
        ledger.wait_writes(new)
        lab.run("undrain", new.name)
        old.reconnect()


@pytest.mark.parametrize("role", ["primary", "secondary"])
def test_host_reboots(lab, role):
    with Ledger(lab) as ledger:
        rebooted, other = ledger.hosts()[:: 1 if role == "primary" else -1]
        boot = rebooted.run("cat /proc/sys/kernel/random/boot_id")
        rebooted.run("(sleep 1; systemctl reboot) &")
        wait_for(lambda: rebooted.run("cat /proc/sys/kernel/random/boot_id", timeout=5) != boot, "the next boot")
        ledger.wait_writes(other)
        wait_for(lambda: rebooted.run("systemctl is-active muster-handoff"), "the end of the drain")
        assert not ledger.errors


def test_an_upgrade_does_not_interrupt_the_service(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        pid = server_pid(primary)
        lab.install()
        ledger.wait_redundant()
        assert server_pid(primary) == pid
        assert not ledger.errors
        # The handler's program has been replaced too.
        primary.cut(secondary)
        ledger.wait_stale(secondary)
        ledger.wait_writes(primary)
        lab.repair()


def test_rolling_update(lab):
    with Ledger(lab) as ledger:
        lab.apply(ledger.file + 'env = { VERSION = "2" }')
        primary, _ = ledger.hosts()
        assert "VERSION=2" in primary.run(f"cat /proc/{server_pid(primary)}/environ")
        lab.apply(ledger.file)
        assert not ledger.errors


def test_failover_after_a_change_of_the_host_name(lab):
    with Ledger(lab) as ledger:
        old, new = ledger.hosts()
        new.run("hostname renamed")
        old.cut()
        ledger.wait_writes(new)
        new.run(f"hostname {new.name}")
        old.reconnect()


def test_writes_continue_without_the_voter_during_a_cluster_pause(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        pid = server_pid(primary)
        lab.ctl("cluster", "pause", "--for", "15m")
        lab.voter.kill()
        # That takes longer than the usual lease.
        ledger.wait_writes(primary, count=150)
        primary.cut(secondary)
        wait_for(lambda: is_suspended(primary), "suspended writes")
        ledger.assert_no_writes(5)
        lab.repair()
        ledger.wait_writes(primary)
        lab.ctl("cluster", "resume")
        assert server_pid(primary) == pid


def test_recovery_from_a_backup_that_predates_a_growth_and_an_exclusion(lab, tmp_path):
    """V10."""
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        backup = Backup(lab, tmp_path)
        lab.apply(service_file(size="128MiB"))
        size = f"stat --file-system --format '%b * %S' /proc/$(pgrep --exact ledger-server)/root{MOUNT}"
        wait_for(lambda: int(primary.run(f"echo $(($({size})))")) > 100 << 20, "the file system to grow")
        primary.cut(secondary)
        ledger.wait_stale(secondary)
        ledger.wait_writes(primary)

        backup.restore()
        ledger.wait_explained("must be compared")
        ledger.assert_no_writes()
        lab.repair()
        ledger.wait_writes()
        ledger.wait_redundant()

        in_parallel(Guest.power_off, lab.guests)
        lab.repair()
