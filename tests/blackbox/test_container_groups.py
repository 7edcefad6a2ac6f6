"""The networks and PID namespaces of containers, with Podman and Docker, and the capabilities of the guard's unit."""

import contextlib
import json
import os
import re
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import Node, run
from engines import IMAGE, engines, private_mounts, require_nested_pid_namespaces
from hosts import Hosts
from support import REPOSITORY, arguments_of, binary, is_running, require_tool, send_signal, wait_for

BOTH = pytest.mark.parametrize("engine", ["podman", "docker"])
ONE_SHORT = pytest.mark.parametrize("engine", ["podman", pytest.param("docker", marks=pytest.mark.long)])
NESTING = pytest.mark.usefixtures("nesting")
# The host's programs, for s6 and tini.
HOST_PROGRAMS = "volumes = " + json.dumps([f"{d}:{d}:ro" for d in ("/usr", "/lib", "/lib64") if Path(d).is_dir()])
ENGINE_PROGRAMS = ("podman", "conmon", "dockerd", "containerd")

LOOK_UP = """
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **names) {
    for (int at = 1; at < count; at++) {
        struct addrinfo *found;
        int error = getaddrinfo(names[at], 0, 0, &found);
        printf("%s ", error ? "none" : inet_ntoa(((struct sockaddr_in *)found->ai_addr)->sin_addr));
    }
}
"""


@pytest.fixture
def nesting() -> None:
    require_nested_pid_namespaces()


class Site:
    """One host with both engines."""

    def __init__(self, hosts: Hosts, clients: dict[str, list[str]], directory: Path) -> None:
        self.hosts, self.host, self.clients, self.directory = hosts, hosts.nodes[0], clients, directory

    def cli(self, engine, *arguments, check=True):
        return self.host.run(*self.clients[engine], *arguments, check=check)

    def inside(self, engine, container, script):
        return self.cli(engine, "exec", f"muster-{container}", "sh", "-c", script).stdout.strip()

    def pid(self, engine, container):
        return int(self.cli(engine, "inspect", "--format", "{{.State.Pid}}", f"muster-{container}").stdout)

    def page(self, port):
        with self.hosts.client.connect(self.host.ip, port) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return connection.makefile().read().split("\n\n")[-1].strip()

    def leftovers(self, engine):
        label = ("--quiet", "--filter", "label=muster.group")
        return self.cli(engine, "network", "ls", *label).stdout + self.cli(engine, "ps", "--all", *label).stdout

    def probes(self):
        """Returns the outcomes of the engines' probes by engine, and those of the probe `start` by service."""
        probes = self.hosts.ctl("node", "show", self.host.name)["probes"] or []
        own = [it for it in probes if it["kind"] in ("start", *self.clients)]
        return {it["service"] or it["kind"]: it["cause"] or it["result"] for it in own}

    def problems(self, kind):
        health = self.hosts.ctl("check", check=False)["health"]
        return sorted((it["severity"], it["message"]) for it in health if it["kind"] == kind)

    def probe_containers(self, engine):
        return self.cli(engine, "ps", "--all", "--quiet", "--filter=label=muster.probe").stdout

    @contextlib.contextmanager
    def firewall(self, hook, *rules):
        table = f"table inet test {{ chain test {{ type filter hook {hook} priority 0; {'; '.join(rules)}; }}; }}"
        self.host.run(require_tool("nft"), table)
        try:
            yield
        finally:
            self.host.run("nft", "delete table inet test")

    @contextlib.contextmanager
    def applied(self, text, *arguments):
        try:
            self.hosts.apply(text, *arguments)
            yield
        finally:
            for service in self.hosts.ctl("status")["services"]:
                self.hosts.ctl("service", "remove", service["name"])


def capabilities_of_the_guard() -> str:
    """Returns the bounding set of the shipped unit, as changes for `setpriv`."""
    unit = (REPOSITORY / "deploy/systemd/muster-guard.service").read_text()
    lines = re.findall("^CapabilityBoundingSet=(.*)", unit, re.M)
    kept = {name.removeprefix("CAP_").lower() for name in " ".join(lines).split()}
    return ",".join(f"-{name}" for name in run("setpriv", "--list-caps").stdout.split() if name not in kept)


