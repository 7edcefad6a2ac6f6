"""Decodes the traces that real agents export with OpenTelemetry's own protobuf definitions."""

import contextlib
import re
import ssl
from datetime import datetime

import pytest
import trustme
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
    ExportTraceServiceResponse,
)
from opentelemetry.proto.trace.v1.trace_pb2 import Span, Status

from cluster import Cluster, service_file
from receiver import Receiver, Reply
from support import wait_for

PHASES = {
    "detect": ("last_heartbeat", "detected"),
    "place": ("detected", "placed"),
    "start": ("placed", "started"),
    "health": ("started", "healthy"),
}
CREDENTIAL = "Bearer hunter2"


def attributes(message) -> dict:
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in message.attributes}


def nanoseconds(time: str) -> int:
    return round(datetime.fromisoformat(time).timestamp() * 1000) * 1_000_000


class Traced:
    """A cluster and the collector to which it exports."""

    def __init__(self, cluster: Cluster, collector: Receiver, headers_file):
        self.cluster, self.collector, self.headers_file = cluster, collector, headers_file

    def copies(self, record: dict, status: int = 200) -> list[dict]:
        """Returns the spans by name of each copy of a failover's trace that was answered with this status."""
        copies = []
        for request in [request for request in self.collector.requests if request.status == status]:
            [resource] = ExportTraceServiceRequest.FromString(request.body).resource_spans
            spans = [span for scope in resource.scope_spans for span in scope.spans]
            for root in spans:
                found = attributes(root)
                if (found.get("muster.failover.revision"), found["muster.instance"]) == (
                    record["revision"],
                    record["instance"],
                ):
                    copies.append({span.name: span for span in spans if span.trace_id == root.trace_id})
        return copies

    def trace(self, record: dict, status: int = 200) -> dict:
        return wait_for(lambda: self.copies(record, status), f"the trace of {record}")[0]

    def drill(self, service: str = "web") -> dict:
        # The exit status is 2 if the rto was missed.
        return self.cluster.ctl("drill", service, check=False)["recoveries"][0]

    def total(self, metric: str) -> int:
        pages = [node.get("/metrics") for node in self.cluster.nodes]
        return sum(int(re.search(rf"^muster_{metric}_total (\d+)$", page, re.MULTILINE)[1]) for page in pages)

    def problems(self) -> str:
        problems = self.cluster.ctl("status")["cluster"]["problems"]
        return "\n".join(problem["message"] for problem in problems if problem["kind"] == "trace_export")

    def crash(self, node) -> list[dict]:
        """Crashes a node, waits until its instances run elsewhere, and returns the records of their failovers."""
        status = self.cluster.ctl("status")
        instances = {
            each["id"] for service in status["services"] for each in service["instances"] if each["node"] == node.name
        }
        node.kill()

        def recovered() -> list[dict] | None:
            records = self.cluster.ctl("recoveries")["recoveries"]
            new = [each for each in records if each["revision"] > status["cluster"]["revision"] and each["healthy"]]
            return new if {each["instance"] for each in new} >= instances else None

        return wait_for(recovered, "the failovers")


@contextlib.contextmanager
def start(directory):
    authority, tls = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(tls)
    authority.cert_pem.write_to_path(directory / "ca.pem")
    (directory / "headers").write_text(f"Authorization: {CREDENTIAL}\n")
    with Receiver(tls) as collector:
        config = (
            f'[traces]\nendpoint = "{collector.url}/v1/traces"\n'
            f'ca_file = "{directory}/ca.pem"\nheaders_file = "{directory}/headers"\n'
        )
        with Cluster(config=config) as cluster:
            cluster.apply(service_file("web", extra='rto = "10m"'))
            yield Traced(cluster, collector, directory / "headers")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with start(tmp_path_factory.mktemp("traces")) as traced:
        yield traced


@pytest.fixture
def traced(shared):
    shared.collector.reply = Reply()
    return shared


def assert_matches(trace: dict, record: dict) -> None:
    root = trace["failover"]
    expected = {
        name: (record[start], record[end]) for name, (start, end) in PHASES.items() if record[start] and record[end]
    }
    expected["failover"] = (record["last_heartbeat"] or record["detected"], record["healthy"])
    times = {name: (span.start_time_unix_nano, span.end_time_unix_nano) for name, span in trace.items()}
    assert times == {name: tuple(map(nanoseconds, pair)) for name, pair in expected.items()}
    assert (len(root.trace_id), len(root.span_id), root.parent_span_id) == (16, 8, b"")
    assert len({span.span_id for span in trace.values()}) == len(trace)
    assert {span.parent_span_id for name, span in trace.items() if name != "failover"} == {root.span_id}
    assert {span.kind for span in trace.values()} == {Span.SPAN_KIND_INTERNAL}
    details = ("revision", "cause", "state", "from", "to", "rto_ms", "rto_missed")
    assert attributes(root) == {
        "muster.service": record["service"],
        "muster.instance": record["instance"],
        **{f"muster.failover.{key}": record[key] for key in details if record[key] is not None},
    }
    assert root.status.code == (Status.STATUS_CODE_ERROR if record["rto_missed"] else Status.STATUS_CODE_UNSET)
    assert ("rto" in root.status.message) == record["rto_missed"]


