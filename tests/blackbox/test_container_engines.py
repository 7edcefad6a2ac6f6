"""`service exec` and registry credentials with Podman and Docker, under the restrictions of the systemd units."""

import base64
import contextlib
import http.server
import json
import os
import pty
import select
import subprocess
import termios
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from cluster import Node, environment, run
from engines import IMAGE, REGISTRY, engines, private_mounts, require_nested_pid_namespaces
from hosts import Hosts
from support import TIMEOUT, arguments_of, binary, kill_all, process_tree, require_tool, wait_for

PASSWORD = "hunter2:Zx81"
HTPASSWD = "ann:$2y$04$If6.IzmgW0cslrjcpnj84.y7H/RWMme1vEofHicRHAsHjbem/iKz.\n"
AUTH = base64.b64encode(f"ann:{PASSWORD}".encode()).decode()
TOKEN = "refresh-7d1c"
TOKEN_REGISTRY = "127.0.0.1:5001"
# The agent's unit has ProtectHome=yes, ProtectProc=invisible and no capabilities.
RESTRICT_AGENT = (
    'mount -t tmpfs -o ro none "$0" && mount -t proc -o hidepid=invisible proc /proc '
    '&& exec setpriv --bounding-set=-all --no-new-privs "$@"'
)
# Two processes of the command's session, and one that has left the session and its parent.
FAMILY = "env -i sleep {0} & (setsid sleep {0} &); exec env -i sleep {0}"

both_engines = pytest.mark.parametrize("engine", ["podman", "docker"])


