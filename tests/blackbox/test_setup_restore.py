"""Destroys a cluster with PostgreSQL, MariaDB and Redis, and rebuilds it with `musterctl setup --restore`."""

import contextlib
import json
import re
import shutil
import signal
from datetime import datetime

import pytest

from s3_store import S3Store
from ssh_hosts import light_hosts
from support import REPOSITORY, background, free_port, require_tool, wait_for

BOTH = FIRST, SECOND = "10.0.0.1", "10.0.0.2"
# Seconds for a backup and its restore test.
PATIENCE = 180
SERVICES = """[[service]]
name = "db"
mode = "promotable"
count = 2
rpo = "10s"
[[service.task]]
name = "server"
[service.task.postgres]
version = 15
data = "/var/lib/postgresql/db"
password = { secret = "replication" }
hba = ["host all postgres 10.0.0.0/24 trust"]
[[service]]
name = "app"
placement.require = ["disk == ssd"]
task = [{ name = "main", exec.command = ["/bin/sleep", "100000"] }]
[[service]]
name = "queue"
mode = "replicated"
count = 1
pinned = true
task = [{ name = "main", exec.command = ["/bin/sleep", "100000"] }]
"""


def role_service(name, user, variable, *options):
    script = f"/run/roles/{name}"
    role = {verb: [script, verb] for verb in ("status", "position", "promote", "follow", "dump", "load")}
    process = {"command": [script, "server", *options], "user": user, "env": {variable: {"secret": "replication"}}}
    task = {"name": "server", "exec": process, "role": {**role, "data": f"/var/lib/{user}/data"}}
    return {"name": name, "mode": "promotable", "count": 1, "task": [task]}


def prepare(operator):
    for address in BOTH:
        operator.trust(address, operator.home / "host_key.pub")
        operator.ssh(address, f"cp -r {REPOSITORY}/deploy/roles /run")


def ask_roles(operator, redis, mariadb):
    """Returns the replies of Redis and MariaDB, wherever they run."""
    script = f"""[ ! -d /var/lib/redis/data ] || redis-cli -e -a replication-password {redis}
        [ ! -d /var/lib/mysql/data ] || mariadb -NB -S /var/lib/mysql/data/muster.sock -e '{mariadb}'"""
    return sorted(word for address in BOTH for word in operator.ssh(address, script).split())


def ctl(operator, *arguments):
    return json.loads(operator.run("-o", "json", *arguments).stdout)


def sql(operator, statement):
    server = f"host={FIRST},{SECOND} user=postgres target_session_attrs=read-write"
    return operator.ssh(FIRST, f'psql -XAtq "{server}" -c "{statement}"').strip()


def backups(operator):
    return json.loads(operator.ssh(FIRST, "musterctl --timeout 60s -o json backup status"))


def states(operator):
    status = wait_for(lambda: ctl(operator, "status"), "the context to work")
    return {service["name"]: service["state"] for service in status["services"]}


def await_backup(operator):
    """Waits until a tested backup of the database has all commits, and returns its path."""
    now = datetime.now().astimezone()

    def path():
        [backup] = (it for it in backups(operator)["services"] if it["service"] == "db")
        assert backup["condition"] == "ok", backup
        assert datetime.fromisoformat(backup["restorable"]["until"]) > now, backup
        return backup["path"]

    return wait_for(path, "a tested backup", timeout=PATIENCE, interval=2)


def save_as_unschedulable(operator, node):
    """Waits for a backup of the state in which a node is in maintenance, cordoned and drained."""
    operator.run("node", "maintenance", "on", node)
    operator.run("node", "cordon", node)
    operator.run("drain", node, "--detach")
    # A changed secret starts the next backup.
    revision = json.loads(operator.run("-o", "json", "secret", "create", "other", input="text").stdout)["revision"]
    wait_for(lambda: backups(operator)["repository"]["state_revision"] >= revision, "the backup", PATIENCE, interval=1)


@contextlib.contextmanager
def hosts(store, *names):
    """New hosts. The store has another port for each pair, so only the URL in an edited kit works."""
    with light_hosts(names) as operator:
        prepare(operator)
        store.url = store.url.replace(str(store.port), str(port := free_port()))
        store.port = port
        store.move(f"/run/netns/{operator.namespace}")
        yield operator


def edited(kit, store, key, **settings):
    """Copies the kit with the store's present address, as an editor on Windows saves it."""
    text = kit.read_text()
    for name, value in {"url": store.url, "access_key": key.id, "secret_key": key.secret, **settings}.items():
        text = re.sub(rf"(?m)^{name} = .*", f"{name} = {value}", text)
    kit.with_suffix(".txt").write_text(text, encoding="utf-16", newline="\r\n")
    return kit.with_suffix(".txt")


