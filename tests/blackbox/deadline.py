"""The pytest options `--deadline` and `--files`: they order the files, and omit those that would end too late.

A file runs completely or not at all, because its tests share a cluster. CI first runs the short files and the
tests marked `smoke`, which together cover every feature, and then the long files.
"""

import subprocess
import time
from collections import defaultdict
from fnmatch import fnmatch
from pathlib import Path

import pytest

# A file that takes so many seconds is long.
LONG_FROM = 150
# A long file is due if one of so many commits has changed it, or the code that it covers.
RECENT_COMMITS = 30
# The code that each long file covers, as patterns for paths in the repository.
COVERS = {
    "test_acme.py": ("*acme*", "*certificates*", "node/outbound/*"),
    "test_archive.py": ("*archive*", "node/runners/src/replica/postgres/*"),
    "test_backups.py": ("*backup*", "*restore*"),
    "test_browser.py": ("ctl/dashboard/*", "ctl/http/*"),
    "test_campaign.py": ("node/core/src/promotion*", "node/controller/*", "node/guard/src/*", "node/host/src/agent*"),
    "test_clustered_systems.py": ("deploy/examples/*", "node/template/*", "*min_ready*", "*pinning*"),
    "test_compatibility.py": ("ctl/commands/*", "ctl/http/*", "node/view/*", "node/api/*", "proto/*", "*releases.txt"),
    "test_container_groups.py": ("*container*",),
    "test_disk_faults.py": ("node/runners/src/replica/disk*", "node/runners/src/replica/device*"),
    "test_draining.py": ("node/balancer/*", "*ingress*", "*drain*"),
    "test_postgres_upgrade.py": ("node/core/src/promotion/upgrade*", "node/runners/src/replica/postgres/upgrade*"),
    "test_shop.py": ("deploy/examples/shop*", "docs/tutorials/shop.md", "node/core/src/spec/*"),
    "test_updates.py": ("node/balancer/*", "*trial*", "*followers*", "*check_output*"),
}
# The seconds that are assumed for a file without a line in durations.txt, and the margin for a slower machine.
UNKNOWN_DURATION = 120
MARGIN = 1.5
OMITTED = "omitted for the deadline"
# These start many large programs, whose health checks time out if two such files compete for the CPU. With
# `--dist loadgroup`, one worker runs them in sequence.
CPU_BOUND = {
    f"test_{name}.py"
    for name in ("backup_roles", "backups", "browser", "campaign", "clustered_systems", "secret_leaks", "shop")
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--deadline", type=float, help="start no file that would end after this time (seconds since 1970)")
    parser.addoption("--files", choices=["short", "long"], help="with --deadline, run only these files")


def pytest_configure(config: pytest.Config) -> None:
    if (deadline := config.getoption("--deadline")) is not None:
        config.pluginmanager.register(Schedule(config.rootpath, deadline, config.getoption("--files")))


def is_due(name: str, changed: list[str]) -> bool:
    """Tells whether one of these paths is the file, its support code, or code that it covers."""
    # The package or module NAME belongs to test_NAME.py.
    support = f"tests/blackbox/{name.removeprefix('test_').removesuffix('.py')}[./]*"
    patterns = (f"*{name}", support, *COVERS.get(name, ()))
    return any(fnmatch(path, pattern) for path in changed for pattern in patterns)


class Schedule:
    """The hooks of a run with a deadline. With xdist, the workers order and omit, and the controller reports."""

    def __init__(self, directory: Path, deadline: float, files: str | None) -> None:
        self._directory = directory
        self._deadline = deadline
        self._files = files
        lines = map(str.split, (directory / "durations.txt").read_text().splitlines())
        self._expected = defaultdict(lambda: UNKNOWN_DURATION, {name: int(seconds) for seconds, name in lines})
        self._fits: dict[str, bool] = {}
        self._measured = defaultdict[str, float](float)
        self._omitted: set[str] = set()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Puts the short files first, shortest first. The long ones follow in rotation, due ones first."""
        names = {item.path.name for item in items}
        long = self._in_rotation(sorted(name for name in names if self._is_long(name)))
        short = sorted(names.difference(long), key=lambda name: (self._expected[name], name))
        order = short + long

        items[:] = sorted(filter(self._is_selected, items), key=lambda item: order.index(item.path.name))
        for item in items:
            item.add_marker(pytest.mark.xdist_group("cpu" if item.path.name in CPU_BOUND else item.path.name))

    def _is_long(self, name: str) -> bool:
        return self._expected[name] >= LONG_FROM

    def _is_selected(self, item: pytest.Item) -> bool:
        if self._is_long(item.path.name):
            return self._files != "short" or item.get_closest_marker("smoke") is not None
        return self._files != "long"

    def _runs_only_smoke_tests(self, name: str) -> bool:
        return self._files == "short" and self._is_long(name)

    def _in_rotation(self, names: list[str]) -> list[str]:
        """Each commit gives another file the first turn, so that no file is omitted in every run."""
        commits = int(self._git("rev-list", "--count", "HEAD") or 0)
        first = commits % max(len(names), 1)
        rotated = names[first:] + names[:first]

        # Without that much history, no file is due.
        changed = self._git("diff", "--name-only", f"HEAD~{RECENT_COMMITS}", "HEAD").split()
        return sorted(rotated, key=lambda name: not is_due(name, changed))

    def _git(self, *arguments: str) -> str:
        return subprocess.run(["git", *arguments], cwd=self._directory, capture_output=True, text=True).stdout

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        name = item.path.name
        seconds = UNKNOWN_DURATION if self._runs_only_smoke_tests(name) else self._expected[name]
        if not self._fits.setdefault(name, time.time() + MARGIN * seconds <= self._deadline):
            pytest.skip(OMITTED)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._measured[report.fspath] += report.duration
        if report.skipped and OMITTED in report.longreprtext:
            self._omitted.add(report.fspath)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section("seconds of each file, for durations.txt")
        for name in sorted(self._measured.keys() - self._omitted):
            remark = ", only its smoke tests" if self._runs_only_smoke_tests(name) else ""
            terminalreporter.line(f"{self._measured[name]:4.0f} {name}{remark}")
        for name in sorted(self._omitted):
            terminalreporter.line(f"NOT VERIFIED: {name}, {OMITTED}: tests/blackbox/run test {name}")
