"""Tests docs/runbooks/other-region.md with its commands and its file, and a round trip of 60 ms between the regions.

The short form ends when the old region has stopped. The hosts have no systemd, so the test does the work of `--now`.
"""

import contextlib
import re
import shutil
import textwrap
import time
from pathlib import Path

from cluster import environment
from sites import PSQL, PYTHON, Client, Sites
from support import LONG, REPOSITORY, TIMEOUT, binary, require_tool, wait_for

PAGE = (REPOSITORY / "docs/runbooks/other-region.md").read_text()


def blocks(language):
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", PAGE, re.DOTALL)]


[SERVICES] = blocks("toml")
SET_UP, APPLY, RESTORE, FOLLOW, FINISH, SHOW, PROMOTE, TOKEN, REJOIN, SWITCH_BACK, CHECK = blocks("sh")
# Milliseconds in each direction between a region and the centre.
DELAYS = {"east": 15.0, "west": 15.0}
SUPERSEDED = "was replaced by a disaster recovery"


class Runbook:
    def __init__(self, sites):
        self.sites = sites
        self.east, self.west = sites.nodes[:3], sites.nodes[3:]
        for host in sites.nodes:
            host.zone = "east" if host in self.east else "west"

    def shell(self, host, commands, answer=""):
        """Runs commands of the runbook, and returns their output. `answer` is typed at the prompt of `muster`."""
        functions = (
            f'musterctl() {{ "{binary("musterctl")}" --yes --endpoint unix:{host.socket} "$@"; }}\n'
            f'muster() {{ "{binary("muster")}" "$@" --config {host.config}; }}\n'
        )
        restarts = " --now" in commands
        if restarts:
            host.kill_agent()
        script = f"{functions}cd {self.sites.dir}\nexec 2>&1\n{commands.replace(' --now', '')}"
        output = host.run("bash", "-ec", script, input=f"{answer}\n").stdout
        print(textwrap.indent(commands, f"{host.name}# "), end="")
        if restarts:
            host.start()
        return output

    def prepare(self):
        directory, first = self.sites.dir, self.east[0]
        directory.chmod(0o755)
        (directory / "pg").mkdir()
        shutil.chown(directory / "pg", "postgres")
        text = SERVICES
        for old, new in (
            ("/var/lib/postgresql/orders", f"{directory}/pg/${{MUSTER_NODE}}"),
            ("scram-sha-256", "trust"),
            ('"/usr/local/bin/invoicer"', '"sleep", "86400"'),
        ):
            assert old in text, f"the runbook no longer contains {old}"
            text = text.replace(old, new)
        (directory / "orders.toml").write_text(text)
        self.shell(first, SET_UP)
        self.shell(first, APPLY)
        self.sql(first, "CREATE TABLE ledger (key text)")

    def sql(self, host, statement, port=15432):
        target = f"host={host.ip} port={port} user=postgres connect_timeout=10"
        return host.run(PSQL, "-XAtq", target, "--command", statement).stdout.split()

    def keys(self, host, port=15432):
        return set(self.sql(host, "SELECT key FROM ledger", port))

    def service(self, host, name):
        return next(each for each in self.sites.ctl("status", node=host)["services"] if each["name"] == name)

    def instances(self, host):
        return {each["node"]: each for each in self.service(host, "orders-db")["replication"]["instances"]}

    def invoicer_region(self, host):
        running = (each for each in self.service(host, "invoicer")["instances"] if each["state"] == "running")
        return self.sites.site_of(next(running, {}).get("node"))

    @contextlib.contextmanager
    def client(self, host):
        log, program = self.sites.dir / f"{host.name}.rows", Path(__file__).with_name("site_client.py")
        with host.namespace.background([PYTHON, program, host.name], log, env=environment()):
            yield Client(log)

    def fail_over(self):
        """Returns the output of the promotion."""
        standby, other = self.west
        token = re.search(r"token:\s+(\S+)", self.shell(standby, RESTORE, self.sites.name))[1]
        self.shell(other, FOLLOW, token)
        self.shell(standby, FINISH)
        wait_for(lambda: self.instances(standby)[standby.name]["promotion_loss"], "the standby's response")
        assert re.search(r"n4 +read-only +detached", self.shell(standby, SHOW))
        return " ".join(self.shell(standby, PROMOTE).split())

    def go_back(self):
        first, standby = self.east[0], self.west[0]
        token = max(self.shell(standby, TOKEN).split(), key=len)
        for host in self.east:
            self.shell(host, REJOIN, token)
        # A command of the harness has less time than the copies may need.
        wait_for(lambda: all(each["in_sync"] for each in self.instances(standby).values()), "the copies", 5 * TIMEOUT)
        self.shell(standby, SWITCH_BACK)
        wait_for(lambda: self.instances(first)[standby.name]["read_only"], "the read-only standby")
        *commands, check = CHECK.splitlines(keepends=True)
        self.shell(first, "".join(commands))
        # A finding lasts until the next inspection.
        wait_for(lambda: self.shell(first, check), "the check to pass", interval=1)


