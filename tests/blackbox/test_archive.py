"""Gaps in PostgreSQL's WAL archive: first with the service's own commands, and then in the backup repository."""

import pytest

from postgres_disks import BIN, DiskHosts, make_directory
from s3_store import S3Store
from support import require_tool, wait_for

# The size of the WAL disk, in segments of 1 MiB.
DISK_SEGMENTS = 192
# Seconds for a backup with its retry.
BACKUP_TIMEOUT = 180


def apply(site, keys=""):
    site.apply(f"""
        [[service]]
        name = "db"
        mode = "promotable"
        count = 3
        [[service.task]]
        name = "server"
        [service.task.postgres]
        version = 15
        data = "{site.mounts}/data/db"
        adopt = "n1"
        password = {{ secret = "password" }}
        hba = ["host all postgres 10.0.0.0/24 trust"]
        parameters = {{ shared_buffers = "16MB", wal_keep_size = "6MB", min_wal_size = "2MB", max_wal_size = "8MB" }}
        {keys}
        """)


@pytest.fixture(scope="module")
def site():
    for tool in (str(BIN / "postgres"), "pgbackrest", "restic"):
        require_tool(tool)
    with DiskHosts() as site:
        site.nodes[0].as_postgres(BIN / "initdb", "--no-sync", "--wal-segsize=1", "-k", site.mounts / "data/db")
        site.run("secret", "create", "password", input="secret")
        to = make_directory(site.memory / "archive")
        apply(site, f'archive_command = "cp %p {to}/.%f && mv {to}/.%f {to}/%f"\nrestore_command = "cp {to}/%f %p"')
        site.nodes[0].sql("CREATE TABLE ledger (id int)")
        yield site


def problem(site, kind):
    return "".join(it["message"] for it in site.ctl("status")["cluster"]["problems"] if it["kind"] == kind)


def write_wal(site, segments):
    """Fills segments, lets every instance remove old ones, and returns the name of the last."""
    hosts = site.settle()
    names = hosts[0].sql(*["INSERT INTO ledger VALUES (1)", "SELECT pg_walfile_name(pg_switch_wal())"] * segments)
    for host in hosts:
        host.sql("CHECKPOINT")
        site.settle()
    return names.split()[-1]


def crash(site):
    """Reboots the primary's host, and returns the host of the next primary."""
    primary, *_ = site.settle()
    primary.kill()
    wait_for(lambda: site.replication()["primary"] not in (None, primary.name), "a failover")
    primary.start()
    return site.settle()[0]


def wait_for_search(primary):
    primary.sql("SELECT pg_reload_conf()")
    wait_for(lambda: primary.sql("SHOW wal_keep_size") == "6MB", "the search for missing segments")


@pytest.mark.smoke
def test_a_short_backlog_survives_a_crash_without_a_gap(site):
    archive = site.memory / "archive"
    wait_for((archive / write_wal(site, 10)).exists, "the archiver")
    archive.chmod(0)
    last = write_wal(site, 2)
    primary = crash(site)
    archive.chmod(0o755)
    wait_for_search(primary)
    wait_for((archive / last).exists, "the backlog to be archived")
    assert primary.sql("SHOW archive_timeout") == "1min"
    assert "has a gap" not in site.task_log() and not problem(site, "archive_gap")


def test_a_gap_outlasts_its_primary_until_it_is_dismissed(site):
    archive = site.memory / "archive"
    archive.chmod(0)
    write_wal(site, 16)
    primary = crash(site)
    archive.chmod(0o755)
    wait_for_search(primary)
    wait_for(lambda: problem(site, "archive_gap"), "the gap")
    site.ctl("service", "switchover", "db")
    wait_for_search(site.settle()[0])
    assert problem(site, "archive_gap")
    site.run("--yes", "backup", "dismiss-gap", "db")
    wait_for(lambda: not problem(site, "archive_gap"), "the dismissal")


def test_the_database_outlives_a_silent_repository_and_a_backup_closes_the_gap(site):
    with S3Store.of(site) as store:
        store.enable(site, site.dir / "kit", "--detach")
        for host in site.nodes:
            host.inside("mount", "-t", "tmpfs", f"-osize={DISK_SEGMENTS}M,uid=postgres", "none", site.mounts / "wal")
        # A backlog that delays the primary's shutdown does not pause the rollout.
        (site.memory / "archive").chmod(0)
        write_wal(site, 5)
        apply(site, f'wal = "{site.mounts}/wal"')
        wait_for(lambda: site.ctl("backup", "status")["services"][0]["last_backup"], "a backup", BACKUP_TIMEOUT)
        store.hang()
        last = write_wal(site, 1)
        site.ctl("service", "switchover", "db")
        store.resume()
        wait_for(lambda: any(f"/{last}-" in name for name in store.objects()), "the backlog to be archived")
        assert not problem(site, "archive_gap")

        store.hang()
        primary, *_ = site.settle()
        write_wal(site, DISK_SEGMENTS * 6 // 10)
        wait_for(lambda: problem(site, "archive_gap"), "dropped WAL")
        count = "SELECT count(*) FROM pg_ls_waldir()"
        wait_for(lambda: int(primary.sql(count)) < DISK_SEGMENTS // 3, "the WAL to be removed")
        assert site.settle()[0] is primary
        store.resume()
        wait_for(lambda: not problem(site, "archive_gap"), "a backup after the gap", BACKUP_TIMEOUT)
