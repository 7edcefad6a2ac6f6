"""Major upgrades of an adopted Debian cluster from PostgreSQL 15 to 18. The tests share a cluster and run in order.

Both versions are pinned, because pg_upgrade can fail if Debian's minor release is later than that of version 18.
"""

import os
import re
import shutil
from pathlib import Path

import pytest

from postgres_disks import BIN, WORK, DiskHosts, make_directory
from support import missing, require_tool, wait_for

BIN_15 = os.environ.get("MUSTER_TEST_PG15", "")
BIN_17 = os.environ.get("MUSTER_TEST_PG17", "")
BIN_18 = os.environ.get("MUSTER_TEST_PG18", "")
VERSION = "SELECT current_setting('server_version_num')::int / 10000"
REFUSED = 107
ROWS = "SELECT count(*) FROM ledger"


def service_file(site, programs="version = 15", major=15):
    return f"""
        [[service]]
        name = "db"
        mode = "promotable"
        count = 3
        [[service.task]]
        name = "server"
        [service.task.postgres]
        {programs}
        data = "{site.mounts}/data/{major}/main"
        wal = "{site.mounts}/wal"
        tablespaces = ["{site.mounts}/fast"]
        adopt = "n1"
        password = {{ secret = "password" }}
        hba = ["host all postgres 10.0.0.0/24 trust"]
        archive_command = "cp %p {site.memory}/shared/%f.tmp && mv {site.memory}/shared/%f.tmp {site.memory}/shared/%f"
        restore_command = "cp {site.memory}/shared/%f %p"
        parameters = {{ shared_buffers = "16MB", max_connections = 37, wal_level = "logical", max_wal_size = "32MB" }}
    """


def link_programs(site):
    """Provides PostgreSQL 18 in `bin`, with a `vacuumdb` that holds the conversion while the file `hold` exists."""
    (site.dir / "bin").mkdir()
    for program in Path(BIN_18).iterdir():
        if program.name != "vacuumdb":
            (site.dir / "bin" / program.name).symlink_to(program)
    script = site.dir / "bin/vacuumdb"
    script.write_text(
        f'#!/bin/sh\nwhile [ "$1" != -V ] && [ -e {site.dir}/hold ]\n'
        f"do touch {site.memory}/shared/held; sleep 0.05; done\n"
        f'exec {BIN_18}/vacuumdb "$@"\n'
    )
    script.chmod(0o755)


@pytest.fixture(scope="module")
def site():
    """Adopts a cluster of `pg_createcluster`, which has no checksums, and its configuration in /etc/postgresql."""
    require_tool("pg_createcluster")
    for major, programs in ((15, BIN_15), (18, BIN_18)):
        if not programs or not Path(programs, "postgres").exists():
            missing(f"MUSTER_TEST_PG{major} does not name the programs of PostgreSQL {major}")
    with DiskHosts(Path(BIN_15)) as site:
        host, data = site.nodes[0], site.mounts / "data/15/main"
        make_directory(site.memory / "shared")
        make_directory(host.disks / "data/15")
        link_programs(site)
        host.inside("mount", "-t", "tmpfs", "none", "/etc/postgresql")
        host.inside(
            *("pg_createcluster", "15", "main", "-d", data, "-l", site.dir / "debian.txt", "--start-conf=disabled"),
            *("--locale=C", "--encoding=LATIN1", "-o", "work_mem=5MB", "--", "--no-sync", "--wal-segsize=1"),
        )
        # Objects from single-user mode would get system OIDs, which pg_upgrade cannot restore.
        control = [BIN / "pg_ctl", "-D", "/etc/postgresql/15/main", "-l", site.memory / "shared/debian.txt"]
        host.as_postgres(
            *control, "-o", f"-k {site.memory}/shared -c external_pid_file={site.memory}/shared/pid", "start"
        )
        statements = (
            f"CREATE TABLESPACE fast LOCATION '{site.mounts}/fast'",
            "CREATE TABLE ledger TABLESPACE fast AS SELECT generate_series(1, 1000) id",
            "CREATE EXTENSION pg_buffercache",
        )
        port = (host.disks / "data/15/main/postmaster.pid").read_text().splitlines()[3]
        psql = [BIN / "psql", "-X", "-h", site.memory / "shared", "-p", port]
        host.as_postgres(*psql, *(f"--command={each}" for each in statements))
        host.as_postgres(BIN / "pg_ctl", "-D", data, "stop")
        site.run("secret", "create", "password", input="secret")
        site.apply(service_file(site))
        yield site


