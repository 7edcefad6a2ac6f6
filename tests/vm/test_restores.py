"""Data that returns to an earlier time: by a disk image, by `volume restore`, or by a resynchronisation."""

import re

import pytest

from ledger import MOUNT, POOL, Ledger, server_pid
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
