"""Runs one crontab under Debian's cron, and then as imported jobs, with the cut-over of the migration guide."""

import os
import time
from pathlib import Path

import pytest

from cluster import Cluster, run
from support import TIMEOUT, background, binary, missing, require_tool, wait_for

# It records one run in a file that is named after the case and the minute.
PROBE = """\
#!/bin/sh
{ id -un; pwd; printf '[%s]\\n' "$@"; env | sort | grep -Ev '^(MUSTER_.*|USER|OLDPWD|SHLVL|_)='; echo input:; cat; } \\
    >> "$(dirname "$0")/out/$1.$(($(date +%s) / 60))"
"""

CRONTAB = r"""
* * * * * root PROBE defaults "$0" ~ # not a comment
* * * * * daemon PROBE user
* * * * * root PROBE escapes 100\% '\%' 'a\\b' 'c\d' "\\\%"
* * * * * root PROBE input%one 'two'%%a\%b\\%c\d
* * * * * root PROBE last-line%one%
* * * * * root PROBE no-input%
  SPACED  =  a  b  
QUOTED=" a"
SINGLE='b"'
EMPTY=""
LITERAL=$HOME:~ # c
PATH=/usr/local/bin:/usr/bin:/bin
HOME=/tmp
SHELL=/bin/bash
MAILTO=""
TZ=Asia/Tokyo
*/1	*	*	*	*	root	A=1 PROBE variables "$0" {a,b}
* * * * * root PROBE bash-input "$0"%text
"""  # noqa: W291
CASES = ["defaults", "user", "escapes", "input", "last-line", "no-input", "variables", "bash-input"]

# A task has this locale unless the host sets one; cron has none.
DEFAULT_LOCALE = "LANG=C.UTF-8\n"

# cron sees only the test's crontab, and has its own PID file.
PRIVATE_CRON = """\
mount --bind "$0" /etc/cron.d && mount --bind /dev/null /etc/crontab && mount --bind "$1" /etc/environment &&
mount -t tmpfs none /var/spool/cron && mkdir /var/spool/cron/crontabs && mount -t tmpfs none /run && exec "$2" -f
"""


def test_an_imported_job_runs_with_the_variables_and_the_input_of_its_line(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        missing("the jobs of a system crontab need root")
    table, out = tmp_path / "cron.d/shop", tmp_path / "out"
    table.parent.mkdir()
    table.write_text(f'GREETING = a  b\n0 0 29 2 * root (echo "$GREETING" 100\\%; cat) > {out}%one%two\n')
    services = run(binary("musterctl"), "service", "import", table).stdout
    with Cluster(nodes=1) as cluster:
        cluster.apply(services)
        [job] = cluster.ctl("job", "list")["jobs"]
        cluster.ctl("job", "run", job["name"])
        wait_for(lambda: cluster.ctl("job", "list")["jobs"][0]["last"]["state"] == "succeeded", "the run")
    assert out.read_text() == "a  b 100%\none\ntwo\n"


@pytest.mark.long
def test_jobs_run_as_under_cron_and_the_cut_over_neither_doubles_nor_drops_a_run():
    cron = require_tool("cron")
    if os.geteuid() != 0:
        missing("a private cron needs root")
    with Cluster(nodes=1) as cluster:
        out, tables, probe, pam = (cluster.dir / name for name in ("out", "cron.d", "probe", "environment"))
        for directory, mode in ((cluster.dir, 0o755), (out, 0o777), (tables, 0o755)):
            directory.mkdir(exist_ok=True)
            directory.chmod(mode)
        table = tables / "shop"
        for path, text in ((probe, PROBE), (pam, DEFAULT_LOCALE), (table, CRONTAB.replace("PROBE", str(probe)))):
            path.write_text(text)
            path.chmod(0o755 if path == probe else 0o644)
        services = run(binary("musterctl"), "service", "import", table).stdout

        def records(minute):
            return {case: (out / f"{case}.{minute}").read_text() for case in CASES}

        command = ["unshare", "--mount", "sh", "-c", PRIVATE_CRON, tables, pam, cron]
        with background(command, cluster.dir / "cron.log", env={"PATH": "/usr/bin:/bin"}):
            [first] = wait_for(lambda: list(out.glob("defaults.*")), "cron", 2 * TIMEOUT)
            minute = int(first.suffix[1:])
            wait_for(lambda: time.time() > minute * 60 + 10, "the tenth second")
            table.unlink()
            cluster.apply(services)
            wait_for(lambda: time.time() > minute * 60 + 70 and records(minute + 1), "the jobs", 2 * TIMEOUT)

        assert records(minute + 1) == records(minute)
        assert all(text.count("input:\n") == 1 for text in records(minute).values())
        assert [job["last"]["state"] for job in cluster.ctl("job", "list")["jobs"]] == ["succeeded"] * len(CASES)
