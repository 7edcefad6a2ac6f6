"""Sandboxes of `exec` and `unit` tasks in a cluster, and their import."""

import json
import os
import shlex
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import Cluster, run
from support import binary, missing, wait_for

HARDENED = """[Service]
ExecStart=/bin/sh -c 'grep NoNewPrivs /proc/self/status; exec sleep 1000'
NoNewPrivileges=yes
CapabilityBoundingSet=
ProtectSystem=strict
ReadWriteDirectories=-/srv
SystemCallFilter=~@mount @swap
PrivateIPC=yes
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    if os.geteuid() != 0:
        missing("sandboxes need root")
    with Cluster(nodes=1) as started:
        yield started


def task(name: str, tables: str) -> str:
    return f'[[service]]\nname = "{name}"\n[[service.task]]\nname = "main"\n{tables}\n'


def exec_task(name: str, script: str, sandbox: str, keys: str = "") -> str:
    command = json.dumps(["/bin/sh", "-c", script])
    return task(name, f"[service.task.exec]\ncommand = {command}\n{keys}\n[service.task.exec.sandbox]\n{sandbox}")


def wait_for_log(cluster: Cluster, service: str, text: str) -> str:
    def log() -> str | None:
        printed = cluster.run("service", "logs", service, "--all-hosts").stdout
        return printed if text in printed else None

    return wait_for(log, f"{text!r} in the log of {service}")


def test_a_sandboxed_task_is_checked_reloaded_signalled_and_stopped(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "env").write_bytes(b"# caf\xe9\nFROM_FILE=file\n")
    script = (
        "trap 'echo got USR1' USR1; trap 'echo got QUIT; exit 0' QUIT; touch /tmp/ready\n"
        "echo is $(id -un) $HOME $A $FROM_FILE $MUSTER_SERVICE $PWD $(env | grep -c SANDBOX)\n"
        "echo has $(grep -E 'CapEff|NoNewPrivs|Seccomp:' /proc/self/status)\n"
        "touch /var/lock/muster-probe; while :; do sleep 0.05 & wait; done"
    )
    as_user = json.dumps(["/bin/sh", "-c", "test -e /tmp/ready && test $(id -un) = nobody"])
    keys = f"""user = "nobody"
