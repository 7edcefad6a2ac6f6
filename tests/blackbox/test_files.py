"""Configuration files of tasks, with a real nginx."""

import contextlib
import ctypes
import json
import os
import pwd
import shutil
import stat
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from api_support import Api
from backend import backend_service
from cluster import Cluster, Node, run, service_file
from support import REPOSITORY, TIMEOUT, background, binary, free_port, missing, require_tool, wait_for

EXAMPLES = REPOSITORY / "deploy/examples"
CLONE_NEWNS = 0x20000


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(distinct_ips=True) as started:
        # Tasks of other users must reach the run directories.
        started.dir.chmod(0o711)
        yield started


def require_root() -> None:
    if os.geteuid() != 0:
        missing("this test needs root")


def file_entry(path: str | Path, content: str, **keys: Any) -> str:
    keys = {"path": str(path), "content": content, **keys}
    return "[[service.task.files]]\n" + "".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()) + "\n"


def on_node(node: str) -> str:
    return f'[service.placement]\nrequire = ["zone == {node}"]'


def set_secret(cluster: Cluster, name: str, value: str) -> None:
    if cluster.run("secret", "create", name, input=value, check=False).returncode != 0:
        cluster.run("--yes", "secret", "set", name, input=value)


def files_of(cluster: Cluster, service: str) -> list[Any]:
    return list(cluster.ctl("service", "files", service, check=False)["files"])


def wait_current(cluster: Cluster, service: str, count: int = 1) -> list[Any]:
    def current() -> list[Any]:
        files = files_of(cluster, service)
        assert [file["state"] for file in files] == ["current"] * count, json.dumps(files)
        return files

    return wait_for(current, f"the files of {service} to be current")


def problems(cluster: Cluster) -> str:
    return cluster.run("-o", "json", "check", check=False).stdout


def remove(cluster: Cluster, service: str) -> None:
    cluster.ctl("service", "remove", service)


class Proxy:
    """The nginx example, with one instance on a free port and its own directory."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.dir = cluster.dir / "proxy"
        self.dir.mkdir()
        self.port = free_port()
        nginx = require_tool("nginx", "/usr/sbin/nginx")
        service = (EXAMPLES / "nginx-files.toml").read_text().replace("/usr/sbin/nginx", nginx)
        service = service.replace("count = 2", "count = 1").replace('runtime_directory = "proxy"', "")
        (self.dir / "proxy.toml").write_text(service.replace("80", str(self.port)))
        temporary = "".join(
            f"{kind}_temp_path {self.dir}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        )
        self.template = (
            (EXAMPLES / "nginx.conf")
            .read_text()
            .replace("/run/proxy", str(self.dir))
            .replace("access_log off;", f"access_log off; {temporary}")
            .replace("listen 80;", f'listen 127.0.0.1:{self.port}; location = /probe {{ return 200 "PROBE"; }}')
        )

    def apply(self, probe: str, *, extra: str = "", check: bool = True) -> str:
        (self.dir / "nginx.conf").write_text(self.template.replace("PROBE", probe) + extra)
        done = self.cluster.run("--yes", "service", "apply", "-f", self.dir / "proxy.toml", check=check)
        assert check or done.returncode != 0, done.stdout
        return done.stdout + done.stderr

    def get(self, path: str = "/probe") -> str:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://127.0.0.1:{self.port}{path}", timeout=TIMEOUT) as response:
            return str(response.read().decode())

    def serves(self, expected: str) -> None:
        wait_for(lambda: self.get() == expected, f"nginx to answer {expected!r}")

    def pid(self) -> str:
        """Returns the master's process ID in its namespace, where each start gets a random one."""
        return (self.dir / "nginx.pid").read_text()


@pytest.fixture(scope="module")
def proxy(cluster: Cluster) -> Proxy:
    set_secret(cluster, "proxy-token", "first-s3cret")
    proxy = Proxy(cluster)
    proxy.apply("initial")
    return proxy


