"""Failures of hosts, networks, disks and agents. `Ledger` checks at the end of each case that no write is lost."""

import time

import pytest

from ledger import (
    LONG_SUSPENSION,
    SHORT_SUSPENSION,
    Ledger,
    fail_disk,
    is_frozen,
    is_suspended,
    repair_disk,
    server_pid,
    service_file,
)
from machines import in_parallel, wait_for


def wait_released(guest):
    """V6: the old primary ends its task and demotes itself, without the network and without a reboot."""
    wait_for(lambda: not server_pid(guest) and "ro:Primary/" not in guest.drbd(), f"{guest} to release the volume")


def test_primary_loses_power(lab):
    with Ledger(lab) as ledger:
        old, new = ledger.hosts()
        old.power_off()
        ledger.wait_writes(new)
        assert ledger.copy_on(old)["stale_since"]
        old.power_on()


def test_primary_is_cut_off(lab):
    """V14: the failover does not wait for the frozen task, which never runs again."""
    with Ledger(lab, service_file(service=LONG_SUSPENSION)) as ledger:
        old, new = ledger.hosts()
        pid = server_pid(old)
        old.cut()
        wait_for(lambda: is_frozen(old), "the old task to be frozen")
        ledger.wait_writes(new)
        assert is_frozen(old) and server_pid(old) == pid
        failover = next(each.time for each in ledger.acknowledged if each.guest == new.name)
        old.reconnect()
        wait_released(old)
        ledger.wait_redundant()
        assert ledger.hosts() == (new, old)
        assert not ledger.since(failover, old)
        assert not ledger.errors


@pytest.mark.parametrize("limit", ['suspend_for = "0s"', SHORT_SUSPENSION], ids=["unsuspended", "suspended"])
def test_primary_stays_cut_off_beyond_the_limit(lab, limit):
    with Ledger(lab, service_file(service=limit)) as ledger:
        old, new = ledger.hosts()
        old.cut()
        ledger.wait_writes(new)
        wait_released(old)
        old.reconnect()


def test_primary_is_paused_with_its_clock_and_resumes_cut_off(lab):
    with Ledger(lab, service_file(service=SHORT_SUSPENSION)) as ledger:
        old, new = ledger.hosts()
        old.pause(clock=True)
        ledger.wait_writes(new)
        old.cut()
        old.resume()
        wait_released(old)
        old.reconnect()


def test_primary_is_paused(lab):
    with Ledger(lab) as ledger:
        old, new = ledger.hosts()
        old.pause()
        ledger.wait_writes(new)
        old.resume()


def test_secondary_loses_power(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        pid = server_pid(primary)
        secondary.power_off()
        ledger.wait_stale(secondary)
        ledger.wait_writes(primary)
        assert ledger.show()["state"] == "degraded"
        secondary.power_on()
        ledger.wait_redundant()
        assert server_pid(primary) == pid
        assert not ledger.errors


def test_both_lose_power(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        primary.power_off()
        secondary.power_off()
        secondary.power_on()
        ledger.wait_explained("has not reached the other one")
        ledger.assert_no_writes()
        primary.power_on()


def test_replication_link_is_cut(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        primary.cut(secondary)
        ledger.wait_stale(secondary)
        ledger.wait_writes(primary)
        assert lab.run("--timeout", "10s", "move", "ledger", "--to", secondary.name, check=False).returncode != 0
        ledger.wait_writes(primary)
        lab.repair()
        assert not ledger.errors


def test_stale_secondary_waits_for_the_paused_primary(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        secondary.cut()
        ledger.wait_stale(secondary)
        ledger.wait_writes(primary)
        primary.pause()
        secondary.reconnect()
        ledger.wait_explained(f"if {primary.name} is lost for good")
        ledger.assert_no_writes()
        primary.resume()


def test_secondary_with_a_failed_disk_waits_for_the_paused_primary(lab):
    """V5. Without agents, nobody reports the failure, so the record still calls the copy current."""
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        in_parallel(lambda guest: guest.run("systemctl stop muster"), lab.guests)
        fail_disk(secondary)
        wait_for(lambda: "UpToDate/Diskless" in primary.drbd(), "DRBD to detach the disk")
        ledger.wait_writes(primary)
        primary.pause()
        repair_disk(secondary)
        secondary.run("systemctl start muster")
        ledger.wait_explained(f"if {primary.name} is lost for good")
        ledger.assert_no_writes()
        primary.resume()
        primary.run("systemctl start muster")


def test_disk_of_the_primary_fails(lab):
    with Ledger(lab) as ledger:
        old, new = ledger.hosts()
        fail_disk(old)
        ledger.wait_writes(new)
        assert ledger.copy_on(old)["stale_since"]
        repair_disk(old)


def test_suspended_writes_continue_when_the_agent_returns(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        pid = server_pid(primary)
        primary.run("systemctl stop muster")
        primary.cut(secondary)
        wait_for(lambda: is_suspended(primary), "suspended writes")
        ledger.assert_no_writes(5)
        primary.run("systemctl start muster")
        ledger.wait_writes(primary)
        assert ledger.copy_on(secondary)["stale_since"]
        assert server_pid(primary) == pid
        lab.repair()


def test_suspended_writes_fail_without_the_agent_when_the_lease_ends(lab):
    with Ledger(lab, service_file(service=SHORT_SUSPENSION)) as ledger:
        old, new = ledger.hosts()
        old.run("systemctl stop muster")
        old.cut(new)
        wait_for(lambda: is_suspended(old), "suspended writes")
        old.cut()
        ledger.wait_writes(new)
        wait_for(lambda: not server_pid(old), "the old task to exit")
        old.run("systemctl start muster")
        wait_released(old)
        lab.repair()


@pytest.mark.parametrize("unit", ["muster", "muster-guard"])
def test_process_is_killed_while_writes_are_suspended(lab, unit):
    with Ledger(lab, service_file(service=SHORT_SUSPENSION)) as ledger:
        old, new = ledger.hosts()
        # Without the voter's response, the exclusion stays pending.
        old.cut()
        port = ledger.show()["port"]
        old.run(f"/lib/drbd/drbdsetup-84 disconnect --force ipv4:{old.ip}:{port} ipv4:{new.ip}:{port}")
        wait_for(lambda: is_suspended(old), "suspended writes")
        old.run(f"systemctl kill --kill-whom=main --signal=KILL {unit}")
        ledger.wait_writes(new)
        wait_released(old)
        old.reconnect()


def test_service_stops_while_its_writes_wait_for_the_secondary(lab):
    """V6 after a refused exclusion. The holder must not wait for its flush."""
    with Ledger(lab, service_file(volume='when_alone = "wait"')) as ledger:
        primary, secondary = ledger.hosts()
        primary.cut(secondary)
        wait_for(lambda: is_suspended(primary), "suspended writes")
        lab.run("--yes", "service", "stop", "ledger")
        wait_released(primary)
        lab.repair()
        lab.run("service", "start", "ledger")


def test_writes_wait_for_the_secondary_if_the_file_says_so(lab):
    with Ledger(lab, service_file(volume='when_alone = "wait"')) as ledger:
        primary, secondary = ledger.hosts()
        secondary.power_off()
        wait_for(lambda: not ledger.since(time.monotonic() - 3), "the writes to stop")
        start = time.monotonic()
        wait_for(lambda: ledger.copy_on(secondary)["state"] != "current", "the cluster to notice")
        ledger.assert_no_writes()
        assert not ledger.since(start)
        assert not ledger.copy_on(secondary)["stale_since"]
        secondary.power_on()
