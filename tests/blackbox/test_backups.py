"""Backups of PostgreSQL in an S3 store, and restores from it. The database has a WAL directory and a tablespace."""

import re
import tomllib

import pytest

from postgres_disks import BIN, WORK, DiskHosts, make_directory
from s3_store import S3Store
from support import TIMEOUT, require_tool, wait_for

ROWS = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM ledger"
NOW = """SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"')"""
# These commands wait for several jobs and restarts.
PATIENCE = ("--timeout", f"{2.8 * TIMEOUT:.0f}s")


class Site(DiskHosts):
    store: S3Store

    def backups(self):
        return next(each for each in self.ctl("backup", "status")["services"] if each["service"] == "db")

    def latest_restore(self):
        return next(each for each in self.ctl("backup", "status")["restores"] if each["service"] == "db")

    def wait_tested(self):
        def is_ok():
            assert (backups := self.backups())["condition"] == "ok", backups
            return backups

        return wait_for(is_ok, "a tested backup", 2 * TIMEOUT)

    def restore(self, *options):
        return self.ctl("service", "restore", "db", *options, *PATIENCE)

    def refusal(self, *options):
        done = self.run("--yes", "service", "restore", "db", *options, *PATIENCE, check=False)
        assert done.returncode != 0, done.stdout
        return " ".join(done.stderr.split())

    def primary(self):
        return self.node(self.replication()["primary"])

    def parked(self):
        """Returns the directories of data that is not in use, on all disks of all hosts."""
        patterns = ("*/data/*.set-*", "*/data/*.foreign-*", f"*/*/{WORK}/set-*", f"*/*/{WORK}/foreign-*")
        return [path for pattern in patterns for path in self.memory.glob(pattern)]

    def archive(self, *statements):
        """Runs statements, and returns the object with their WAL segment."""
        name = self.primary().sql(*statements, "SELECT pg_walfile_name(pg_switch_wal())")
        directory = f"{self.backups()['path']}/archive"
        return wait_for(lambda: [path for path in self.store.objects(directory) if f"{name}-" in path], name)[0]

    def logs(self):
        commands = [("service", "logs", f"muster-{kind}-db") for kind in ("backup", "test", "restore")]
        outputs = (self.run("--timeout", "5s", *each, check=False).stdout for each in [*commands, ("backup", "status")])
        return "\n\n".join([super().logs(), *outputs])


def task_lines(host):
    return [line for path in host.data_dir.glob("logs/db/*/*.log") for line in path.read_text().splitlines()]