def test_nginx_follows_its_template_endpoints_and_secret_without_a_restart(cluster: Cluster, proxy: Proxy) -> None:
    pid = proxy.pid()
    proxy.apply('{{ secrets["proxy-token"] }} {{ endpoints.app | map(attribute="name") | join(",") }}')
    proxy.serves("first-s3cret ")
    [file] = wait_current(cluster, "proxy")
    path = Path(file["host_path"])
    assert path == cluster.node(file["node"]).socket.parent / "files/proxy/0/nginx/nginx.conf"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600

    cluster.apply(backend_service("app", count=2, port=free_port(), loopback=True, port_extra='drain = "0s"'))
    proxy.serves("first-s3cret app-0,app-1")
    wait_for(lambda: len({json.loads(proxy.get("/"))["node"] for _ in range(6)}) == 2, "answers from both instances")
    cluster.ctl("service", "scale", "app", "1")
    proxy.serves("first-s3cret app-0")
    set_secret(cluster, "proxy-token", "second-s3cret")
    proxy.serves("second-s3cret app-0")
    assert proxy.pid() == pid


def test_a_rejected_configuration_is_reported_and_rolled_back(cluster: Cluster, proxy: Proxy) -> None:
    proxy.apply("good")
    pid, [file] = proxy.pid(), wait_current(cluster, "proxy")
    before = Path(file["host_path"]).read_text()
    output = proxy.apply("bad", extra='{{ secrets["proxy-token"] }} on;\n', check=False)
    assert 'unknown directive "***" in nginx.conf' in output
    assert [file["state"] for file in files_of(cluster, "proxy")] == ["failed"]
    wait_for(lambda: "unknown directive" in problems(cluster), "the problem")
    assert Path(file["host_path"]).read_text() == before
    assert proxy.get() == "good"

    cluster.ctl("service", "rollback", "proxy")
    wait_for(lambda: "unknown directive" not in problems(cluster), "the problem to end")
    proxy.apply("better")
    proxy.serves("better")
    cluster.ctl("service", "rollback", "proxy")
    proxy.serves("good")
    assert proxy.pid() == pid
    for node in cluster.nodes:
        for stored in [node.log, *node.data_dir.rglob("*")]:
            # The agent is running, and may remove a temporary file.
            with contextlib.suppress(FileNotFoundError):
                assert not stored.is_file() or b"s3cret" not in stored.read_bytes(), stored


def recorder(name: str, log: Path, node: str, version: int = 1) -> str:
    """Returns a service that appends the file `a` to a log when it starts and when it is reloaded."""
    script = (
        f'show() {{ echo "$1 $(cat "$MUSTER_FILES/a")" >> {log}; }}; trap "show reload" HUP; show start; '
        f"while :; do sleep 86400 & wait; done # {version}"
    )
    return service_file(name, script=script, extra=on_node(node))


def wait_lines(log: Path, *lines: str) -> None:
    def has_lines() -> bool:
        assert log.read_text().splitlines() == list(lines)
        return True

    wait_for(has_lines, f"the lines {lines}")


def follower(cluster: Cluster) -> Node:
    leader = cluster.leader()
    return next(node for node in reversed(cluster.nodes) if node != leader)


def test_a_restarted_agent_applies_missed_changes_and_no_others(cluster: Cluster, tmp_path: Path) -> None:
    log, node = tmp_path / "log", follower(cluster)
    set_secret(cluster, "missed", "one")
    live = {"on_change": "reload", "signal": "HUP"}
    cluster.apply(
        recorder("missed", log, node.name)
        + file_entry("a", "{{ secrets.missed }}", secrets=["missed"], **live)
        + file_entry("b", "{{ secrets.missed }}", secrets=["missed"], **live)
        + file_entry("c", "{{ node.name }}", template=True)
    )
    before = wait_current(cluster, "missed", 3)
    node.kill_agent()
    node.start()
    assert wait_current(cluster, "missed", 3) == before
    node.kill_agent()
    set_secret(cluster, "missed", "two")
    node.start()
    wait_lines(log, "start one", "reload two")
    wait_current(cluster, "missed", 3)
    remove(cluster, "missed")
    wait_for(lambda: not (node.socket.parent / "files/missed").exists(), "the directory to be removed")
    wait_lines(log, "start one", "reload two")


