"""Databases, secrets and URLs that Muster derives from a short service file."""

import json
import os
import pty
import re
import subprocess
from pathlib import Path

import pytest

from cluster import environment
from postgres_disks import BIN
from short_hosts import ShortHosts
from support import REPOSITORY, TIMEOUT, require_tool, wait_for

VALKEY = Path("/var/tmp/muster-valkey/bin")
GUIDE = re.findall(r"```toml\n(.*?)```", (REPOSITORY / "docs/how-to/deploy-an-application.md").read_text(), re.DOTALL)
DATABASES = """
[[service]]
name = "db"
placement.require = ["data == yes"]
task = [{ postgres.databases = { site = { alternate_password = {} }, other.password = { secret = "odd" } } }]

[[service]]
name = "cache"
task = [{ redis = {} }]
"""


@pytest.fixture(scope="module")
def site():
    for program in ("mariadbd", str(VALKEY / "valkey-server")):
        require_tool(program)
    site = ShortHosts()
    (site.dir / "bin").mkdir()
    for program in VALKEY.glob("valkey-*"):
        (site.dir / "bin" / program.name).symlink_to(program)
    for host in site.nodes:
        host.further_mounts.append(f"mount --bind {site.dir}/bin /usr/local/bin")
    with site:
        site.run("node", "label", "n1", "data=yes")
        site.run("secret", "create", "odd", input="p@ss/w:rd %41#?")
        yield site


def client(variables: str) -> str:
    task = f'exec.command = ["sleep", "86400"]\nexec.env = {{ {variables} }}\n'
    return f'[[service]]\nname = "web"\n[[service.task]]\n{task}'


APPLICATION = DATABASES + client(
    'DATABASE_URL = { url = "db/site" }, ALT_URL = { url = "db/site_alt" }, OTHER_URL = { url = "db/other" }, '
    'REDIS_URL = { url = "cache/2" }, KEY = { secret = "site-key", generate = true, format = "key-{}" }'
)


def shell(site, script: str) -> str:
    return site.run("service", "exec", "web", "--", "sh", "-ec", script).stdout.strip()


def sql(site, variable: str, statement: str) -> str:
    return shell(site, f'{BIN}/psql -XAtqw "${variable}" -c "{statement}"')


def redis(site, command: str, service: str = "cache") -> str:
    """Runs a command on the primary."""
    script = f'REDISCLI_AUTH=$REDIS_PASSWORD exec "$0" --raw -s /var/lib/*/{service}/muster.sock {command}'
    primary = site.instance(site.node(site.replication(service)["primary"]), service)["instance"]
    return site.run("service", "exec", primary, "--", "sh", "-c", script, "redis-cli").stdout.strip()


def listeners(host, port: int) -> set[str]:
    lines = host.run("ss", "-Hltn", f"sport = {port}").stdout.splitlines()
    return {line.split()[3].rsplit(":", 1)[0] for line in lines}


def secrets(site) -> dict[str, int]:
    return {each["name"]: each["revision"] for each in site.ctl("secret", "list")["secrets"]}


def test_a_plan_creates_no_secret_and_mistakes_are_named(site):
    assert site.run("service", "plan", "-f", "-", input=APPLICATION, check=False).returncode == 2
    for variable, cause in [
        ('{ secret = "site-kye" }', "site-kye"),
        ('{ url = "db/shop" }', "db/site or db/site_alt"),
        ('{ url = "bd/site" }', "there is no service bd"),
    ]:
        done = site.run("service", "apply", "-f", "-", input=DATABASES + client(f"A = {variable}"), check=False)
        assert done.returncode and cause in done.stderr, done
    assert secrets(site).keys() == {"odd"}


def test_one_apply_gives_an_application_its_databases_and_prints_no_password(site):
    said = site.run("service", "apply", "-f", "-", input=APPLICATION)
    assert len(site.replication()["instances"]) == 1
    sql(site, "DATABASE_URL", "CREATE TABLE orders AS SELECT 1 id")
    assert sql(site, "ALT_URL", "SELECT session_user, count(*) FROM orders") == "site_alt|1"
    assert sql(site, "OTHER_URL", "SELECT current_database()") == "other"
    assert "no pg_hba.conf entry" in shell(site, f'! {BIN}/psql -Xw "${{OTHER_URL%/*}}/site" 2>&1')
    assert shell(site, 'redis-cli --no-auth-warning -u "redis://default${REDIS_URL#redis://}" set a 1') == "OK"

    password, key = shell(site, "echo $DATABASE_URL $KEY").split()
    password = password.split(":")[2].split("@")[0]
    assert len(password) == 64 and key.startswith("key-")
    exported = site.run("service", "export").stdout
    shown = [said.stdout, said.stderr, exported, json.dumps(site.ctl("service", "show", "web"))]
    assert not [text for text in shown if password in text or key[4:] in text]

    before = secrets(site)
    for text in (APPLICATION, exported):
        applied = site.ctl("service", "apply", "-f", "-", input=text)
        assert {each["result"] for each in applied["services"]} == {"unchanged"}
    assert secrets(site) == before


