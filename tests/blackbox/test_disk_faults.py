"""The early reactions of a primary to its disk, and the faults for which it must stay.

Each disk is a loop device whose image is on a further one. Freezing that outer file system hangs the device.
"""

import contextlib
import shutil

import pytest

from cluster import run
from postgres_disks import BIN, DiskHosts
from support import require_tool, wait_for
from test_postgres_health import SERVICE, successor, wait_problem


def mount_image(stack, image, size, directory):
    run("truncate", "--size", size, image)
    run("mkfs.ext4", "-q", "-m0", "-J", "size=8", "-N", "8192", "-E", "lazy_itable_init=0", image)
    run("mount", "--mkdir", "-o", "loop", image, directory)
    stack.callback(run, "umount", "--lazy", directory, check=False)


@pytest.fixture(scope="module")
def site():
    for tool in (str(BIN / "postgres"), "mkfs.ext4", "fsfreeze"):
        require_tool(tool)
    site = DiskHosts()
    with contextlib.ExitStack() as mounts:
        for host in site.nodes:
            mount_image(mounts, host.disks / "image", "4G", host.disks / "outer")
            mount_image(mounts, host.disks / "outer/image", "3G", host.disks / "data")
            shutil.chown(host.disks / "data", "postgres", "postgres")
        with site:
            site.run("secret", "create", "password", input="secret")
            site.apply(SERVICE.format(site.mounts))
            site.node(site.replication()["primary"]).sql("CREATE TABLE ledger AS SELECT generate_series(1, 100) id")
            yield site
            mounts.close()


@pytest.fixture(autouse=True)
def separate_faults(site):
    """Waits for a whole write probe. Without one between them, the faults of two tests are one lasting fault."""
    primary, *_ = site.settle()
    file = primary.disks / "data/db.muster/write-test"
    for _ in range(2):
        before = file.stat().st_mtime_ns
        wait_for(lambda before=before: file.stat().st_mtime_ns != before, "a write probe")


@contextlib.contextmanager
def frozen(hosts, name):
    with contextlib.ExitStack() as stack:
        for host in hosts:
            run("fsfreeze", "--freeze", host.disks / name)
            stack.callback(run, "fsfreeze", "--unfreeze", host.disks / name)
        yield


@contextlib.contextmanager
def filled(hosts, free):
    """Leaves that many bytes. The blocks are only reserved, so they need no memory."""
    with contextlib.ExitStack() as stack:
        for host in hosts:
            filler = host.disks / "data/filler"
            stack.callback(filler.unlink)
            run("fallocate", "--length", str(shutil.disk_usage(filler.parent).free - free), filler)
        yield


def keeps_its_role(site, primary, seconds):
    """The absence of a reaction can only be observed for some time, which must exceed the primary's patience."""
    with pytest.raises(AssertionError, match="timed out"):
        wait_for(lambda: site.replication()["primary"] != primary.name, "another primary", seconds)


def test_a_short_freeze_for_a_snapshot_moves_nothing(site):
    primary, *_ = site.settle()
    with frozen([primary], "data"):
        keeps_its_role(site, primary, 10)
    assert site.settle()[0] is primary


@pytest.mark.parametrize("layer", ["data", "outer"])
def test_a_freeze_or_a_hang_of_all_disks_moves_nothing(site, layer):
    primary, *_ = site.settle()
    with frozen([primary], layer):
        with frozen([host for host in site.nodes if host is not primary], layer):
            keeps_its_role(site, primary, 20)
        # The primary's disk is the last to recover.
        keeps_its_role(site, primary, 3)
    assert site.settle()[0] is primary


def test_disks_that_are_all_full_move_nothing(site):
    primary, *standbys = site.settle()
    with filled([*standbys, primary], 512 << 10):
        wait_problem(site, "full")
        keeps_its_role(site, primary, 9)
    assert site.settle()[0] is primary


@pytest.mark.smoke
def test_a_primary_leaves_a_filling_disk_by_a_switchover(site):
    primary, *_ = site.settle()
    with filled([primary], 100 << 20):
        new = successor(site, primary)
    assert site.settle()[0] is new
    assert "the primary's disk is nearly full" in site.run("service", "history", "db").stdout
    assert "killed the server" not in site.task_log()


def test_a_primary_leaves_a_hung_device_early(site):
    primary, *_ = site.settle()
    with frozen([primary], "outer"):
        new = successor(site, primary)
    assert site.settle()[0] is new
    assert new.sql("SELECT count(*) FROM ledger WHERE id > 0") == "100"
    [line] = [line for line in site.task_log().splitlines() if "has completed no write for" in line]
    assert int(line.split()[-2]) < 30