def test_a_changed_secret_restarts_the_service(cluster: Cluster, tmp_path: Path) -> None:
    log = tmp_path / "log"
    set_secret(cluster, "restart", "one")
    cluster.apply(recorder("restart", log, "n1") + file_entry("a", "{{ secrets.restart }}", secrets=["restart"]))
    set_secret(cluster, "restart", "two")
    wait_lines(log, "start one", "start two")
    wait_current(cluster, "restart")


def test_an_outdated_instance_keeps_the_last_version_that_it_followed(cluster: Cluster) -> None:
    def service(script: str, content: str) -> str:
        extra = "count = 2\n[service.update]\ncanary = 1"
        entry = file_entry("a", content + " {{ secrets.canary }}", secrets=["canary"], on_change="none")
        return service_file("canary", mode="replicated", script=script, extra=extra) + entry

    def contents() -> list[str]:
        return sorted(Path(file["host_path"]).read_text() for file in wait_current(cluster, "canary", 2))

    set_secret(cluster, "canary", "x")
    cluster.apply(service("exec sleep 86400", "one"))
    cluster.apply(service("exec sleep 86400", "two"))
    assert contents() == ["two x", "two x"]
    cluster.apply(service("exec sleep 86401", "three"), "--detach")
    set_secret(cluster, "canary", "y")
    wait_for(lambda: contents() == ["three y", "two y"], "one instance of each version")


def test_absolute_paths_are_backed_up_exclusive_and_cleared_of_secrets(cluster: Cluster, tmp_path: Path) -> None:
    plain, private, linked, target = (tmp_path / name for name in ("plain", "private", "linked", "target"))
    created = tmp_path / "new/deep/created"
    for path in (plain, private, target):
        path.write_text("original")
    linked.symlink_to(target)
    set_secret(cluster, "absolute", "s3cret")

    def service(version: str) -> str:
        # The validation reads the candidate of another file through its final path.
        validate = ["/bin/sh", "-c", f'test "$(cat $(cat {{file}}))" = {version}']
        return (
            service_file("absolute", extra=on_node("n1"))
            + file_entry(plain, version, mode="0640", on_change="none")
            + file_entry(private, "{{ secrets.absolute }}", secrets=["absolute"])
            + file_entry(created, "{{ secrets.absolute }}", secrets=["absolute"])
            + file_entry(linked, str(plain), validate=validate, on_change="none")
        )

    for version in ("one", "two"):
        cluster.apply(service(version))
        assert (plain.read_text(), stat.S_IMODE(plain.stat().st_mode)) == (version, 0o640)
    assert (private.read_text(), created.read_text(), target.read_text()) == ("s3cret", "s3cret", "original")
    assert (tmp_path / ".plain.muster-backup").read_text() == "original"

    cluster.apply(service_file("rival", extra=on_node("n1")) + file_entry(plain, "rival"), "--detach")
    wait_message(cluster, "rival", "instance absolute/0 has a file with the same path")
    remove(cluster, "rival")
    remove(cluster, "absolute")
    wait_for(lambda: private.read_text() == "original" and not created.exists(), "the secrets to be removed")
    assert plain.read_text() == "two"


def wait_message(cluster: Cluster, service: str, text: str) -> None:
    def is_shown() -> bool:
        assert text in cluster.run("service", "show", service, check=False).stdout
        return True

    wait_for(is_shown, f"the message {text!r}")


