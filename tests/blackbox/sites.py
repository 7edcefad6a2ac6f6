"""Sites with delayed links between them, and the cluster and services of docs/how-to/sites.md."""

import contextlib
import itertools
import re
import shutil
import statistics
import textwrap
import time
import tomllib
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from campaign.holders import Holder
from campaign.story import Story
from cluster import environment, run
from hosts import Host, Hosts, Namespace
from support import LONG, REPOSITORY, TIMEOUT, binary, missing, require_tool, wait_for

_PAGE = (REPOSITORY / "docs/how-to/sites.md").read_text()


def _blocks(language: str) -> list[str]:
    return [textwrap.dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", _PAGE, re.DOTALL)]


AGENT, WITNESS, SERVICES, TWO_SITES = _blocks("toml")
SET_UP, APPLY, BEFORE_DRILL, CUT, AFTER_CUT, END_DRILL = _blocks("sh")
SURVIVES = _blocks("console")[0].splitlines()[-1].removeprefix("survives").strip()

# Milliseconds in each direction between a site and the centre. The round trips are 30 (a-b), 58 (a-c) and 80 ms (b-c).
DELAYS = {"a": 2.0, "b": 13.0, "c": 27.0}
PSQL = "/usr/lib/postgresql/15/bin/psql"
# Debian's interpreter has psycopg2.
PYTHON = "/usr/bin/python3"
# A client must have so many commits before a fault and after it.
COMMITS = 10


@contextlib.contextmanager
def delayed_bridge(switch: Namespace, name: str, delay_ms: float, directory: Path) -> Iterator[str]:
    """Creates a bridge whose link to `sw0`, `out-NAME`, delays each direction, and yields its name.

    It uses VDE, because not every kernel has netem.
    """
    bridge, inner, outer = (f"{prefix}-{name}" for prefix in ("slow", "in", "out"))
    hub = directory / f"vde-{uuid.uuid4().hex[:8]}"

    def wait_for_tap(tap: str) -> None:
        def is_open() -> bool:
            return "LOWER_UP" in switch.run("ip", "link", "show", tap).stdout and (hub / "ctl").exists()

        wait_for(is_open, f"VDE to open {tap}")

    with contextlib.ExitStack() as stack:
        switch.ip(f"link add {bridge} type bridge forward_delay 0 mcast_snooping 0", f"link set {bridge} up")
        stack.callback(switch.ip, f"link delete {bridge}")
        for tap, master in ((inner, bridge), (outer, "sw0")):
            switch.ip(f"tuntap add {tap} mode tap", f"link set {tap} master {master} up")
            stack.callback(switch.ip, f"link delete {tap}")
        # Both programs exit at the end of their standard input.
        for tap, program in (
            (inner, f"{require_tool('vde_switch')} --hub --tap {inner} --sock {hub}"),
            (outer, f"{require_tool('wirefilter')} -v {hub}:tap://{outer} -d {delay_ms:g}"),
        ):
            stack.enter_context(switch.background(["sh", "-c", f"sleep infinity | {program}"], directory / "vde.log"))
            wait_for_tap(tap)
        yield bridge


class Sites(Hosts):
    """Hosts whose zones are sites. The links have no delay until `delay` is called."""

    def _create_network(self) -> None:
        super()._create_network()
        # With static neighbours, an unreachable host is silent, as it is behind a router.
        for host in self.nodes:
            others = (other for other in self.nodes if other is not host)
            host.namespace.ip(*(f"neigh add {o.ip} lladdr 02:00:00:00:00:{o.number:02x} dev eth0" for o in others))

    def hosts_in(self, site: str) -> list[Host]:
        """Returns the hosts of a site."""
        return [host for host in self.nodes if host.zone == site]

    def delay(self, delays: Mapping[str, float]) -> None:
        """Puts each site behind its own delayed link."""
        links = [delayed_bridge(self.switch, site, delay_ms, self.dir) for site, delay_ms in delays.items()]
        bridges = dict(zip(delays, map(self._cleanup.enter_context, links), strict=True))
        self.switch.ip(*(f"link set {host.name} master {bridges[host.zone]}" for host in self.nodes))

    @contextlib.contextmanager
    def cut_off(self, site: str) -> Iterator[None]:
        """Disconnects a site. Its hosts keep running, and still reach each other."""
        self.switch.ip(f"link set out-{site} nomaster")
        with self.avoiding(site):
            yield
        self.switch.ip(f"link set out-{site} master sw0")

    @contextlib.contextmanager
    def avoiding(self, site: str) -> Iterator[None]:
        """Runs `musterctl` on the hosts of the other sites."""
        for host in self.hosts_in(site):
            host.is_cut = True
        yield
        for host in self.hosts_in(site):
            host.is_cut = False

    def voter_in(self, site: str) -> str:
        """Returns the name of a site's only voter."""
        voters = {node["name"] for node in self.ctl("status")["nodes"] if node["role"] in ("voter", "witness")}
        names = [host.name for host in self.hosts_in(site) if host.name in voters]
        assert len(names) == 1, f"the voters are {sorted(voters)}"
        return names[0]

    def lead_from(self, site: str) -> None:
        """Makes the voter of a site the Raft leader."""
        name = wait_for(lambda: self.voter_in(site), f"one voter in site {site}")

        def leads() -> bool:
            self.run("raft", "transfer-leader", "--to", name)
            return self.leader().name == name

        wait_for(leads, f"{name} to lead")

    def site_of(self, node: str | None) -> str | None:
        """Returns the site of a node."""
        return self.node(node).zone if node else None


class Stamps:
    """The exclusive task, which records where and when it runs."""

    def __init__(self, sites: Sites) -> None:
        self._sites, self._story = sites, Story(echo=False, ignored=())
        self._holder = Holder("main", sites.dir, self._story)
        self.task = self._holder.task()

    def site(self) -> str | None:
        """Returns the site of the latest run, and fails if two runs have overlapped."""
        self._holder.read()
        self._story.raise_failure()
        return self._sites.site_of(self._holder.node)

    def outage(self, lost: str, since: float) -> float:
        """Waits for the task to run outside a site, and returns the seconds from `since` to its start."""
        wait_for(lambda: self.site() != lost, f"the exclusive service to leave site {lost}")
        return max(0.0, float(self._holder.path.read_text().splitlines()[-1].split()[0]) - since)


class Commit(NamedTuple):
    """An acknowledged row."""

    key: str
    sent: float
    acknowledged: float


class Client:
    """The output of one `site_client.py`."""

    def __init__(self, log: Path) -> None:
        self._log = log

    def commits(self) -> list[Commit]:
        """Returns the commits so far."""
        lines = [line.split() for line in self._log.read_text().split("\n")[:-1]]
        return [Commit(key, float(sent), float(acknowledged)) for key, sent, acknowledged in lines]

    def wait_for_commits(self, since: float) -> list[Commit]:
        """Waits for commits that were sent after a time, and returns them."""

        def later() -> list[Commit] | None:
            commits = [commit for commit in self.commits() if commit.sent > since]
            return commits if len(commits) >= COMMITS else None

        return wait_for(later, f"commits in {self._log.name}")

    def longest_gap(self, since: float) -> float:
        """Returns the longest time between two acknowledgements, of which the second came after `since`."""
        pairs = itertools.pairwise(commit.acknowledged for commit in self.commits())
        return max(later - earlier for earlier, later in pairs if later > since)


class Loss(NamedTuple):
    """The measurements of one lost site, in seconds."""

    # The median time of a commit before the loss, by the client's site.
    latencies: dict[str, float]
    # From the loss to the next start of the exclusive service; 0 if it ran elsewhere.
    exclusive: float
    # The longest time without a commit among the clients in the other sites.
    database: float


def _replace(text: str, old: str, new: str) -> str:
    assert old in text, f"the guide no longer contains {old}"
    return text.replace(old, new)


class Guide:
    """The cluster of the guide, on which its commands can be run."""

    def __init__(self, sites: Sites, has_witness: bool) -> None:
        self.sites = sites
        self.stamps = Stamps(sites)
        self._has_witness = has_witness
        self._password = ""

    def shell(self, host: Host, commands: str) -> str:
        """Runs commands of the guide on a host, and returns their output."""
        function = f'musterctl() {{ "{binary("musterctl")}" --endpoint unix:{host.socket} "$@"; }}'
        return host.run("bash", "-ec", f"{function}\ncd {self.sites.dir}\n{commands}").stdout

    def write_services(self, home: str) -> None:
        """Writes `orders.toml`, with the data of each host in its own directory, and a task that can be observed."""
        text = _replace(SERVICES, "/var/lib/postgresql/orders", f"{self.sites.dir}/pg/${{MUSTER_NODE}}")
        text = _replace(text[: text.rindex("[[service.task]]")], "zone == a", f"zone == {home}") + self.stamps.task
        if self._has_witness:
            text = _replace(text, "count = 3\nconfirmed_by = 1\n", TWO_SITES)
        (self.sites.dir / "orders.toml").write_text(text)

    def set_up(self) -> None:
        """Follows the guide from the number of voters to the checks, and creates the clients' table."""
        first, self._password = self.sites.nodes[0], uuid.uuid4().hex
        self.sites.dir.chmod(0o755)
        (self.sites.dir / "pg").mkdir()
        shutil.chown(self.sites.dir / "pg", "postgres")
        self.shell(first, _replace(SET_UP, "head -c 24 /dev/urandom | base64", f"printf {self._password}"))
        wait_for(lambda: SURVIVES in self.shell(first, "musterctl cluster show"), "one voter in each site")
        self.write_services("a")
        self.shell(first, APPLY)
        self.sql(first, "CREATE TABLE ledger (key text)")

    def sql(self, host: Host, statement: str, port: int = 15432) -> list[str]:
        """Runs a statement through the load balancer of a host."""
        target = f"host=127.0.0.1 port={port} user=postgres password={self._password}"
        return host.run(PSQL, "-XAtq", target, "--command", statement).stdout.split()

    def replication(self) -> Any:
        """Returns the status of the database."""
        services = self.sites.ctl("status")["services"]
        return next(service for service in services if service["name"] == "orders-db")["replication"]

    def wait_until_whole(self) -> None:
        """Waits until every host is back, every standby streams, and `check` passes."""

        def is_whole() -> bool:
            status = self.replication()
            assert {each["state"] for each in status["instances"]} == {"primary", "streaming"}, status
            assert status["can_fail_over"] and status["confirmed_by"] == status["declared_confirmed_by"], status
            return bool(self.sites.run("check"))

        # A rewind copies all WAL that the primary keeps, through the emulated link. That amount grows with each case.
        wait_for(is_whole, "the cluster to be whole", 5 * TIMEOUT, interval=0.5)

    def move_home(self, site: str) -> None:
        """Moves the primary and the exclusive service to a site."""
        self.write_services(site)
        self.shell(self.sites.nodes[0], APPLY.splitlines()[0])
        status = self.replication()
        if self.sites.site_of(status["primary"]) != site:
            target = next(each["node"] for each in status["instances"] if self.sites.site_of(each["node"]) == site)
            self.sites.run("service", "switchover", "orders-db", "--to", target)
        wait_for(lambda: self.stamps.site() == site, f"the exclusive service to fail back to site {site}")
        self.wait_until_whole()

    def vote_without_copies(self) -> None:
        """Gives the votes to hosts without a copy, so that the copies learn of a failover as workers."""
        copies = {each["node"] for each in self.replication()["instances"]}
        for host in self.sites.nodes:
            if host.name not in copies and len(self.sites.hosts_in(host.zone)) > 1:
                self.sites.ctl("node", "promote", host.name)

    def lose(self, site: str, cut: Callable[[str], contextlib.AbstractContextManager[None]]) -> Loss:
        """Cuts a site off while a client in each site writes, and asserts that no acknowledged row is lost."""
        hosts = {host.zone: host for host in self.sites.nodes if not (self._has_witness and host.zone == "c")}
        with contextlib.ExitStack() as stack:
            clients = {zone: self._start_client(stack, host) for zone, host in hosts.items()}
            latencies = {
                zone: statistics.median(commit.acknowledged - commit.sent for commit in client.wait_for_commits(0))
                for zone, client in clients.items()
            }
            survivors, since = [zone for zone in clients if zone != site], time.time()
            with cut(site):
                exclusive = self.stamps.outage(site, since)
                self._wait_until_lost(site)
                for zone in survivors:
                    clients[zone].wait_for_commits(time.time())
                database = max(clients[zone].longest_gap(since) for zone in survivors)
                acknowledged = {commit.key for client in clients.values() for commit in client.commits()}
                missing_rows = acknowledged - set(self.sql(hosts[survivors[0]], "SELECT key FROM ledger"))
                assert not missing_rows, f"acknowledged rows are missing: {sorted(missing_rows)}"
                assert self.stamps.site() != site
                assert self.sites.site_of(self.replication()["primary"]) != site
        return Loss(latencies, exclusive, database)

    def _start_client(self, stack: contextlib.ExitStack, host: Host) -> Client:
        prefix = f"{host.name}-{uuid.uuid4().hex[:8]}"
        log, program = self.sites.dir / f"{prefix}.rows", Path(__file__).with_name("site_client.py")
        variables = environment() | {"PGPASSWORD": self._password}
        stack.enter_context(host.namespace.background([PYTHON, program, prefix], log, env=variables))
        return Client(log)

    def _wait_until_lost(self, site: str) -> None:
        def is_lost() -> bool:
            nodes = self.sites.ctl("status")["nodes"]
            return all(node["state"] == "lost" for node in nodes if self.sites.site_of(node["name"]) == site)

        wait_for(is_lost, f"site {site} to be lost", interval=0.5)


@contextlib.contextmanager
def followed_guide(has_witness: bool) -> Iterator[Guide]:
    """Sets up the five hosts and the services of the guide, with delayed links."""
    require_tool(PSQL)
    if run(PYTHON, "-c", "import psycopg2", check=False).returncode != 0:
        missing("python3-psycopg2 is not installed")
    role = WITNESS.removeprefix("[node]\n") if has_witness else ""
    profile = tomllib.loads(AGENT)["timing"]["profile"]
    with Sites(5, profile=profile, zones="aabbc", node_settings=lambda node: role if node.zone == "c" else "") as sites:
        guide = Guide(sites, has_witness)
        # The short form saves the time that the first copies take over delayed links.
        if LONG:
            sites.delay(DELAYS)
        guide.set_up()
        if not LONG:
            sites.delay(DELAYS)
        yield guide


class Case(NamedTuple):
    """The site that is lost, the site of the primary and the exclusive service, and the site of the Raft leader."""

    lost: str
    home: str
    leader: str


def cases(has_witness: bool) -> Sequence[Case]:
    """Returns the loss of each site with each leader: first with the services in it, then with a standby or witness."""
    homes = "ab" if has_witness else "abc"
    at_home = [Case(home, home, leader) for home in homes for leader in homes]
    return at_home + [Case(lost, "a", leader) for lost in "bc" for leader in sorted({"a", lost} & set(homes))]


def play(guide: Guide, case: Case) -> Loss:
    """Arranges a case, loses the site, and waits for its return."""
    guide.move_home(case.home)
    guide.sites.lead_from(case.leader)
    loss = guide.lose(case.lost, guide.sites.cut_off)
    guide.wait_until_whole()
    return loss