def upgrade(site, *options, programs=None, check=True):
    target = ["--bin", programs or site.dir / "bin", "--data", site.mounts / "data/18/main"]
    return site.run("--timeout", "120s", "service", "upgrade", "db", *target, *options, check=check)


def act(site, *options, check=True):
    return site.run("--timeout", "120s", "service", "upgrade", "db", *options, check=check)


def wait_upgrade(site, **expected):
    def matches():
        found = site.replication()["upgrade"]
        assert expected.items() <= found.items(), found
        return found

    return wait_for(matches, f"the upgrade to have {expected}", 60)


def files_of(host, major):
    """Returns the directories that hold files of a major version, other than those that were set aside."""
    patterns = (f"data/{major}/main", f"data/{major}/main.muster", f"*/PG_{major}_*", "data/*/*.muster/upgrade-check")
    return [path for pattern in patterns for path in host.disks.glob(pattern)]


def hold_conversion(site):
    """Begins an upgrade, and returns when pg_upgrade is in the middle of its work."""
    held = site.memory / "shared/held"
    held.unlink(missing_ok=True)
    (site.dir / "hold").touch()
    upgrade(site, "--detach")
    wait_for(held.exists, "pg_upgrade to run", 60)


def refused(site, text, **options):
    primary, *_ = site.settle()
    before = (site.replication()["timeline"], primary.sql("SELECT pg_postmaster_start_time()"))
    done = upgrade(site, check=False, **options)
    assert done.returncode == 1 and text in done.stderr and "keeps its old version" in done.stderr, done
    assert (site.replication()["timeline"], primary.sql("SELECT pg_postmaster_start_time()")) == before
    wait_for(lambda: not any(files_of(host, 18) for host in site.nodes), "the checks to remove their files")


def test_a_backup_of_the_adopted_data_starts_with_postgresql_alone(site):
    primary, *_ = site.settle()
    shared = site.memory / "shared"
    data, mapping = shared / "restored", f"--tablespace-mapping={site.mounts}/fast={shared}/restored-fast"
    socket = primary.sql("SHOW unix_socket_directories").split(",")[0].strip('"')
    primary.as_postgres(BIN / "pg_basebackup", "--host", socket, "--checkpoint=fast", "--no-sync", mapping, "-D", data)
    options = f"-p 5499 -k {shared} -c listen_addresses="
    primary.as_postgres(f"{BIN_15}/pg_ctl", "-D", data, "-l", shared / "restored.txt", "-o", options, "start")
    try:
        query = (BIN / "psql", "-XAt", "--host", shared, "--port=5499", "--command", ROWS)
        assert wait_for(lambda: primary.as_postgres(*query), "the restored server").strip() == "1000"
    finally:
        primary.as_postgres(f"{BIN_15}/pg_ctl", "-D", data, "--mode=immediate", "stop")
        primary.inside("rm", "-r", data, shared / "restored-fast")


