"""Compares routes with Caddy, Traefik and HAProxy. It needs root, these programs, nginx and h2load.

All proxies run on n1, with the same certificates and backends. Hosts and clients are network namespaces without
a default route, and with the kernel's default settings. Run it with `just bench-ingress`.
"""

import argparse
import contextlib
import json
import os
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from backend import backend_service
from cluster import environment, run
from hosts import Hosts
from load import Load
from peer_proxies import BACKEND_IP, DNS, PEERS, Peer, Site, haproxy_like, traefik_endpoints
from routes import Authority, Connection, haproxies, require_haproxy, runners, secret
from support import arguments_of, process_tree, require_tool, wait_for

PARTS = ["rate", "hosts", "failures"]
HOST = "bench.example.test"
MUSTER_PORT = 443
# nginx listens on all of these.
BACKEND_PORTS = range(9000, 9500)
PORTS_PER_SERVICE = 16
# The options of h2load. All keep 32 requests in flight, which fits into each peer's default pool of idle connections.
LOADS = {
    "GET, HTTP/1.1": ["--h1", "-c32"],
    "GET, HTTP/2": ["-c4", "-m8"],
    "POST, HTTP/1.1": ["--h1", "-c32", "--data={body}"],
}
# Seconds after which a request has failed.
REQUEST_TIMEOUT = 10


@dataclass(frozen=True)
class Proxy:
    name: str
    port: int
    pids: Callable[[], list[int]]

    def cpu_seconds(self) -> float:
        stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids()]
        return sum(int(fields[11]) + int(fields[12]) for fields in stats) / os.sysconf("SC_CLK_TCK")


def memory_mib(pids: Sequence[int], field: str) -> float:
    status = "".join(Path(f"/proc/{pid}/status").read_text() for pid in pids)
    return sum(map(int, re.findall(rf"{field}:\s+(\d+) kB", status))) / 1024


def row(label: str, cells: Sequence[str]) -> None:
    print(f"| {label} | {' | '.join(cells)} |", flush=True)


def heading(peers: Sequence[Peer]) -> None:
    print()
    row("", ["Muster", *(peer.name for peer in peers)])
    print("|---" * (len(peers) + 2) + "|")