directory = "/usr"
low_ports = true
stop_signal = "QUIT"
reload = {as_user}
env = {{ A = "a" }}
env_file = "{tmp_path}/env"
"""
    sandbox = 'protect_system = "strict"\nprivate_tmp = true\nsystem_call_filter = ["@system-service"]\n'
    cluster.apply(exec_task("boxed", script, f"{sandbox}[service.task.health]\nexec = {as_user}", keys))
    log = wait_for_log(cluster, "boxed", "Read-only file system")
    assert "is nobody /nonexistent a file boxed /usr 0" in log
    assert "has CapEff: 0000000000000400 NoNewPrivs: 1 Seccomp: 2" in log
    cluster.run("service", "reload", "boxed")
    assert cluster.run("service", "exec", "boxed", "--", "sh", "-c", "id -un; ls /tmp").stdout == "nobody\nready\n"
    in_terminal = shlex.join(cluster.command("service", "exec", "-t", "boxed", "--", "printenv", "TERM"))
    assert "vt220" in run("env", "TERM=vt220", "script", "-qec", in_terminal, "/dev/null").stdout
    cluster.run("service", "signal", "boxed", "USR1")
    wait_for_log(cluster, "boxed", "got USR1")
    cluster.ctl("service", "restart", "boxed")
    wait_for_log(cluster, "boxed", "got QUIT")


def test_a_sandboxed_task_reports_readiness(cluster: Cluster) -> None:
    notify = 'import os, socket; socket.socket(1, 2).sendto(b"READY=1", "\\0" + os.environ["NOTIFY_SOCKET"][1:])'
    script = f"/usr/bin/python3 -c '{notify}'; exec sleep 1000"
    cluster.apply(exec_task("ready", script, "private_devices = true\n[service.task.health]\nnotify = true"))
    assert cluster.running_on("ready")


@pytest.mark.parametrize(
    ("name", "script", "sandbox", "keys", "expected"),
    [
        ("status", "exit 7", "private_tmp = true", "", "status 7"),
        ("path", "sleep 1000", 'read_only_paths = ["/missing"]', "", "cannot set up /missing in the sandbox"),
        ("files", "sleep 1000", "", "limits = { open_files = 4000000000 }", "open_files is 4000000000, but this host"),
    ],
)
def test_the_status_gives_the_reason_for_a_failure(
    cluster: Cluster, name: str, script: str, sandbox: str, keys: str, expected: str
) -> None:
    cluster.apply(exec_task(name, script, sandbox, keys), "--detach")
    wait_for(lambda: expected in cluster.run("service", "show", name, check=False).stdout, expected)
    cluster.ctl("service", "remove", name)


def test_the_variables_of_a_task_do_not_reach_the_privileged_runner(cluster: Cluster) -> None:
    keys = 'user = "nobody"\nenv = { LD_PRELOAD = "/missing.so" }'
    cluster.apply(exec_task("preload", "echo started; read -r _ < /dev/ptmx", "no_new_privileges = true", keys))
    assert wait_for_log(cluster, "preload", "started").count("/missing.so") == 1


@pytest.mark.parametrize(
    ("name", "key", "ignored", "flag"),
    [
        ("kept", "", "PrivateIPC\n", "1"),
        ("dropped", "sandbox = false", "NoNewPrivileges, CapabilityBoundingSet, ProtectSystem", "0"),
    ],
)
def test_apply_names_the_ignored_settings_of_a_unit(
    cluster: Cluster, tmp_path: Path, name: str, key: str, ignored: str, flag: str
) -> None:
    unit = tmp_path / f"{name}.service"
    unit.write_text(HARDENED)
    text = task(name, f'[service.task.unit]\nname = "{unit}"\n{key}')
    applied = cluster.run("service", "apply", "-f", "-", input=text)
    assert f"runs without these settings: {ignored}" in applied.stderr
    assert wait_for_log(cluster, name, "NoNewPrivs:").split("NoNewPrivs:")[1].split("\n")[0].endswith(flag)


def test_validate_warns_about_a_pid_file(tmp_path: Path) -> None:
    unit = tmp_path / "web.service"
    unit.write_text("[Service]\nType=forking\nPIDFile=web.pid\nExecStart=/usr/sbin/web\n")
    text = task("web", f'[service.task.unit]\nname = "{unit}"')
    printed = run(binary("musterctl"), "service", "validate", "-f", "-", input=text).stderr
    assert "PIDFile=/run/web.pid holds a process ID of the task's namespace" in printed
    assert "'musterctl service signal web SIGNAL --task main'" in printed


def test_a_resource_agent_is_monitored_within_the_timeout_of_its_service(cluster: Cluster) -> None:
    if not Path("/usr/lib/ocf/resource.d/heartbeat/Delay").exists():
        missing("the package resource-agents is not installed")
    # The agent's own timeout is longer than this delay.
    parameters = "parameters = { startdelay = 0, stopdelay = 0, mondelay = 15 }"
    keys = f'agent = "Delay"\n{parameters}\ninterval = "100ms"\nmonitor_timeout = "500ms"'
    cluster.apply(task("slow", f"[service.task.ocf]\n{keys}"), "--detach")
    wait_for_log(cluster, "slow", "monitor timed out after 500ms; if it needs longer, set monitor_timeout")
    cluster.ctl("service", "remove", "slow")


def test_import_carries_the_sandbox_over(tmp_path: Path) -> None:
    unit = tmp_path / "app.service"
    unit.write_text(HARDENED + "LogsDirectory=app\nExecStartPre=+/bin/true\n")
    printed = run(binary("musterctl"), "service", "import", unit).stdout
    before, main = tomllib.loads(printed)["service"][0]["task"]
    assert "sandbox" not in before["exec"]
    assert main["exec"]["sandbox"] == {
        "no_new_privileges": True,
        "capability_bounding_set": [],
        "protect_system": "strict",
        "read_write_paths": ["-/srv", "-/var/log/app"],
        "system_call_filter": ["~@mount", "~@swap"],
    }
    assert "# PrivateIPC=yes: " in printed