def test_a_primary_whose_disk_returns_to_an_earlier_time_is_not_promoted(site):
    primary, *standbys = site.settle()
    counter = primary.disks / "data/15/main.muster/counter"
    wait_for(counter.exists, "the first counter")
    site.run("service", "stop", "db")
    image = {path: path.read_bytes() for path in primary.disks.rglob("*") if path.is_file()}
    site.run("service", "start", "db")
    assert site.settle()[0] is primary
    primary.sql("CREATE TABLE later (id int)")

    def is_recorded(count):
        """Writes a row. Returns the recorded position if the counter exceeds `count`."""
        position = site.instance(primary)["position"]
        primary.sql("INSERT INTO later VALUES (1)")
        return counter.read_bytes() > count and position

    wait_for(lambda: is_recorded(image[counter]), "the counter to grow")
    raised = counter.read_bytes()
    position = wait_for(lambda: is_recorded(raised), "the counter to grow again")
    wait_for(lambda: is_recorded(raised) != position, "the next report")
    rows = primary.sql("SELECT count(*) FROM later")
    site.run("service", "stop", "db")
    # As in a restored machine, the files keep their inodes.
    for path in [path for path in primary.disks.rglob("*") if path.is_file() and path not in image]:
        path.unlink()
    for path, content in image.items():
        path.write_bytes(content)
        shutil.chown(path, "postgres", "postgres")
    standbys[1].kill_agent()
    site.run("service", "start", "db", "--detach")
    logs = ("service", "logs", "db", "--tail", "10000")
    wait_for(lambda: "restored from an earlier image" in site.run(*logs, check=False).stdout, "the rollback's message")
    assert site.replication()["primary"] is None
    standbys[1].start()
    promoted, *_ = site.settle()
    assert promoted is not primary
    wait_for(lambda: primary.sql("SELECT count(*) FROM later") == rows, "the restored copy to catch up")
    promoted.sql("DROP TABLE later")


def test_only_standbys_have_the_short_sender_timeout(site):
    primary, standby, _ = site.settle()
    assert primary.sql("SHOW wal_sender_timeout") == "1min"
    connection = standby.sql("SELECT conninfo FROM pg_stat_wal_receiver").split()
    assert {"options=--wal_sender_timeout=5s", "tcp_user_timeout=5000"} <= set(connection)


def test_every_host_needs_the_programs_and_a_vacant_directory(site):
    refused(site, "/nonexistent/postgres is missing", programs="/nonexistent")
    _, standby, _ = site.settle()
    precious = make_directory(make_directory(standby.disks / "data/18") / "main") / "precious"
    precious.touch()
    done = upgrade(site, check=False)
    assert f"on {standby.name}: cannot use" in done.stderr and "is not empty" in done.stderr, done
    precious.unlink()
    precious.parent.rmdir()


@pytest.mark.parametrize(
    ("text", "create", "remove"),
    [
        ("force_parallel_mode", "ALTER SYSTEM SET force_parallel_mode = off", "ALTER SYSTEM RESET force_parallel_mode"),
        (
            'slot "a"',
            "SELECT pg_create_logical_replication_slot('a', 'pgoutput')",
            "SELECT pg_drop_replication_slot('a')",
        ),
        (
            "ssl_ca_file in postgresql.auto.conf names a file in",
            "ALTER SYSTEM SET ssl_ca_file = '{data}/ca.crt'",
            "ALTER SYSTEM RESET ssl_ca_file",
        ),
        ('extension "adminpack"', "CREATE EXTENSION adminpack", "DROP EXTENSION adminpack"),
        ("public.odd.a", "CREATE TABLE odd (a regproc)", "DROP TABLE odd"),
        (
            'the view "checkpoints" in database "postgres": column pg_stat_bgwriter.checkpoints_timed does not exist',
            "CREATE VIEW checkpoints AS SELECT checkpoints_timed FROM pg_stat_bgwriter",
            "DROP VIEW checkpoints",
        ),
        (
            'database "postgres" sets "force_parallel_mode"',
            "ALTER DATABASE postgres SET force_parallel_mode = off",
            "ALTER DATABASE postgres RESET ALL",
        ),
        pytest.param(
            'a role or its settings: unrecognized configuration parameter "force_parallel_mode"',
            "ALTER ROLE postgres SET force_parallel_mode = off",
            "ALTER ROLE postgres RESET ALL",
            marks=pytest.mark.long,
        ),
    ],
)
def test_a_failed_check_changes_nothing(site, text, create, remove):
    primary, *_ = site.settle()
    primary.sql(create.replace("{data}", f"{site.mounts}/data/15/main"))
    try:
        refused(site, text)
    finally:
        primary.sql(remove)


