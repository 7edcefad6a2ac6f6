"""Data that returns to an earlier time, by a disk image, a restore or a resynchronisation, and damaged pools."""

import re

import pytest

from backup import Backup
from ledger import MOUNT, POOL, Ledger, fail_disk, repair_disk, server_pid, service_file
from machines import wait_for


def mark(guest):
    return guest.run(f"od -An -N8 -tx1 {POOL}/muster_*_mark.ledger 2>/dev/null || true")


def on_volume(guest, script):
    return guest.run(f"cd /proc/{server_pid(guest)}/root{MOUNT}; {script}")


@pytest.mark.parametrize("role", ["secondary", "primary"])
def test_host_restored_from_an_image_is_copied_in_full(lab, role):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        restored, other = (primary, secondary) if role == "primary" else (secondary, primary)
        [old_copy] = restored.run(f"sync; ls {POOL}/muster_*_data.ledger").split()
        restored.take_image()
        # The second mark is stored only after the first one has been sent to the cluster.
        for _ in range(2):
            before = mark(restored)
            wait_for(lambda before=before: mark(restored) != before, "a new mark")
        restored.restore_image()
        ledger.wait_writes(other)

        restored.power_on()
        wait_for(lambda: restored.execute(f"test -e {old_copy}")[0] != 0, "the restored copy to be replaced")
        assert "restored from an older image" in lab.run("events").stdout


def test_restore_returns_both_copies_to_the_snapshot(lab):
    with Ledger(lab) as ledger:
        first, second = ledger.hosts()
        on_volume(first, "echo before > file; sync file .")
        lab.ctl("volume", "snapshot", "ledger/data")
        on_volume(first, "echo after > file; touch later; sync file .")
    # The service now runs on the other host, and the next client starts without earlier writes.
    path = ledger.show()["volumes"][0]["snapshot"]["path"]
    first.run(f"mount -o ro {path} /mnt")
    # The target already has a copy, so this is refused in any case.
    move = ["volume", "move", "ledger", "--from", first.name, "--to", second.name]
    wait_for(lambda: "is mounted" in lab.run(*move, check=False).stderr, "the mount to be reported")
    first.run("umount /mnt")

    lab.ctl("volume", "restore", "ledger/data")
    assert ledger.hosts() == (first, second)
    assert on_volume(first, "cat file; test ! -e later") == "before\n"
    with Ledger(lab):
        pass
    assert on_volume(second, "cat file; test ! -e later") == "before\n"
    lab.ctl("volume", "verify", "ledger")
    lab.ctl("volume", "snapshot", "ledger/data", "--remove")


def test_both_versions_of_a_difference_survive_a_reconnection(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        on_volume(primary, "yes GOOD-DATA | head -c 4096 > versions; sync versions .")
        disk = re.search(r'\sdisk\s+"(.*)"', primary.run("/lib/drbd/drbdsetup-84 show muster-ledger"))[1]
        primary.run(f"""
            at=$(dd if={disk} iflag=direct bs=4M status=none | grep -abo GOOD-DATA | sed -n '1s/:.*//p')
            yes BAD--DATA | dd of={disk} bs=4096 count=1 seek=$((at / 4096)) iflag=fullblock oflag=direct status=none
        """)
        assert lab.run("volume", "verify", "ledger", check=False).returncode == 1
        primary.cut(secondary)
        ledger.wait_stale(secondary)
        lab.repair()
        ledger.wait_redundant()

        paths = {kept["node"]: kept["path"] for kept in ledger.show()["volumes"][0]["kept"]}
        for guest, version in ((primary, "BAD--DATA"), (secondary, "GOOD-DATA")):
            assert guest.run(f"mount -o ro {paths[guest.name]} /mnt; head -c 9 /mnt/versions; umount /mnt") == version
        assert "--forget" in " ".join(lab.run("check", check=False).stdout.split())
        lab.ctl("volume", "verify", "ledger", "--forget")
        lab.ctl("volume", "verify", "ledger")


def test_lost_files_are_replaced_on_the_same_host(lab):
    with Ledger(lab, service_file(service='replace_after = "20s"')) as ledger:
        primary, secondary = ledger.hosts()
        secondary.run(f"rm {POOL}/muster_*; sync")
        secondary.power_off()
        ledger.wait_stale(secondary)
        secondary.power_on()
        ledger.wait_redundant()
        assert ledger.hosts() == (primary, secondary)


def test_a_failed_deletion_does_not_block_the_pool(lab):
    with Ledger(lab):
        guest = lab.guests[0]
        [old_copy] = guest.run(f"ls {POOL}/muster_*_data.ledger").split()
    lab.ctl("service", "remove", "ledger")
    fail_disk(guest)
    lab.clear()
    wait_for(lambda: "cannot delete" in " ".join(lab.run("check", check=False).stdout.split()), "the problem")
    with Ledger(lab):
        guest.run(f"test -e {old_copy}")
    repair_disk(guest)
    wait_for(lambda: guest.execute(f"test -e {old_copy}")[0] != 0, "the old copy to be deleted")


def test_a_backup_that_predates_the_volume_leads_to_the_newer_copy(lab, tmp_path):
    lab.clear()
    backup = Backup(lab, tmp_path)
    stale, newer = lab.guests
    with Ledger(lab) as ledger:
        pass
    if ledger.hosts()[0] != newer:
        lab.run("move", "ledger", "--to", newer.name)
    newer.cut(stale)
    ledger.wait_stale(stale)
    on_volume(newer, "echo later > file; sync file .")

    backup.restore()
    lab.apply(service_file(), "--detach")
    ledger.wait_explained(f"on {newer.name} has all writes")
    warned = lab.run("volume", "import", "ledger/data", "--node", stale.name, "--from", "/mnt")
    assert f"the unknown copy on {stale.name} is stale" in " ".join(warned.stderr.split())
    # The unknown copies would obstruct the next case.
    lab.down()
