"""libpq clients of real PostgreSQL, with the connection strings that Muster prints. The tests share one cluster."""

import contextlib
import json
import shutil
import subprocess
import time

import pytest

from hosts import Hosts
from support import REPOSITORY, require_tool, wait_for

BIN = "/usr/lib/postgresql/15/bin"
PUBLISHED = 15432
OWNER = "Ann's shop"
ALTERNATE = f"{OWNER}_alt"


def pooler_declarations():
    """The gate and the pooler of the example, for the user postgres. The limit leaves room for a slow machine."""
    text = (REPOSITORY / "deploy/examples/pgbouncer.toml").read_text()
    text = text[text.index('[[service.task]]\nname = "gate"') :]
    return text.replace('\n"orders" ', '\n"postgres" ').replace("timeout 2 ", "timeout 6 ")


class Database:
    def __init__(self, hosts):
        self.hosts, self.archive = hosts, hosts.dir / "pg/archive"

    def create(self):
        self.hosts.dir.chmod(0o755)
        for directory in (self.archive.parent, self.archive):
            directory.mkdir()
            shutil.chown(directory, "postgres")
        for name in ("password", "orders-app", "orders-gate"):
            self.hosts.run("secret", "create", name, input="test")
        self.hosts.run("secret", "create", "owner", input="first")
        self.hosts.run("secret", "create", "alternate", input="second")
        # The command refuses to archive a file twice, and hangs on a node for which a marker exists.
        hang = f"while test -e {self.archive}/hangs-on-$(basename $PWD); do sleep 0.1; done"
        store = f"test ! -e {self.archive}/%f && cp %p {self.archive}/.%f && mv {self.archive}/.%f {self.archive}/%f"
        self.hosts.apply(f"""
            [[service]]
            name = "db"
            mode = "promotable"
            count = 3
            stop_timeout = "10m"
            port = [{{ name = "sql", port = 5432, publish = {PUBLISHED} }}]
            [[service.task]]
            name = "server"
            [service.task.postgres]
            version = 15
            data = "{self.hosts.dir}/pg/${{MUSTER_NODE}}"
            password = {{ secret = "password" }}
            hba = ["host all postgres 10.0.0.0/24 trust", "host samerole all 10.0.0.0/24 scram-sha-256"]
            databases."{OWNER}".password = {{ secret = "owner" }}
            databases."{OWNER}".alternate_password = {{ secret = "alternate" }}
            archive_command = "{hang}; {store}"
            restore_command = "cp {self.archive}/%f %p"
            parameters = {{ shared_buffers = "16MB", wal_keep_size = "96MB", max_wal_size = "32MB" }}
            {pooler_declarations()}
        """)

    def replication(self):
        return self.hosts.ctl("service", "show", "db")["replication"]

    def ready(self):
        """Returns the primary once both standbys are in sync, and the published port of every node leads to it."""

        def primary():
            status = self.replication()
            in_sync = all(each["in_sync"] and each["state"] in ("primary", "streaming") for each in status["instances"])
            assert status["can_fail_over"] and in_sync and status["primary"], status
            for node in self.hosts.nodes:
                target = f"host={node.ip} port={PUBLISHED} connect_timeout=5"
                assert self.sql("SELECT inet_server_addr()", target=target) == self.hosts.node(status["primary"]).ip
            return status["primary"]

        return wait_for(primary, "a primary with two standbys")

    def psql(self, *statements, target=None):
        target = target or self.replication()["published_connection_string"]
        return [f"{BIN}/psql", "-XAtq", "-vON_ERROR_STOP=1", f"{target} user=postgres", *(f"-c{s}" for s in statements)]

    def sql(self, *statements, target=None):
        return self.hosts.client.run(*self.psql(*statements, target=target)).stdout.strip()

    def log_in(self, role, password, *statements):
        psql = [f"{BIN}/psql", "-XAtq", "-h10.0.0.1", f"-p{PUBLISHED}", f"-U{role}", f"-d{OWNER}"]
        commands = (f"-c{statement}" for statement in statements)
        return self.hosts.client.run("env", f"PGPASSWORD={password}", *psql, *commands, check=False)

    def findings(self, *prefixes):
        """The findings of `check` whose kinds start with one of the prefixes, as sorted lines."""
        found = json.loads(self.hosts.run("check", "-o", "json", check=False).stdout)["health"]
        lines = (f"{it['kind']} {it['severity']} {it['node']}: {it['message']}" for it in found)
        return sorted(line for line in lines if line.startswith(prefixes))

    def wait_archived(self):
        query = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
        wait_for(lambda: self.sql(query) == "0", "an idle archiver")


