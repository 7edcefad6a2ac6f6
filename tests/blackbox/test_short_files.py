"""Databases, secrets and URLs that Muster derives from a short service file."""

import json
import shutil

import pytest

from postgres_disks import BIN, DiskHosts
from support import REPOSITORY, require_tool, wait_for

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
    """Hosts with the directories and scripts that the packages install."""
    for program in (str(BIN / "postgres"), "redis-server", "mariadbd"):
        require_tool(program)
    site = DiskHosts()
    shutil.copytree(REPOSITORY / "deploy/roles", site.dir / "lib/muster/roles")
    for host in site.nodes:
        for name, user in {"postgresql": "postgres", "redis": "redis", "mariadb": "mysql"}.items():
            (host.disks / "lib" / name).mkdir(parents=True)
            shutil.chown(host.disks / "lib" / name, user, user)
        host.further_mounts = [
            f"mount --bind {host.disks}/lib /var/lib",
            f"mount -t overlay -o lowerdir={site.dir}/lib:/usr/lib none /usr/lib",
        ]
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


def test_a_mariadb_task_replicates(site):
    task = 'task = [{ mariadb.options = ["--innodb-buffer-pool-size=16M"] }]'
    site.apply(f'[[service]]\nname = "shop"\ncount = 2\n{task}')
    assert [each["in_sync"] for each in site.replication("shop")["instances"]] == [True, True]
    site.run("service", "remove", "shop", "--yes")


def test_the_same_file_uses_further_hosts_and_survives_the_loss_of_the_first(site):
    for name in ("n2", "n3"):
        site.run("node", "label", name, "data=yes")
    site.apply(APPLICATION)
    wait_for(lambda: [each["in_sync"] for each in site.replication()["instances"]] == [True] * 3, "the standbys", 90)
    wait_for(lambda: site.replication()["can_fail_over"], "the readiness for a failover")
    assert site.replication()["confirmed_by"] == 1
    primary = site.node(site.replication()["primary"])
    sql(site, "DATABASE_URL", "INSERT INTO orders VALUES (2)")

    primary.kill()
    assert wait_for(lambda: sql(site, "DATABASE_URL", "SELECT count(*) FROM orders"), "the new primary") == "2"