def test_a_rejected_file_fails_the_start_and_reverts_the_update(cluster: Cluster) -> None:
    validate = ["/bin/sh", "-c", 'grep -q good "$0" || { echo "not good: $(cat "$0")"; exit 3; }', "{file}"]
    extra = 'count = 1\n[service.update]\non_failure = "revert"\n[service.restart]\nattempts = 0'
    service = service_file("strict", mode="replicated", extra=extra)
    cluster.apply(service + file_entry("a", "good", validate=validate))
    done = cluster.run(
        "--yes", "service", "apply", "-f", "-", input=service + file_entry("a", "bad", validate=validate), check=False
    )
    assert done.returncode != 0
    assert "file a: validation failed with status 3: not good: bad" in done.stdout + done.stderr
    assert Path(wait_current(cluster, "strict")[0]["host_path"]).read_text() == "good"


def test_files_and_validation_belong_to_the_tasks_user(cluster: Cluster, tmp_path: Path) -> None:
    require_root()
    nobody = pwd.getpwnam("nobody")
    for node in cluster.nodes:
        node.dir.chmod(0o755)
    set_secret(cluster, "owned", "s3cret")
    validate = ["/bin/sh", "-c", 'test "$(id -un)" = nobody && grep -q s3cret {file}']
    cluster.apply(
        service_file("owned")
        + 'user = "nobody"\n[service.task.health]\nexec = ["grep", "-q", "s3cret", "${MUSTER_FILES}/sub/a"]\n'
        + file_entry("sub/a", "{{ secrets.owned }}", secrets=["owned"], validate=validate)
        + file_entry("b", "", owner="7:8")
    )
    found = {file["path"]: Path(file["host_path"]).stat() for file in wait_current(cluster, "owned", 2)}
    owners = {path: (status.st_uid, status.st_gid) for path, status in found.items()}
    assert owners == {"sub/a": (nobody.pw_uid, nobody.pw_gid), "b": (7, 8)}

    (tmp_path / "target").mkdir()
    (tmp_path / "link").symlink_to("target")
    cluster.apply(service_file("trusted") + file_entry(tmp_path / "link/a", "a"))
    os.lchown(tmp_path / "link", nobody.pw_uid, -1)
    cluster.apply(service_file("planted") + file_entry(tmp_path / "link/b", "b"), "--detach")
    wait_message(cluster, "planted", "is a symbolic link that another user controls")
    assert [path.name for path in (tmp_path / "target").glob("[!.]*")] == ["a"]
    remove(cluster, "planted")


def test_a_unit_is_reloaded_with_its_own_command(cluster: Cluster, tmp_path: Path) -> None:
    log, unit = tmp_path / "log", tmp_path / "files-test.service"
    unit.write_text(
        f"[Service]\nExecStart=/bin/sleep 86400\nExecReload=/bin/sh -c 'cat ${{MUSTER_FILES}}/a >> {log}'\n"
    )
    service = (
        '[[service]]\nname = "unit"\nmode = "exclusive"\n[[service.task]]\nname = "main"\n'
        f'[service.task.unit]\nname = "{unit}"\n'
    )
    for content in ("one\n", "two\n"):
        cluster.apply(service + file_entry("a", content, on_change="reload", validate=["test", "-s", "{file}"]))
    wait_lines(log, "two")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (None, "cannot be read: No such file"),
        ("directory", "is not a regular file"),
        (b"x" * (512 * 1024 + 1), "is too large"),
        (b"ab\xff", "is not UTF-8 text (at byte 2)"),
        (b"a\n{% if %}", "a.conf:2: service bad: task.main.files.#1.source: syntax error"),
        (b"\n\n{{ secrets.db }}", 'a.conf:3: service bad: task.main.files.#1.source: secrets["db"] is not declared'),
    ],
    ids=["missing", "directory", "large", "binary", "syntax", "undeclared"],
)
def test_a_bad_source_is_refused(tmp_path: Path, content: bytes | str | None, message: str) -> None:
    if isinstance(content, bytes):
        (tmp_path / "a.conf").write_bytes(content)
    elif content:
        (tmp_path / "a.conf").mkdir()
    entry = '[[service.task.files]]\npath = "a"\nsource = "a.conf"\ntemplate = true\n'
    (tmp_path / "bad.toml").write_text(service_file("bad") + entry)
    done = run(binary("musterctl"), "service", "validate", "-f", tmp_path / "bad.toml", check=False)
    assert done.returncode != 0
    assert message in done.stderr