def test_the_password_of_redis_changes_only_while_it_is_stopped(site):
    refused = site.run("secret", "set", "cache-password", input="second", check=False)
    assert refused.returncode and "service stop cache" in refused.stderr, refused

    site.run("service", "stop", "cache")
    site.run("secret", "set", "cache-password", input="second")
    site.run("service", "start", "cache")
    site.run("service", "restart", "web")
    assert shell(site, 'redis-cli --no-auth-warning -u "redis://default${REDIS_URL#redis://}" get a') == "1"


def test_check_reports_a_role_that_cannot_connect_or_use_its_tables(site):
    def administer(*statements: str) -> None:
        options = [word for statement in statements for word in ("-c", statement)]
        site.run("service", "exec", "db", "--", BIN / "psql", "-X", "-v", "ON_ERROR_STOP=1", "site", *options)

    def wait_finding(text: str) -> None:
        def is_found() -> bool:
            found = site.findings("database_differs")
            assert len(found) == 1 and text in found[0], found
            return True

        wait_for(is_found, f"the finding '{text}'")

    # A private schema is no fault.
    administer("CREATE SCHEMA audit CREATE TABLE log (id int)", "ALTER ROLE site CONNECTION LIMIT 0")
    wait_finding("the role site cannot connect")
    administer("CREATE TABLE restored (id int)", "ALTER ROLE site CONNECTION LIMIT -1")
    wait_finding("cannot use the table public.restored, which the role postgres owns")
    administer("ALTER TABLE restored OWNER TO site")
    wait_for(lambda: not site.findings("database_differs"), "the end of the finding")


def test_redis_keeps_its_password_and_reports_changes_that_a_failover_would_lose(site):
    site.apply(DATABASES)
    host = site.node("n1")
    assert listeners(site.node(site.replication("cache")["primary"]), 6379) < {"127.0.0.1", *(n.ip for n in site.nodes)}
    assert not site.findings("settings_unsaved")

    redis(site, "CONFIG SET maxmemory-policy allkeys-lru")
    redis(site, "ACL SETUSER reports on '>hidden'")
    redis(site, "ACL SETUSER default nopass")
    wait_for(lambda: "NOAUTH" in host.run("redis-cli", "-p", "16379", "PING").stdout, "the password to be restored")
    [message] = wait_for(lambda: [m for m in site.findings("settings_unsaved") if "user reports" in m], "the finding")
    assert "maxmemory-policy, user reports," in message and "hidden" not in message, message

    redis(site, "CONFIG SET maxmemory-policy noeviction")
    redis(site, "ACL DELUSER reports")
    wait_for(lambda: not site.findings("settings_unsaved"), "the end of the finding")


def test_redis_does_not_start_with_an_acl_file_that_drops_the_password(site):
    (site.dir / "users.acl").write_text("user reports on >a\n")
    options = json.dumps(["--aclfile", f"{site.dir}/users.acl", "--protected-mode", "no"])
    site.apply(f'[[service]]\nname = "open"\ncount = 1\ntask = [{{ redis.options = {options} }}]', "--detach")
    wait_for(lambda: "does not give the user default" in site.run("service", "logs", "open").stdout, "the refusal")
    assert not any(listeners(host, 6380) for host in site.nodes)
    site.run("service", "remove", "open", "--yes")


def test_a_valkey_task_replicates(site):
    # This machine has no user valkey.
    site.apply('[[service]]\nname = "queue"\ncount = 2\ntask = [{ valkey.user = "redis" }]')
    assert "server_name:valkey" in redis(site, "INFO server", "queue")
    redis(site, "SET a 1", "queue")
    site.run("switchover", "queue", "--yes")
    assert redis(site, "GET a", "queue") == "1"
    assert not site.findings("settings_unsaved")
    site.run("service", "remove", "queue", "--yes")


def test_a_mariadb_task_replicates(site):
    task = 'task = [{ mariadb.options = ["--innodb-buffer-pool-size=16M"] }]'
    site.apply(f'[[service]]\nname = "shop"\ncount = 2\n{task}')
    assert [each["in_sync"] for each in site.replication("shop")["instances"]] == [True, True]
    primary = site.node(site.replication("shop")["primary"])
    assert listeners(primary, 3306) == {"127.0.0.1", primary.ip}
    site.run("service", "remove", "shop", "--yes")


def test_the_guide_has_25_lines_and_needs_only_an_answer_at_the_terminal(site):
    assert len([line for line in GUIDE[0].splitlines() if line]) <= 25
    site.run("service", "remove", "web", "db", "cache", "--yes")
    file = site.dir / "site.toml"
    file.write_text(GUIDE[0])
    # Nothing listens there, so no CA is contacted.
    site.run("cluster", "set", "acme.directory=https://127.0.0.1:1/directory")

    def accepts_terms(answer: str, *options: str) -> bool:
        keyboard, terminal = pty.openpty()
        os.write(keyboard, answer.encode())
        command = site.command(*options, "service", "apply", "-f", file, "--detach")
        subprocess.run(command, stdin=terminal, stderr=terminal, env=environment(), timeout=TIMEOUT, check=True)
        os.close(keyboard)
        os.close(terminal)
        return bool(re.search(r"acme.accept_terms +true", site.run("cluster", "show").stdout))

    assert [accepts_terms("y\n", "--yes"), accepts_terms("n\n"), accepts_terms("y\n")] == [False, False, True]
    assert {"db-site-password", "redis-password", "site-key"} <= secrets(site).keys()