class Site:
    """One host with both engines. Root's home directory and `/usr/local/sbin` are private to the test."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        self.stack, self.dir = stack, directory
        self.home = directory / "home"
        (self.home / ".docker").mkdir(parents=True)
        stack.enter_context(private_mounts())
        (directory / "passwd").write_text(f"root:x:0:0::{self.home}:/bin/sh\n")
        run("mount", "--bind", directory / "passwd", "/etc/passwd")
        run("mount", "-t", "tmpfs", "none", "/usr/local/sbin")
        self.hosts = stack.enter_context(Hosts(nodes=1))
        self.host = host = self.hosts.nodes[0]
        self.clients = stack.enter_context(engines(host.namespace, directory))
        Node.kill(host)
        # A guard keeps the capabilities of the unit that started it, and older units lack this one.
        guard = ["setpriv", "--bounding-set=-sys_ptrace", binary("muster"), "guard", "--foreground"]
        guard += ["--run-dir", str(host.socket.parent), "--data-dir", str(host.data_dir)]
        stack.enter_context(host.namespace.background(guard, self.hosts.dir / "guard.log"))
        self.start_agent()

    def start_agent(self, **variables: str) -> None:
        command = ["unshare", "--mount", "sh", "-c", RESTRICT_AGENT, str(self.home), binary("muster"), "agent"]
        command += ["--config", str(self.host.config), "--start-guard", "never"]
        running = self.host.namespace.background(command, self.host.log, env=environment() | variables)
        self.agent = self.stack.enter_context(running)
        self.host.wait_ready()

    def kill_agent(self) -> None:
        kill_all(process_tree(self.agent.pid))

    def exec(self, *arguments: str, input: str = "") -> subprocess.CompletedProcess[str]:
        return self.hosts.run("service", "exec", *arguments, input=input, check=False)

    @contextlib.contextmanager
    def session(self, *arguments: str, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
        command = self.hosts.command("service", "exec", *arguments)
        options = {"stdin": subprocess.DEVNULL, "env": environment() | {"TERM": "vt220"}, **options}
        with subprocess.Popen(command, **options) as client:
            try:
                yield client
            finally:
                client.kill()

    def docker_config(self, config: dict[str, Any]) -> None:
        (self.home / ".docker/config.json").write_text(json.dumps(config))

    def wait_refused(self, name: str, engine: str, image: str, text: str) -> str:
        """Applies a service whose image cannot be pulled, and returns the explanation."""
        self.hosts.apply(service(name, engine, image, "missing"), "--detach")

        def explanation() -> str:
            shown = self.hosts.run("service", "explain", name, check=False).stdout
            assert text in shown, shown
            return shown

        shown = wait_for(explanation, f"the message {text!r}")
        self.hosts.ctl("service", "remove", name)
        return shown

    def assert_no_leak(self) -> None:
        """Searches the logs, the replicated state and the run directory."""
        secrets = [word for secret in (PASSWORD, AUTH, TOKEN) for word in ("-e", secret)]
        assert run("grep", "-rlF", "-D", "skip", *secrets, self.hosts.dir, check=False).stdout == ""


def service(name: str, engine: str, image: str = IMAGE, pull: str = "never", extra: str = "") -> str:
    return (
        f'[[service]]\nname = "{name}"\nmode = "exclusive"\nstop_timeout = "1s"\n\n[[service.task]]\nname = "main"\n'
        f'[service.task.container]\nimage = "{image}"\npull = "{pull}"\nengine = "{engine}"\nuser = "app"\n'
        f'directory = "/srv"\nenv = {{ COLOUR = "green" }}\n'
        f'command = ["/bin/httpd", "-f", "-p", "8080", "-h", "/etc"]\n{extra}\n'
    )


def sleepers(seconds: int) -> int:
    """Counts the processes `sleep SECONDS` of this test run."""
    expected = ["sleep", duration(seconds)]
    return sum(arguments_of(int(name)) == expected for name in os.listdir("/proc") if name.isdigit())


def duration(seconds: int) -> str:
    return f"{seconds}{os.getpid()}"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    require_tool("setpriv")
    with contextlib.ExitStack() as stack:
        site = Site(stack, tmp_path_factory.mktemp("site"))
        site.hosts.apply(service("podman", "podman") + service("docker", "docker"))
        for engine in site.clients:
            wait_for(lambda name=engine: site.exec(name, "--", "true").returncode == 0, "the container")
        yield site


@both_engines
def test_a_command_runs_inside_the_container(site: Site, engine: str) -> None:
    script = "id -un; pwd; echo $COLOUR $MUSTER_SERVICE $MUSTER_PID_NAMESPACE\n"
    script += "wget -qO- 127.0.0.1:8080/group; ls /usr; exit 7"
    done = site.exec(engine, "--", "sh", "-c", script)
    assert done.stdout == f"app\n/srv\ngreen {engine}\nroot:x:0:\napp:x:1000:\n"
    assert (done.stderr, done.returncode) == ("ls: /usr: No such file or directory\n", 7)
    assert site.exec(engine, "--", "sh", "-c", "kill -TERM $$").returncode == 143
    assert site.exec("--on-host", engine, "--", "sh", "-c", "id -un; ls -d /usr").stdout == "root\n/usr\n"


def test_a_scoped_token_updates_and_rolls_back_a_running_container(site: Site) -> None:
    newer = IMAGE.replace(":1", ":2")
    site.host.namespace.run(*site.clients["podman"], "tag", IMAGE, newer)
    site.hosts.apply(service("released", "podman") + '[service.update]\nmin_healthy = "0s"\n')
    site.hosts.ctl("user", "set", "ci", "--role", "operator")
    token = site.hosts.ctl("user", "token", "create", "ci", "--service=released", "--allow=set-image,rollback")["token"]
    curl = [require_tool("curl"), "--silent", "--fail-with-body", "--unix-socket", str(site.host.socket)]
    curl += ["--header", f"Authorization: Bearer {token}", "--header", "Content-Type: application/json"]
    for operation, body, expected in (("image", {"image": newer}, newer), ("rollback", {}, IMAGE)):
        run(*curl, "--data", json.dumps(body), f"http://localhost/v1/services/released/{operation}?wait=60s")
        listed = site.host.namespace.run(*site.clients["podman"], "ps", "--format", "{{.Names}} {{.Image}}").stdout
        assert [line.split()[1] for line in listed.splitlines() if "released" in line] == [expected]
    assert not site.hosts.ctl("service", "set-image", "released", IMAGE)["changed"]
    site.hosts.ctl("service", "remove", "released")


@both_engines
def test_input_and_output_pass_unchanged(site: Site, engine: str) -> None:
    data = b"\x10\x11" + os.urandom(3 << 20)
    with site.session(engine, "--", "cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
        is_same = client.communicate(data, TIMEOUT)[0] == data
        assert (is_same, client.returncode) == (True, 0)
    assert site.exec(engine, "--", "sh", "-c", "read a; exit 4", input="line\n" * 500_000).returncode == 4


@both_engines
def test_a_program_that_cannot_be_executed_is_named(site: Site, engine: str) -> None:
    for program, status, message in (
        ("bash", 127, "not found in the container"),
        ("/etc/group", 126, "not executable"),
    ):
        done = site.exec(engine, "--", program)
        assert (done.returncode, done.stdout) == (status, "")
        assert done.stderr.startswith(f"muster: {program}: {message}")
    done = site.exec(engine, "--", "echo", "OCI runtime exec failed: a line of a log")
    assert (done.returncode, done.stdout) == (0, "OCI runtime exec failed: a line of a log\n")


@both_engines
def test_a_terminal_passes_keys_and_its_size(site: Site, engine: str) -> None:
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(ours, (31, 97))
    shown = bytearray()

    def expect(text: str) -> None:
        while (at := shown.find(text.encode())) < 0:
            assert select.select([ours], [], [], TIMEOUT)[0], f"no {text!r} in {shown!r}"
            shown.extend(os.read(ours, 4096))
        del shown[: at + len(text)]

    script = """
        until [ "$(stty size)" = "31 97" ]; do sleep 0.1; done; echo "$TERM ready"
        until [ "$(stty size)" = "40 120" ]; do sleep 0.1; done
        stty raw; echo resized; head -c1 | od -An -tx1; stty sane
        trap 'exit 9' INT; echo waiting; while :; do sleep 0.1; done"""
    command = ["setsid", "--ctty", *site.hosts.command("service", "exec", "-t", engine, "--", "sh", "-c", script)]
    env = environment() | {"TERM": "vt220"}
    with contextlib.ExitStack() as stack:
        for end in (ours, theirs):
            stack.callback(os.close, end)
        client = stack.enter_context(subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=env))
        stack.callback(client.kill)
        expect("vt220 ready\r\n")
        termios.tcsetwinsize(ours, (40, 120))
        expect("resized")
        os.write(ours, b"\x10")
        expect(" 10")
        expect("waiting")
        os.write(ours, b"\x03")
        assert client.wait(TIMEOUT) == 9


@both_engines
def test_the_processes_of_a_command_end_with_it_and_with_its_client(site: Site, engine: str) -> None:
    with site.session(engine, "--", "sh", "-c", FAMILY.format(duration(1))):
        wait_for(lambda: sleepers(1) == 3, "the command")
        assert site.exec(engine, "--", "sh", "-c", f"sleep {duration(2)} >/dev/null 2>&1 &").returncode == 0
        assert (sleepers(1), sleepers(2)) == (3, 0)
    wait_for(lambda: sleepers(1) == 0, "the command to be killed")
    assert site.exec(engine, "--", "wget", "-qO-", "127.0.0.1:8080/group").returncode == 0


@pytest.mark.long
@both_engines
def test_a_command_ends_with_the_agent_and_with_its_task(site: Site, engine: str) -> None:
    with site.session(engine, "--", "sh", "-c", FAMILY.format(duration(3))) as client:
        wait_for(lambda: sleepers(3) == 3, "the command")
        site.kill_agent()
        assert client.wait(TIMEOUT) != 0
        wait_for(lambda: sleepers(3) == 0, "the command to be killed")
    site.start_agent()
    wait_for(lambda: site.exec(engine, "--", "true").returncode == 0, "the agent to adopt the task")
    with site.session(engine, "--", "sh", "-c", FAMILY.format(duration(4))) as client:
        wait_for(lambda: sleepers(4) == 3, "the command")
        site.hosts.run("--yes", "service", "stop", engine)
        assert (client.wait(TIMEOUT) != 0, sleepers(4)) == (True, 0)
    site.hosts.run("service", "start", engine)


@pytest.mark.long
@both_engines
@pytest.mark.parametrize("namespace", ["nested", "engine"])
def test_a_command_ends_with_its_client_in_another_pid_namespace(site: Site, engine: str, namespace: str) -> None:
    if namespace == "nested":
        require_nested_pid_namespaces()
    name = f"{engine}-{namespace}"
    text = service(name, engine, extra=f'pid_namespace = "{namespace}"')
    site.hosts.apply(text.replace('mode = "exclusive"', 'mode = "replicated"\ncount = 1'))
    wait_for(lambda: site.exec(name, "--", "cat", "/proc/1/comm").stdout == "httpd\n", "the container")
    with site.session(name, "--", "sh", "-c", f"sleep {duration(6)} & exec sleep {duration(6)}"):
        wait_for(lambda: sleepers(6) == 2, "the command")
    wait_for(lambda: sleepers(6) == 0, "the command to be killed")
    site.hosts.ctl("service", "remove", name)


@pytest.mark.long
@both_engines
def test_a_health_check_that_times_out_is_killed(site: Site, engine: str) -> None:
    check = f'["sh", "-c", "sleep {duration(5)}; true"]'
    health = f'[service.task.health]\nexec = {check}\ntimeout = "2s"\ninterval = "5s"\n'
    site.hosts.apply(service("slow", engine, extra=health), "--detach")
    wait_for(lambda: sleepers(5) == 1, "the check")
    wait_for(lambda: sleepers(5) == 0, "the check to be killed")
    site.hosts.ctl("service", "remove", "slow")


@pytest.fixture(scope="module")
def registry(site: Site) -> Iterator[None]:
    """A registry that requires a password. It has the images `a` to `c`, which neither engine has."""
    (site.dir / "htpasswd").write_text(HTPASSWD)
    config = {
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": str(site.dir / "registry")}},
        "http": {"addr": REGISTRY},
        "auth": {"htpasswd": {"realm": "test", "path": str(site.dir / "htpasswd")}},
    }
    (site.dir / "registry.yml").write_text(json.dumps(config))
    command = [require_tool("docker-registry"), "serve", str(site.dir / "registry.yml")]
    with site.host.namespace.background(command, site.dir / "registry.log"):
        docker = site.clients["docker"]
        wait_for(
            lambda: site.host.run(*docker, "login", "-u=ann", "--password-stdin", REGISTRY, input=PASSWORD), "a login"
        )
        for name in "abc":
            site.host.run(*docker, "tag", IMAGE, f"{REGISTRY}/{name}:1")
            site.host.run(*docker, "push", f"{REGISTRY}/{name}:1")
            site.host.run(*docker, "rmi", f"{REGISTRY}/{name}:1")
        yield


def assert_pulled(site: Site, engine: str, repository: str) -> None:
    """Runs an image of the registry, and checks that its tag was pinned to a digest."""
    name = f"{engine}-{repository}"
    site.hosts.apply(service(name, engine, f"{REGISTRY}/{repository}:1", "always"))
    assert "sha256:" in site.hosts.run("service", "history", name).stdout
    site.hosts.ctl("service", "remove", name)
    site.assert_no_leak()


@pytest.mark.usefixtures("registry")
@both_engines
def test_a_pull_uses_the_stored_login(site: Site, engine: str) -> None:
    site.docker_config({})
    shown = site.wait_refused(f"{engine}-refused", engine, f"{REGISTRY}/a:1", f"{REGISTRY} refused the pull")
    assert f"run '{engine} login " in shown
    login = {
        "docker": ["docker", "--config", str(site.home / ".docker"), *site.clients["docker"][2:], "login"],
        "podman": [*site.clients["podman"], "login", f"--authfile={site.dir}/config/containers/auth.json"],
    }
    site.host.run(*login[engine], "-u=ann", "--password-stdin", REGISTRY, input=PASSWORD)
    assert_pulled(site, engine, "a")


def images(site: Site, engine: str) -> str:
    return site.host.run(*site.clients[engine], "images", "--format", "{{.Repository}}").stdout


@pytest.mark.usefixtures("registry")
def test_an_application_gets_its_login_variables_and_addresses_and_its_image_is_removed(site: Site) -> None:
    hosts, host, docker = site.hosts, site.host, site.clients["docker"]
    image, public, value = f"{REGISTRY}/application:1", "203.0.113.1", "it's\n$ecret-41f7"
    host.run(*docker, "import", "--change", "ENV LD_PRELOAD=absent.so", site.dir / "image.tar", image)
    host.run(*docker, "push", image)
    host.run(*docker, "rmi", image)
    site.docker_config({})
    host.run("ip", "address", "add", f"{public}/32", "dev", "lo")
    hosts.run("secret", "create", "login", input="ann:wrong")
    hosts.run("secret", "create", "variable", input=value)

    def application(engine: str, port: int) -> str:
        keys = f'registry_login = {{ secret = "login" }}\nports = ["service:{port}:8080", "{port + 10}:8080"]\n'
        keys += '[service.task.health]\nexec = ["sh", "-c", "test -n \\"$WORD\\""]\ntimeout = "1m"\n'
        for named in (port, port + 10):
            keys += f'[[service.port]]\nname = "p{named}"\nport = {named}\n'
            keys += f'host = "p{named}.test"\ncertificate = "none"\n'
        text = service(f"app-{engine}", engine, image, "missing", keys)
        return text.replace('COLOUR = "green"', 'WORD = { secret = "variable" }')

    ports = {"podman": 8001, "docker": 8002}
    hosts.apply("".join(application(engine, port) for engine, port in ports.items()), "--detach")

    def is_refused(engine: str) -> bool:
        shown = hosts.run("service", "explain", f"app-{engine}", check=False).stdout
        return "refused the credentials in secret login" in shown

    wait_for(lambda: all(map(is_refused, ports)), "the refusals")
    hosts.run("secret", "set", "login", input=f"ann:{PASSWORD}")
    script = 'echo "$WORD" $LD_PRELOAD; grep host.muster.internal /etc/hosts | cut -f1'
    for engine, port in ports.items():
        name = f"app-{engine}"
        # Podman reserves the port before it forwards it, and a connection in between gets no response.
        wait_for(lambda name=name: site.exec(name, "--", "true").returncode == 0, "the container")
        wait_for(lambda port=port: host.run("curl", "-fsS", f"{host.ip}:{port}/group"), "the port")
        assert site.exec(name, "--", "sh", "-c", script).stdout == f"{value} absent.so\n{host.ip}\n"
        inspected = host.run(*site.clients[engine], "inspect", f"muster-{name}-0-main").stdout
        [container] = json.loads(inspected)
        assert f"WORD={value}" in Path(f"/proc/{container['State']['Pid']}/environ").read_text().split("\0")
        assert "ecret-41f7" not in inspected
        assert host.run("curl", "-fsS", f"{public}:{port}/group", check=False).returncode != 0

    def advice() -> list[tuple[str, str]]:
        health = hosts.ctl("check", check=False)["health"]
        return sorted((it["severity"], it["message"][:9]) for it in health if it["kind"] == "public_port")

    wait_for(lambda: advice() == [("advice", "port 8011"), ("advice", "port 8012")], "the advice")
    site.assert_no_leak()
    for engine in ports:
        hosts.ctl("service", "remove", f"app-{engine}")
    wait_for(lambda: all("application" not in images(site, engine) for engine in ports), "the removal of the image")
    assert all("localhost/test" in images(site, engine) for engine in ports)


def install_helper(name: str, script: str) -> None:
    path = Path(f"/usr/local/sbin/docker-credential-{name}")
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.mark.usefixtures("registry")
def test_docker_asks_the_credential_helper_of_the_registry(site: Site) -> None:
    answer = json.dumps({"Username": "ann", "Secret": PASSWORD})
    install_helper("good", f"""[ "$1 $(cat)" = "get {REGISTRY}" ] && echo '{answer}'""")
    install_helper("broken", f"echo '{answer}' | tee /dev/stderr; exit 3")
    site.docker_config({"credsStore": "broken"})
    site.wait_refused("broken", "docker", f"{REGISTRY}/b:1", "docker-credential-broken get' failed (exit status: 3)")
    site.docker_config({"credsStore": "broken", "credHelpers": {REGISTRY: "good"}})
    assert_pulled(site, "docker", "b")


@pytest.mark.long
@pytest.mark.usefixtures("registry")
def test_docker_config_names_another_directory(site: Site) -> None:
    site.docker_config({"auths": {REGISTRY: {"auth": base64.b64encode(b"ann:wrong").decode()}}})
    site.wait_refused("wrong", "docker", f"{REGISTRY}/c:1", f"{REGISTRY} refused the stored credentials")
    site.kill_agent()
    site.start_agent(DOCKER_CONFIG=str(site.dir / "docker"))
    assert_pulled(site, "docker", "c")
    site.kill_agent()
    site.start_agent()


@pytest.mark.long
def test_an_identity_token_goes_to_its_own_registry_only(site: Site) -> None:
    requests: list[str] = []

    class Refusing(http.server.BaseHTTPRequestHandler):
        """A registry with token authentication that refuses every request, and quotes it."""

        def refuse(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            requests.append(f"{self.headers.get('Authorization', '')}{body}")
            answer = json.dumps({"errors": [{"code": "UNAUTHORIZED", "message": requests[-1]}]}).encode()
            self.send_response(401)
            self.send_header("WWW-Authenticate", f'Bearer realm="http://{TOKEN_REGISTRY}/token",service="test"')
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(answer)))
            self.end_headers()
            self.wfile.write(answer)

        do_GET = do_HEAD = do_POST = refuse

    with site.host.namespace.entered():
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 5001), Refusing)
    with server, contextlib.ExitStack() as stack:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        site.docker_config({"auths": {REGISTRY: {"auth": AUTH}, "https://index.docker.io/v1/": {"auth": AUTH}}})
        site.wait_refused("other", "docker", f"{TOKEN_REGISTRY}/a:1", f"{TOKEN_REGISTRY} refused the pull")
        assert set(requests) == {""}
        site.docker_config({"auths": {TOKEN_REGISTRY: {"identitytoken": TOKEN}}})
        shown = site.wait_refused("token", "docker", f"{TOKEN_REGISTRY}/b:1", "***")
        assert "refresh_token=***" in shown or "Basic ***" in shown, shown
        assert any(f"refresh_token={TOKEN}" in request for request in requests)
    site.assert_no_leak()