def test_an_http_client_cannot_read_a_file_of_the_server(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "local").write_text("local")
    api, service = Api(cluster, "deployer", "admin"), service_file("remote")
    entry = f'[[service.task.files]]\npath = "a"\nsource = "{tmp_path}/local"\n'
    for body, message in [
        (entry, "cannot be read over HTTP"),
        (file_entry("a", "{{ nodes }}", template=True), "'nodes' is not defined"),
    ]:
        assert message in api("POST apply", service + body, media="application/toml").error(400)


def test_a_template_that_exhausts_its_renderer_does_not_harm_the_agent(cluster: Cluster) -> None:
    def service(content: str) -> str:
        return service_file("cyclic") + file_entry("a", content, template=True, on_change="none")

    cluster.apply(service("{{ instance }}"))
    agents = [node.agent_pid() for node in cluster.nodes]
    cluster.apply(service("{% set n = namespace() %}{% set n.v = n %}{{ n }}"), "--detach")
    wait_for(lambda: "exceeds the limit of time or memory" in problems(cluster), "the problem")
    cluster.ctl("service", "rollback", "cyclic")
    assert Path(wait_current(cluster, "cyclic")[0]["host_path"]).read_text() == "cyclic/0"
    assert [node.agent_pid() for node in cluster.nodes] == agents


@pytest.mark.long
@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"content": "{{ ([[1] * 99999999] * 99999999) ~ index }}", "template": True}, "the limit of time or memory"),
        ({"content": "b", "validate": ["sleep", "86400"]}, "did not finish within 30 s"),
        ({"content": "b", "validate": ["/no/such/program"]}, "cannot run the validation command"),
        ({"content": "b", "owner": "no-such-user"}, "user no-such-user does not exist"),
    ],
)
def test_a_change_that_cannot_be_made_keeps_the_file(cluster: Cluster, keys: dict[str, Any], message: str) -> None:
    cluster.apply(service_file("kept") + file_entry("a", "a", on_change="none"))
    cluster.apply(service_file("kept") + file_entry("a", on_change="none", **keys), "--detach")
    wait_for(lambda: message in problems(cluster), "the problem")
    assert Path(files_of(cluster, "kept")[0]["host_path"]).read_text() == "a"
    remove(cluster, "kept")
    wait_for(lambda: message not in problems(cluster), "the problem to end")


@pytest.mark.long
def test_nginx_follows_many_changes(cluster: Cluster, proxy: Proxy) -> None:
    port = free_port()
    cluster.apply(backend_service("app", count=1, port=port, loopback=True, port_extra='drain = "0s"'))
    proxy.apply('{{ secrets["proxy-token"] }} {{ endpoints.app | length }}')
    pid, delays = proxy.pid(), []
    for number in range(20):
        count = 1 + number % 2
        cluster.ctl("service", "scale", "app", str(count))
        wait_for(lambda count=count: proxy.get().endswith(f" {count}"), f"{count} servers")
        wait_current(cluster, "proxy")
        cluster.run("--yes", "secret", "set", "proxy-token", input=f"round{number}")
        started = time.monotonic()
        proxy.serves(f"round{number} {count}")
        delays.append(time.monotonic() - started)
    print(f"from a changed secret to nginx's answer: median {sorted(delays)[10]:.2f} s, maximum {max(delays):.2f} s")
    assert proxy.pid() == pid


@pytest.mark.long
def test_a_secret_is_removed_after_a_reboot(cluster: Cluster, tmp_path: Path) -> None:
    node, path = follower(cluster), tmp_path / "private"
    set_secret(cluster, "reboot", "s3cret")
    entry = file_entry(path, "{{ secrets.reboot }}", secrets=["reboot"])
    cluster.apply(service_file("reboot", extra=on_node(node.name)) + entry)
    node.kill()
    shutil.rmtree(node.socket.parent)
    cluster.ctl("service", "remove", "reboot", "--detach")
    assert path.read_text() == "s3cret"
    node.start()
    wait_for(lambda: not path.exists(), "the file to be removed")
    cluster.wait_healthy()


