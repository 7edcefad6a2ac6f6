"""The fixtures `lab` and `cluster`, and the reports of the cases."""

import shutil
import signal
from collections.abc import Generator, Iterator

import pytest

from installation import Installation
from lab import Lab, Layout
from machines import DIRECTORY

# Set when a case has failed, so that the next one gets new guests.
DAMAGED = pytest.StashKey[bool]()


def _layout(item: pytest.Item) -> Layout:
    marker = item.get_closest_marker("layout")
    return Layout(**marker.kwargs) if marker else Layout()


def pytest_configure() -> None:
    """Treats SIGTERM like Ctrl-C, so that the guests are stopped when the run is cancelled."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Groups the cases by layout, so that each cluster boots once."""
    items.sort(key=lambda item: (_layout(item).guests_vote, _layout(item).guests))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the cluster's state to the report of a failure, and saves the complete logs."""
    report = yield
    if report.failed and "lab" in getattr(item, "fixturenames", ()) and (lab := Lab.running()):
        item.config.stash[DAMAGED] = True
        saved = DIRECTORY / "failures" / item.name
        saved.mkdir(parents=True, exist_ok=True)
        for log in (lab.voter.log, *(guest.console for guest in lab.guests)):
            if log.exists():
                shutil.copy(log, saved / f"{log.parent.name}.log")
        state = lab.logs()
        (saved / "report.txt").write_text(f"{report.longreprtext}\n\n{state}")
        report.sections.append((f"the cluster; complete logs are in {saved}", state))
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the output of the cases that have passed, which has their outages."""
    for report in terminalreporter.stats.get("passed", []):
        if report.capstdout:
            terminalreporter.write_line(f"{report.head_line} ({report.duration:.0f} s): {report.capstdout.strip()}")


@pytest.fixture(scope="session")
def _cleanup() -> Iterator[None]:
    """Deletes the cluster at the end, unless one was running at the start."""
    is_kept = (lab := Lab.running()) and any(guest.pid() for guest in lab.guests)
    yield
    if not is_kept:
        Lab.down()


@pytest.fixture
def lab(request: pytest.FixtureRequest, _cleanup: None) -> Lab:
    """A healthy cluster with the layout in the case's marker. It may have the previous case's services."""
    wanted, running = Lab(_layout(request.node)), Lab.running()
    is_usable = running and running.layout == wanted.layout and any(guest.pid() for guest in running.guests)
    if is_usable and not request.config.stash.get(DAMAGED, False):
        wanted.repair()
    else:
        wanted.up()
    request.config.stash[DAMAGED] = False
    return wanted


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[Installation]:
    """Three guests for an installation from packages. The case boots them."""
    installation = Installation()
    failures = request.session.testsfailed
    yield installation
    try:
        if request.session.testsfailed > failures:
            saved = DIRECTORY / "failures" / request.node.name
            saved.mkdir(parents=True, exist_ok=True)
            for guest in installation.guests:
                if guest.console.exists():
                    shutil.copy(guest.console, saved / f"{guest}.log")
            if any(guest.pid() for guest in installation.guests):
                (saved / "report.txt").write_text(installation.logs())
    finally:
        installation.down()
