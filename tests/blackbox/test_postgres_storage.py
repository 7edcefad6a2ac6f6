"""PostgreSQL with a WAL directory and tablespaces on mount points, and its copies from pgBackRest and the primary."""

import json
import shutil
import subprocess
import time

import pytest

from postgres_disks import BIN, WORK, DiskHosts, make_directory
from support import arguments_of, require_tool, wait_for

COPY_SLOTS = "SELECT count(*) FROM pg_replication_slots WHERE temporary"
ROWS = "SELECT count(*) FROM ledger"


def pgbackrest(site):
    return ["pgbackrest", f"--config={site.dir}/pgbackrest.conf", "--stanza=db"]


def apply(site, keys="", parameters="", detach=False):
    mounts, tool = site.mounts, " ".join(pgbackrest(site))
    site.apply(
        f"""
        [[service]]
        name = "db"
        mode = "promotable"
        count = 3
        [[service.task]]
        name = "server"
        [service.task.postgres]
        version = 15
        data = "{mounts}/data/db"
        wal = "{mounts}/wal"
        tablespaces = ["{mounts}/fast", "{mounts}/small"]
        adopt = "n1"
        password = {{ secret = "password" }}
        hba = ["host all postgres 10.0.0.0/24 trust"]
        keep_old_data = 1
        archive_command = "{tool} archive-push %p"
        restore_command = "test -e {site.dir}/reads-archive && {tool} archive-get %f %p"
        {keys}
        [service.task.postgres.parameters]
        shared_buffers = "16MB"
        wal_keep_size = "4MB"
        min_wal_size = "2MB"
        max_wal_size = "8MB"
        {parameters}
        """,
        *(["--detach"] if detach else []),
    )


@pytest.fixture(scope="module")
def site():
    """Adopts a database whose `pg_wal` and tablespace are the roots of file systems."""
    for tool in (str(BIN / "postgres"), "pgbackrest"):
        require_tool(tool)
    with DiskHosts() as site:
        host, data, repository = site.nodes[0], site.mounts / "data/db", make_directory(site.memory / "repository")
        (site.dir / "pgbackrest.conf").write_text(
            f"[global]\nrepo1-path={repository}\nlock-path={repository}/lock\nlog-level-file=off\nstart-fast=y\n"
            f"compress-type=lz4\nlink-all=y\ndelta=y\n[db]\npg1-path={data}\npg1-socket-path={data}.muster\n"
        )
        host.as_postgres(BIN / "initdb", "--no-sync", "--wal-segsize=1", "-k", data)
        host.as_postgres(
            "sh", "-c", f"cd {data} && mv pg_wal/* ../../wal && rmdir pg_wal && ln -s {site.mounts}/wal pg_wal"
        )
        script = (
            f"CREATE TABLESPACE fast LOCATION '{site.mounts}/fast'\n"
            "CREATE TABLE ledger TABLESPACE fast AS SELECT generate_series(1, 1000) id\n"
            "CREATE UNLOGGED TABLE cache TABLESPACE fast AS SELECT 1 id\n"
        )
        host.as_postgres("sh", "-c", f'echo "$0" | {BIN}/postgres --single -D {data} postgres', script)
        host.as_postgres(*pgbackrest(site), "--no-online", "stanza-create")
        site.run("secret", "create", "password", input="secret")
        apply(site)
        site.settle()
        yield site


def reinit(site, host):
    site.ctl("service", "reinit", "db", "--node", host.name, "--detach")


def write_wal(primary, segments):
    """Writes WAL, and removes as much of it as the primary may."""
    primary.sql(*["INSERT INTO ledger VALUES (1)", "SELECT pg_switch_wal()"] * segments)
    pending = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
    wait_for(lambda: primary.sql(pending) == "0", "the WAL to be archived")
    primary.sql("CHECKPOINT", "CHECKPOINT")


