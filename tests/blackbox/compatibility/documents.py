"""Turns JSON output into observations, without the values that differ between two clusters of the same version."""

import re
from collections import Counter
from typing import Any

from compatibility.comparison import ANY, Members

# Only the type of these fields is compared. So is that of times.
VOLATILE = re.compile(
    r"revision|rollout|generation|session|term|timeline|sequence|\w+_index|membership_id|pid|restarts|score"
    r"|version|guard_version|pem|pin|summary|warnings|reasons|scores"
)
# Prose and measurements, which may also be null.
OPTIONAL = re.compile(
    r"message|reason|hint|remedy|\w*obstacle|waiting|diff"
    r"|usage|space|position|lag|matched_index|leader_contact_ms|headroom_ms|least_ms"
    r"|(age|duration|detect|place|start|health|total)_ms"
)
# The fields that identify an element of these lists. In other lists, that is `name` or else the position.
IDENTITY = {
    "health": ("kind", "service", "node"),
    "problems": ("kind", "service", "node"),
    "instances": ("node",),
    "endpoints": ("node",),
    "placements": ("id",),
    "items": ("service", "node"),
    "refusals": ("node",),
}
# Problems that a busy or full machine causes in any state.
OF_THE_MACHINE = {"lease_short", "voter_slow", "disk_low", "disk_hung", "not_inspected", "clock_skew"}
# The promotable services of the scenario.
DATABASES = {"db", "orders"}
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z")
# The parts of a string that depend on the cluster: its directory, IDs, ports, and which instance a node was given.
PARTS = [
    (re.compile(r"muster-test-\w+"), "DIRECTORY"),
    (re.compile(r"\b[0-9a-f]{16,}\b"), "ID"),
    (re.compile(r"\b[23]\d{4}\b"), "PORT"),
    (re.compile(r"(?<=\w)/\d+$"), "/INDEX"),
]


def normalize(value: Any, field: str = "") -> Any:
    """Returns the observation of a JSON value."""
    if OPTIONAL.fullmatch(field):
        return ANY if value is None else shape(value)
    # Numeric IDs are revisions, and each cluster has its own port numbers.
    if VOLATILE.fullmatch(field) or (field in ("id", "port") and str(value).isdigit()):
        return shape(value)
    if isinstance(value, dict):
        return {key: shape(item) if _is_elected(value, key) else normalize(item, key) for key, item in value.items()}
    if isinstance(value, list):
        return _members([item for item in value if not _is_of_the_machine(item)], field)
    if isinstance(value, str):
        if TIME.fullmatch(value):
            return "<time>"
        for pattern, name in PARTS:
            value = pattern.sub(name, value)
    return value


def is_disturbed(document: Any) -> bool:
    """Tells whether `status` or `check` reports a problem of the machine, which changes its verdict."""
    return isinstance(document, dict) and any(
        map(_is_of_the_machine, document.get("health") or document.get("cluster", {}).get("health", []))
    )


def _is_elected(record: dict[str, Any], key: str) -> bool:
    """Tells whether a field names the next primary of a database, which depends on the positions of the standbys."""
    return key == "to" and (record.get("service") or record.get("instance") or "").split("/")[0] in DATABASES


def _is_of_the_machine(item: Any) -> bool:
    return isinstance(item, dict) and item.get("kind") in OF_THE_MACHINE


def shape(value: Any) -> Any:
    """Returns the fields and types of a JSON value, without the elements of its lists."""
    if isinstance(value, dict):
        return {key: ANY if item is None else shape(item) for key, item in value.items()}
    return None if value is None else f"<{type(value).__name__}>"


def _members(items: list[Any], field: str) -> Members:
    members = Members()
    seen: Counter[str] = Counter()
    for position, item in enumerate(map(normalize, items)):
        record = item if isinstance(item, dict) else {}
        key = " ".join(str(record[name]) for name in IDENTITY.get(field, ("name",)) if record.get(name))
        seen[key] += 1
        members[str(position) if not key else key if seen[key] == 1 else f"{key} #{seen[key]}"] = item
    return members