@pytest.fixture(scope="module")
def db():
    require_tool(f"{BIN}/postgres")
    require_tool("/usr/sbin/pgbouncer")
    with Hosts(3) as hosts:
        database = Database(hosts)
        database.create()
        database.ready()
        database.sql("CREATE TABLE ledger (id int)")
        yield database


def test_every_node_leads_to_the_primary(db):
    status, primary = db.replication(), db.hosts.node(db.ready())
    # The profile `cloud` has a lease of 3 s.
    timeouts = "connect_timeout=5 keepalives_idle=2 keepalives_interval=1 keepalives_count=3 tcp_user_timeout=4500"
    for field, port in (("published_connection_string", PUBLISHED), ("connection_string", 5432)):
        hosts = f"host=10.0.0.1,10.0.0.2,10.0.0.3 port={port}"
        assert status[field] == f"{hosts} target_session_attrs=read-write {timeouts}"
        assert db.sql("SELECT inet_server_addr()", target=status[field]) == primary.ip
    assert status["jdbc_url"].startswith(f"jdbc:postgresql://10.0.0.1:{PUBLISHED},10.0.0.2:{PUBLISHED},")
    for node in db.hosts.nodes:
        command = db.psql("SELECT inet_server_addr(), inet_client_addr()", target=f"host=127.0.0.1 port={PUBLISHED}")
        assert node.run(*command).stdout.strip() == f"{primary.ip}|{node.ip}"


def test_a_declared_database_has_an_owner_whose_password_follows_its_secret(db):
    def as_owner(password, statement):
        return db.log_in(OWNER, password, statement)

    wait_for(lambda: as_owner("first", "CREATE TABLE IF NOT EXISTS t AS SELECT 7").returncode == 0, "the database")
    db.hosts.run("secret", "set", "owner", input="it's new")
    wait_for(lambda: as_owner("it's new", "TABLE t").stdout == "7\n", "the new password")
    assert "password authentication failed" in as_owner("first", "TABLE t").stderr


def test_the_alternate_role_acts_as_the_owner(db):
    # Poolers and frameworks reset a session in this way.
    create = (
        "DISCARD ALL",
        "CREATE TABLE migrated ()",
        "SELECT tableowner FROM pg_tables WHERE tablename = 'migrated'",
    )
    wait_for(lambda: db.log_in(ALTERNATE, "second", *create).stdout == f"{OWNER}\n", "a table of the owner")
    assert db.findings("database_") == []


def test_an_instance_with_a_previous_secret_is_reported_until_it_restarts(db):
    hosts, stop = db.hosts, db.hosts.dir / "exit-once"
    hosts.run("secret", "create", "token", input="one")
    hosts.apply(f"""
        [[service]]
        name = "app"
        mode = "everywhere"
        placement.require = ["node == n1"]
        [[service.task]]
        name = "main"
        exec.command = ["/bin/sh", "-c", "echo started; until rm {stop} 2>/dev/null; do sleep 0.1; done; exit 1"]
        exec.env = {{ PGPASSWORD = {{ secret = "alternate" }}, TOKEN = {{ secret = "token" }} }}
    """)

    def outdated():
        return db.findings("secret_outdated", "password_outdated")

    assert "warning" not in hosts.run("secret", "set", "token", input="two").stderr
    (advice,) = wait_for(outdated, "the advice")
    assert advice.startswith("secret_outdated advice n1: app/") and "musterctl service restart app" in advice
    assert "refuses new connections of app" in hosts.run("secret", "set", "alternate", input="third").stderr
    wait_for(lambda: outdated()[0].startswith("password_outdated warning n1: app/"), "the warning")
    stop.touch()
    wait_for(lambda: not outdated(), "the end of the report after a local restart")
    # Neither of these makes the password outdated, which would take precedence over the token.
    hosts.run("secret", "rotate-key")
    hosts.node("n1").kill_agent()
    hosts.node("n1").start()
    hosts.run("secret", "set", "token", input="three")
    (advice,) = wait_for(outdated, "the advice")
    assert advice.startswith("secret_outdated advice n1: app/") and "secret token" in advice
    hosts.run("--yes", "service", "remove", "app")