def assert_layout(site, host):
    """Every data directory has its own WAL and tablespace, and nothing else is left."""
    old = host.old_directories()
    for suffix in [None, *old]:
        data, place = host.disks / "data" / (f"db.{suffix}" if suffix else "db"), f"{WORK}/{suffix}" if suffix else ""
        assert (data / "pg_wal").readlink() == site.mounts / "wal" / place / "PG_15_wal"
        assert [link.readlink() for link in (data / "pg_tblspc").iterdir()] == [site.mounts / "fast" / place]
        assert list((host.disks / "wal" / place).glob("PG_15_wal/0*"))
        assert list((host.disks / "fast" / place).glob("PG_15_2*/*/*"))
    for disk in (host.disks / "wal", host.disks / "fast"):
        assert sorted(path.name[:5] for path in disk.iterdir()) == ["PG_15", "lost+", "pgsql"]
        assert {path.name for path in (disk / WORK).iterdir()} - {"lock", "write-test"} == set(old)
    assert not list((host.disks / "data").glob("*foreign*"))


def diverge(site):
    """Crashes the primary with a row that no standby has, and returns its host, which is off."""
    primary, *_ = site.settle()
    primary.sql("CHECKPOINT")
    primary.run("nft", "add table inet t; add chain inet t o { type filter hook output priority 0; }")
    primary.run("nft", "add rule inet t o ip daddr != " + primary.ip + " tcp sport 5432 drop")
    primary.sql("SET synchronous_commit = local", "INSERT INTO ledger VALUES (-1)")
    primary.kill()
    successor = site.node(
        wait_for(lambda: set(filter(None, [site.replication()["primary"]])) - {primary.name}, "a failover").pop()
    )
    wait_for(lambda: successor.sql("INSERT INTO ledger VALUES (2) RETURNING id"), "a write")
    return primary


def test_an_adopted_database_is_copied_with_its_directories(site):
    primary, *standbys = site.settle()
    assert primary.sql("SELECT count(*) FROM cache") == "1"
    for host in (primary, *standbys):
        assert_layout(site, host)
    primary.inside("fallocate", "-l", "3990K", site.mounts / "small/ballast")
    site.wait_text(primary, "problem", f"the disk of {site.mounts}/small is nearly full")
    primary.inside("rm", site.mounts / "small/ballast")


def test_a_standby_allows_for_an_election_before_its_lost_primary_is_a_problem(site):
    """A problem would halt a rolling update whose own switchover has ended the stream."""
    primary, host, _ = site.settle()
    start = time.monotonic()
    host.run("nft", "add table inet t; add chain inet t o { type filter hook output priority 0; }")
    host.run("nft", "add rule inet t o tcp dport 5432 reject with tcp reset")
    primary.sql("CHECKPOINT")
    site.wait_text(host, "problem", "cannot query the primary")
    waited = time.monotonic() - start
    host.run("nft", "delete table inet t")
    site.settle()
    # The first query fails after 2 s. The 10 s for an election count from the last observation of the stream.
    assert waited > 6


def test_a_former_primary_waits_for_its_mount_and_is_then_rewound(site):
    host = diverge(site)
    host.unmounted.add("wal")
    host.start()
    site.wait_text(host, "problem", f"{site.mounts}/wal is no longer mounted")
    assert not list((site.mounts / "wal").iterdir())
    host.mount("wal")
    site.settle()
    assert host.sql(f"{ROWS} WHERE id < 0") == "0"
    wait_for(lambda: "pg_rewind: Done!" in site.task_log(), "the log of the rewind")
    log = site.task_log()
    assert "pg_rewind failed" not in log and "cross-device" not in log
    assert len(host.old_directories()) == 1
    assert_layout(site, host)


def begin_blocked_copy(site, host):
    """Starts a copy that can finish, but whose server cannot start until the returned directory is removed."""
    state = host.disks / "data/db.muster"
    reinit(site, host)
    wait_for((state / "incoming").exists, "the copy to begin")
    (state / "pg_hba.new").mkdir()
    return state / "pg_hba.new"


