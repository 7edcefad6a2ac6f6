"""Restores from a store with object lock, and from damaged backups. The tests build on each other."""

import json
import shutil

import pytest

from hosts import Hosts
from locked_store import locked_store
from support import REPOSITORY, TIMEOUT, require_tool, wait_for

PSQL = "/usr/lib/postgresql/15/bin/psql"
PATIENCE = ("--timeout", f"{2.8 * TIMEOUT:.0f}s")
ROWS = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM ledger"
NOW = """SELECT to_char(now() AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS.MS"Z"')"""


class Site(Hosts):
    def do(self, *arguments, **options):
        return self.run("--yes", *PATIENCE, *arguments, **options)

    def sql(self, statement):
        return self.do("service", "exec", "db", "--", PSQL, "-XAtqc", statement).stdout.strip()

    def redis(self, *words):
        return self.do("service", "exec", "redis", "--", "redis-cli", "-e", "-a", "secret", *words).stdout.strip()

    def backups(self, name, condition="ok"):
        def find():
            rows = self.ctl("backup", "status", check=False)["services"]
            [row] = [each for each in rows if each["service"] == name]
            assert row["condition"] == condition, row
            return row

        return wait_for(find, f"the backups of {name} to be {condition}", 2 * TIMEOUT)

    def job(self, name, **options):
        # A run that Muster has started itself may be in progress.
        wait_for(lambda: self.ctl("job", "history", name)["state"] == "idle", f"{name} to be idle")
        return self.do("job", "run", name, "--wait", **options)

    def problems(self):
        return {each["kind"] for each in self.ctl("status")["cluster"]["problems"]}


@pytest.fixture(scope="module")
def site():
    for tool in (PSQL, "redis-server", "restic", "pgbackrest"):
        require_tool(tool)
    with Site(1) as site, locked_store(site) as site.store:
        site.dir.chmod(0o755)
        script = shutil.copy(REPOSITORY / "deploy/roles/redis", site.dir / "role")
        for user in ("postgres", "redis"):
            (site.dir / user).mkdir()
            shutil.chown(site.dir / user, user)
        verbs = ("status", "position", "promote", "follow", "dump", "load")
        site.do("secret", "create", "password", input="secret")
        site.apply(
            f"""
            [[service]]
            name = "db"
            mode = "promotable"
            count = 1
            [[service.task]]
            name = "server"
            [service.task.postgres]
            version = 15
            data = "{site.dir}/postgres/data"
            password = {{ secret = "password" }}
            hba = ["host all postgres 127.0.0.1/32 trust"]
            parameters = {{ shared_buffers = "16MB", idle_session_timeout = "1s" }}

            [[service]]
            name = "redis"
            mode = "promotable"
            count = 1
            [[service.task]]
            name = "server"
            exec.command = ["{script}", "server", "--port", "6380"]
            exec.user = "redis"
            exec.env.REDIS_PASSWORD = {{ secret = "password" }}
            [service.task.role]
            data = "{site.dir}/redis/data"
            """
            + "".join(f'{verb} = ["{script}", "{verb}"]\n' for verb in verbs),
            *PATIENCE,
        )
        site.sql("CREATE TABLE ledger AS SELECT 1 id")
        site.redis("SET", "day", "monday")
        site.store.enable(*PATIENCE)
        yield site


def test_a_damaged_backup_is_neither_restored_nor_built_upon(site):
    site.backups("db")
    site.sql("INSERT INTO ledger VALUES (2)")
    site.job("muster-backup-db")
    latest = site.backups("db")
    site.sql("INSERT INTO ledger VALUES (3)")
    for path in site.store.objects(f"{latest['path']}/backup/db/{latest['last_backup']['label']}/bundle"):
        site.store.request("DELETE", f"/{path}")

    site.do("service", "restore", "db", "--as", "copy")
    assert site.do("service", "exec", "copy", "--", PSQL, "-XAtc", ROWS).stdout == "1 2 3\n"
    site.do("service", "remove", "copy")

    assert site.job("muster-test-db", check=False).returncode != 0
    site.job("muster-backup-db")
    site.job("muster-test-db")
    assert site.backups("db")["last_backup"]["label"].endswith("F")


def test_a_release_command_that_a_restore_has_undone_is_named_and_can_be_repeated(site):
    before = site.sql(NOW)
    migration = [PSQL, "-X", "-h127.0.0.1", "-Upostgres", "-c", "ALTER TABLE ledger ADD total int"]
    task = {"name": "main", "release": migration, "exec": {"command": ["/bin/sleep", "86400"]}}
    # The number of an automatic port makes the job's task differ from the service's.
    service = {"name": "web", "placement": {"after": ["db"]}, "port": [{"name": "http", "port": "auto"}]}
    site.apply(json.dumps({"service": [service | {"task": [task]}]}))
    site.do("service", "restore", "db")
    assert "release_undone" not in site.problems(), "the latest data has the migration"
    site.do("service", "restore", "db", "--finish")

    assert "musterctl job run muster-release-web" in site.do("service", "restore", "db", "--to", before).stderr
    assert "release_undone" in site.problems()
    site.do("job", "run", "muster-release-web", "--wait")
    assert site.sql("SELECT count(total) FROM ledger") == "0" and "release_undone" not in site.problems()
    assert site.do("job", "run", "muster-release-web", check=False).returncode != 0


def test_an_earlier_dump_than_an_unreadable_one_needs_consent(site):
    site.redis("SET", "day", "tuesday")
    site.job("muster-backup-redis")
    latest = site.backups("redis")
    question = site.run("service", "restore", "redis", check=False).stderr
    assert latest["last_backup"]["time"] in question

    site.store.request("PUT", f"/{latest['path']}/snapshots/{latest['last_backup']['label']}", "-d", "x" * 100)
    refusal = site.do("service", "restore", "redis", check=False)
    assert refusal.returncode != 0 and "--accept-loss" in refusal.stderr, refusal
    assert site.redis("GET", "day") == "tuesday"

    site.do("service", "restore", "redis", "--accept-loss")
    assert site.redis("GET", "day") == "monday"
