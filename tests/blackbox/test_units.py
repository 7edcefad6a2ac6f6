"""The same small units under Muster and, in the long form, under systemd."""

import os
import shlex
import subprocess
from collections.abc import Iterator
from dataclasses import replace

import pytest

import systemd_host
from cluster import run
from support import binary, missing, require_tool
from unit_cases import CASES, HELPERS, Case

UNITS = "/run/systemd/system"


def script_of(name: str, case: Case, start: str, stop: str) -> str:
    """Returns a script that installs and runs the unit `$UNIT`, and prints its exit status and its output."""
    directory = f"/run/cases/{name}"
    main = "" if "ExecStart=" in case.settings else "ExecStart=@RUN@\n"
    unit = f"[Service]\nStandardOutput=append:@D@/output\nStandardError=journal\n{main}{case.settings}\n"
    files = {
        f"{UNITS}/case-{name}.service": unit.replace("@RUN@", "/bin/sh @D@/script").replace("@D@", directory),
        f"{directory}/script": f"export D={directory}\n{HELPERS}\n{case.script}\n",
        f"{directory}/output": "",
        **{f"{UNITS}/{path}": f"[Service]\n{text}\n" for path, text in case.drop_ins.items()},
    }
    lines = ["set -e; umask 022", f"UNIT=case-{name}.service UNITS={UNITS} D={directory}"]
    for path, text in files.items():
        lines.append(f"mkdir -p {os.path.dirname(path)}; printf %s {shlex.quote(text)} > {path}")
    lines += [case.prepare, f"{start} >&2 &"]
    if case.stays:
        lines += ["until grep -q up $D/output; do kill -0 $!; sleep 0.05; done", stop]
    return "\n".join([*lines, "status=0; wait $! || status=$?; echo $status; cat $D/output"])


def check(case: Case, printed: str, log: str = "") -> None:
    status, *output = printed.split()
    assert (status == "0", output) == (case.succeeds, case.output.split()), log


def under_muster(name: str, case: Case, prefix: str = "") -> subprocess.CompletedProcess[str]:
    """Runs a case in namespaces of its own. `prefix` is a command that runs Muster."""
    if os.geteuid() != 0:
        missing("sandboxes need root")
    require_tool("systemd-analyze")
    # The program is opened first, because it may be below one of the directories that are covered.
    private = f"exec 9<{shlex.quote(binary('muster'))}\n"
    private += "for place in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 test $place; done\n"
    script = script_of(name, case, f"{prefix} /proc/self/fd/9 run-unit $UNIT", "kill $!")
    namespaces = ["unshare", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child"]
    return run(*namespaces, "sh", "-ec", private + script)


@pytest.mark.parametrize("name", CASES)
def test_a_unit_under_muster(name: str) -> None:
    done = under_muster(name, CASES[name])
    check(CASES[name], done.stdout, done.stderr)


@pytest.mark.parametrize(
    ("settings", "works"),
    [
        ("SystemCallFilter=@system-service\nRestrictAddressFamilies=AF_UNIX", True),
        ("ProtectSystem=strict", False),
        ("PrivateTmp=yes", False),
        ("PrivateUsers=yes", False),
        ("CapabilityBoundingSet=", False),
    ],
)
def test_without_root_a_unit_has_its_whole_sandbox_or_does_not_start(settings: str, works: bool) -> None:
    case = Case(settings, "status Seccomp", "2" if works else "", succeeds=works, prepare="chown nobody $D/output")
    done = under_muster("user", case, "setpriv --reuid nobody --regid nogroup --clear-groups")
    check(case, done.stdout, done.stderr)
    assert works or "needs a guard that runs as root" in done.stderr


@pytest.mark.parametrize(
    ("calls", "works", "message"),
    [
        ("@system-service", False, "install the package systemd"),
        ("~@mount", False, "install the package systemd"),
        ("~chroot:EPERM chrot", True, "cannot deny chrot"),
    ],
)
def test_groups_of_system_calls_need_systemd_analyze(calls: str, works: bool, message: str) -> None:
    hide = "mount --bind /dev/null $(command -v systemd-analyze)"
    settings = f"SystemCallFilter={calls}\nPrivateDevices=yes"
    case = Case(settings, "call 'chroot(q(/))'", "1" if works else "", succeeds=works, prepare=hide)
    done = under_muster("groups", case)
    check(case, done.stdout, done.stderr)
    assert message in done.stderr


@pytest.mark.parametrize(
    ("case", "status"),
    [
        (Case("Type=oneshot\nRemainAfterExit=yes", "echo ran", "ran"), 0),
        (Case("Type=oneshot\nExecStopPost=/bin/sh -c 'echo $SERVICE_RESULT'", "exit 3", "exit-code"), 3),
        (Case("", "kill $$", ""), 143),
        (Case("", "echo up; exec sleep 1000", "up", stays=True), 143),
    ],
)
def test_the_unit_of_a_job_ends_with_the_status_of_its_program(case: Case, status: int) -> None:
    done = under_muster("job", case, "MUSTER_RUN=1")
    assert done.stdout.split() == [str(status), *case.output.split()], done.stderr


@pytest.fixture(scope="module")
def systemd_version() -> Iterator[int]:
    with systemd_host.booted():
        yield int(systemd_host.shell("systemctl --version").split()[1])


@pytest.mark.long
@pytest.mark.parametrize("name", CASES)
def test_a_unit_under_systemd(name: str, systemd_version: int) -> None:
    case = CASES[name]
    if systemd_version < case.fixed_in[0]:
        case = replace(case, output=case.fixed_in[1])
    start = "systemctl daemon-reload; systemctl start --wait $UNIT"
    check(case, systemd_host.shell(script_of(name, case, start, "systemctl stop $UNIT")))
