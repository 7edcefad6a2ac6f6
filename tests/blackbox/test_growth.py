"""A site starts on one host from a short file, grows to three under load, and loses the first."""

import contextlib
import http.client
import itertools
import json
import shutil
import threading
from pathlib import Path

import pytest

from postgres_disks import BIN
from routes import fetch, require_haproxy
from short_hosts import ShortHosts
from support import require_tool, wait_for

# It has pgvector.
PROGRAMS = Path("/var/tmp/muster-postgresql-15/bin")
HOST = "site.test"
SERVER = f"""import http.server, os, subprocess
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        number = int(self.path[1:])
        insert = f"INSERT INTO items VALUES ({{number}}, '[{{number}}, 1]')"
        done = subprocess.run(["{BIN}/psql", "-Xqw", os.environ["DATABASE_URL"], "-c", insert], capture_output=True)
        self.send_response(500 if done.returncode or done.stderr else 200)
        self.send_header("Content-Length", "0")
        self.end_headers()
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""
MIGRATION = f'{BIN}/psql -Xw "$DATABASE_URL" -c "CREATE TABLE IF NOT EXISTS items (id int, embedding vector(2))"'
FILE = f"""
[[service]]
name = "db"
task = [{{ postgres = {{ tls = true, databases.site.extensions = ["vector"] }} }}]

[[service]]
name = "cache"
task = [{{ redis = {{}} }}]

[[service]]
name = "web"
mode = "replicated"
count = 2
port = [{{ name = "http", port = "auto", host = "{HOST}", certificate = "none" }}]
[[service.task]]
release = {json.dumps(["/bin/sh", "-c", MIGRATION])}
exec.command = {json.dumps(["/usr/bin/python3", "-c", SERVER])}
exec.env = {{ DATABASE_URL = {{ url = "db/site" }}, REDIS_URL = {{ url = "cache" }} }}
"""


class Visitor(threading.Thread):
    """Stores one number after the other, through the ingress of `entry`."""

    def __init__(self, site):
        super().__init__()
        self.site, self.entry = site, site.nodes[0]
        self.acknowledged, self.failed = [], []
        self.stop = threading.Event()

    def run(self):
        for number in itertools.count():
            if self.stop.wait(0.05):
                return
            status = None
            with contextlib.suppress(OSError, http.client.HTTPException):
                status = fetch(self.site, self.entry.ip, HOST, f"/{number}", method="POST").status
            (self.acknowledged if status == 200 else self.failed).append(number)

    def wait_writes(self):
        count = len(self.acknowledged)
        wait_for(lambda: len(self.acknowledged) > count + 5, "further acknowledged writes")


@pytest.fixture
def site():
    require_haproxy()
    require_tool(str(PROGRAMS / "postgres"))
    site = ShortHosts(members=1, programs=PROGRAMS)
    # The last host lacks the package of the extension, until the test installs it.
    extensions = site.dir / "extensions"
    shutil.copytree(PROGRAMS.parent / "share/extension", extensions, ignore=shutil.ignore_patterns("vector*"))
    site.nodes[2].further_mounts.append(f"mount --bind {extensions} {PROGRAMS.parent}/share/extension")
    with site:
        yield site


def sql(site, statement: str, options: str = "") -> list[str]:
    script = f'{BIN}/psql -XAtqw "$DATABASE_URL{options}" -c "{statement}"'
    return site.run("service", "exec", "web", "--", "sh", "-c", script).stdout.split()


def lacks_extension(site, host) -> bool:
    report = " ".join(site.run("check", check=False).stdout.split())
    assert f"on {host.name} has failed: the extension vector is not installed" in report, report
    return True


def is_redundant(site, name: str) -> bool:
    replication = site.replication(name)
    assert [each["in_sync"] for each in replication["instances"]] == [True] * 3, replication
    return replication["confirmed_by"] == 1 and replication["can_fail_over"]


def test_a_loaded_site_grows_from_one_host_to_three_and_survives_the_first(site):
    first = site.nodes[0]
    site.apply(FILE)
    assert len(site.findings("cannot_fail_over")) == 2
    assert site.findings("unmonitored")
    first.get("/metrics")
    wait_for(lambda: not site.findings("unmonitored"), "the scrape to end the advice")
    ca = shutil.copy(first.disks / "lib/postgresql/db.muster/ca.crt", site.dir)

    visitor = Visitor(site)
    visitor.start()
    try:
        visitor.wait_writes()
        second, third = site.join_next(), site.join_next()
        wait_for(lambda: lacks_extension(site, third), "the missing extension to be reported", 60)
        for file in (PROGRAMS.parent / "share/extension").glob("vector*"):
            shutil.copy(file, site.dir / "extensions")
        wait_for(lambda: is_redundant(site, "db") and is_redundant(site, "cache"), "two standbys each", 120)
        assert {each["result"] for each in site.apply(FILE)["services"]} == {"unchanged"}
        assert sql(site, "SELECT count(*) FROM pg_stat_ssl WHERE ssl AND pid = pg_backend_pid()") == ["1"]
        assert not visitor.failed

        visitor.entry = second
        visitor.wait_writes()
        first.kill()
        wait_for(lambda: site.replication()["primary"] not in (None, first.name), "a new primary")
        visitor.wait_writes()
    finally:
        visitor.stop.set()
        visitor.join()

    # The CA of the first host also verifies the certificate that another one has issued.
    verified = f"&sslmode=verify-full&sslrootcert={ca}"
    stored = sql(site, "SELECT id FROM items ORDER BY embedding <-> '[0, 1]'", verified)
    assert set(visitor.acknowledged) <= set(map(int, stored))
    with pytest.raises(AssertionError, match="no encryption"):
        sql(site, "SELECT 1", "&sslmode=disable")
    assert wait_for(lambda: site.replication("cache")["primary"], "a new primary of Redis") != first.name
