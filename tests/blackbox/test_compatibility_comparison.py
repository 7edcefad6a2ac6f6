"""The comparison of test_compatibility.py reports breaks and accepts additions. These tests need no programs."""

import pytest

from compatibility import interfaces, text
from compatibility.comparison import differences
from compatibility.documents import normalize
from compatibility.listed import Listed, complaints


def report(observe, released, current):
    return list(map(str, differences(observe(released), observe(current))))


@pytest.mark.parametrize(
    ("released", "current", "expected"),
    [
        ({"exit": 0}, {"exit": 2}, [".exit: 0 -> 2"]),
        ({"ready": True}, {"ready": 1}, [".ready: true -> 1"]),
        ({"state": "running"}, {}, ['.state: "running" -> absent']),
        ({"state": "running"}, {"state": "running", "crash_loop": True}, []),
        ({"revision": 5, "message": "a"}, {"revision": 9, "message": None}, []),
        ({"revision": 5}, {"revision": "5"}, ['.revision: "<int>" -> "<str>"']),
        ({"message": None}, {}, [".message: present -> absent"]),
        (
            {"items": [{"service": "web", "action": "move"}, {"service": "db", "action": "move"}]},
            {"items": [{"service": "db", "action": "failover"}, {"service": "web", "action": "move"}]},
            ['.items[db].action: "move" -> "failover"'],
        ),
        (
            {"health": []},
            {"health": [{"kind": "lease_short"}, {"kind": "service_crashing"}]},
            [".health[service_crashing]: absent -> present"],
        ),
    ],
)
def test_json(released, current, expected):
    assert report(normalize, released, current) == expected


@pytest.mark.parametrize(
    ("header", "is_break"),
    [
        ("NODE    STATE  LEASE LEFT", False),
        ("NODE  STATE  LEASE LEFT  AGENT", False),
        ("NODE  LEASE LEFT  STATE", True),
        ("NODE  ROLE  STATE  LEASE LEFT", True),
        ("NODE  STATE", True),
        ("HOST  STATE  LEASE LEFT", True),
    ],
)
def test_columns(header, is_break):
    assert bool(report(text.tables, "NODE  STATE  LEASE LEFT\nn1    alive  3 s\n", header)) == is_break


@pytest.mark.parametrize(
    ("old", "new", "is_break"),
    [
        ("total 7", "total 8", False),
        ("# TYPE muster_nodes", "# TYPE muster_new gauge\nmuster_new 1\n# TYPE muster_nodes", False),
        ("muster_nodes", "muster_hosts", True),
        ("counter", "gauge", True),
        ("total 7", 'total{node="n1"} 7', True),
        ("alive", "up", True),
        ("} 3", "} 2", True),
    ],
)
def test_metrics(old, new, is_break):
    released = (
        '# TYPE muster_nodes gauge\nmuster_nodes{state="alive"} 3\n# TYPE muster_a_total counter\nmuster_a_total 7\n'
    )
    assert bool(report(text.metrics, released, released.replace(old, new))) == is_break


@pytest.mark.parametrize(
    ("released", "current", "is_break"),
    [
        ({"x-extensible-enum": ["move"]}, {"x-extensible-enum": ["move", "failover"]}, True),
        ({"enum": ["exec"]}, {"enum": ["unit", "exec"]}, False),
        ({"enum": ["exec", "unit"]}, {"enum": ["exec"]}, True),
        ({"required": ["a"]}, {"required": ["a", "b"]}, False),
        ({"additionalProperties": False}, {"additionalProperties": False, "required": ["a"]}, True),
        ({"description": "a"}, {"description": "b"}, False),
        ({"properties": {"description": {}}}, {"properties": {}}, True),
    ],
)
def test_schemas(released, current, is_break):
    assert bool(report(interfaces.schema, released, current)) == is_break


def test_a_listed_difference_must_occur_and_only_in_its_states():
    entry, line = Listed(("paused",), "*.exit: 0 -> 2", "A reason."), "'check'.exit: 0 -> 2"
    assert complaints("paused", [line], [entry]) == ([], [])
    assert complaints("paused", [], [entry]) == ([], [entry])
    assert complaints("empty", [line], [entry]) == ([line], [])
