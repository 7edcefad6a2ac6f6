"""Turns piped tables and Prometheus metrics into observations."""

import re
from typing import Any

from compatibility.comparison import ANY, Columns, Members
from compatibility.documents import OF_THE_MACHINE

HEADER = re.compile(r" *[A-Z][A-Z /%-]*  [A-Z /%-]+")
SAMPLE = re.compile(r"(\w+)(?:\{(.*)\})? (\S+)")
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')
# The series and values of these metrics depend on time or load. Only their types and label names are compared.
MEASURED = re.compile(r"muster_(\w+_(total|seconds|bytes|info|index)|raft_term|revision|problems|replication_timeline)")
# Exceptions to `MEASURED`.
EXACT = {"muster_job_runs_total", "muster_lease_duration_seconds", "muster_node_memory_used_bytes"}


def tables(output: str) -> dict[str, dict[str, Columns]]:
    """Returns the distinct headers of the tables, by their first title and then in the order of their appearance."""
    found: dict[str, dict[str, Columns]] = {}
    for line in filter(HEADER.fullmatch, output.splitlines()):
        columns = Columns(re.split(r"  +", line.strip()))
        similar = found.setdefault(columns[0], {})
        if columns not in similar.values():
            similar[str(len(similar))] = columns
    return found


def metrics(output: str) -> dict[str, Any]:
    """Returns the type, the label names and the series of each metric."""
    found: dict[str, Any] = {}
    for block in output.split("# TYPE ")[1:]:
        name, kind = block.split()[:2]
        samples = [match.groups("") for line in block.splitlines()[1:] if (match := SAMPLE.fullmatch(line))]
        series = [(dict(LABEL.findall(labels)), float(value)) for _, labels, value in samples]
        found[name] = {
            "type": kind,
            "labels": sorted({key for labels, _ in series for key in labels}) if series else ANY,
        }
        if name in EXACT or not MEASURED.fullmatch(name):
            found[name]["series"] = Members(
                (" ".join(text for _, text in sorted(labels.items()) if text), value)
                for labels, value in series
                if labels.get("kind") not in OF_THE_MACHINE
            )
    return found