def test_roles_are_repaired_and_a_missing_database_is_only_reported(db):
    db.hosts.run("secret", "set", "owner", input="watched")
    wait_for(lambda: db.log_in(OWNER, "watched", "SELECT 1").returncode == 0, "the password")
    first, owner, alternate = db.ready(), f'"{OWNER}"', f'"{ALTERNATE}"'
    roles = "SELECT xmin, rolpassword FROM pg_authid WHERE rolname LIKE 'Ann%' ORDER BY rolname"
    db.sql(f"ALTER ROLE {owner} PASSWORD 'from a dump'; ALTER ROLE {alternate} RESET role")
    db.sql(f"ALTER ROLE {alternate} NOLOGIN; ALTER DATABASE {owner} OWNER TO postgres")
    kinds = 2 * ["database_differs"] + 2 * ["database_repaired"]
    wait_for(lambda: [line.split()[0] for line in db.findings("database_")] == kinds, "two reports and two repairs")
    assert db.log_in(OWNER, "watched", "SELECT 1").stdout == "1\n"
    assert db.sql(f"SELECT rolcanlogin, rolconfig FROM pg_roles WHERE oid = $${alternate}$$::regrole").startswith(
        'f|{"role='
    )

    db.sql(
        f"ALTER ROLE {alternate} LOGIN; ALTER DATABASE {owner} OWNER TO {owner}; ALTER DATABASE {owner} RENAME TO aside"
    )
    before = db.sql(roles)
    db.hosts.ctl("service", "switchover", "db")
    second = db.ready()
    assert second != first
    missing = f"database_missing critical {second}: service db: the database {OWNER} no longer exists"
    wait_for(lambda: any(line.startswith(missing) for line in db.findings("database_")), "the new primary's report")
    assert db.sql("SELECT count(*) FROM pg_database WHERE datname LIKE 'Ann%'") == "0"
    assert db.sql(roles) == before
    # The record of the database does not depend on its roles.
    db.sql(f"ALTER ROLE {owner} RENAME TO former; DROP ROLE {alternate}")
    wait_for(lambda: len(db.sql(roles).splitlines()) == 2, "the roles")
    db.sql(f"ALTER DATABASE aside RENAME TO {owner}; ALTER DATABASE {owner} OWNER TO {owner}")
    # The tables still belong to the renamed role, so the new one could not use them.
    db.sql(f"\\connect {owner}", f"REASSIGN OWNED BY former TO {owner}")
    wait_for(lambda: not db.findings("database_missing", "database_differs"), "the end of the report")


def test_behind_pgbouncer_a_switchover_fails_only_a_transaction_that_outlasts_the_limit(db):
    old, client, directory = db.hosts.node(db.ready()), db.hosts.client, db.hosts.dir
    pooler = f"host={old.ip} port=6432 password=test"
    db.sql("CREATE TABLE pooled (client int, server inet)")
    wait_for(lambda: db.sql("SELECT 1", target=pooler), "the pooler")

    def gate_knows_the_pooler():
        scripts = [path.read_text() for path in (old.socket.parent / "files").glob("db/*/gate/gate")]
        return any(f"PGHOST={old.ip} " in script for script in scripts)

    def clients_of(node):
        return db.sql(f"SELECT count(DISTINCT client) FROM pooled WHERE server = '{node.ip}'")

    # A slow disk must not make these transactions outlast the limit.
    insert = "SET LOCAL synchronous_commit = off;\nINSERT INTO pooled VALUES (:client_id, inet_server_addr());"
    (directory / "script").write_text(f"BEGIN;\n{insert}\nCOMMIT;\n\\sleep 50 ms\n")
    pgbench = [f"{BIN}/pgbench", "-n", "-c4", "-T600", f"-f{directory}/script", f"{pooler} user=postgres"]
    with (
        client.background(pgbench, directory / "pgbench.log"),
        client.background(db.psql("SELECT pg_sleep(601)", target=pooler), directory / "long.log") as long,
    ):
        sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        wait_for(lambda: clients_of(old) == "4" and db.sql(sleeping) == "1", "all clients")
        wait_for(gate_knows_the_pooler, "the gate's file")
        db.hosts.ctl("service", "switchover", "db")
        new = db.hosts.node(db.ready())
        # pgbench ends a client at its first error.
        wait_for(lambda: clients_of(new) == "4", "every client to continue")
        assert "error" not in (directory / "pgbench.log").read_text()
        assert long.wait(30) != 0
    console = [f"{BIN}/psql", "-XAt", f"{pooler} user=gate dbname=pgbouncer", "-cSHOW CONFIG"]
    wait_for(lambda: "server_lifetime|3600|" in client.run(*console).stdout, "the pooler's normal setting")


def test_a_switchover_does_not_wait_for_the_archive(db):
    first = db.ready()
    db.wait_archived()
    last_segment = db.sql("INSERT INTO ledger VALUES (1)", "SELECT pg_walfile_name(pg_current_wal_insert_lsn())")
    (db.archive / f"hangs-on-{first}").touch()
    db.hosts.ctl("service", "switchover", "db")
    wait_for((db.archive / last_segment).exists, "the new primary to archive the last segment")
    (db.archive / f"hangs-on-{first}").unlink()

    # The former primary does not archive that segment again, which would block its archiver.
    db.ready()
    db.hosts.ctl("service", "switchover", "db", "--to", first)
    assert db.ready() == first
    segment = db.sql("INSERT INTO ledger VALUES (2)", "SELECT pg_walfile_name(pg_switch_wal())")
    wait_for((db.archive / segment).exists, "the archiver to continue")
    # The new primary queues the segments of its predecessor in the background.
    expected, pattern = set(range(int(last_segment[8:], 16), int(segment[8:], 16))), "0" * 7 + "?" * 17
    wait_for(lambda: {int(path.name[8:], 16) for path in db.archive.glob(pattern)} >= expected, "a complete archive")
    assert db.sql("SELECT sum(id) FROM ledger") == "3"