def test_a_limited_copy_keeps_its_wal_until_it_streams(site):
    # The copy must last for several reports of its progress, which are 2 s apart.
    apply(site, 'copy_rate = "3M"')
    primary, host, _ = site.settle()
    copies = site.task_log().count("copying the primary's data")
    blocker = begin_blocked_copy(site, host)
    site.wait_text(host, "message", "kB (")
    write_wal(primary, 4)
    site.wait_text(host, "problem", "pg_hba.conf")
    write_wal(primary, 16)
    assert primary.sql(COPY_SLOTS) == "1"
    blocker.rmdir()
    site.settle()
    assert site.task_log().count("copying the primary's data") == copies + 1
    wait_for(lambda: primary.sql(COPY_SLOTS) == "0", "the slot to be released")
    assert_layout(site, host)


def test_a_backup_of_an_earlier_timeline_is_restored(site):
    (site.dir / "reads-archive").touch()
    apply(site, f'pgbackrest = {{ stanza = "db", config = "{site.dir}/pgbackrest.conf" }}')
    primary, host, successor = site.settle()
    reinit(site, host)
    wait_for(lambda: "pgBackRest was not used: the repository has no backup" in site.task_log(), "the reason")
    primary.as_postgres(*pgbackrest(site), "backup")
    label = json.loads(primary.as_postgres(*pgbackrest(site), "--output=json", "info"))[0]["backup"][-1]["label"]
    site.settle()
    site.ctl("service", "switchover", "db", "--to", successor.name)
    site.settle()
    write_wal(successor, 12)
    reinit(site, host)
    wait_for(lambda: f"restoring the pgBackRest backup {label}" in site.task_log(), "the restore")
    site.settle()
    assert site.task_log().count("pgBackRest was not used") == 1
    assert_layout(site, host)
    (site.dir / "reads-archive").unlink()
    apply(site)


def test_a_standby_names_the_directory_that_a_new_tablespace_lacks(site):
    primary, host, other = site.settle()
    location = site.mounts / "local/extra"
    for each in (primary, other):
        make_directory(each.disks / "local/extra")
    primary.sql(f"CREATE TABLESPACE extra LOCATION '{location}'")
    site.wait_text(host, "problem", f"cannot replay CREATE TABLESPACE, because {location} is not a directory")
    make_directory(host.disks / "local/extra")
    for each in (primary, host):
        site.wait_text(each, "problem", f"a tablespace is in {location}, which the service file does not list")
    # The standby has been restarted, and is unhealthy because of that problem. It is in sync nevertheless.
    site.settle()
    wait_for(lambda: site.replication()["can_fail_over"], "a failover to be possible")
    primary.sql("DROP TABLESPACE extra", "CHECKPOINT")


def test_a_new_database_gets_its_wal_directory_and_shares_none(site):
    host = site.nodes[0]
    make_directory(host.disks / "local/n1")

    def service(wal):
        return f"""
            [[service]]
            name = "new"
            mode = "promotable"
            count = 1
            placement = {{ require = ["node == n1"] }}
            [[service.task]]
            name = "server"
            [service.task.postgres]
            version = 15
            port = 5433
            data = "{site.mounts}/data/new"
            wal = "{site.mounts}/{wal}"
            password = {{ secret = "password" }}
            """

    refusal = site.run("service", "apply", "-f", "-", input=service("data/new/wal"), check=False)
    assert refusal.returncode != 0 and "overlaps" in refusal.stderr
    site.apply(service("wal"), "--detach")
    site.wait_text(host, "problem", "another instance uses it", "new")
    site.apply(service("local/${MUSTER_NODE}"))
    assert (host.disks / "data/new/pg_wal").readlink() == site.mounts / "local/n1/PG_15_wal"
    site.apply(service("none").replace("wal = ", "# wal = "))
    assert not (host.disks / "data/new/pg_wal").is_symlink() and not (host.disks / "local/n1/PG_15_wal").exists()
    site.ctl("service", "remove", "new")