def test_a_drill_is_exported_over_https_with_the_configured_headers(traced):
    record = traced.drill()
    assert_matches(traced.trace(record), record)
    request = traced.collector.requests[-1]
    assert request.path == "/v1/traces"
    assert (request.headers["Content-Type"], request.headers["Authorization"]) == ("application/x-protobuf", CREDENTIAL)
    [resource] = ExportTraceServiceRequest.FromString(request.body).resource_spans
    assert [each.scope.name for each in resource.scope_spans] == ["muster"]
    assert attributes(resource.resource) == {
        "service.name": "muster",
        "muster.cluster.name": "test",
        "muster.cluster.id": traced.cluster.ctl("status")["cluster"]["id"],
    }
    wait_for(lambda: traced.total("traces_exported") > 0, "the trace to be counted")


def test_a_missed_rto_is_an_error(traced):
    traced.cluster.apply(service_file("strict", extra='rto = "1ms"'))
    record = traced.drill("strict")
    assert record["rto_missed"]
    assert_matches(traced.trace(record), record)


def test_an_unavailable_collector_is_reported_and_retried(traced):
    failures, dropped = traced.total("trace_export_failures"), traced.total("traces_dropped")
    traced.collector.reply = Reply(503, headers={"Retry-After": "1"})
    record = traced.drill()
    wait_for(lambda: "503" in traced.problems(), "the problem")
    traced.collector.reply = Reply()
    assert traced.trace(record) == traced.trace(record, 503)
    wait_for(lambda: not traced.problems(), "the problem to be resolved")
    assert traced.total("trace_export_failures") > failures
    assert traced.total("traces_dropped") == dropped


PARTIAL = ExportTraceServiceResponse(partial_success={"rejected_spans": 2, "error_message": "over quota"})


@pytest.mark.parametrize(
    ("reply", "cause"), [(Reply(401), "401"), (Reply(200, PARTIAL.SerializeToString()), "over quota")]
)
def test_a_rejected_trace_is_reported_and_dropped(traced, reply, cause):
    dropped = traced.total("traces_dropped")
    traced.collector.reply = reply
    traced.drill()
    wait_for(lambda: cause in traced.problems(), "the problem")
    assert traced.total("traces_dropped") > dropped


def test_an_invalid_headers_file_is_reported_without_its_content_and_read_again(traced):
    traced.headers_file.write_text(f"{CREDENTIAL}\n")
    record = traced.drill()
    wait_for(lambda: "traces.headers_file: line 1" in traced.problems(), "the problem")
    traced.headers_file.write_text("Authorization: Bearer replaced\n")
    traced.trace(record)
    assert traced.collector.requests[-1].headers["Authorization"] == "Bearer replaced"
    assert not any("hunter2" in node.log.read_text() for node in traced.cluster.nodes)


def test_the_next_leader_exports_the_failover_of_the_previous_one(traced):
    earlier = traced.drill()
    traced.trace(earlier)
    [node] = traced.cluster.running_on("web")
    if traced.cluster.leader() is not node:
        traced.cluster.ctl("raft", "transfer-leader", node.name)
        wait_for(lambda: len(traced.copies(earlier)) > 1, "the new leader to repeat the trace")
    for record in traced.crash(node):
        assert set(traced.trace(record)) == {"failover", *PHASES}
        assert_matches(traced.trace(record), record)
    first, *repeated = traced.copies(earlier)
    assert repeated and all(copy == first for copy in repeated)
    node.start()


@pytest.mark.long
def test_no_trace_is_lost_while_leaders_crash_and_the_collector_is_unavailable(tmp_path):
    with start(tmp_path) as traced:
        traced.cluster.apply("".join(service_file(f"s{number}") for number in range(30)))
        for number in range(8):
            traced.collector.reply = Reply(503 if number % 2 == 0 else 200)
            traced.cluster.ctl("rebalance")
            node = traced.cluster.leader()
            traced.crash(node)
            node.start()
            traced.cluster.wait_healthy()
        records = [record for record in traced.cluster.ctl("recoveries")["recoveries"] if record["healthy"]]
        assert len(records) >= 30
        for record in records:
            assert_matches(traced.trace(record), record)
        assert len({traced.trace(record)["failover"].trace_id for record in records}) == len(records)