@pytest.fixture(scope="module")
def site(tmp_path_factory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("engines")
    with private_mounts(), Hosts(nodes=1, config='[dns]\nlisten = "127.0.0.1:8600"\n') as hosts:
        host = hosts.nodes[0]
        (directory / "resolv.conf").write_text(f"nameserver {host.ip}\n")
        run("mount", "--bind", directory / "resolv.conf", "/etc/resolv.conf")
        Node.kill(host)
        guard = ["setpriv", f"--bounding-set={capabilities_of_the_guard()}", binary("muster"), "guard", "--foreground"]
        guard += ["--run-dir", str(host.socket.parent), "--data-dir", str(host.data_dir)]
        with engines(host.namespace, directory) as clients, host.namespace.background(guard, hosts.dir / "guard.log"):
            wait_for(lambda: is_running(int(host.socket.with_name("guard.pid").read_text() or 0)), "the guard")
            host.start()
            yield Site(hosts, clients, directory)


def service(name, *tasks, keys=""):
    return f'[[service]]\nname = "{name}"\nstop_timeout = "30s"\n{keys}\n' + "".join(tasks)


def task(engine, name, command, keys="", task_keys="", image=IMAGE):
    words = ["sh", "-c", command] if isinstance(command, str) else command
    return (
        f'[[service.task]]\nname = "{name}"\n{task_keys}\n[service.task.container]\nimage = "{image}"\npull = "never"\n'
        f'engine = "{engine}"\ncommand = {json.dumps(words)}\n{keys}\n'
    )


def server(text, port=80):
    return f"echo {text} > /tmp/index.html; exec httpd -f -p {port} -h /tmp"


@BOTH
def test_a_container_resolves_services_and_other_names_with_glibc_and_musl(site, engine, tmp_path):
    for compiler, *options in (["cc"], ["musl-gcc", "-static"]):
        run(require_tool(compiler), *options, "-x", "c", "-o", tmp_path / compiler, "-", input=LOOK_UP)
    upstream = [require_tool("dnsmasq"), "-k", "-C", "/dev/null", "--no-resolv", "--no-hosts", "--pid-file=", "-z"]
    upstream += ["-a", site.host.ip, "--host-record=outside.example,192.0.2.1", "--local=/#/"]
    volumes = HOST_PROGRAMS.replace("[", f'["{tmp_path}:/test:ro", ', 1)
    look_up = "/test/{} n1.node.muster outside.example absent.service.muster"
    # The first lookup precedes everything else that the container does.
    script = f"{look_up.format('musl-gcc')} > /tmp/first; exec sleep 1000"
    tasks = [task(engine, name, script, volumes) for name in ("owner", "guest")]
    tasks.append(task(engine, "apart", script, f'{volumes}\nnetworks = ["own"]'))
    with site.host.namespace.background(upstream, tmp_path / "dnsmasq.log"):
        wait_for(lambda: site.host.run("busybox", "nslookup", "-type=a", "outside.example"), "dnsmasq")
        with site.applied(service("names", *tasks)):
            for name in ("owner", "guest", "apart"):
                found = site.inside(engine, f"names-0-{name}", f"{look_up.format('cc')}; cat /tmp/first")
                assert found.split() == [site.host.ip, "192.0.2.1", "none"] * 2, name


@BOTH
def test_a_container_writes_to_process_1_but_cannot_inspect_it(site, engine):
    script = "echo one > /proc/1/fd/1; echo two > /proc/1/fd/2; echo fds: $(ls /proc/1/fd); "
    script += "ls /proc/1/root/ || cat /proc/1/environ || echo hidden; exec sleep 1000"
    with site.applied(service(f"cron-{engine}", task(engine, "main", script))):

        def has_all_lines():
            lines = site.hosts.run("service", "logs", f"cron-{engine}").stdout
            return all(f"{text}\n" in lines for text in ("one", "two", "fds: 0 1 2", "hidden"))

        wait_for(has_all_lines, "the lines")


@BOTH
@pytest.mark.smoke
def test_a_compose_project_keeps_its_ports_names_and_order(site, engine, tmp_path):
    def container(script, **keys):
        return {"image": IMAGE, "pull_policy": "never", "restart": "always", "command": ["sh", "-c", script]} | keys

    check = {"test": ["CMD", "wget", "-qO-", "http://shop_db"], "interval": "1s"}
    project = {
        "services": {
            "proxy": container(server("proxy"), ports=["8080:80"], healthcheck=check, networks=["front", "back"]),
            "setup": container("true", restart="no", networks=["front"]),
            "web": container(server("$$(hostname)"), ports=["8081:80"], depends_on=["setup"], hostname="www"),
            "db": container(server("db"), container_name="shop_db", networks={"back": {"ipv4_address": "172.20.0.2"}}),
        },
        "networks": {"front": {}, "back": {"internal": True, "ipam": {"config": [{"subnet": "172.20.0.0/24"}]}}},
    }
    project["services"]["web"]["networks"] = ["front"]
    (tmp_path / "compose.yaml").write_text(json.dumps({"name": "shop"} | project))
    text = run(binary("musterctl"), "service", "import", tmp_path / "compose.yaml").stdout
    assert "all settings were converted" in text
    with site.applied(text.replace('pull = "never"', f'pull = "never"\nengine = "{engine}"')):
        wait_for(lambda: (site.page(8080), site.page(8081)) == ("proxy", "www"), "both published ports")
        assert site.inside(engine, "shop-0-proxy", "wget -qO- web www 172.20.0.2").split() == ["www", "www", "db"]
        assert "db" not in site.inside(engine, "shop-0-web", "cat /etc/hosts").split()

        proxy, web = site.pid(engine, "shop-0-proxy"), site.pid(engine, "shop-0-web")
        macs = set(site.inside(engine, "shop-0-proxy", "cat /sys/class/net/eth*/address").split())
        os.kill(proxy, signal.SIGKILL)
        wait_for(lambda: site.pid(engine, "shop-0-proxy") not in (0, proxy), "the restart")
        wait_for(lambda: site.inside(engine, "shop-0-web", "wget -qO- proxy") == "proxy", "the same address")
        assert set(site.inside(engine, "shop-0-proxy", "cat /sys/class/net/eth*/address").split()) == macs
        assert site.pid(engine, "shop-0-web") == web
    wait_for(lambda: not site.leftovers(engine), "the networks to be removed")


@ONE_SHORT
def test_the_shared_network_outlasts_its_first_container(site, engine):
    script = f"({server('first', 81)}) & until [ -e /tmp/exit ]; do sleep 0.1; done"
    first = task(engine, "first", script, task_keys='restart = "on-failure"')
    with site.applied(service("pod", first, task(engine, "web", server("web"), 'ports = ["8080:80"]'))):
        wait_for(lambda: site.inside(engine, "pod-0-web", "wget -qO- localhost:81") == "first", "localhost")
        web = site.pid(engine, "pod-0-web")
        Path(f"/proc/{site.pid(engine, 'pod-0-first')}/root/tmp/exit").touch()
        wait_for(lambda: "pod-0-first" not in site.cli(engine, "ps", "--all").stdout, "the first one to be removed")
        assert (site.page(8080), site.pid(engine, "pod-0-web")) == ("web", web)

        site.cli(engine, "kill", "muster-pod-0.network")
        wait_for(lambda: not is_running(web) and site.page(8080) == "web", "a restart on a new network")
    wait_for(lambda: not site.leftovers(engine), "the holder to be removed")


@pytest.mark.long
@BOTH
def test_instances_on_one_host_resolve_only_their_own_containers(site, engine):
    def pair(name):
        tasks = [task(engine, own, server(name), 'networks = ["default"]', "after = []") for own in ("db", "web")]
        return service(name, *tasks)

    with site.applied(pair("one") + pair("two")):
        for name in ("one", "two"):
            wait_for(lambda n=name: site.inside(engine, f"{n}-0-web", "wget -qO- db") == n, "its own database")
        site.hosts.ctl("service", "remove", "one")
        assert site.inside(engine, "two-0-web", "wget -qO- db") == "two"
    wait_for(lambda: not site.leftovers(engine), "the networks to be removed")


@pytest.mark.long
@BOTH
def test_connections_are_drained_on_a_network_of_the_instance(site, engine):
    port = '[[service.port]]\nname = "http"\nport = 8080\ndrain = "3s"\n'
    web = task(engine, "web", server("web"), 'networks = ["default"]\nports = ["8080:80"]')
    with site.applied(service("drained", port, web)):
        wait_for(lambda: site.page(8080) == "web", "the container")
        with site.hosts.client.connect(site.host.ip, 8080):
            site.hosts.run("service", "stop", "drained")
        assert "with 1 connection still open" in site.hosts.run("events", "--service", "drained").stdout


@pytest.mark.long
@BOTH
def test_a_udp_client_reaches_a_restarted_container(site, engine):
    echo = "$s = IO::Socket::INET->new(LocalPort => 53, Proto => 'udp'); $s->send($$) while defined $s->recv($b, 9)"
    keys = f'networks = ["default"]\nports = ["5353:53/udp"]\n{HOST_PROGRAMS}'
    with site.hosts.client.entered():
        client = socket.socket(type=socket.SOCK_DGRAM)
    client.settimeout(1)

    def answer():
        client.sendto(b"x", (site.host.ip, 5353))
        return client.recv(9)

    command = [require_tool("perl"), "-MIO::Socket::INET", "-e", echo]
    with client, site.applied(service("udp", task(engine, "main", command, keys))):
        before = wait_for(answer, "the first container")
        site.hosts.run("service", "restart", "udp")
        wait_for(lambda: answer() != before, "the second container")


@pytest.mark.long
@BOTH
def test_a_job_keeps_its_exit_status_and_leaves_no_network(site, engine):
    with site.applied(
        service("batch", task(engine, "main", "exit 243", 'networks = ["default"]'), keys='mode = "job"')
    ):
        done = site.hosts.run("job", "run", "batch", "--wait", check=False)
        assert "exited with status 243" in done.stderr
        wait_for(lambda: not site.leftovers(engine), "the network to be removed")


def s6_task(site, engine, keys=""):
    """A container whose image starts `/init`. As in s6-overlay, that script insists on PID 1 and then executes s6."""
    require_tool("s6-svscan")
    root = site.directory / f"s6-{engine}"
    if not root.exists():
        (root / "scan/web").mkdir(parents=True)
        scripts = {
            "init": '[ $$ = 1 ] || { echo "fatal: can only run as pid 1"; exit 100; }\nexec /usr/bin/s6-svscan /scan',
            "scan/web/run": server("supervised"),
            "scan/web/finish": "echo the finish script ran",
        }
        run("tar", "-C", root, "-xf", site.directory / "image.tar")
        for name, script in scripts.items():
            (root / name).write_text(f"#!/bin/sh\nexport PATH=/bin:/usr/bin\n{script}\n")
            (root / name).chmod(0o755)
        run("tar", "-C", root, "-cf", f"{root}.tar", ".")
        site.cli(engine, "import", "--change", 'ENTRYPOINT ["/init"]', f"{root}.tar", "localhost/s6:1")
    health = '[service.task.health]\nexec = ["wget", "-qO-", "127.0.0.1"]'
    return task(engine, "main", [], f"{HOST_PROGRAMS}\n{keys}\n{health}", image="localhost/s6:1")


@NESTING
@ONE_SHORT
def test_s6_runs_as_pid_1_without_a_setting(site, engine):
    name = f"s6-{engine}"
    with site.applied(service(name, s6_task(site, engine))):
        assert site.inside(engine, f"{name}-0-main", "cat /proc/1/comm") == "s6-svscan"
        site.hosts.run("service", "stop", name)
        assert "the finish script ran" in site.hosts.run("service", "logs", name).stdout


@pytest.mark.long
@NESTING
@BOTH
def test_other_init_programs_run_as_pid_1(site, engine):
    # systemd's stop signal, SIGRTMIN+3.
    if engine == "podman":
        site.cli(engine, "import", "--change", "STOPSIGNAL 37", site.directory / "image.tar", "localhost/realtime:1")
    else:
        site.cli(engine, "create", "--name", "realtime", "--stop-signal", "37", IMAGE, "true")
        site.cli(engine, "commit", "realtime", "localhost/realtime:1")
    halt = "trap 'echo halted as $$; exit' 37; while sleep 0.1; do :; done"
    tasks = [
        task(engine, "tini", [require_tool("tini"), "--", "/bin/sleep", "1000"], HOST_PROGRAMS),
        task(engine, "busybox", ["/bin/init"], 'pid_namespace = "nested"\nstop_signal = "KILL"'),
        task(engine, "realtime", halt, 'pid_namespace = "nested"', image="localhost/realtime:1"),
        task(engine, "plain", ["sleep", "1000"]),
    ]
    name = f"inits-{engine}"
    with site.applied(service(name, *tasks)):
        first = [site.inside(engine, f"{name}-0-{own}", "cat /proc/1/comm") for own in ("tini", "busybox", "plain")]
        assert first[:2] == ["tini", "init"]
        assert first[2] != "sleep"
        site.hosts.run("service", "stop", name)
        assert "halted as 1" in site.hosts.run("service", "logs", name).stdout


def test_a_program_that_must_be_pid_1_names_the_key(site):
    with site.applied(service("needy", task("podman", "main", "exec init")), "--detach"):
        expected = "must run as PID 1; set pid_namespace"
        wait_for(lambda: expected in site.hosts.run("-o", "json", "status").stdout, "the reason")


@contextlib.contextmanager
def frozen(site, *more):
    def name(pid):
        with contextlib.suppress(OSError):
            return Path(f"/proc/{pid}/comm").read_text()
        return ""

    pids = [*more, *(pid for pid in site.host.namespace.pids() if name(pid).startswith(ENGINE_PROGRAMS))]
    send_signal(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send_signal(pids, signal.SIGCONT)


def processes_beside(pid):
    """Returns the processes in the PID namespace of this one."""
    found, namespace = [], os.readlink(f"/proc/{pid}/ns/pid")
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            found += [int(entry.name)] * (os.readlink(entry / "ns/pid") == namespace)
    return found


@NESTING
def test_the_kernel_kills_pid_1_while_guard_and_engines_are_frozen(site):
    names = ["podman", "docker"]
    with site.applied("".join(service(name, s6_task(site, name, 'networks = ["default"]')) for name in names)):
        pids = [pid for name in names for pid in processes_beside(site.pid(name, f"{name}-0-main"))]
        assert sum("httpd" in arguments_of(pid) for pid in pids) == 2
        with frozen(site, site.host.guard_pid()):
            wait_for(lambda: not any(map(is_running, pids)), "the lease to expire")
        wait_for(lambda: all(site.pid(name, f"{name}-0-main") not in (0, *pids) for name in names), "new containers")
    wait_for(lambda: not any(map(site.leftovers, names)), "the networks to be removed")


@ONE_SHORT
def test_the_engines_namespace_needs_consent_and_the_guard_kills_it(site, engine):
    name, main = f"outside-{engine}", s6_task(site, engine, 'pid_namespace = "engine"')
    refused = site.hosts.run("service", "apply", "-f", "-", input=service(name, main), check=False)
    assert refused.returncode != 0
    assert 'enforcement = "user"' in refused.stderr
    with site.applied(service(name, main, keys='enforcement = "user"')):
        pids = processes_beside(site.pid(engine, f"{name}-0-main"))
        [runner] = [pid for pid in site.host.pids() if arguments_of(pid)[1:] == ["hold-container"]]
        with frozen(site):
            os.kill(runner, signal.SIGKILL)
            wait_for(lambda: not any(map(is_running, pids)), "the clean-up to kill the container")
        wait_for(lambda: site.inside(engine, f"{name}-0-main", "wget -qO- 127.0.0.1"), "a new container")
        site.hosts.run("service", "stop", name)
        assert "the finish script ran" in site.hosts.run("service", "logs", name).stdout


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ('networks.a.address = "10.1.0.2"', "", "has an address but no subnet"),
        ('networks.a.subnet = "10.1.0.1/24"', "", "is not an IPv4 subnet"),
        ('networks.a.subnet = "10.1.0.0/24"', 'networks.a.subnet = "10.2.0.0/24"', "declares the subnet 10.1.0.0/24"),
        ('networks.a.subnet = "10.1.0.0/24"', 'networks.a.address = "10.1.0.1"', "cannot have the address"),
        ('networks.a.subnet = "10.1.0.0/30"', 'networks = ["a"]', "too small for 2 containers"),
        (*['networks.a = { subnet = "10.1.0.0/24", address = "10.1.0.2" }'] * 2, "task one has the same address"),
        ("networks.a.external = true", "networks.a.internal = true", "is external"),
        ('networks = ["a"]\nnetwork = "host"', "", "cannot be combined with network"),
        ('networks = ["../a"]', "", "is not valid"),
        ('hostname = "www"', "", "shares its network"),
    ],
)
def test_conflicting_network_settings_are_refused(first, second, expected):
    text = service("web", task("auto", "one", [], first), task("auto", "two", [], second))
    done = run(binary("musterctl"), "service", "validate", "-f", "-", input=text, check=False)
    assert done.returncode != 0
    assert expected in (done.stdout + done.stderr)