def test_a_tablespace_can_be_created_during_a_copy(site):
    apply(site, 'copy_rate = "8M"')
    primary, host, _ = site.settle()
    # This table is sent first, and delays the data directory with its links by two seconds.
    primary.sql("CREATE TABLE filler (content text) TABLESPACE fast")
    # The primary keeps only 4 MB of WAL, so both standbys must receive each part before the next one.
    for _ in range(7):
        primary.sql("INSERT INTO filler SELECT repeat('x', 1000) FROM generate_series(1, 2000)")
        wait_for(lambda: len({each.sql("SELECT count(*) FROM filler") for each in site.nodes}) == 1, "the standbys")
    reinit(site, host)
    sending = "SELECT count(*) FROM pg_stat_progress_basebackup WHERE phase = 'streaming database files'"
    wait_for(lambda: primary.sql(sending) == "1", "the copy to begin", interval=0.1)
    primary.sql(f"CREATE TABLESPACE late LOCATION '{site.mounts}/small'", "DROP TABLE filler")
    primary.sql("CREATE TABLE late TABLESPACE late AS SELECT 1 id")
    wait_for(lambda: host.sql("SELECT id FROM late") == "1", "the standby to have the tablespace")
    primary.sql("DROP TABLE late", "CHECKPOINT", "DROP TABLESPACE late", "CHECKPOINT")
    apply(site)
    site.settle()


def test_a_server_that_is_slow_to_load_keeps_its_copy(site):
    programs = site.dir / "slow"
    programs.mkdir()
    for program in BIN.iterdir():
        if program.name != "postgres":
            (programs / program.name).symlink_to(program)
    # Only the start of a server is delayed. It has no signal handlers when the runner enables the archive.
    (programs / "postgres").write_text(
        f'#!/bin/sh\ncase "$*" in *" -C "*) ;; *--config-file=*) sleep 3 ;; esac\nexec {BIN}/postgres "$@"\n'
    )
    (programs / "postgres").chmod(0o755)
    site.apply(f"""
        [[service]]
        name = "slow"
        mode = "promotable"
        count = 2
        [[service.task]]
        name = "server"
        [service.task.postgres]
        bin = "{programs}"
        port = 5434
        data = "{site.mounts}/data/slow"
        password = {{ secret = "password" }}
        archive_command = "true"
        restore_command = "false %f %p"
        parameters = {{ shared_buffers = "16MB" }}
        """)
    log = site.run("service", "logs", "slow", "--tail", "10000").stdout
    assert "the server has exited" not in log and log.count("copying the primary's data") == 1, log
    site.ctl("service", "remove", "slow")


@pytest.mark.long
def test_the_wal_of_a_copy_is_released_at_its_limit(site):
    apply(site, 'copy_rate = "3M"', 'max_slot_wal_keep_size = "8MB"')
    primary, host, _ = site.settle()
    release = "the primary no longer keeps WAL for this copy"
    releases = site.task_log().count(release)
    blocker = begin_blocked_copy(site, host)
    site.wait_text(host, "problem", "pg_hba.conf")
    wait_for(lambda: primary.sql(COPY_SLOTS) == "1", "the slot of the copy alone")
    needed = primary.sql("SELECT pg_walfile_name(restart_lsn + 1) FROM pg_replication_slots WHERE temporary")
    write_wal(primary, 16)
    wait_for(lambda: primary.sql(COPY_SLOTS) == "0", "the slot to be released")
    wait_for(lambda: site.task_log().count(release) > releases, "the reason")
    kept = f"SELECT count(*) FROM pg_ls_waldir() WHERE name = '{needed}'"
    wait_for(lambda: primary.sql("CHECKPOINT", kept) == "0", "the WAL to be removed")
    blocker.rmdir()
    site.settle()
    assert_layout(site, host)


