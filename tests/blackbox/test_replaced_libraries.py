"""Updates of shared libraries on a running host, which sees them through an overlay in a private mount namespace."""

import contextlib
import ctypes
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import service_file
from hosts import Hosts, require_namespaces
from load import Load
from routes import Authority, Connection, fetch, haproxies, require_haproxy, routed_service, secret
from support import arguments_of, binary, missing, wait_for

CA = Authority()
WEB, PUBLISHED = "web.example.test", 18080
CLONE_NEWNS, CLONE_FS = 0x20000, 0x200
# Executes code from deleted files that are no replaced libraries.
SCRATCH = """import ctypes, mmap, os, shutil, sys, time
library, directory = sys.argv[1:]
def mapped(descriptor, flags):
    os.ftruncate(descriptor, 4096)
    return mmap.mmap(descriptor, 4096, flags, mmap.PROT_READ | mmap.PROT_EXEC)
extracted = shutil.copy(library, f"{directory}/libextracted.so.1")
ctypes.CDLL(extracted)
os.unlink(extracted)
kept = [mapped(os.memfd_create("jit"), mmap.MAP_PRIVATE), mmap.mmap(-1, 4096)]
kept.append(mapped(os.open(directory, os.O_TMPFILE | os.O_RDWR), mmap.MAP_PRIVATE))
kept.append(mapped(os.open(f"{directory}/segment", os.O_CREAT | os.O_RDWR), mmap.MAP_SHARED))
os.unlink(f"{directory}/segment")
open(f"{directory}/segment", "x").close()
open(f"{directory}/ready", "x").close()
time.sleep(86400)
"""


def library(program: str, name: str) -> Path:
    listed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
    found = re.search(rf"{name}\.so\S* => (\S+)", listed) or missing(f"{program} does not load {name}")
    return Path(found[1]).resolve()


def install(path: Path, content: bytes | None = None) -> None:
    """Replaces a file as dpkg does, by default with an equal one."""
    new = path.with_name(f"{path.name}.dpkg-new")
    new.write_bytes(path.read_bytes() if content is None else content)
    shutil.copystat(path, new)
    new.rename(path)


@contextlib.contextmanager
def overlays(directories: set[Path], scratch: Path) -> Iterator[None]:
    """Only this thread and the processes that it starts see the changes of the directories."""
    libc, working = ctypes.CDLL(None), Path.cwd()
    with Path("/proc/thread-self/ns/mnt").open("rb") as original:
        assert libc.unshare(CLONE_NEWNS) == 0
        try:
            subprocess.run(["mount", "--make-rslave", "/"], check=True)
            subprocess.run(["mount", "-t", "tmpfs", "layers", scratch], check=True)
            for number, directory in enumerate(directories):
                upper, work = scratch / f"upper{number}", scratch / f"work{number}"
                upper.mkdir()
                upper.chmod(0o755)
                work.mkdir()
                options = f"lowerdir={directory},upperdir={upper},workdir={work}"
                subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", directory], check=True)
            yield
        finally:
            assert (libc.unshare(CLONE_FS), libc.setns(original.fileno(), CLONE_NEWNS)) == (0, 0)
            os.chdir(working)


@pytest.fixture(scope="module")
def libssl() -> Path:
    return library(require_haproxy(), "libssl")


@pytest.fixture(scope="module")
def libc() -> Path:
    return library(binary("muster"), "libc")


@pytest.fixture(scope="module")
def hosts(tmp_path_factory, libssl, libc):
    require_namespaces()
    directories = {it.parent for it in (libssl, libc, library(binary("muster"), "libgcc_s"))}
    with overlays(directories, tmp_path_factory.mktemp("layers")), Hosts(nodes=1) as hosts:
        hosts.ctl("secret", "create", "tls", input=CA.issue(WEB))
        hosts.apply(routed_service("web", WEB, certificate=secret("tls"), port_extra=f"publish = {PUBLISHED}"))
        wait_for(lambda: fetch(hosts, hosts.nodes[0].ip, WEB, tls=CA.context()).json(), "the route")
        wait_for(lambda: all(len(pids) == 1 for pids in own_processes(hosts)), "one process of each kind")
        yield hosts


def own_processes(hosts) -> list[list[int]]:
    """Returns the processes of HAProxy, the load balancer and the voter."""
    host = hosts.nodes[0]
    running = [(pid, arguments_of(pid)[1:2]) for pid in host.namespace.pids()]
    daemons = [[pid for pid, found in running if found == [name]] for name in ("balance", "run-voter")]
    return [haproxies(host), *daemons]


def findings(hosts, kind: str = "library_replaced") -> list[dict]:
    health = json.loads(hosts.run("check", "-o", "json", check=False).stdout)["health"]
    return [finding for finding in health if finding["kind"] == kind]


