"""A database and a web server with a route, for a cluster that is installed from packages."""

import contextlib
import functools
from collections.abc import Iterator, Sequence

from installation import PASSWORD, SQL_PORT, Installation, Requests, Session, get, sql
from machines import Guest, wait_for

PSQL = "runuser -u postgres -- /usr/lib/postgresql/15/bin/psql -XAtq -v ON_ERROR_STOP=1"
WEB_PORT = 8000
HOST = "shop.example.com"
GREETING = "a secret greeting"
SECRETS = {"replication": "password-of-the-standbys", "password": PASSWORD, "greeting": GREETING}

DATABASE = f"""
[[service]]
name = "db"
mode = "promotable"
count = 3
confirmed_by = 1
[[service.port]]
name = "sql"
port = 5432
publish = {SQL_PORT}
[[service.task]]
name = "server"
[service.task.postgres]
version = 15
data = "/var/lib/postgresql/shop"
password = {{ secret = "replication" }}
hba = ["host postgres shop samenet scram-sha-256"]
parameters = {{ shared_buffers = "32MB", jit = "off" }}
"""
SCHEMA = f"""
CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}';
CREATE TABLE writes (number bigint);
CREATE TABLE runs (run text);
GRANT ALL ON writes, runs TO shop;
"""
WEB = f"""
[[service]]
name = "web"
mode = "replicated"
count = 2
[[service.port]]
name = "http"
port = 8080
publish = {WEB_PORT}
host = "{HOST}"
certificate = "none"
[[service.task]]
name = "server"
[service.task.exec]
command = ["sh", "-c", 'cd $(mktemp -d); printf %s "$GREETING" > index.html; exec busybox httpd -f -p 8080']
env = {{ GREETING = {{ secret = "greeting" }} }}
"""


def deploy_shop(cluster: Installation, database: str = DATABASE, on_primary: str = ":") -> None:
    """Creates the secrets, the services and the tables, and waits until every guest serves them.

    The script `on_primary` runs before the database has to be healthy.
    """
    for name, value in SECRETS.items():
        cluster.run("secret", "create", name, input=value)
    cluster.apply(database + WEB, "--detach")
    primary_of(cluster).run(on_primary)
    cluster.apply(database + WEB)
    primary_of(cluster).run(PSQL, SCHEMA)
    for guest in cluster.guests:
        wait_for(functools.partial(sql, guest, "SELECT 1"), f"the database's port on {guest}")
        wait_for(functools.partial(read_page, guest), f"the route on {guest}")


def primary_of(cluster: Installation) -> Guest:
    """Returns the host of the database's primary."""

    def is_primary(guest: Guest) -> bool:
        # The query fails on a guest without an instance.
        _, answer, _ = guest.execute(PSQL, "SELECT pg_is_in_recovery()")
        return answer.strip() == "f"

    [primary] = wait_for(lambda: list(filter(is_primary, cluster.guests)), "a primary")
    return primary


def read_page(guest: Guest, _: int = 0) -> bool:
    """Requests the page through the published port and through the route."""
    assert get(guest, WEB_PORT) == get(guest, 80, HOST) == GREETING
    return True


@contextlib.contextmanager
def inserting(guests: Sequence[Guest]) -> Iterator[Requests]:
    """Inserts numbers through each guest."""
    with contextlib.ExitStack() as stack:
        sessions = {guest: stack.enter_context(contextlib.closing(Session(guest))) for guest in guests}
        insert = "INSERT INTO writes VALUES ({})"
        yield stack.enter_context(Requests(guests, lambda guest, n: sessions[guest].run(insert.format(n))))


def lost_rows(cluster: Installation, writes: Requests) -> set[int]:
    """Returns the acknowledged numbers that the database lacks."""
    acknowledged = set(writes.succeeded.copy())
    return acknowledged - set(map(int, sql(cluster.guests[0], "SELECT number FROM writes")))


def assert_no_row_is_lost(cluster: Installation, writes: Requests) -> None:
    """Asserts that the database has every acknowledged number."""
    lost = lost_rows(cluster, writes)
    assert not lost, f"the database lacks {sorted(lost)}"