@pytest.mark.long
def test_the_slot_of_a_copy_advances_and_is_released_when_its_host_dies(site):
    apply(site, 'copy_rate = "32K"', 'max_slot_wal_keep_size = "8MB"')
    primary, host, _ = site.settle()
    reinit(site, host)
    site.wait_text(host, "message", "kB (")
    kept = "SELECT max(pg_current_wal_lsn() - restart_lsn) < 4 << 20 FROM pg_replication_slots WHERE temporary"
    for _ in range(4):
        write_wal(primary, 3)
        wait_for(lambda: primary.sql(kept) == "t" and primary.sql(COPY_SLOTS) == "2", "the slot to advance")
    host.kill()
    wait_for(lambda: primary.sql(COPY_SLOTS) == "0", "the slots to be released", 90)
    apply(site, detach=True)
    host.start()
    site.settle()


@pytest.mark.long
@pytest.mark.parametrize("disk", ["data", "fast"])
def test_a_missing_file_system_is_not_taken_for_an_empty_one(site, disk):
    _, host, _ = site.settle()
    host.kill()
    host.unmounted.add(disk)
    host.start()
    site.wait_text(host, "problem", "did not create or adopt" if disk == "data" else "is no longer mounted")
    host.kill()
    host.unmounted.clear()
    shutil.rmtree(site.mounts / "data/db.muster", ignore_errors=True)
    before = host.old_directories()
    host.start()
    site.settle()
    assert host.old_directories() == before
    assert_layout(site, host)


@pytest.mark.long
def test_a_replaced_disk_needs_a_reinit(site):
    _, host, _ = site.settle()
    host.kill()
    for entry in (host.disks / "fast").iterdir():
        shutil.rmtree(entry)
    (host.disks / "fast/lost+found").mkdir(mode=0o700)
    host.start()
    site.wait_text(host, "problem", f"the tablespace in {site.mounts}/fast is missing")
    # The second copy replaces the incomplete old data.
    for _ in range(2):
        reinit(site, host)
        site.settle()
    assert_layout(site, host)


def kill_at_rename(host, number, *filters):
    """Starts a tracer that kills the host's runner before its `number`th rename from now."""
    runner = wait_for(lambda: [pid for pid in host.pids() if arguments_of(pid)[1:] == ["run-replica"]], "the runner")[
        -1
    ]
    calls = "rename,renameat,renameat2"
    options = ["-o", "/dev/null", "-e", f"trace={calls}", "-e", f"inject={calls}:signal=KILL:when={number}"]
    tracer = subprocess.Popen(["strace", *options, *filters, "-p", str(runner)], stderr=subprocess.PIPE)
    assert b"attached" in tracer.stderr.readline()
    return tracer


@pytest.mark.parametrize("source", ["fast", f"fast/{WORK}/incoming"], ids=["old", "new"])
def test_a_crash_between_the_moves_of_the_wal_and_the_tablespace_loses_nothing(site, source):
    require_tool("strace")
    _, host, _ = site.settle()
    (entry,) = (host.disks / "fast").glob("PG_15_*")
    with kill_at_rename(host, 1, "-P", site.mounts / source / entry.name) as tracer:
        try:
            reinit(site, host)
            wait_for(lambda: tracer.poll() is not None, "the runner to be killed")
        finally:
            tracer.terminate()
    site.settle()
    assert_layout(site, host)


@pytest.mark.long
@pytest.mark.parametrize("operation", ["copy", "rewind"])
def test_a_crash_before_each_rename_loses_nothing(site, operation):
    require_tool("strace")
    for number in range(1, 60):
        if operation == "copy":
            _, host, _ = site.settle()
            tracer = kill_at_rename(host, number)
            reinit(site, host)
        else:
            host = diverge(site)
            # The rewind waits until the primary can be reached.
            host.run("nft", "add table inet t; add chain inet t o { type filter hook output priority 0; }")
            host.run("nft", "add rule inet t o tcp dport 5432 reject with tcp reset")
            host.start()
            site.wait_text(host, "problem", "cannot query the primary")
            tracer = kill_at_rename(host, number)
            host.run("nft", "delete table inet t")
        with tracer:
            try:
                site.settle()
                has_survived = tracer.poll() is None
            finally:
                tracer.terminate()
        assert_layout(site, host)
        if has_survived:
            assert number > 8
            return
    pytest.fail("the operation has more renames than expected")