def yearly_job(engine, name, keys):
    """A job has the prerequisites of a service, but the probe's container is the only one that runs."""
    head = 'mode = "job"\nschedule = "0 0 29 2 *"'
    return service(f"{engine}-{name}", task(engine, "main", "true", keys), keys=head)


def publisher(*ports):
    named = "".join(f'[[service.port]]\nname = "p{port}"\nport = {port - 10000}\npublish = {port}\n' for port in ports)
    return service("db", named, '[[service.task]]\nname = "main"\n[service.task.exec]\ncommand = ["sleep", "1000"]\n')


def test_the_probe_fails_only_services_that_need_a_blocked_connection_and_leaves_nothing(site):
    url = 'env = {{ URL = "host.muster.internal:{}" }}\n'.format
    keys = {"open": url(15432) + 'ports = ["8080:80"]', "blocked": url(13306), "host": url(13306) + 'network = "host"'}
    jobs = "".join(yearly_job(engine, name, keys[name]) for engine in site.clients for name in keys)
    with site.firewall("input", 'iifname != "lo" tcp dport 13306 reject'), site.applied(publisher(13306, 15432) + jobs):
        wait_for(lambda: set(site.probes()) == {"docker", "docker-blocked", "podman", "podman-blocked"}, "the failures")
        for engine in site.clients:
            cause = site.probes()[f"{engine}-blocked"]
            assert "host.muster.internal:13306" in cause and f"ufw allow in on {engine}0" in cause
        assert [severity for severity, _ in site.problems("container_probe")] == ["warning", "warning"]
        for engine in site.clients:
            site.hosts.ctl("service", "remove", f"{engine}-blocked")
        wait_for(lambda: site.probes() == {"docker": "passed", "podman": "passed"}, "the probes to pass")
        assert site.problems("container_probe") == site.problems("containers_isolated") == []
    for engine in site.clients:
        wait_for(lambda name=engine: "muster-probe" not in site.cli(name, "images").stdout, "the image to be removed")
        assert site.probe_containers(engine) == ""