@pytest.fixture(scope="module")
def lost(tmp_path_factory):
    """The store, the kit and the database's path of a cluster whose hosts h1 and h2 no longer exist."""
    for program in ("/usr/lib/postgresql/15/bin/postgres", "pgbackrest", "restic", "redis-server", "mariadbd"):
        require_tool(program)
    kit = tmp_path_factory.mktemp("operator") / "site.kit"
    with contextlib.ExitStack() as stack:
        with light_hosts() as operator:
            prepare(operator)
            store = stack.enter_context(S3Store(FIRST, f"/run/netns/{operator.namespace}"))
            operator.variables = store.key.environment
            operator.run("setup", FIRST, "--name", "site", "--with", "backup")
            operator.run("--yes", "cluster", "set", "timing.profile=cloud")
            operator.run("secret", "create", "replication", input="replication-password")
            roles = [
                role_service("redis", "redis", "REDIS_PASSWORD"),
                role_service("mariadb", "mysql", "MARIADB_REPLICATION_PASSWORD", "--no-defaults"),
            ]
            operator.run("service", "apply", "-f", "-", input=json.dumps({"service": roles}))
            ask_roles(operator, "SET item 1", "CREATE DATABASE shop; CREATE TABLE shop.item AS SELECT 2 id")
            operator.run("--yes", *store.enable_arguments(kit))

            # A cluster that works is neither replaced nor duplicated.
            restore = ["--restore", kit, "--yes"]
            assert "not restored from this kit" in operator.run("setup", *BOTH, *restore, status=107).stderr
            assert "still has a leader" in operator.run("setup", SECOND, *restore, status=1).stderr

            operator.run("setup", *BOTH)
            operator.run("node", "label", "h1", "disk=ssd")
            operator.run("--timeout", f"{PATIENCE}s", "service", "apply", "-f", "-", input=SERVICES)
            sql(operator, "CREATE TABLE rows AS SELECT generate_series(1, 1000)")
            path = await_backup(operator)
            save_as_unschedulable(operator, "h1")
            shutil.copytree(operator.home / ".config", kit.parent / ".config")
        store.revoke(store.key)
        yield store, kit, path


def test_a_rehearsal_only_reads_the_backups_and_starts_nothing(lost):
    store, kit, _ = lost
    with hosts(store, "spare1", "spare2") as operator:
        report = ctl(operator, "setup", *BOTH, "--restore", edited(kit, store, store.read_only_key), "--as-copy")
        assert (report["context"], report["nodes"]) == ("site-copy", ["spare1", "spare2"])
        assert list(map(states(operator).get, ("app", "db", "queue"))) == ["stopped"] * 3
        operator.ssh(FIRST, "musterctl --timeout 60s service start db --detach")
        wait_for(lambda: sql(operator, "SELECT count(*) FROM rows") == "1000", "the rows", PATIENCE, interval=2)
        assert backups(operator)["repository"] is None


def test_one_command_rebuilds_the_cluster_and_continues_after_interruptions(lost):
    store, kit, old_path = lost
    # The new h1 has the address of the old h2.
    with hosts(store, "new", "h1") as operator:
        shutil.copytree(kit.parent / ".config", operator.home / ".config")
        setup = ["setup", *(f"root@{address}" for address in BOTH), "--restore"]
        assert "not a kit" in operator.run(*setup, store.ca_file, status=78).stderr
        wrong = edited(kit, store, store.second_key, state_password="0" * 64)
        assert "with this kit" in operator.run(*setup, wrong, "--yes", status=107).stderr
        setup.append(edited(kit, store, store.second_key))
        question = operator.run(*setup, status=107).stderr
        assert "old hosts (h1, h2) are off" in question
        assert "context 'site'" in question
        operator.ssh(FIRST, "test ! -e /var/lib/muster")

        log = operator.home / "interrupted.log"
        for step in ("remove the old node h2", "waiting for the nodes"):
            with background(operator.command(*setup, "--yes"), log) as process:
                wait_for(lambda step=step: step in log.read_text() or process.poll(), step, PATIENCE, interval=0.05)
                process.send_signal(signal.SIGINT)
                assert process.wait() == 130, log.read_text()
        assert "install postgresql-15" in log.read_text()
        done = operator.run(*setup)
        shown = log.read_text() + done.stderr + done.stdout
        print(shown)
        assert re.search(r"nodes +h1, new\n.*\nqueue +no backup +stays stopped", shown, re.DOTALL)
        assert re.findall(r"(?m)^(\w+) +20.* started$", done.stdout) == ["db", "mariadb", "redis"]
        assert ask_roles(operator, "GET item", "SELECT id FROM shop.item") == ["1", "2"]
        assert sql(operator, "SELECT count(*) FROM rows") == "1000"
        # The node h1 has kept its label, and accepts instances again.
        assert states(operator)["app"] == "running"

        sql(operator, "INSERT INTO rows VALUES (1001)")
        assert ctl(operator, *setup)["steps"] == []
        assert sql(operator, "SELECT count(*) FROM rows") == "1001"
        assert await_backup(operator) != old_path

        shown += "".join(file.read_text() for file in operator.home.glob("*.commands"))
        secrets = [store.second_key.secret, *re.findall(r"(?:state_password|private_key) = (.*)", kit.read_text())]
        assert not [secret for secret in secrets if secret in shown]
        assert operator.ssh(FIRST, f"grep -rlsF -e {' -e '.join(secrets)} /var/lib /run/etc; true") == ""
