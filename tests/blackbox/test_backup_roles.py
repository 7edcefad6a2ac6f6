"""Backups and restores of MariaDB and Redis through their role commands. The tests build on each other."""

import json
import re
import shutil

import pytest

from hosts import Hosts
from s3_store import S3Store
from support import REPOSITORY, TIMEOUT, require_tool, wait_for

ENGINES = ("redis", "mariadb")
PORTS = {"redis": 6379, "mariadb": 3306}
MARIADB_OPTIONS = [
    *("--no-defaults", "--skip-name-resolve", "--debug-no-sync", "--innodb-use-native-aio=0"),
    *("--innodb-buffer-pool-size=16M", "--innodb-log-file-size=4M", "--aria-pagecache-buffer-size=4M"),
]
# Runs a role command, and then fails if the file $0 exists.
FAILING = '"$@" || exit; [ ! -e "$0" ] || { echo "broken with $REDIS_PASSWORD" >&2; exit 1; }'
JOB_TIME = 4 * TIMEOUT


class Site:
    def __init__(self, hosts):
        self.hosts, self.password = hosts, "first-password"

    def service(self, name):
        directory, script = self.hosts.dir, str(self.hosts.dir / "roles" / name)
        user, variable = ("redis", "REDIS_PASSWORD") if name == "redis" else ("mysql", "MARIADB_REPLICATION_PASSWORD")
        for host in self.hosts.nodes:
            (host.dir / name).mkdir()
            shutil.chown(host.dir / name, user)
        role = {verb: [script, verb] for verb in ("status", "position", "promote", "follow", "dump", "load")}
        if name == "redis":
            server = [script, "server", "--port", str(PORTS[name])]
            role |= {verb: ["sh", "-c", FAILING, f"{directory}/{verb}-fails", *role[verb]] for verb in ("dump", "load")}
        else:
            # A server that starts deletes the temporary tables of all others in the same directory.
            server = ["sh", "-c", 'TMPDIR=$MUSTER_DATA exec "$@"', "sh", script, "server", *MARIADB_OPTIONS]
            # The option that `load` lacks must reach it through the dump.
            server += [f"--port={PORTS[name]}", "--innodb-page-size=8k"]
            role["load"] += MARIADB_OPTIONS
        role |= {"data": f"{directory}/${{MUSTER_NODE}}/{name}/data", "resync_after_restart": True}
        process = {"command": server, "user": user, "env": {variable: {"secret": "password"}}}
        task = {"name": "server", "exec": process, "role": role}
        return {"name": name, "mode": "promotable", "count": 2, "confirmed_by": 1, "task": [task]}

    def ctl(self, *arguments, **options):
        return self.hosts.run("--yes", "--timeout", "170s", *arguments, **options)

    def host(self, name, state="primary"):
        def find():
            [service] = [each for each in self.hosts.ctl("status")["services"] if each["name"] == name]
            return next(each["node"] for each in service["replication"]["instances"] if each["state"] == state)

        return self.hosts.node(wait_for(find, f"an instance of {name} in the state {state}", JOB_TIME))

    def ask(self, name, redis, sql, state="primary", port=None):
        engine = name.removesuffix("-copy")
        port = str(port or PORTS[engine])
        if engine == "redis":
            client = ["redis-cli", "-e", "-p", port, "-a", self.password, *redis.split()]
        else:
            client = ["mariadb", "--no-defaults", "-NB", "-h127.0.0.1", "-P", port, "-uapp", "-papp", "shop", "-e", sql]
        return wait_for(lambda: self.host(name, state).run(*client), f"a reply of {name}").stdout.split()

    def add(self, name, item, **options):
        self.ask(name, f"SADD item {item}", f"REPLACE INTO item VALUES ('{item}')", **options)

    def items(self, name, **options):
        return set(self.ask(name, "SMEMBERS item", "SELECT * FROM item", **options))

    def backups(self, name, condition):
        def find():
            rows = self.hosts.ctl("backup", "status", check=False)["services"]
            [row] = [each for each in rows if each["service"] == name]
            assert row["condition"] == condition, row
            return row

        return wait_for(find, f"the backups of {name} to be {condition}", JOB_TIME)

    def unused_data(self, name):
        return list(self.hosts.dir.glob(f"n*/{name}/data.set-*"))