@pytest.mark.long
@BOTH
def test_the_probe_connects_into_its_container_and_advises_on_an_isolated_bridge(site, engine):
    jobs = yearly_job(engine, "server", 'ports = ["8080:80"]') + yearly_job(engine, "worker", "")
    with site.firewall("input", 'iifname { "docker0", "podman0" } drop'), site.applied(publisher(15432) + jobs):
        wait_for(lambda: set(site.probes()) == {engine, f"{engine}-server"}, "the failure")
        assert "the host cannot connect to the published port" in site.probes()[engine]
        site.hosts.ctl("service", "remove", f"{engine}-server")
        [(severity, message)] = wait_for(lambda: site.problems("containers_isolated"), "the advice")
        assert severity == "advice" and f"ufw allow in on {engine}0" in message
        wait_for(lambda: site.probes() == {engine: "passed"}, "the probe to pass")


@pytest.mark.long
@BOTH
def test_a_killed_probe_leaves_no_container_and_no_failure(site, engine):
    def kill_probe():
        assert site.cli(engine, "inspect", "--format={{.State.Running}}", "muster.probe").stdout == "true\n"
        [probe] = [pid for pid in site.host.pids() if arguments_of(pid)[1:2] == ["probe-container"]]
        send_signal([probe], signal.SIGKILL)
        return True

    # The probe waits for this port.
    with site.firewall("input", "tcp dport 15432 drop"), site.applied(publisher(15432) + yearly_job(engine, "job", "")):
        wait_for(kill_probe, "the probe's container")
        wait_for(lambda: site.probe_containers(engine) == "", "its removal")
        assert set(site.probes().values()) <= {"passed"}