class Bench:
    def __init__(self, hosts: Hosts) -> None:
        self.hosts, self.entry = hosts, hosts.nodes[0]
        self.authority = Authority()
        self.tls = self.authority.context()
        self.muster = Proxy("Muster", MUSTER_PORT, self._muster_pids)

    def _muster_pids(self) -> list[int]:
        balancers = [pid for pid in self.entry.pids() if arguments_of(pid)[1:2] == ["balance"]]
        return balancers + runners(self.entry) + haproxies(self.entry)

    def certificate(self, name: str, host: str) -> Path:
        """Issues a certificate, as a file for the peers and as a secret of the same name."""
        path = self.hosts.dir / f"{name}.pem"
        path.write_text(self.authority.issue(host))
        self.hosts.run("secret", "set", "--create", name, input=path.read_text(), node=self.entry)
        return path

    def connection(self, port: int, host: str = HOST) -> Connection:
        return Connection(self.entry.ip, f"{host}:{port}", self.tls, REQUEST_TIMEOUT)

    def wait_until_serving(self, port: int, host: str) -> None:
        def serves() -> bool:
            with self.hosts.client.entered(), contextlib.closing(self.connection(port, host)) as connection:
                connection.request("GET", "/")
                response = connection.getresponse()
                return response.status == 200 and bool(response.read())

        wait_for(serves, f"{host} on port {port}", timeout=120, interval=0.05)

    @contextlib.contextmanager
    def peer(self, peer: Peer, sites: list[Site]) -> Iterator[tuple[Proxy, float]]:
        """Starts a peer. Yields it with the seconds until it served the last host."""
        directory = self.hosts.dir / peer.name
        directory.mkdir(exist_ok=True)
        command = peer.configure(directory, peer.port, sites)
        log, env = self.hosts.dir / f"{peer.name}.log", {**environment(), "HOME": str(directory)}
        started = time.monotonic()
        # Like a task, it gets its own session, and with that its own share of a busy CPU.
        with self.entry.namespace.background(command, log, env=env, start_new_session=True) as process:
            self.wait_until_serving(peer.port, sites[-1].hosts[-1])
            yield Proxy(peer.name, peer.port, lambda: process_tree(process.pid)), time.monotonic() - started

    @contextlib.contextmanager
    def all_proxies(self, site: Site, peers: Sequence[Peer] = PEERS) -> Iterator[list[Proxy]]:
        self.wait_until_serving(MUSTER_PORT, HOST)
        with contextlib.ExitStack() as stack:
            yield [self.muster, *(stack.enter_context(self.peer(peer, [site]))[0] for peer in peers)]

    @contextlib.contextmanager
    def nginx(self) -> Iterator[None]:
        """Runs the backend of the static sites."""
        directory = self.hosts.dir
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        temporary = "".join(f"{kind}_temp_path {directory}/nginx; " for kind in kinds)
        listen = "".join(f"listen {port} backlog=4096; " for port in BACKEND_PORTS)
        (directory / "nginx.conf").write_text(
            f"daemon off; master_process off; pid {directory}/nginx.pid; events {{ worker_connections 4096; }}\n"
            f"http {{ access_log off; keepalive_requests 1000000; {temporary} server {{ {listen} return 200 ok; }} }}"
        )
        command = [require_tool("nginx"), "-e", "stderr", "-c", str(directory / "nginx.conf")]
        with self.hosts.nodes[1].namespace.background(command, directory / "nginx.log", start_new_session=True):
            yield

    def apply_sites(self, sites: list[Site], with_routes: bool = True) -> None:
        """Replaces all services with placeholders that give the load balancer the ports of nginx."""
        text = ""
        for number, site in enumerate(sites):
            if number % PORTS_PER_SERVICE == 0:
                text += (
                    f'[[service]]\nname = "sites{number}"\nmode = "replicated"\ncount = 1\n'
                    'placement = { require = ["node == n2"] }\n'
                    'task = [{ name = "main", exec = { command = ["sleep", "86400"] } }]\n'
                )
            text += f'[[service.port]]\nname = "p{site.port}"\nport = {site.port}\n'
            if with_routes:
                text += f"host = {json.dumps(site.hosts)}\ncertificate = {secret(site.pem.stem)}\n"
        self.hosts.apply(text, "--prune")

    def measure_rate(self, proxy: Proxy, options: list[str], seconds: int) -> tuple[float, float]:
        """Returns the requests per second, and the proxy's CPU time per request in microseconds."""
        target = [f"--connect-to={self.entry.ip}:{proxy.port}", f"https://{HOST}:{proxy.port}/"]
        before = proxy.cpu_seconds()
        output = self.hosts.client.run(require_tool("h2load"), *options, f"-D{seconds}", *target).stdout
        used = proxy.cpu_seconds() - before
        found = re.search(r"(\d+) succeeded, 0 failed, 0 errored.* 0 3xx, 0 4xx, 0 5xx", output, re.DOTALL)
        protocol = "http/1.1" if "--h1" in options else "h2"
        if not found or f"Application protocol: {protocol}" not in output:
            sys.exit(f"{proxy.name} failed:\n{output}")
        return int(found[1]) / seconds, used * 1e6 / int(found[1])

    def rate(self, rounds: int, seconds: int) -> None:
        site = Site([HOST], BACKEND_PORTS[0], self.certificate("bench", HOST))
        self.apply_sites([site])
        self.wait_until_serving(MUSTER_PORT, HOST)
        wait_for(lambda: len(haproxies(self.entry)) == 1, "one HAProxy")
        [pid] = haproxies(self.entry)
        peers = [*PEERS, haproxy_like(Path(f"/proc/{pid}/cwd").readlink())]
        body = self.hosts.dir / "body"
        body.write_text("x" * 100)
        heading(peers)
        with self.all_proxies(site, peers) as proxies:
            # The direct path needs a first response, and the agent's next confirmation.
            self.measure_rate(self.muster, LOADS["GET, HTTP/1.1"], 2)
            for load, template in LOADS.items():
                options = [option.format(body=body) for option in template]
                samples: dict[Proxy, list[tuple[float, float]]] = {proxy: [] for proxy in proxies}
                for number in range(rounds):
                    first = number % len(proxies)
                    for proxy in proxies[first:] + proxies[:first]:
                        samples[proxy].append(self.measure_rate(proxy, options, seconds))
                rates, costs = ([statistics.median(one[at] for one in samples[it]) for it in proxies] for at in (0, 1))
                row(f"{load}: requests/s", [f"{rate:,.0f}" for rate in rates])
                row(f"{load}: Muster's rate divided by this", ["", *(f"{rates[0] / rate:.2f}" for rate in rates[1:])])
                row(f"{load}: CPU per request, µs", [f"{cost:,.0f}" for cost in costs])

    def during(self, label: str, proxies: list[Proxy], event: Callable[[], object]) -> None:
        """Loads all proxies at once with keep-alive clients that never repeat a request."""

        def load(port: int) -> Load:
            return Load(
                HOST,
                "/slow?seconds=0.05",
                namespace=self.hosts.client,
                clients=8,
                rate=100,
                keep_alive=True,
                connect=lambda _: self.connection(port),
            )

        with contextlib.ExitStack() as stack:
            loads = [stack.enter_context(load(proxy.port)) for proxy in proxies]
            for each in loads:
                each.wait_for_successes(100)
            event()
            for each in loads:
                each.wait_for_successes(100)
        row(f"{label}: failed requests", [f"{len(each.failures)} of {len(each.results):,}" for each in loads])
        slowest = [max(result.ended - result.started for result in each.results) for each in loads]
        row(f"{label}: slowest request, s", [f"{seconds:.1f}" for seconds in slowest])
        for proxy, each in zip(proxies, loads, strict=True):
            for reason in {failure.reason for failure in each.failures}:
                print(f"{label}, {proxy.name}: {reason}", file=sys.stderr)

    def failures(self) -> None:
        site = Site([HOST], None, self.certificate("bench", HOST))

        def service(version: str) -> str:
            extra = 'placement = { require = ["node != n1"] }\nupdate = { min_healthy = "1s" }'
            route = f'drain = "3s"\nhost = "{HOST}"\ncertificate = {secret("bench")}'
            return backend_service(count=2, version=version, extra=extra, port_extra=route)

        def crash() -> None:
            victim = self.hosts.running_on("web")[0]
            victim.kill()
            wait_for(lambda: len(set(self.hosts.running_on("web")) - {victim}) == 2, "the replacement", interval=1)

        self.hosts.apply(service("1") + traefik_endpoints(self.hosts.dir / "Traefik"), "--prune")
        with self.all_proxies(site) as proxies:
            self.during("Rolling update", proxies, lambda: self.hosts.apply(service("2")))
            self.during("Host crash", proxies, crash)

    def many_hosts(self, label: str, sites: list[Site]) -> None:
        """Measures the time until the last host is served, and then the memory."""
        self.apply_sites(sites, with_routes=False)
        wait_for(lambda: not haproxies(self.entry), "the ingress to stop")
        started = time.monotonic()
        with ThreadPoolExecutor() as pool:
            applying = pool.submit(self.apply_sites, sites)
            self.wait_until_serving(MUSTER_PORT, sites[-1].hosts[-1])
            seconds = [time.monotonic() - started]
            applying.result()
        wait_for(lambda: len(haproxies(self.entry)) == 1, "earlier HAProxy processes to exit")

        def sizes(proxy: Proxy) -> str:
            for site in sites:
                self.wait_until_serving(proxy.port, site.hosts[0])
            return f"{memory_mib(proxy.pids(), 'VmRSS'):.0f} ({memory_mib(proxy.pids(), 'RssAnon'):.0f})"

        memory = [sizes(self.muster)]
        for peer in PEERS:
            with self.peer(peer, sites) as (proxy, took):
                seconds.append(took)
                memory.append(sizes(proxy))
        row(f"{label}: time until served, s", [f"{value:.1f}" for value in seconds])
        row(f"{label}: RSS (anonymous), MiB", memory)
        self.apply_sites(sites, with_routes=False)

    def hosts_at_scale(self) -> None:
        def site(port: int) -> Site:
            host = f"site{port}.example.test"
            return Site([host], port, self.certificate(f"site{port}", host))

        with ThreadPoolExecutor(4) as pool:
            sites = list(pool.map(site, BACKEND_PORTS))
        self.many_hosts("500 hosts", sites)
        wildcard = self.certificate("wildcard", "*.example.test")
        names = {port: [f"h{port}-{n}.example.test" for n in range(1000)] for port in BACKEND_PORTS[:5]}
        self.many_hosts("5,000 hosts", [Site(hosts, port, wildcard) for port, hosts in names.items()])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=PARTS, action="append")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=int, default=2, help="the duration of one measurement of the rate")
    options = parser.parse_args()
    for program in ("caddy", "traefik"):
        print(program, run(require_tool(program), "version").stdout.splitlines()[0])
    print(run(require_haproxy(), "-v").stdout.splitlines()[0])
    with Hosts(nodes=4, config=lambda node: f'[dns]\nlisten = ["{DNS}"]' if node.name == "n1" else "") as hosts:
        assert hosts.nodes[1].ip == BACKEND_IP
        hosts.run("cluster", "set", "ingress.require=node == n1")
        bench, parts = Bench(hosts), options.only or PARTS
        with bench.nginx():
            if "rate" in parts:
                bench.rate(options.rounds, options.seconds)
            if set(parts) != {"rate"}:
                heading(PEERS)
            if "hosts" in parts:
                bench.hosts_at_scale()
        if "failures" in parts:
            bench.failures()


if __name__ == "__main__":
    main()
