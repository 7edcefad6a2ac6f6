"""The hosts of the copies are two of the three voters."""

import json
import time

import pytest

from ledger import LONG_SUSPENSION, Ledger, is_frozen, is_suspended, server_pid, service_file
from machines import Guest, in_parallel, wait_for

pytestmark = pytest.mark.layout(guests_vote=True)


def make_leader(lab, name):
    if lab.ctl("status")["cluster"]["leader"] != name:
        lab.ctl("raft", "transfer-leader", "--to", name)
    wait_for(lambda: lab.ctl("status")["cluster"]["leader"] == name, f"{name} to lead")


@pytest.mark.parametrize("role", ["primary", "secondary"])
def test_raft_leader_loses_power(lab, role):
    with Ledger(lab) as ledger:
        victim, survivor = ledger.hosts()[:: 1 if role == "primary" else -1]
        make_leader(lab, victim.name)
        victim.power_off()
        ledger.wait_stale(victim)
        ledger.wait_writes(survivor)
        victim.power_on()


def test_raft_leader_without_a_copy_is_lost(lab):
    with Ledger(lab) as ledger:
        primary, _ = ledger.hosts()
        make_leader(lab, "v")
        lab.voter.kill()
        wait_for(
            lambda: json.loads(primary.run("musterctl -o json status"))["cluster"]["leader"] in ("h1", "h2"), "a leader"
        )
        ledger.wait_writes()
        lab.repair()


def test_all_voters_lose_power(lab):
    with Ledger(lab) as ledger:
        in_parallel(Guest.power_off, lab.guests)
        lab.voter.kill()
        # Only the logs of the guests form the quorum.
        in_parallel(Guest.power_on, lab.guests)
        ledger.wait_writes()
        lab.repair()


def test_a_blackout_keeps_the_process(lab):
    """V14. The task is blocked in `fsync` when it is frozen, and DRBD loses its connection."""
    with Ledger(lab, service_file(service=LONG_SUSPENSION)) as ledger:
        primary, _ = ledger.hosts()
        pid = server_pid(primary)
        in_parallel(Guest.cut, lab.guests)
        wait_for(lambda: is_frozen(primary) and is_suspended(primary), "a frozen task and suspended writes")
        # That is longer than the lease, and than the agent would wait for a silent handler.
        ledger.assert_no_writes(25)
        assert is_frozen(primary)
        in_parallel(Guest.reconnect, lab.guests)
        ledger.wait_writes(primary)
        ledger.wait_redundant()
        assert server_pid(primary) == pid
        assert not ledger.errors


def test_writes_continue_while_the_agents_of_both_copies_are_down(lab):
    with Ledger(lab) as ledger:
        primary, _ = ledger.hosts()
        pid = server_pid(primary)
        in_parallel(lambda guest: guest.run("systemctl stop muster"), lab.guests)
        # That is many leases, and longer than DRBD's timeouts.
        later = time.monotonic() + 30
        wait_for(lambda: ledger.since(later, primary), "writes 30 s after the agents have stopped")
        in_parallel(lambda guest: guest.run("systemctl start muster"), lab.guests)
        ledger.wait_redundant()
        assert server_pid(primary) == pid
        assert not ledger.errors


def test_an_exclusion_survives_the_loss_of_all_voters(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        secondary.cut()
        ledger.wait_stale(secondary)
        ledger.wait_writes(primary)
        primary.power_off()
        lab.voter.kill()
        lab.voter.start()
        secondary.reconnect()
        ledger.wait_explained(f"if {primary.name} is lost for good")
        ledger.assert_no_writes()
        primary.power_on()
