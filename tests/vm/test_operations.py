"""The commands of operators, file systems and task drivers."""

import re

import pytest

from client import PORT
from ledger import COMMAND, LONG_SUSPENSION, MOUNT, POOL, Ledger, is_frozen, server_pid, service_file
from machines import in_parallel, wait_for

TWO_VOLUMES = """
[[service]]
name = "files"
volume = [{ name = "a", size = "32MiB" }, { name = "b", size = "32MiB" }]

[[service.task]]
name = "idle"
mounts = [{ volume = "a", path = "/srv/a" }, { volume = "b", path = "/srv/b" }]
exec.command = ["/bin/sleep", "infinity"]
"""


def pool_files(guest):
    return guest.run(f"find {POOL} -type f -size +1M 2>/dev/null || true").split()


def test_promote_accepts_the_loss_of_exactly_the_unreplicated_writes(lab):
    with Ledger(lab) as ledger:
        old, new = ledger.hosts()
        replicated = set(ledger.acknowledged)
        new.cut()
        ledger.wait_stale(new)
        ledger.wait_writes(old)
        old.power_off()
        new.reconnect()
        ledger.wait_explained("musterctl volume promote ledger")
        assert lab.run("--yes", "volume", "promote", "ledger", "--node", new.name, check=False).returncode != 0
        lab.ctl("volume", "promote", "ledger", "--node", new.name, "--accept-loss")
        ledger.wait_writes(new)

        lost = ledger.missing(new)
        assert lost and all(each.guest == old.name and each not in replicated for each in lost)
        for each in lost:
            ledger.acknowledged.remove(each)
        old.power_on()


def test_only_volume_remove_deletes_data(lab):
    with Ledger(lab) as ledger:
        assert lab.run("--yes", "volume", "remove", "ledger", check=False).returncode != 0
        lab.ctl("service", "remove", "ledger")
        assert not ledger.show()["in_use"]
        assert all(in_parallel(pool_files, lab.guests))
        lab.apply(ledger.file)

    lab.clear()
    wait_for(lambda: not any(in_parallel(pool_files, lab.guests)), "the pools to be empty")
    assert in_parallel(lambda guest: guest.run("losetup --all"), lab.guests) == ["", ""]
    with Ledger(lab) as successor:
        assert ledger.missing(successor.hosts()[0]) == ledger.acknowledged


def test_verify_finds_a_changed_block(lab):
    with Ledger(lab) as ledger:
        lab.ctl("volume", "verify", "ledger")
        assert ledger.show()["verified"]["differing_bytes"] == 0

    _, secondary = ledger.hosts()
    disk = re.search(r'\sdisk\s+"(.*)"', secondary.run("/lib/drbd/drbdsetup-84 show muster-ledger"))[1]
    secondary.run(f"dd if=/dev/urandom of={disk} bs=4K seek=15000 count=1 oflag=direct")
    assert lab.run("volume", "verify", "ledger", check=False).returncode == 1
    assert ledger.show()["verified"]["differing_bytes"] == 4096

    with Ledger(lab):
        lab.ctl("volume", "move", "ledger", "--from", secondary.name, "--to", secondary.name)
        lab.ctl("volume", "verify", "ledger")


@pytest.mark.parametrize(("kind", "size"), [("ext4", 64), ("xfs", 300)])
def test_full_volume_grows_online_and_fails_over(lab, kind, size):
    def file(mebibytes):
        return service_file(size=f"{mebibytes}MiB", volume=f'type = "{kind}"')

    def percent():
        return (ledger.show()["volumes"][0]["usage"] or {}).get("percent", 0)

    with Ledger(lab, file(size)) as ledger:
        old, new = ledger.hosts()
        pid = server_pid(old)
        directory = f"/proc/{pid}/root{MOUNT}"
        assert f" {MOUNT} {kind} " in old.run(f"cat /proc/{pid}/mounts")
        old.run(f"""
            for step in 16M 1M 64K 4K; do
                while fallocate --length $step {directory}/filler-$((n += 1)); do :; done
            done
        """)
        wait_for(lambda: ledger.errors, "a write to fail")
        wait_for(lambda: percent() >= 99, "the cluster to report the use")
        ledger.wait_problem("ledger/data")

        lab.apply(file(2 * size))
        wait_for(lambda: 0 < percent() < 75, "the file system to grow")
        ledger.wait_writes(old)
        ledger.errors.clear()
        ledger.wait_writes(old)
        assert not ledger.errors
        assert server_pid(old) == pid

        ledger.wait_redundant()
        old.cut()
        ledger.wait_writes(new)
        old.reconnect()