@pytest.fixture(scope="module")
def site():
    for tool in (str(BIN / "postgres"), "pgbackrest", "restic"):
        require_tool(tool)
    with Site() as site, S3Store.of(site) as site.store:
        site.run("secret", "create", "password", input="secret")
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
            data = "{site.mounts}/data/db"
            wal = "{site.mounts}/wal"
            tablespaces = ["{site.mounts}/fast", "{site.mounts}/local"]
            password = {{ secret = "password" }}
            hba = ["host all postgres 10.0.0.0/24 trust"]
            parameters = {{ shared_buffers = "16MB" }}
            """,
            *PATIENCE,
        )
        site.primary().sql(
            f"CREATE TABLESPACE fast LOCATION '{site.mounts}/fast'",
            "CREATE TABLE ledger TABLESPACE fast AS SELECT 1 id",
        )
        site.settle()
        site.store.enable(site, site.dir / "site.kit", *PATIENCE)
        yield site


@pytest.mark.smoke
def test_enable_returns_after_a_restore_test_on_another_host(site):
    backups = site.backups()
    assert (backups["method"], backups["condition"], backups["gaps"]) == ("postgres", "ok", [])
    assert backups["last_test"]["label"] == backups["last_backup"]["label"]
    assert backups["last_test"]["node"] != site.primary().name
    assert backups["restorable"]["from"] <= backups["restorable"]["until"]
    assert not site.parked()


def test_a_dropped_table_returns_across_a_failover_and_the_restore_is_rolled_back(site):
    former, *_ = site.settle()
    former.sql("INSERT INTO ledger VALUES (2)")
    former.kill()
    wait_for(lambda: site.primary() is not former and site.primary().sql("SELECT txid_current()"), "a failover")
    former.start()
    primary, *_ = site.settle()
    before, after = primary.sql(NOW, "INSERT INTO ledger VALUES (3)", NOW).split()
    primary.sql("DROP TABLE ledger", "CREATE TABLE ledger TABLESPACE fast AS SELECT 4 id")
    controls = [host.disks / "data/db/global/pg_control" for host in site.nodes]
    inodes, lineage = [path.stat().st_ino for path in controls], site.backups()["path"]

    restore = site.restore("--to", after)["restore"]
    assert restore["stage"] == "restored" and before <= restore["point"] <= after
    assert site.primary().sql(ROWS) == "1 2 3"
    site.settle()
    log = sorted(line for host in site.nodes for line in task_lines(host) if line >= after)
    steps = re.findall("muster: (copying|following) ", "".join(log))
    assert steps == ["copying", "following"] * 2, "one standby opens the data before the other is copied"
    assert len(site.parked()) == 9, "each host keeps its data directory, its WAL and its tablespace"
    assert site.backups()["path"] != lineage

    site.restore("--rollback")
    assert site.settle()[0].sql(ROWS) == "4"
    assert [path.stat().st_ino for path in controls] == inodes, "no instance was copied again"
    assert len(site.parked()) == 9
    site.restore("--finish")
    wait_for(lambda: not site.parked(), "the restored data to be deleted")


def test_a_wrong_time_or_key_changes_nothing(site):
    directory = f"{site.wait_tested()['path']}/backup/db"
    started = site.primary().sql("SELECT pg_postmaster_start_time()")
    assert "zone" in site.refusal("--to", "2020-01-01 12:00")
    assert "backups begin at" in site.refusal("--to", "2020-01-01 12:00+01")
    assert "future" in site.refusal("--to", "2100-01-01 12:00+01")
    lists = {path: site.store.read(path) for path in (f"{directory}/backup.info", f"{directory}/backup.info.copy")}
    for path, content in lists.items():
        # Another salt yields another key.
        site.store.write(path, content[:8] + bytes(8) + content[16:])
    refusal = site.refusal()
    for path, content in lists.items():
        site.store.write(path, content)
    assert "the key is wrong" in refusal
    assert site.primary().sql("SELECT pg_postmaster_start_time()") == started


def test_a_copy_ends_at_a_gap_only_with_consent_and_does_not_act(site):
    site.wait_tested()
    site.archive(
        f"CREATE SUBSCRIPTION feed CONNECTION 'host={site.dir}' PUBLICATION feed WITH (connect = false)",
        "ALTER SUBSCRIPTION feed ENABLE",
        "INSERT INTO ledger VALUES (5)",
    )
    rows = site.primary().sql(ROWS)
    segment = site.archive("INSERT INTO ledger VALUES (6)", "ALTER SUBSCRIPTION feed DISABLE")
    content = site.store.read(segment)
    site.store.write(segment, content[:32])
    assert "the replay of the WAL has failed" in site.refusal("--accept-loss"), "an error is not the end of the WAL"
    site.store.delete(segment)
    assert re.search("gap.*--accept-loss", site.refusal())
    assert not site.parked()

    for name in ("fast", "local"):
        make_directory(site.mounts / f"{name}-copy")
    restored = site.restore("--as", "copy", "--to", site.primary().sql(NOW), "--accept-loss")
    [service] = tomllib.loads(restored["file"])["service"]
    site.store.write(segment, content)
    [host], port = site.running_on("copy"), service["task"][0]["postgres"]["port"]
    found = host.sql(rf"\connect - - - {port}", ROWS, "SELECT subenabled, subslotname FROM pg_subscription")
    assert found.splitlines() == [rows, "f|"]
    query = "SELECT current_setting('port'), current_setting('max_worker_processes')"
    assert site.run("service", "exec", "copy", "--", BIN / "psql", "-XAtc", query).stdout == f"{port}|0\n"
    assert site.primary().sql(ROWS) == f"{rows} 6"
    site.ctl("service", "remove", "copy")


def test_a_dropped_database_returns_after_a_crash_has_interrupted_the_first_restore(site):
    site.wait_tested()
    crashed, *_ = site.settle()
    time = crashed.sql("CREATE DATABASE shop", r"\connect shop", "CREATE TABLE ledger AS SELECT 7 id", NOW)
    rows = crashed.sql("DROP DATABASE shop", ROWS)
    site.restore("--to", time, "--detach")
    wait_for(lambda: list(crashed.disks.glob("data/db.set-*/data/base")), "the first restored files", interval=0.02)
    crashed.kill()
    wait_for(lambda: site.latest_restore()["stage"] == "failed", "the restore to fail")
    wait_for(lambda: site.primary() is not crashed and site.primary().sql(ROWS) == rows, "the unchanged data")

    site.restore("--to", time)
    assert site.primary().sql(r"\connect shop", ROWS) == "7"
    site.restore("--finish")
    crashed.start()
    site.settle()
    assert crashed.sql(r"\connect shop", ROWS) == "7"
    wait_for(lambda: not site.parked(), "the previous data and the first restore to be deleted")


def test_without_a_primary_a_restore_reaches_the_recovery_point_and_notices_a_missing_end(site):
    site.wait_tested()
    primary, *_ = site.settle()
    segment = site.archive("CREATE TABLE last AS SELECT 8 id")
    idle = primary.sql(NOW.replace("now()", "(now() + '3 s')"))
    wait_for(lambda: site.backups()["restorable"]["until"] > idle, "an idle period", 2 * TIMEOUT)

    def last_segments():
        return [path for path in site.store.objects(segment.rpartition("/")[0]) if path >= segment]

    # As after a crash, the segment of the shutdown stays missing.
    tail = {path: site.store.read(path) for path in last_segments()}
    site.ctl("service", "stop", "db", *PATIENCE)
    for path in last_segments():
        site.store.delete(path)
    assert re.search("gap.*--accept-loss", site.refusal())
    for path, content in tail.items():
        site.store.write(path, content)
    site.restore("--to", idle)
    site.ctl("service", "start", "db", *PATIENCE)
    assert site.settle()[0].sql("TABLE last") == "8"
    site.restore("--finish")
    wait_for(lambda: not site.parked(), "the previous data to be deleted")


def test_a_replay_never_writes_to_a_tablespace_of_the_running_database(site):
    site.wait_tested()
    primary = site.primary()
    time = primary.sql(
        f"CREATE TABLESPACE later LOCATION '{site.mounts}/local'",
        "CREATE TABLE recent TABLESPACE later AS SELECT 1 id",
        NOW,
        "INSERT INTO recent VALUES (2)",
        "CHECKPOINT",
    )
    files = {path: path.read_bytes() for path in primary.disks.glob("local/PG_15_*/*/*")}
    assert "CREATE TABLESPACE" in site.refusal("--to", time)
    assert files and files == {path: path.read_bytes() for path in files}
    assert not site.parked()