@pytest.mark.long
def test_a_file_is_written_on_the_services_own_mount(cluster: Cluster, tmp_path: Path) -> None:
    require_root()
    mounts = f'name = "main"\nmounts = [{{ device = "tmpfs", path = "{tmp_path}", type = "tmpfs" }}]'
    for content in ("one", "two"):
        entry = file_entry(tmp_path / "a", content, on_change="none")
        cluster.apply(service_file("mounted").replace('name = "main"', mounts) + entry)
        assert cluster.run("service", "exec", "mounted", "--", "cat", tmp_path / "a").stdout == content
    assert not (tmp_path / "a").exists()


@pytest.mark.long
def test_a_container_gets_validated_updates(tmp_path: Path) -> None:
    require_root()

    def with_private_run_directory() -> None:
        # Only this thread and its children see the mount, so no engine of the machine is used.
        if ctypes.CDLL(None).unshare(CLONE_NEWNS) != 0:
            missing("mount namespaces are not available")
        run("mount", "--make-rprivate", "/")
        run("mount", "--make-shared", "-t", "tmpfs", "none", "/run")
        check_container(tmp_path)

    with ThreadPoolExecutor(1) as thread:
        thread.submit(with_private_run_directory).result()


def check_container(directory: Path) -> None:
    (directory / "root/bin").mkdir(parents=True)
    for name in ("sh", "cat", "sleep", "grep"):
        shutil.copy(require_tool("busybox"), directory / "root/bin" / name)
    run("tar", "-C", directory / "root", "-cf", directory / "image.tar", ".")
    (directory / "containers.conf").write_text(
        '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n'
        '[engine]\nlock_type = "file"\nruntime = "runc"\ncgroup_manager = "cgroupfs"\n'
    )
    podman = ["env", f"CONTAINERS_CONF={directory}/containers.conf", require_tool("podman"), "--storage-driver=vfs"]
    podman += ["--root=/run/podman/root", "--runroot=/run/podman/run", "--tmpdir=/run/podman/tmp"]
    run(*podman, "import", directory / "image.tar", "localhost/files:1")
    script = (
        'show() { echo "$1 $(cat ${MUSTER_FILES}/a) $(cat /etc/app/b)"; }; trap "show reload" HUP; show start; '
        "while :; do sleep 86400 & wait; done"
    )

    def service(content: str) -> str:
        live: dict[str, Any] = {"on_change": "reload", "signal": "HUP"}
        return (
            '[[service]]\nname = "boxed"\nmode = "exclusive"\n[[service.task]]\nname = "main"\n'
            '[service.task.container]\nimage = "localhost/files:1"\npull = "never"\nnetwork = "none"\nuser = "1000"\n'
            f"command = {json.dumps(['/bin/sh', '-c', script])}\n"
            + file_entry("a", "{{ secrets.boxed }}", secrets=["boxed"], **live)
            + file_entry("/etc/app/b", content, validate=["/bin/sh", "-c", "cat {file}; grep -q ok {file}"], **live)
        )

    engine = [*podman, "system", "service", "--time", "0", "unix:///run/podman/podman.sock"]
    with background(engine, directory / "engine.log"), Cluster(nodes=1) as cluster:

        def wait_logged(line: str) -> None:
            wait_for(lambda: line in cluster.run("service", "logs", "boxed").stdout, line)

        set_secret(cluster, "boxed", "s3cret")
        cluster.apply(service("ok-and-long"))
        wait_logged("start s3cret ok-and-long\n")
        cluster.apply(service("ok"))
        wait_logged("reload s3cret ok\n")
        cluster.apply(service("wrong"), "--detach")
        wait_for(lambda: "validation failed with status 1: wrong" in problems(cluster), "the problem")
        cluster.ctl("service", "rollback", "boxed")
        set_secret(cluster, "boxed", "changed")
        wait_logged("reload changed ok\n")
        remove(cluster, "boxed")
