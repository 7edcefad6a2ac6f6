"""PostgreSQL servers that run, but cannot do their work."""

import contextlib
import shutil
import signal

import pytest

from cluster import run
from postgres_disks import AS_POSTGRES, BIN, DiskHost, DiskHosts
from support import arguments_of, require_tool, send_signal, wait_for

SERVICE = """
[[service]]
name = "db"
mode = "promotable"
[[service.task]]
name = "server"
[service.task.postgres]
version = 15
data = "{}/data/db"
password = {{ secret = "password" }}
hba = ["host all postgres 10.0.0.0/24 trust"]
parameters = {{ shared_buffers = "16MB" }}
"""


@pytest.fixture(scope="module")
def site():
    require_tool(str(BIN / "postgres"))
    site = DiskHosts()
    with contextlib.ExitStack() as mounts:
        for host in site.nodes:
            run("mount", "-t", "tmpfs", "-o", "size=300M,mode=755", "none", host.disks / "data")
            mounts.callback(run, "umount", "--lazy", host.disks / "data", check=False)
            shutil.chown(host.disks / "data", "postgres", "postgres")
        with site:
            site.run("secret", "create", "password", input="secret")
            site.apply(SERVICE.format(site.mounts))
            site.node(site.replication()["primary"]).sql("CREATE TABLE ledger AS SELECT generate_series(1, 100) id")
            yield site
            mounts.close()


def wait_problem(site, text: str) -> None:
    def is_reported() -> bool:
        done = site.run("check", check=False)
        assert done.returncode and text in done.stdout, done
        return True

    wait_for(is_reported, f"the problem '{text}'")


def successor(site, old: DiskHost) -> DiskHost:
    """Waits until another host commits a row."""

    def commit() -> DiskHost:
        name = site.replication()["primary"]
        assert name and name != old.name
        site.node(name).sql("SET statement_timeout = '5s'", "INSERT INTO ledger VALUES (0)")
        return site.node(name)

    return wait_for(commit, "a new primary", 90)


def test_a_primary_with_a_full_disk_is_replaced(site):
    primary, *_ = site.settle()
    filler = primary.disks / "data/filler"
    assert run("dd", "if=/dev/zero", f"of={filler}", "bs=64k", check=False).returncode
    wait_problem(site, "is full")
    new = successor(site, primary)
    filler.unlink()
    assert site.settle()[0] is new
    assert new.sql("SELECT count(*) FROM ledger WHERE id > 0") == "100"


def test_a_read_only_primary_is_reported_and_stays(site):
    primary, *_ = site.settle()
    primary.sql("ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()")
    wait_problem(site, "refuses writes")
    primary.sql("ALTER SYSTEM RESET default_transaction_read_only", "SELECT pg_reload_conf()")
    assert site.settle()[0] is primary


def test_a_database_that_is_applied_again_has_its_rows(site):
    site.settle()
    site.run("service", "remove", "db", "--yes")
    site.apply(SERVICE.format(site.mounts))
    assert site.settle()[0].sql("SELECT count(*) FROM ledger WHERE id > 0") == "100"


def test_a_primary_that_cannot_fork_is_replaced(site):
    """It needs the new service of the previous test, because a primary does not step down soon after another one."""
    primary, *_ = site.settle()
    postmaster = min(pid for pid in primary.namespace.pids() if arguments_of(pid)[:1] == [str(BIN / "postgres")])
    run(*AS_POSTGRES, "prlimit", "--nproc=1", f"--pid={postmaster}")
    wait_problem(site, "refuses every new connection")
    successor(site, primary)


def test_a_stuck_replay_is_reported_and_blocks_no_election(site):
    primary, stuck, _ = site.settle()
    [startup] = [pid for pid in stuck.namespace.pids() if "startup recovering" in " ".join(arguments_of(pid))]
    send_signal([startup], signal.SIGSTOP)
    primary.sql("INSERT INTO ledger VALUES (-1)")
    wait_problem(site, "has replayed none of its received WAL")
    primary.kill()
    assert successor(site, primary).sql("SELECT count(*) FROM ledger WHERE id = -1") == "1"
