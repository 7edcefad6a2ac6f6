"""The same small units under Muster and, in the long form, under systemd."""

import os
import shlex
from collections.abc import Iterator

import pytest

import systemd_host
from cluster import run
from support import binary, missing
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


@pytest.mark.parametrize("name", CASES)
def test_a_unit_under_muster(name: str) -> None:
    if os.geteuid() != 0:
        missing("sandboxes need root")
    # The program is opened first, because it may be below one of the directories that are covered.
    private = f"exec 9<{shlex.quote(binary('muster'))}\n"
    private += "for place in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 test $place; done\n"
    script = script_of(name, CASES[name], "/proc/self/fd/9 run-unit $UNIT", "kill $!")
    namespaces = ["unshare", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "--kill-child"]
    done = run(*namespaces, "sh", "-ec", private + script)
    check(CASES[name], done.stdout, done.stderr)


@pytest.fixture(scope="module")
def host() -> Iterator[None]:
    with systemd_host.booted():
        yield


@pytest.mark.long
@pytest.mark.usefixtures("host")
@pytest.mark.parametrize("name", CASES)
def test_a_unit_under_systemd(name: str) -> None:
    start = "systemctl daemon-reload; systemctl start --wait $UNIT"
    check(CASES[name], systemd_host.shell(script_of(name, CASES[name], start, "systemctl stop $UNIT")))
