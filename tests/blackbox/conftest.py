"""Fixtures and hooks for all black-box tests."""

import signal
from collections.abc import Generator, Iterator

import pytest

from cluster import Cluster
from support import LONG

pytest_plugins = ["deadline"]


def pytest_configure() -> None:
    """Treats SIGTERM like Ctrl-C, so that fixtures stop their clusters when the run is cancelled."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselects the tests marked `long`, unless MUSTER_LONG=1."""
    if not LONG:
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("long")])
        items[:] = [item for item in items if not item.get_closest_marker("long")]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Adds the logs of the running clusters to the report of a failure."""
    report = yield
    if report.failed:
        report.sections.extend((f"logs of cluster {each.name}", each.logs()) for each in Cluster.running)
    return report


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three nodes with the `cloud` timing profile, shared by the tests of one file."""
    with Cluster() as started:
        yield started