@pytest.mark.smoke
def test_the_old_version_takes_over_when_the_host_crashes_during_the_conversion(site):
    primary, standby, _ = site.settle()
    primary.sql("INSERT INTO ledger VALUES (0)")
    hold_conversion(site)
    assert "major upgrade" in site.run("service", "switchover", "db", check=False).stderr
    primary.kill()
    (site.dir / "hold").unlink()
    assert "during the conversion" in wait_upgrade(site, state="failed")["failure"]
    assert files_of(primary, 18)
    primary.start()
    assert site.settle()[0] is not primary
    assert (standby.sql(VERSION), standby.sql(ROWS)) == ("15", "1001")
    wait_for(lambda: not files_of(primary, 18), "the unfinished conversion to be removed")


@pytest.mark.smoke
def test_an_upgrade_survives_the_leader_and_keeps_settings_and_statistics(site):
    primary, *_ = site.settle()
    primary.sql("ALTER SYSTEM SET lock_timeout = '7s'", "CREATE UNLOGGED TABLE cache AS SELECT 1 id")
    hold_conversion(site)
    site.wait_text(primary, "message", "upgrading: analyzing all rows")
    leader = site.leader()
    leader.kill_agent()
    (site.dir / "hold").unlink()
    leader.start()
    assert site.replication()["upgrade"]["failure"] is None
    assert "ALTER EXTENSION ... UPDATE for: pg_buffercache" in upgrade(site).stderr
    assert site.settle()[0] is primary
    names = ("work_mem", "lock_timeout", "max_connections", "server_encoding", "data_checksums", "wal_segment_size")
    for host in site.nodes:
        assert host.sql(VERSION, ROWS).split() == ["18", "1001"]
        assert host.sql(*(f"SHOW {name}" for name in names)).split() == ["5MB", "7s", "37", "LATIN1", "off", "1MB"]
        assert host.sql("SELECT count(*) FROM pg_stats WHERE tablename = 'ledger'") == "1"
        assert (host.disks / "data/18/main/pg_wal").readlink() == site.mounts / "wal/PG_18_wal"
    assert primary.sql("SELECT id FROM cache") == "1"
    history = f"{site.replication()['timeline']:08X}.history"
    wait_for((site.memory / "shared" / history).exists, "the new version to archive")
    stale = site.run("service", "apply", "-f", "-", input=service_file(site), check=False)
    assert "has moved the database" in stale.stderr, stale
    current = site.apply(service_file(site, f'bin = "{site.dir}/bin"', 18))
    assert current["services"][0]["result"] == "unchanged"


def test_a_rollback_needs_no_confirmation_after_reads_and_a_switchover(site):
    site.ctl("service", "switchover", "db")
    wait_upgrade(site, state="upgraded", written=False)
    act(site, "--rollback")
    primary, *_ = site.settle()
    primary.sql("INSERT INTO ledger VALUES (0)")
    assert primary.sql(VERSION, ROWS).split() == ["15", "1002"]
    for host in site.nodes:
        assert not files_of(host, 18)
        [kept] = host.disks.glob("data/18/main.abandoned-*")
        assert (kept / "pg_wal").readlink() == site.mounts / "wal" / WORK / kept.suffix[1:] / "PG_18_wal"
        assert list(host.disks.glob(f"fast/{WORK}/abandoned-*/PG_18_*"))
    assert "already uses its old major version" in act(site, "--rollback").stdout