@BOTH
def test_a_new_volume_gets_the_files_of_an_image_whose_location_the_engine_does_not_report(site, engine, tmp_path):
    """Neither the driver `vfs` nor containerd's image store does. A directory takes the place of the DRBD device."""
    loan = {"host": f"/proc/{threading.get_native_id()}/ns/mnt", "folder": f"/run/{engine}-volumes"}
    loan |= {"parts": [[str(tmp_path), ""]], "volumes": [[0, "/etc"]]}
    container = {"Image": IMAGE, "Cmd": ["cat", "/etc/group"], "User": "1000:1000", "Env": []}
    container["HostConfig"] = {"Binds": [f"{loan['folder']}/1:/etc"], "NetworkMode": "none", "AutoRemove": True}
    order = {"name": "filled", "engine": engine, "leftovers": ["none"], "secrets": {}}
    variable = "MUSTER_CONTAINER=" + json.dumps(order | {"loan": loan, "container": container})
    task = ["unshare", "--pid", "--fork", "--mount-proc", "env", variable, "sh", "-c", '"$@"; exit', "init"]
    done = site.host.run(*task, binary("muster"), "hold-container", check=False)
    assert (done.stdout, done.returncode) == ("root:x:0:\napp:x:1000:\n", 0), done.stderr
    assert ((tmp_path / "group").read_text(), tmp_path.stat().st_uid) == (done.stdout, 1000)