def test_two_volumes_fail_over_together(lab):
    second = '[[service.volume]]\nname = "second"\nsize = "32MiB"'
    file = service_file(volume=second).replace("mounts = [", 'mounts = [{ volume = "second", path = "/srv/second" }, ')
    with Ledger(lab, file) as ledger:
        old, new = ledger.hosts()
        old.run(f"cd /proc/{server_pid(old)}/root/srv/second; cat > file; sync file .", "text")
        old.cut()
        ledger.wait_writes(new)
        assert new.run(f"cat /proc/{server_pid(new)}/root/srv/second/file") == "text"
        old.reconnect()


def unit_driver(guest):
    guest.write("/etc/systemd/system/ledger.service", f"[Service]\nExecStart={' '.join(COMMAND)}\nPrivateTmp=yes\n")
    guest.run("systemctl daemon-reload")
    return '[service.task.unit]\nname = "ledger.service"'


def container_driver(guest):
    # The image has only the links into /usr, which comes from the host.
    guest.run("tar -C / -c bin lib lib64 | podman import --quiet - localhost/ledger; systemctl start podman.socket")
    return f"""[service.task.container]
image = "localhost/ledger"
pull = "never"
network = "host"
volumes = ["/usr:/usr:ro", "{MOUNT}/container:/data"]
command = ["{COMMAND[0]}", "/data", "{PORT}"]"""


@pytest.mark.parametrize("install", [unit_driver, container_driver])
def test_task_fails_over(lab, install):
    driver, _ = in_parallel(install, lab.guests)
    with Ledger(lab, service_file(service=LONG_SUSPENSION, driver=driver)) as ledger:
        old, new = ledger.hosts()
        old.cut()
        ledger.wait_writes(new)
        assert is_frozen(old)
        old.reconnect()
        wait_for(lambda: not server_pid(old), "the old task to exit")


def clear_with_reports(lab):
    """The cluster keeps the reports of the pools until all copies are deleted."""
    lab.clear()
    wait_for(lambda: not lab.ctl("volume", "list")["volume_pools"], "the deletion of all copies")


def remove_drbd(guest):
    """Returns the file of the module."""
    module = guest.run("modinfo --filename drbd").strip()
    wait_for(lambda: guest.execute("modprobe --remove drbd")[0] == 0, "the module to be unused")
    guest.run(f"mv {module} {module}.away; systemctl restart muster")
    return module


def restore_drbd(guest, module):
    guest.run(f"mv {module}.away {module}; modprobe drbd")


def test_a_host_without_the_module_is_reported_and_gets_its_copy_later(lab):
    clear_with_reports(lab)
    guest = lab.guests[1]
    module = remove_drbd(guest)

    ledger = Ledger(lab)
    lab.apply(ledger.file)
    assert [copy["node"] for copy in ledger.show()["copies"]] == [lab.guests[0].name]
    assert "module" in lab.run("check", check=False).stdout
    assert not pool_files(guest)

    restore_drbd(guest, module)
    wait_for(lambda: ledger.show()["state"] == "redundant", "the second copy")
    lab.clear()


def test_volumes_without_drbd_are_replicated_once_the_hosts_have_it(lab):
    def inside(script):
        return lab.run("service", "exec", "files", "--", "sh", "-ec", script).stdout

    def is_replicated():
        shown = lab.ctl("volume", "show", "files")
        return shown["state"] == "redundant" and all(volume["formatted"] for volume in shown["volumes"])

    clear_with_reports(lab)
    modules = in_parallel(remove_drbd, lab.guests)
    lab.apply(TWO_VOLUMES)
    [first] = lab.running_on("files")
    directory = lab.ctl("volume", "show", "files")["directory"]
    inside("echo one > /srv/a/file; echo two > /srv/b/file; chown 12:34 /srv/b/file")

    for guest, module in zip(lab.guests, modules, strict=True):
        restore_drbd(guest, module)
    wait_for(is_replicated, "the conversion")
    wait_for(lambda: first.execute(f"test -e {directory}")[0] != 0, "the deletion of the directories")
    wait_for(lambda: lab.running_on("files"), "the start on the replicated volumes")

    lab.run("failover", "files")
    assert lab.running_on("files") != [first]
    assert inside("cat /srv/a/file /srv/b/file; stat -c %u:%g /srv/b/file").split() == ["one", "two", "12:34"]
    lab.clear()
