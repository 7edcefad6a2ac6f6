"""The pytest option `--deadline` of `.ci/run`: orders the files, and omits those that would end too late.

A file runs completely or not at all, because its tests share a cluster.
"""

import subprocess
import time
from collections import defaultdict
from pathlib import Path

import pytest

# The files that so many commits have changed run first.
RECENT_COMMITS = 30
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


def pytest_configure(config: pytest.Config) -> None:
    if (deadline := config.getoption("--deadline")) is not None:
        config.pluginmanager.register(Schedule(config.rootpath, deadline))


class Schedule:
    """The hooks of a run with a deadline. With xdist, the workers order and omit, and the controller reports."""

    def __init__(self, directory: Path, deadline: float) -> None:
        self._directory, self._deadline = directory, deadline
        lines = map(str.split, (directory / "durations.txt").read_text().splitlines())
        self._expected = defaultdict(lambda: UNKNOWN_DURATION, {name: int(seconds) for seconds, name in lines})
        self._fits: dict[str, bool] = {}
        self._measured = defaultdict[str, float](float)
        self._omitted: set[str] = set()

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Puts the recently changed files first, and otherwise the longest, so that the workers end together."""
        command = ["git", "diff", "--name-only", "--relative", f"HEAD~{RECENT_COMMITS}", "HEAD"]
        # Without that much history, no file counts as changed.
        paths = subprocess.run(command, cwd=self._directory, capture_output=True, text=True).stdout.split()
        # The package or module NAME belongs to test_NAME.py.
        changed = {*paths, *(f"test_{Path(path).parts[0].removesuffix('.py')}.py" for path in paths)}
        items.sort(key=lambda item: (item.path.name not in changed, -self._expected[item.path.name], item.path.name))
        for item in items:
            item.add_marker(pytest.mark.xdist_group("cpu" if item.path.name in CPU_BOUND else item.path.name))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        name = item.path.name
        if not self._fits.setdefault(name, time.time() + MARGIN * self._expected[name] <= self._deadline):
            pytest.skip(OMITTED)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._measured[report.fspath] += report.duration
        if report.skipped and OMITTED in report.longreprtext:
            self._omitted.add(report.fspath)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        terminalreporter.section("seconds of each file, for durations.txt")
        for name in sorted(self._measured.keys() - self._omitted):
            terminalreporter.line(f"{self._measured[name]:4.0f} {name}")
        for name in sorted(self._omitted):
            terminalreporter.line(f"NOT VERIFIED: {name}, {OMITTED}: tests/blackbox/run test {name}")