@pytest.fixture(scope="module")
def site():
    for tool in ("mariadbd", "redis-server", "restic", "pgbackrest"):
        require_tool(tool)
    with Hosts(2) as hosts, S3Store.of(hosts) as store:
        site = Site(hosts)
        hosts.dir.chmod(0o755)
        shutil.copytree(REPOSITORY / "deploy/roles", hosts.dir / "roles")
        site.ctl("secret", "create", "password", input=site.password)
        site.ctl("service", "apply", "-f", "-", input=json.dumps({"service": [site.service(each) for each in ENGINES]}))
        schema = """CREATE DATABASE shop; CREATE TABLE shop.item (name CHAR(9) PRIMARY KEY);
            CREATE TABLE shop.price (cents INT) WITH SYSTEM VERSIONING;
            CREATE TABLE shop.gone (id INT); CREATE VIEW shop.invalid AS SELECT id FROM shop.gone; DROP TABLE shop.gone;
            INSERT INTO shop.price (cents) VALUES (10); UPDATE shop.price SET cents = 20;
            GRANT ALL ON shop.* TO app IDENTIFIED BY 'app'"""
        primary = site.host("mariadb")
        primary.run("mariadb", "--no-defaults", "-S", primary.dir / "mariadb/data/muster.sock", "-e", schema)
        for name in ENGINES:
            site.add(name, "saved")
        store.enable(hosts, hosts.dir / "site.kit", "--timeout", "170s")
        for name in ENGINES:
            site.add(name, "later")
        yield site


@pytest.mark.parametrize("name", ENGINES)
def test_the_first_backup_is_tested_beside_the_standby(site, name):
    row = site.backups(name, "ok")
    assert (row["method"], row["last_test"]["label"]) == ("dump", row["last_backup"]["label"])
    assert row["last_test"]["node"] == site.host(name, "streaming").name
    assert site.unused_data(name) == []


def test_a_dump_that_fails_after_its_output_is_no_backup(site):
    before = site.backups("redis", "ok")
    # It remains, so the restores below would return the later item if they used such a dump.
    (site.hosts.dir / "dump-fails").touch()
    site.ctl("job", "run", "muster-backup-redis")
    after = site.backups("redis", "failing")
    assert "broken with ***" in after["reason"] and after["last_backup"] == before["last_backup"]


def test_a_load_that_fails_changes_nothing(site):
    (site.hosts.dir / "load-fails").touch()
    done = site.ctl("service", "restore", "redis", check=False)
    (site.hosts.dir / "load-fails").unlink()
    assert done.returncode != 0 and "broken with ***" in done.stderr, done
    assert site.items("redis") == {"saved", "later"} and site.unused_data("redis") == []


@pytest.mark.parametrize("name", ENGINES)
def test_a_copy_is_independent_of_the_original(site, name):
    copy = f"{name}-copy"
    port = re.search(r"--port\D+(\d+)", site.ctl("service", "restore", name, "--as", copy).stdout)[1]
    site.add(copy, "copied", port=port)
    assert site.items(copy, port=port) == {"saved", "copied"}
    assert site.items(name) == {"saved", "later"}

    client = ["redis-cli", "-a", site.password, "SMEMBERS", "item"]
    if name == "mariadb":
        client = ["mariadb", "--no-defaults", "-NB", "-h127.0.0.1", "-uapp", "-papp", "-e", "SELECT * FROM shop.item"]
    assert set(site.ctl("service", "exec", copy, "--", *client).stdout.split()) == {"saved", "copied"}
    site.ctl("service", "remove", copy)


def test_a_restore_in_place_replicates_with_the_current_password(site):
    site.ctl("service", "stop", *ENGINES)
    site.password = "second-password"
    site.ctl("secret", "set", "password", input=site.password)
    site.ctl("service", "start", *ENGINES)
    for name in ENGINES:
        site.ctl("service", "restore", name)
        site.add(name, "new")
        assert site.items(name) == {"saved", "new"}
        wait_for(lambda name=name: site.items(name, state="streaming") == {"saved", "new"}, "the standby's copy")
    history = "SELECT cents FROM price FOR SYSTEM_TIME ALL ORDER BY cents"
    assert site.ask("mariadb", "", history) == site.ask("mariadb", "", history, state="streaming") == ["10", "20"]


@pytest.mark.parametrize("name", ENGINES)
def test_a_rollback_returns_the_previous_data(site, name):
    site.ctl("service", "restore", name, "--rollback")
    assert site.items(name) == site.items(name, state="streaming") == {"saved", "later"}
    site.ctl("service", "restore", name, "--finish")
    wait_for(lambda: not site.unused_data(name), "the removal of the restored data")