def keys_of(commits):
    return {commit.key for commit in commits}


def test_the_west_takes_over_and_the_east_returns():
    require_tool(PSQL)
    with Sites(5, profile="sites", zones=["one"] * 5) as sites, contextlib.ExitStack() as clients:
        runbook = Runbook(sites)
        first, standby = runbook.east[0], runbook.west[0]
        runbook.prepare()
        sites.delay(DELAYS)
        eastern = clients.enter_context(runbook.client(first))
        replicated = keys_of(eastern.wait_for_commits(0))
        wait_for(lambda: replicated <= runbook.keys(standby, 5432), "the rows on the standby")
        wait_for(lambda: runbook.instances(first)[standby.name]["lag_seconds"] is not None, "the standby's lag")

        with sites.cut_off("east"):
            cut = time.time()
            promotion = runbook.fail_over()
            western = clients.enter_context(runbook.client(standby))
            outage = western.wait_for_commits(0)[0].acknowledged - cut
            assert "an unknown period of writes is lost" in promotion and "last transaction committed at" in promotion
            assert runbook.invoicer_region(standby) == "west"
            diverged = keys_of(eastern.wait_for_commits(time.time()))

        for host in runbook.east:
            wait_for(lambda host=host: not host.agent_pid() and SUPERSEDED in host.log.read_text(), "the east to stop")
        primaries = "SELECT 1 WHERE NOT pg_is_in_recovery()"

        def has_primary(host):
            return host.run(PSQL, "-XAtq", f"host={host.ip} user=postgres", "-c", primaries, check=False).stdout

        wait_for(lambda: not any(map(has_primary, runbook.east)), "the old primary to stop")
        kept = runbook.keys(standby)
        assert replicated <= kept and not diverged & kept
        lost = [commit for commit in eastern.commits() if commit.key not in kept]
        early = sum(commit.acknowledged < cut for commit in lost)
        print(f"The west committed {outage:.1f} s after the cut. {promotion}")
        print(f"Rows lost: {early} from before the cut, and {len(lost) - early} that the east accepted after it.")
        if not LONG:
            return

        since = time.time()
        runbook.go_back()
        western.wait_for_commits(time.time())
        print(
            f"The return took {time.time() - since:.1f} s, and paused commits for {western.longest_gap(since):.1f} s."
        )
        assert keys_of(western.commits()) <= runbook.keys(first)
        instances = runbook.instances(first)
        assert {node: each["state"] for node, each in instances.items()} == {
            "n1": "primary",
            **dict.fromkeys(["n2", "n3", "n4"], "streaming"),
        }
        wait_for(lambda: runbook.invoicer_region(first) == "east", "the failback of the exclusive service")
        # The old data has the rows that the west lacks.
        for host in runbook.east:
            [old] = (sites.dir / "pg").glob(f"{host.name}.lost-*")
            segments = (path.read_bytes() for path in (old / "pg_wal").iterdir() if path.is_file())
            assert any(key.encode() in segment for segment in segments for key in diverged)