def test_a_write_that_has_not_ended_prevents_the_rollback_unless_its_loss_is_accepted(site):
    upgrade(site)
    primary, *_ = site.settle()
    target = f"host={primary.ip} user=postgres"
    sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    command = [BIN / "psql", "-X", target, "-c", "INSERT INTO ledger VALUES (0); SELECT pg_sleep(600)"]
    with site.client.background(command, site.dir / "psql.txt"):
        wait_for(lambda: primary.sql(sleeping) == "1", "the transaction to write")
        wait_upgrade(site, written=False)
        assert "was not rolled back" in act(site, "--rollback", check=False).stderr
    primary, *_ = site.settle()
    primary.sql("INSERT INTO ledger VALUES (0)")
    assert primary.sql(VERSION, ROWS).split() == ["18", "1003"]
    act(site, "--rollback", "--accept-loss", "--yes")
    assert site.settle()[0].sql(VERSION, ROWS).split() == ["15", "1002"]


def test_a_cancelled_conversion_is_removed(site):
    primary, *_ = site.settle()
    hold_conversion(site)
    # The limit is below stop_timeout, which would end a server that pg_upgrade has left behind.
    assert "was cancelled" in site.run("--timeout", "20s", "service", "upgrade", "db", "--rollback").stdout
    (site.dir / "hold").unlink()
    assert site.settle()[0].sql(VERSION, ROWS).split() == ["15", "1002"]
    wait_for(lambda: not files_of(primary, 18), "the unfinished conversion to be removed")


@pytest.fixture
def publisher(site):
    """Runs a server outside Muster, which publishes the table `feed`. Yields its connection string and a client."""
    host, shared = site.nodes[0], site.memory / "shared"
    host.as_postgres(BIN / "initdb", "--no-sync", "--locale=C", "--encoding=UTF8", "-A", "trust", shared / "publisher")
    control = (BIN / "pg_ctl", "-D", shared / "publisher", "-l", shared / "publisher.txt")
    host.as_postgres(*control, "-o", f"-p 5498 -k {shared} -c listen_addresses= -c wal_level=logical", "start")
    target = f"host={shared} port=5498 dbname=postgres"

    def sql(statement):
        return host.as_postgres(BIN / "psql", "-XAt", target, "--command", statement)

    sql("CREATE TABLE feed (id int PRIMARY KEY); CREATE PUBLICATION feed FOR TABLE feed; INSERT INTO feed VALUES (1)")
    yield target, sql
    host.as_postgres(*control, "--mode=immediate", "stop")


def test_a_subscription_continues_after_the_upgrade(site, publisher):
    (target, publish), (primary, *_) = publisher, site.settle()
    subscribe = f"CREATE SUBSCRIPTION feed CONNECTION '{target}' PUBLICATION feed WITH (synchronous_commit = on)"
    primary.sql("CREATE TABLE feed (id int PRIMARY KEY)", subscribe)
    wait_for(lambda: primary.sql("SELECT srsubstate FROM pg_subscription_rel") == "r", "the table to be copied")
    publish("INSERT INTO feed VALUES (2)")
    wait_for(lambda: primary.sql("SELECT count(*) FROM feed") == "2", "the second row")
    refused(site, "ALTER SUBSCRIPTION ... DISABLE")
    primary.sql("ALTER SUBSCRIPTION feed DISABLE")
    position = "SELECT remote_lsn FROM pg_replication_origin_status"
    wait_for(lambda: primary.sql("SELECT count(pid) FROM pg_stat_subscription") == "0", "the worker to exit")
    before = primary.sql(position)
    site.settle()
    publish("INSERT INTO feed VALUES (3)")
    assert "ALTER SUBSCRIPTION ... ENABLE" in upgrade(site).stderr
    primary, *_ = site.settle()
    assert primary.sql(position) == before
    primary.sql("ALTER SUBSCRIPTION feed ENABLE")
    publish("INSERT INTO feed VALUES (4)")
    wait_for(lambda: primary.sql("SELECT count(*) FROM feed") == "4", "the later rows")
    primary.sql("DROP SUBSCRIPTION feed")