@contextlib.contextmanager
def traffic(hosts) -> Iterator[list[Load]]:
    """Checks that no request fails, through the ingress or the published port."""
    ip, tls = hosts.nodes[0].ip, CA.context()
    options = {"path": "/?seconds=0.02", "namespace": hosts.client, "clients": 2, "rate": 30}
    routed = {"connect": lambda ip: Connection(ip, WEB, tls), **options}
    with (
        Load(ip, **routed) as new_connections,
        Load(ip, method="POST", keep_alive=True, **routed) as posts,
        Load(f"{ip}:{PUBLISHED}", **options) as published,
    ):
        loads = [new_connections, posts, published]
        for load in loads:
            load.wait_for_successes(4)
        yield loads
        for load in loads:
            load.wait_for_successes(4)
    for load in loads:
        print(load.summary())
        assert not load.failures, load.summary()


def test_a_task_with_a_replaced_library_is_reported_and_other_deleted_files_are_not(hosts):
    before, directory = own_processes(hosts), hosts.dir
    plugin = Path(shutil.copy(library(binary("muster"), "libgcc_s"), directory / "libplugin.so.1.0"))
    (directory / "scratch.py").write_text(SCRATCH)
    scratch = f"exec {sys.executable} -I {directory}/scratch.py {plugin} {directory}"
    # The process is an orphan of another user, and the shell does not load the library.
    load = f"setpriv --reuid=65534 env LD_PRELOAD={directory}/libplugin.so.1 sleep 86400"
    (directory / "libplugin.so.1").symlink_to(plugin)
    directory.chmod(0o755)
    hosts.apply(service_file("scratch", script=scratch) + service_file("app", script=f"({load} &); exec sleep 86400"))

    def is_loaded() -> bool:
        return any(str(plugin) in Path(f"/proc/{pid}/maps").read_text() for pid in hosts.nodes[0].pids())

    wait_for(lambda: (directory / "ready").exists() and is_loaded(), "the tasks to map their files")
    (directory / "libplugin.so.1").unlink()
    (directory / "libplugin.so.1").symlink_to(shutil.copy(plugin, directory / "libplugin.so.1.1"))
    plugin.unlink()

    [finding] = wait_for(lambda: findings(hosts), "the advice")
    print(hosts.run("check", check=False).stdout)
    assert (finding["severity"], finding["node"], finding["service"]) == ("advice", "n1", "app")
    assert f"(task main) on n1 still uses the replaced {plugin};" in finding["message"]
    assert "'musterctl service restart app'" in finding["message"]
    assert 'muster_problem{node="n1",kind="library_replaced",service="app"} 1' in hosts.nodes[0].get("/metrics")
    hosts.run("status", "--check")
    assert "library_replaced" not in hosts.run("events").stdout

    hosts.ctl("service", "restart", "app", "--yes")
    wait_for(lambda: not findings(hosts), "the end of the advice")
    assert own_processes(hosts) == before


def test_the_proxies_keep_serving_while_their_new_libraries_are_unusable(hosts, libssl):
    def remaining() -> list[bool]:
        return [old[0] in new for old, new in zip(proxies, own_processes(hosts), strict=False)]

    proxies, content, libgcc = own_processes(hosts)[:2], libssl.read_bytes(), library(binary("muster"), "libgcc_s")
    with traffic(hosts) as loads:
        install(libssl, b"damaged")
        install(libgcc)
        # The load balancer does not run as root.
        libgcc.chmod(0o600)
        try:
            [finding] = wait_for(lambda: findings(hosts, "ingress"), "the failure of HAProxy to be reported")
            assert re.search("cannot start a new .*haproxy.*libssl", finding["message"]), finding
            wait_for(lambda: findings(hosts, "balancer"), "the failure of the load balancer to be reported")
            for load in loads:
                load.wait_for_successes(4)
            assert hosts.ctl("route", "list")["routes"][0]["state"] != "down"
            assert remaining() == [True, True]
        finally:
            libgcc.chmod(0o644)
            install(libssl, content)
        wait_for(lambda: remaining() == [False, False], "the old proxies to exit")
    wait_for(lambda: not findings(hosts, "ingress"), "the end of the problem")


def test_an_update_of_the_c_library_replaces_musters_processes_without_a_failed_request(hosts, libc):
    host, before = hosts.nodes[0], {pid for pids in own_processes(hosts) for pid in pids}

    def successors() -> list[list[int]] | None:
        now = own_processes(hosts)
        return now if all(len(pids) == 1 and pids[0] not in before for pids in now) else None

    def remedies() -> set[str]:
        return {remedy for it in findings(hosts) for remedy in re.findall("run '(.*)'", it["message"])}

    with traffic(hosts):
        install(libc)
        after = wait_for(successors, "new processes")
        assert not any(f"{libc} (deleted)" in Path(f"/proc/{pid}/maps").read_text() for [pid] in after)
        tasks = {f"musterctl service restart {service['name']}" for service in hosts.ctl("status")["services"]}
        expected = tasks | {"systemctl reload muster-guard", "systemctl restart muster"}
        wait_for(lambda: remedies() == expected, "the advice for the other processes")

        host.run(binary("muster"), "guard", "--upgrade", "--run-dir", host.socket.parent)
        host.kill_agent()
        host.start()
        wait_for(lambda: remedies() == tasks, "the next agent's inspection")
    assert own_processes(hosts) == after
