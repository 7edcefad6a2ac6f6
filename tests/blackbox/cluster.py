"""A cluster of real agents on loopback, driven through the built `muster` and `musterctl` programs."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, ClassVar, Self

from support import (
    BIN_DIR,
    REPOSITORY,
    TIMEOUT,
    arguments_of,
    background,
    binary,
    free_port,
    kill_all,
    process_tree,
    require_tool,
    send_signal,
    wait_for,
)

LOG_TAIL_LINES = 40
# The leader refuses a drill and a transfer of its leadership while a voter's last response is late.
TRANSIENT_REFUSALS = ("MU1076", "MU2008")


def environment() -> dict[str, str]:
    """Returns this process's environment without the variables that configure Muster or wrap its output."""
    return {name: value for name, value in os.environ.items() if not name.startswith("MUSTER_") and name != "COLUMNS"}


def run(
    *command: str | Path, input: str = "", check: bool = True, variables: dict[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Runs a program to its end. With `check`, a failure raises an AssertionError that contains its output."""
    env = environment() | (variables or {})
    done = subprocess.run(command, input=input, capture_output=True, text=True, env=env, timeout=3 * TIMEOUT)
    return _succeeded(done) if check else done


def _succeeded(done: subprocess.CompletedProcess[str]) -> subprocess.CompletedProcess[str]:
    if done.returncode != 0:
        line = " ".join(map(str, done.args))
        raise AssertionError(f"'{line}' exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done


class Node:
    """One host: an agent, its guard and its tasks. Its label `zone` is its name by default."""

    def __init__(self, cluster: "Cluster", name: str, ip: str) -> None:
        self.cluster = cluster
        self.name = name
        self.ip = ip
        self.zone = name
        self.dir = cluster.dir / name
        self.config = self.dir / "agent.toml"
        self.log = self.dir / "agent.log"
        self.data_dir = self.dir / "data"
        self.socket = self.dir / "run/api.sock"
        self.address = f"{ip}:{free_port()}"
        self.http_address = f"127.0.0.1:{free_port()}"
        # Not configured by default: for listeners that a test adds, such as `ui.listen`.
        self.spare_address = f"127.0.0.1:{free_port()}"
        self._agent: subprocess.Popen[bytes] | None = None

    def write_config(self, extra: str = "") -> None:
        """Writes `agent.toml`, with further tables in `extra`. A running agent does not read it again."""
        self.dir.mkdir(exist_ok=True)
        self.config.write_text(
            f'[node]\nname = "{self.name}"\ndata_dir = "{self.data_dir}"\nrun_dir = "{self.socket.parent}"\n'
            f'listen = ["{self.address}"]\n{self.cluster.node_settings(self)}\n\n'
            f'[node.labels]\nzone = "{self.zone}"\n\n'
            f'[http]\nlisten = ["{self.http_address}"]\n\n[timing]\nprofile = "{self.cluster.profile}"\n\n{extra}\n'
        )

    def run(self, *command: str | Path, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a program to its end on this host."""
        return run(*command, input=input, check=check)

    def get(self, path: str) -> str:
        """Reads a path of the unauthenticated HTTP listener, such as `/metrics`."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.http_address}{path}", timeout=TIMEOUT) as response:
            return str(response.read().decode())

    def agent_pid(self) -> int | None:
        """Returns the agent's process ID, whether this object or `muster dev` started it."""
        if self._agent and self._agent.poll() is None:
            return self._agent.pid
        dev = self.cluster.dev_process
        candidates = process_tree(dev.pid) if dev and dev.poll() is None else []
        return next((pid for pid in candidates if str(self.config) in arguments_of(pid)), None)

    def guard_pid(self) -> int | None:
        """Returns the guard's process ID, if it is running."""
        try:
            pid = int((self.socket.parent / "guard.pid").read_text())
        except (OSError, ValueError):
            return None
        # A guard that has been upgraded in place no longer has the directory among its arguments.
        return pid if {str(self.socket.parent), "--resume"} & set(arguments_of(pid)) else None

    def pids(self) -> list[int]:
        """Returns all processes of the host."""
        roots = [pid for pid in (self.agent_pid(), self.guard_pid()) if pid]
        return list(dict.fromkeys(pid for root in roots for pid in process_tree(root)))

    def start(self, wait: bool = True) -> None:
        """Starts the agent, and a guard if none is running. With `wait`, waits until the node is ready."""
        assert self.agent_pid() is None, f"the agent of {self.name} is already running"
        command = [self.cluster.binary("muster"), "agent", "--config", str(self.config), "--start-guard", "always"]
        with self.log.open("ab") as log:
            self._agent = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment())
        if wait:
            self.wait_ready()

    def wait_ready(self) -> None:
        """Waits until `/readyz` succeeds, which requires a quorum."""

        def is_ready() -> bool:
            if self._agent and self._agent.poll() is not None:
                raise RuntimeError(f"the agent of {self.name} exited:\n{self.log.read_text()}")
            self.get("/readyz")
            return True

        wait_for(is_ready, f"{self.name} to be ready")

    def kill(self) -> None:
        """Kills the agent, the guard and the tasks, as a crash of the host would."""
        self._kill(self.pids())

    def kill_agent(self) -> None:
        """Kills only the agent. The guard keeps the lease, the tasks and the voter process."""
        self._kill([pid] if (pid := self.agent_pid()) else [])

    def _kill(self, pids: list[int]) -> None:
        directories = []
        for pid in pids:
            with contextlib.suppress(OSError):
                directories.append(os.readlink(f"/proc/{pid}/cwd"))
        kill_all(pids)
        # A host that crashes loses its /dev/shm, which these nodes share with the machine.
        for directory in directories:
            if directory.startswith("/dev/shm/muster-ingress-"):
                shutil.rmtree(directory, ignore_errors=True)
        if self._agent:
            self._agent.wait()
            self._agent = None

    def restart(self) -> None:
        """Kills the host if it is running, starts it, and waits until it is ready."""
        self.kill()
        self.start()

    def freeze(self) -> None:
        """Stops all processes of the host. Its connections stay open but do not respond."""
        send_signal(self.pids(), signal.SIGSTOP)

    def thaw(self) -> None:
        """Resumes a frozen host."""
        send_signal(self.pids(), signal.SIGCONT)


class Cluster:
    """The nodes n1, n2, ... on free ports. It is a context manager: on exit, no process or file remains.

    `config` is appended to each `agent.toml`; it may be a function of the node. `node_settings` returns further keys of
    the table `[node]`. With `dev`, the agents are children of `muster dev`, and the administrator is the user `dev`
    instead of `admin`. With `distinct_ips`, node nN has the address 127.0.0.N, so that the instances of a promotable
    service can use the same port. `bin_dir` is the directory of `muster` and `musterctl`.
    """

    running: ClassVar[list["Cluster"]] = []

    def __init__(
        self,
        nodes: int = 3,
        *,
        profile: str = "cloud",
        name: str = "test",
        config: str | Callable[[Node], str] = "",
        node_settings: Callable[[Node], str] = lambda node: "",
        distinct_ips: bool = False,
        dev: bool = False,
        dev_arguments: tuple[str, ...] = (),
        bin_dir: Path = BIN_DIR,
    ) -> None:
        # Not under pytest's tmp_path, because the path of a Unix socket is limited to 108 bytes.
        self.dir = Path(tempfile.mkdtemp(prefix="muster-test-")).resolve()
        self.context = self.dir / "context.toml"
        self.profile = profile
        self.name = "dev" if dev else name
        self.node_settings = node_settings
        self.nodes: Sequence[Node] = [
            Node(self, f"n{n}", f"127.0.0.{n if distinct_ips else 1}") for n in range(1, nodes + 1)
        ]
        self.dev_process: subprocess.Popen[bytes] | None = None
        self._dev_arguments = dev_arguments if dev else None
        self._config = config
        self.bin_dir = bin_dir
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        Cluster.running.append(self)
        try:
            self._create_network()
            for node in self.nodes:
                node.write_config(self._config(node) if callable(self._config) else self._config)
            self._enroll()
            if self._dev_arguments is None:
                self._start_agents()
            else:
                self._start_dev(self._dev_arguments)
            for node in self.nodes:
                node.wait_ready()
            self.wait_healthy()
        except BaseException as error:
            self.__exit__(None, error, None)
            raise
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        Cluster.running.remove(self)
        if error:
            error.add_note(self.logs())
        with contextlib.ExitStack() as steps:
            steps.callback(shutil.rmtree, self.dir, ignore_errors=True)
            steps.callback(self._cleanup.close)
            if self.dev_process:
                # On SIGTERM it also removes its entry from the list of running clusters.
                steps.callback(self.dev_process.wait, TIMEOUT)
                steps.callback(self.dev_process.terminate)
            for node in self.nodes:
                steps.callback(node.kill)

    def _create_network(self) -> None:
        """Does nothing: the nodes use loopback."""

    def _enroll(self) -> None:
        """Creates the cluster and joins all nodes, which leaves the first node running."""
        first, *others = self.nodes
        first.run(self.binary("muster"), "init", "--config", first.config, "--name", self.name)
        first.start()
        token = self.run("--quiet", "token", "create", "--uses", str(len(self.nodes)), node=first).stdout
        for node in others:
            node.run(self.binary("muster"), "join", "--config", node.config, first.address, input=token)

    def _start_agents(self) -> None:
        first, *others = self.nodes
        for node in others:
            node.start(wait=False)
        # A context lists only the agents that are up.
        self.wait_healthy(first)
        self.run("user", "create", "admin", "--role", "admin", "--out", self.context, node=first)

    def _start_dev(self, arguments: tuple[str, ...]) -> None:
        # `muster dev` resumes an existing cluster with its configuration files; a new one would get fixed ports.
        self.nodes[0].kill()
        # It recognises the directory of an earlier run by this file.
        (self.dir / "lock").touch()
        command = [self.binary("muster"), "dev", "--dir", str(self.dir), "--nodes", str(len(self.nodes)), *arguments]
        process = self._cleanup.enter_context(background(command, self.dir / "dev.log", env=environment()))
        self.dev_process = process
        wait_for(lambda: "Ctrl-C" in self.dev_output() or process.poll() is not None, "'muster dev' to start")
        assert process.poll() is None, f"'muster dev' exited:\n{self.dev_output()}"

    def dev_output(self) -> str:
        """Returns the output of `muster dev` so far."""
        return (self.dir / "dev.log").read_text()

    @contextlib.contextmanager
    def upgraded(self) -> Iterator[None]:
        """Agents that start in this block run a new copy of `muster`, at another path."""
        directory = Path(tempfile.mkdtemp(prefix="bin-", dir=self.dir))
        # The load balancer runs as another user.
        directory.chmod(0o755)
        shutil.copy(self.binary("muster"), directory)
        (directory / "musterctl").symlink_to(self.binary("musterctl"))
        original, self.bin_dir = self.bin_dir, directory
        try:
            yield
        finally:
            self.bin_dir = original

    def binary(self, name: str) -> str:
        """Returns the path of this cluster's `muster` or `musterctl`."""
        return binary(name, self.bin_dir)

    def node(self, name: str) -> Node:
        """Returns the node with this name."""
        return {node.name: node for node in self.nodes}[name]

    def command(self, *arguments: str | Path, context: Path | None = None, node: Node | None = None) -> list[str]:
        """Returns a `musterctl` command line: as the administrator, with another context, or on a node's socket."""
        target = ["--endpoint", f"unix:{node.socket}"] if node else ["--context", str(context or self.context)]
        return [self.binary("musterctl"), *target, *map(str, arguments)]

    def run(
        self,
        *arguments: str | Path,
        input: str = "",
        check: bool = True,
        context: Path | None = None,
        node: Node | None = None,
        once: bool = False,
        variables: dict[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Runs `musterctl`, and returns its exit status and output.

        `musterctl` itself waits for an election. Unless `once` is set, this also waits for the end of a transient
        refusal, which has changed nothing. Any other result is final.
        """
        limit = [] if "--timeout" in arguments else ["--timeout", f"{TIMEOUT:g}s"]
        deadline = time.monotonic() + (0 if once else TIMEOUT)
        while True:
            command = self.command(*limit, *arguments, context=context, node=node)
            done = run(*command, input=input, check=False, variables=variables)
            is_refused = done.returncode == 107 and any(code in done.stderr for code in TRANSIENT_REFUSALS)
            if not is_refused or time.monotonic() > deadline:
                return _succeeded(done) if check else done
            time.sleep(0.5)

    def ctl(self, *arguments: str | Path, **options: Any) -> Any:
        """Runs `musterctl -o json --yes` with the options of `run`, and returns the document that it prints."""
        output = self.run("-o", "json", "--yes", *arguments, **options).stdout
        return json.loads(output) if output.strip() else None

    def ctl_lines(self, *arguments: str | Path, **options: Any) -> list[Any]:
        """Like `ctl`, for commands that print one object per line, such as `events`."""
        return [json.loads(line) for line in self.run("-o", "json", *arguments, **options).stdout.splitlines()]

    def apply(self, services: str, *arguments: str) -> Any:
        """Applies the text of a service file, and waits until its services run."""
        return self.ctl("service", "apply", "-f", "-", *arguments, input=services)

    def create_user(self, name: str, role: str) -> Path:
        """Creates a user, and returns the path of its context file."""
        context = self.dir / f"user-{name}.toml"
        self.run("user", "create", name, "--role", role, "--out", context)
        return context

    def leader(self) -> Node:
        """Returns the Raft leader."""
        return self.node(wait_for(lambda: self.ctl("status")["cluster"]["leader"], "a leader"))

    def running_on(self, service: str) -> list[Node]:
        """Returns the nodes of the running instances of a service."""
        instances = next(entry for entry in self.ctl("status")["services"] if entry["name"] == service)["instances"]
        return [self.node(instance["node"]) for instance in instances if instance["state"] == "running"]

    def wait_healthy(self, through: Node | None = None) -> None:
        """Waits until every node is alive with its agent up, and all voters have been chosen."""

        def is_healthy() -> bool:
            status = self.ctl("status", node=through)
            up = [node for node in status["nodes"] if (node["state"], node["agent"]) == ("alive", "up")]
            quorum, target = status["cluster"]["quorum"], status["cluster"]["voting"]["target"]
            voters = target if len(self.nodes) >= target else 1
            return len(up) == len(self.nodes) and quorum["alive"] == quorum["voters"] == voters

        wait_for(is_healthy, "all nodes to be alive")

    def logs(self) -> str:
        """Returns the last lines of each log file in the cluster's directory and in the nodes' directories."""
        sections = []
        for path in sorted([*self.dir.glob("*.log"), *self.dir.glob("*/agent.log")]):
            lines = path.read_text(errors="replace").splitlines()[-LOG_TAIL_LINES:]
            sections.append("\n".join([f"==> {path} <==", *lines]))
        return "\n\n".join(sections)


def service_file(name: str, *, mode: str = "exclusive", script: str = "exec sleep 86400", extra: str = "") -> str:
    """Returns a service with one task, `main`, that runs a shell script. `extra` holds further keys of the service."""
    command = json.dumps(["/bin/sh", "-c", script], ensure_ascii=False)
    return (
        f'[[service]]\nname = "{name}"\nmode = "{mode}"\n{extra}\n\n'
        f'[[service.task]]\nname = "main"\n\n[service.task.exec]\ncommand = {command}\n\n'
    )


def redis_service_file(cluster: Cluster, name: str) -> str:
    """Returns a promotable Redis service with an instance on each node. The cluster needs `distinct_ips`."""
    require_tool("redis-server")
    role = REPOSITORY / "deploy/roles/redis"
    subnet = cluster.nodes[0].ip.rpartition(".")[0]
    server = f'ip={subnet}.${{MUSTER_NODE#n}}; exec "$0" server --port {free_port()} --bind $ip --bind-source-addr $ip'
    commands = "".join(f'{verb} = ["{role}", "{verb}"]\n' for verb in ("status", "position", "promote", "follow"))
    return (
        f'[[service]]\nname = "{name}"\nmode = "promotable"\ncount = {len(cluster.nodes)}\nconfirmed_by = 1\n\n'
        f'[[service.task]]\nname = "server"\n\n[service.task.exec]\n'
        f'command = {json.dumps(["/bin/sh", "-c", server, str(role)])}\nenv = {{ REDIS_PASSWORD = "test" }}\n\n'
        f'[service.task.role]\ndata = "{cluster.dir}/${{MUSTER_NODE}}/{name}"\n'
        f"{commands}resync_after_restart = true\n\n"
    )