def test_the_old_data_is_kept_after_the_first_write_until_the_upgrade_is_finished(site):
    primary, standby, _ = site.settle()
    primary.sql("INSERT INTO ledger VALUES (0)")
    assert "add --accept-loss" in act(site, "--rollback", check=False).stderr
    wait_upgrade(site, state="upgraded", written=True)
    site.settle()
    assert "will be deleted" in act(site, "--finish", check=False).stderr
    assert all(files_of(host, 15) for host in site.nodes)
    act(site, "--finish", "--yes")
    for host in site.nodes:
        [old] = files_of(host, 15)
        assert list(old.iterdir()) == [host.disks / "data/15/main/UPGRADED"]
    assert "deleted the old data" in act(site, "--rollback", "--accept-loss", "--yes", check=False).stderr
    assert standby.sql(VERSION, ROWS).split() == ["18", "1003"]
    events = site.ctl_lines("service", "history", "db", "--limit", "1000")
    stages = {each["fields"].get("stage") for each in events}
    assert {"checking", "failed", "converting", "upgraded", "rolled_back", "finished"} <= stages
    assert "db finish" in site.run("audit").stdout


def test_a_database_with_another_collation_version_is_reported_on_every_host(site):
    primary, *_ = site.settle()
    locale = "TEMPLATE template0 ENCODING UTF8 LOCALE_PROVIDER icu ICU_LOCALE 'en' COLLATION_VERSION '1'"
    primary.sql(f"CREATE DATABASE sorted {locale}")
    for host in site.nodes:
        site.wait_text(host, "problem", 'database "sorted" has collation version 1, but this host has')
    primary.sql("DROP DATABASE sorted")
    wait_for(lambda: not any(each["problem"] for each in site.replication()["instances"]), "the problem to end")


def test_a_logical_slot_of_version_17_is_kept(site):
    if not BIN_17:
        missing("MUSTER_TEST_PG17 does not name the programs of PostgreSQL 17")
    site.run("--yes", "service", "remove", "db")
    lines = service_file(site, f'bin = "{BIN_17}"', 17).splitlines()
    for host in site.nodes:
        make_directory(host.disks / "data/17")
    site.apply("\n".join(line for line in lines if not re.match(r" *(wal|tablespaces|adopt|\w+_command) =", line)))
    primary = site.node(site.replication()["primary"])
    changes = "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table%'"
    slot = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding', failover => true)"
    primary.sql("CREATE TABLE ledger (id int) WITH (autovacuum_enabled = off)", slot, "INSERT INTO ledger VALUES (1)")
    wait_for(lambda: primary.sql(changes).endswith(":1"), "the first change")
    # The standbys reconnect through physical slots once a failover slot exists.
    streaming = "SELECT count(*) FROM pg_stat_replication JOIN pg_replication_slots ON pid = active_pid"
    wait_for(lambda: primary.sql(f"{streaming} WHERE slot_type = 'physical'") == "2", "the standbys to use their slots")
    site.settle()
    target = ("--bin", BIN_18, "--data", site.mounts / "data/17/upgraded")
    # The state learns of a reconnection a moment later, and refuses the upgrade meanwhile.
    done = wait_for(lambda: (it := act(site, *target, check=False)).returncode != REFUSED and it, "the upgrade")
    assert done.returncode == 0 and "slots are kept" in done.stderr, done
    primary, *_ = site.settle()
    primary.sql("INSERT INTO ledger VALUES (2)")
    assert primary.sql(VERSION) == "18"
    assert wait_for(lambda: primary.sql(changes), "the second change") == "table public.ledger: INSERT: id[integer]:2"