def test_a_drain_does_not_wait_for_a_running_archive_command(db):
    first = db.ready()
    db.wait_archived()
    (db.archive / f"hangs-on-{first}").touch()
    segment = db.sql("INSERT INTO ledger VALUES (0)", "SELECT pg_walfile_name(pg_switch_wal())")
    db.hosts.ctl("drain", first)
    wait_for((db.archive / segment).exists, "the new primary to archive the backlog")
    (db.archive / f"hangs-on-{first}").unlink()
    db.hosts.ctl("undrain", first)
    db.ready()


def test_only_the_sessions_of_lost_clients_end(db):
    primary, client = db.hosts.node(db.ready()), db.hosts.client
    idle, query = ["\\! sleep 600"], ["SELECT pg_sleep(600)"]
    endless = "DO $$ BEGIN LOOP RAISE NOTICE 'more'; PERFORM pg_sleep(0.2); END LOOP; END $$"
    unread = ["\\copy (SELECT repeat('x', 9999) FROM generate_series(1, 99999)) TO PROGRAM 'sleep 600'"]
    live, lost = [unread, idle, query], [idle, query, [endless]]
    locks = "FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory'"

    def holders():
        return db.sql(f"SELECT objid {locks} ORDER BY 1", target=f"host={primary.ip}").split()

    with contextlib.ExitStack() as stack:
        for number, statements in enumerate(live + lost):
            command = db.psql(f"SELECT pg_advisory_lock({number})", *statements, target=f"host={primary.ip}")
            stack.enter_context(client.background(command, db.hosts.dir / "clients.log"))
        wait_for(lambda: len(holders()) == 6, "all locks")
        ports = db.sql(f"SELECT string_agg(client_port::text, ',') {locks} AND objid >= {len(live)}")
        client.run("nft", "add table inet lost; add chain inet lost i { type filter hook input priority 0; }")
        stack.callback(client.run, "nft", "delete table inet lost")
        client.run("nft", f"add rule inet lost i tcp dport {{ {ports} }} drop")
        wait_for(lambda: holders() == ["0", "1", "2"], "the locks of the lost clients to be released")
    wait_for(lambda: not holders(), "the other sessions to end")


def test_an_unused_slot_on_the_primary_is_reported(db):
    def problems():
        return " ".join(each["problem"] or "" for each in db.replication()["instances"])

    def is_reported():
        assert "slot old_standby keeps WAL on the primary" in problems()
        return True

    db.ready()
    wait_for(lambda: db.replication()["failover_readiness"] == "ready", "the probes to pass")
    db.sql("SELECT pg_create_physical_replication_slot('old_standby', true)")
    db.sql(*["INSERT INTO ledger VALUES (0)", "SELECT pg_switch_wal()"] * 9)
    wait_for(is_reported, "the problem")
    db.sql("SELECT pg_drop_replication_slot('old_standby')")
    wait_for(lambda: "old_standby" not in problems(), "the problem to end")


def test_a_crash_ends_the_wait_of_clients(db):
    primary = db.hosts.node(db.ready())
    survivor = next(node for node in db.hosts.nodes if node is not primary)
    printed, local = db.replication()["connection_string"], f"host=127.0.0.1 port={PUBLISHED}"
    commands = [
        db.hosts.client.command(*db.psql("SELECT pg_sleep(600)", target=printed)),
        survivor.namespace.command(*db.psql("SELECT pg_sleep(600)", target=local)),
    ]
    clients = [subprocess.Popen(command, stderr=subprocess.DEVNULL) for command in commands]
    try:
        sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        wait_for(lambda: db.sql(sleeping) == "2", "both clients")
        primary.kill()
        # Without the timeouts or the load balancer's reset, they would wait for hours.
        deadline = time.monotonic() + 15
        assert [client.wait(deadline - time.monotonic()) for client in clients] == [2, 2]
    finally:
        for client in clients:
            client.kill()
            client.wait()
    for run, target in ((survivor.run, local), (db.hosts.client.run, printed)):
        command = db.psql("INSERT INTO ledger VALUES (0)", "SELECT sum(id) FROM ledger", target=target)
        wait_for(lambda run=run, command=command: run(*command, check=False).stdout == "3\n", "a commit")
