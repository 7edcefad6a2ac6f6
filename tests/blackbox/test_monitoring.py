"""Tests the Grafana dashboard, the rules and the Alertmanager example with real servers and real clusters."""

import contextlib
import json
import re
import socket
import threading

import pytest
import requests
import yaml

from cluster import Cluster, redis_service_file, run, service_file
from receiver import Receiver
from routes import PLAIN, require_haproxy, routed_service
from support import REPOSITORY, TIMEOUT, background, free_port, require_tool, wait_for

DEPLOY = REPOSITORY / "deploy"
RULES_FILE = DEPLOY / "prometheus/muster.rules.yml"
ALERTMANAGER_FILE = DEPLOY / "alertmanager/alertmanager.yml"
# Seconds. Prometheus repeats an alert only once a minute.
RESEND_TIMEOUT = 180
RULES = [rule for group in yaml.safe_load(RULES_FILE.read_text())["groups"] for rule in group["rules"]]
DASHBOARD = json.loads((DEPLOY / "grafana/muster.json").read_text())
PANELS = {panel["title"]: panel for panel in DASHBOARD["panels"] if panel["type"] != "row"}
EXPRESSIONS = [rule["expr"] for rule in RULES] + [
    target["expr"] for panel in PANELS.values() for target in panel["targets"]
]


def call(method: str, url: str, **options) -> requests.Response:
    with requests.Session() as session:
        session.trust_env = False
        response = session.request(method, url, timeout=TIMEOUT, **options)
    assert response.ok, f"{url}: {response.text}"
    return response


class Prometheus:
    def __init__(self, address: str):
        self.address = address

    def api(self, path: str, **parameters):
        return call("GET", f"http://{self.address}/api/v1/{path}", params=parameters).json()["data"]

    def query(self, expression: str, cluster: str = "big") -> list[dict]:
        """Returns the series that have a number, after replacing the dashboard's variables as Grafana does."""
        for name, value in {"$cluster": cluster, "$service": ".*", "$__rate_interval": "1m"}.items():
            expression = expression.replace(name, value)
        return [series for series in self.api("query", query=expression)["result"] if series["value"][1] != "NaN"]

    def panel(self, title: str, cluster: str = "big") -> list[dict]:
        return self.query(PANELS[title]["targets"][0]["expr"], cluster)


@contextlib.contextmanager
def start_prometheus(directory, clusters: dict[str, Cluster], alertmanager: str | None = None):
    """Runs the example configuration with these clusters as its targets."""
    config = yaml.safe_load((DEPLOY / "prometheus/prometheus.yml").read_text())
    config["global"]["evaluation_interval"] = "1s"
    config["rule_files"] = [str(RULES_FILE)]
    config["alerting"]["alertmanagers"] = [{"static_configs": [{"targets": [alertmanager]}]}] if alertmanager else []
    config["scrape_configs"][0]["scrape_interval"] = "1s"
    config["scrape_configs"][0]["static_configs"] = [
        {"targets": [node.http_address for node in cluster.nodes], "labels": {"cluster": label} if label else {}}
        for label, cluster in clusters.items()
    ]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"
    command = [
        require_tool("prometheus"),
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=tsdb",
        f"--web.listen-address={address}",
    ]
    with background(command, directory / "prometheus.log", cwd=directory):
        yield Prometheus(address)


@pytest.fixture
def alertmanager(tmp_path):
    """Runs the example with a local receiver and without delays. Yields its address and the receiver."""
    config = yaml.safe_load(ALERTMANAGER_FILE.read_text())
    for route in [config["route"], *config["route"]["routes"]]:
        route.update(group_wait="1s", group_interval="1s")
    address = f"127.0.0.1:{free_port()}"
    program = require_tool("prometheus-alertmanager", "alertmanager")
    command = [
        program,
        "--config.file=am.yml",
        "--storage.path=am",
        f"--web.listen-address={address}",
        "--cluster.listen-address=",
    ]
    with Receiver() as receiver:
        for entry in config["receivers"]:
            entry["webhook_configs"] = [{"url": f"{receiver.url}/{entry['name']}"}]
        (tmp_path / "am.yml").write_text(yaml.safe_dump(config))
        with background(command, tmp_path / "alertmanager.log", cwd=tmp_path):
            wait_for(lambda: call("GET", f"http://{address}/-/ready"), "Alertmanager")
            yield address, receiver


def notified(receiver: Receiver) -> set[tuple[str, str, str]]:
    """Returns the receiver, cluster and alert name of each notification."""
    groups = [(request.path, json.loads(request.body)["groupLabels"]) for request in receiver.requests]
    return {(path.lstrip("/"), labels["cluster"], labels["alertname"]) for path, labels in groups}


def use_every_feature(cluster: Cluster) -> None:
    """Gives every metric a series. Some need a database, a volume, a job, a backup, a hook, a problem or a refusal."""
    cluster.apply(service_file("web") + redis_service_file(cluster, "db"))
    unplaced = service_file("unplaced", extra='placement.require = ["has gpu"]')
    mounted = unplaced.replace('name = "main"', 'name = "main"\nmounts = [{ volume = "data", path = "/srv/data" }]')
    cluster.apply(mounted + '[[service.volume]]\nname = "data"\nsize = "64MiB"\n', "--detach")
    cluster.apply(service_file("dump", mode="job", script="true", extra='schedule = "@yearly"'))
    cluster.ctl("job", "run", "dump", "--wait")
    recipient = cluster.run("snapshot", "keygen", cluster.dir / "backup.key").stdout
    (cluster.dir / "backup.pub").write_text(recipient)
    cluster.run("snapshot", "save", cluster.dir / "backup.age", "--recipients-file", cluster.dir / "backup.pub")
    cluster.ctl("hook", "add", "discard", "--", "/bin/true")
    cluster.ctl("service", "pause-failover", "db")


@contextlib.contextmanager
def visited_site(cluster: Cluster, http_port: int):
    """Deploys a routed service, and sends it a few requests a second."""
    cluster.apply(routed_service("site", "site.test", port=free_port(), certificate=PLAIN))
    stop = threading.Event()

    def visit():
        while not stop.wait(0.3):
            with contextlib.suppress(AssertionError, requests.RequestException):
                call("GET", f"http://127.0.0.1:{http_port}/", headers={"Host": "site.test"})

    visitor = threading.Thread(target=visit)
    visitor.start()
    try:
        yield
    finally:
        stop.set()
        visitor.join()


@pytest.fixture(scope="module")
def monitored():
    """A Prometheus that scrapes the cluster `big`, and a cluster of one node that has no `cluster` label."""
    require_haproxy()
    http_port = free_port()

    def ingress(node):
        return f'[ingress]\nlisten = ["{node.ip}"]\nhttp_port = {http_port}'

    with (
        Cluster(name="big", distinct_ips=True, config=ingress) as big,
        visited_site(big, http_port),
        Cluster(1, name="small") as small,
        start_prometheus(big.dir, {"big": big, "": small}) as prometheus,
    ):
        use_every_feature(big)
        wait_for(lambda: len(prometheus.query("muster_recoveries_in_progress")) == 4, "a scrape of every agent")
        big.ctl("drill", "web")
        host, port = big.nodes[0].address.split(":")
        with socket.create_connection((host, int(port))) as connection:
            connection.sendall(b"this is not TLS\n")
        yield prometheus, big


@pytest.mark.parametrize("title", PANELS)
def test_every_query_of_a_panel_returns_data_of_the_selected_cluster(monitored, title):
    prometheus, _ = monitored
    for target in PANELS[title]["targets"]:
        for series in wait_for(lambda target=target: prometheus.query(target["expr"]), f"data for {target['expr']}"):
            assert series["metric"]["cluster"] == "big"
            assert set(re.findall(r"{{(\w+)}}", target["legendFormat"])) <= set(series["metric"])


def test_the_panels_agree_with_each_cluster(monitored):
    prometheus, big = monitored

    def value(title: str, cluster: str) -> list[str]:
        return [series["value"][1] for series in prometheus.panel(title, cluster)]

    wait_for(
        lambda: [series["metric"]["node"] for series in prometheus.panel("Leader")] == [big.leader().name], "the leader"
    )
    for title, in_big, in_small in [
        ("Quorum margin", "1", "0"),
        ("Degraded services", "1", "0"),
        ("Lost nodes", "0", "0"),
    ]:
        wait_for(
            lambda title=title, expected=([in_big], [in_small]): (value(title, "big"), value(title, "")) == expected,
            title,
        )


def test_the_variables_list_clusters_and_services(monitored):
    prometheus, _ = monitored
    variables = {variable["name"]: variable for variable in DASHBOARD["templating"]["list"]}

    def values(name: str) -> list[str]:
        series, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variables[name]["query"]).groups()
        return prometheus.api(f"label/{label}/values", **{"match[]": series.replace("$cluster", "big")})

    assert values("cluster") == ["big"]
    wait_for(lambda: values("service") == ["db", "dump", "site", "unplaced", "web"], "the services")
    assert variables["datasource"]["query"] == "prometheus"
    assert {panel["datasource"]["uid"] for panel in PANELS.values()} == {"${datasource}"}


def test_rules_and_panels_name_only_exported_metrics_and_all_metrics_are_documented(monitored):
    prometheus, _ = monitored
    for name in sorted(set(re.findall(r"muster_\w+", " ".join(EXPRESSIONS)))):
        wait_for(lambda name=name: prometheus.query(name), f"the metric {name}")
    documented = set(re.findall(r"\| `(muster_\w+)", (REPOSITORY / "docs/reference/metrics.md").read_text()))
    assert set(prometheus.api("metadata")) - documented == set()


def test_each_agent_measures_its_own_host_and_instances(monitored):
    prometheus, big = monitored

    def measured_nodes(name: str) -> list[str]:
        return sorted(entry["metric"]["node"] for entry in prometheus.query(f'{name}{{cluster="big"}} > 0'))

    def shows_usage(node: str) -> bool:
        shown = big.ctl("node", "show", node)
        assert shown["usage"]["memory_bytes"] > 0
        database = next(instance for instance in shown["placements"] if instance["id"].startswith("db/"))
        assert 1e6 < database["usage"]["memory_bytes"] < shown["usage"]["memory_bytes"]
        return True

    # An agent omits a measurement that takes longer than 500 ms.
    for name in ("muster_node_cpu_seconds_total", "muster_node_memory_bytes"):
        wait_for(lambda name=name: measured_nodes(name) == ["n1", "n2", "n3"], f"{name} of every node")
    cpu = 'muster_instance_cpu_seconds_total{service="db"}'
    for query in (cpu, 'muster_instance_memory_bytes{service="db"} > 1e6'):
        wait_for(lambda query=query: len(prometheus.query(query)) == 3, query)
    for node in big.nodes:
        wait_for(lambda node=node: shows_usage(node.name), f"the usage of {node.name}")
    wait_for(
        lambda: all(each["usage"]["memory_bytes"] > 1e6 for each in big.ctl("service", "show", "db")["instances"]),
        "the usage of every instance",
    )


def test_the_rules_evaluate_and_notice_the_degraded_service(monitored):
    prometheus, _ = monitored
    wait_for(
        lambda: prometheus.query('ALERTS{alertname="MusterServiceDegraded",cluster="big",service="unplaced"}'),
        "the alert",
    )
    wait_for(
        lambda: {rule["health"] for group in prometheus.api("rules")["groups"] for rule in group["rules"]} == {"ok"},
        "all rules to be evaluated without an error",
    )


def test_every_aggregation_and_join_keeps_the_cluster_label():
    expression = " ".join(EXPRESSIONS)
    assert re.findall(r"\b(?:sum|min|max|avg|count|group|topk)\s*\(", expression) == []
    assert re.findall(r"\b(?:by|on) \((?!cluster[,)])[^)]*\)", expression) == []


@pytest.mark.parametrize(("severity", "receiver"), [("critical", "pager"), ("warning", "tickets"), ("info", "tickets")])
def test_alertmanager_routes_by_severity(severity, receiver):
    arguments = [f"--config.file={ALERTMANAGER_FILE}", f"--verify.receivers={receiver}", f"severity={severity}"]
    run(require_tool("amtool"), "config", "routes", "test", *arguments)


def test_the_alertmanager_example_is_valid_and_names_existing_alerts():
    run(require_tool("amtool"), "check-config", ALERTMANAGER_FILE)
    for rule in yaml.safe_load(ALERTMANAGER_FILE.read_text())["inhibit_rules"]:
        assert "cluster" in rule["equal"]
        for matcher in rule["source_matchers"] + rule["target_matchers"]:
            prefix, _, alternatives = matcher.split('"')[1].rstrip(")").rpartition("(")
            for alternative in alternatives.split("|"):
                assert any(re.fullmatch(prefix + alternative, each["alert"]) for each in RULES), alternative


def test_alertmanager_inhibits_within_one_cluster_and_service(alertmanager):
    address, receiver = alertmanager
    severities = {rule["alert"]: rule["labels"]["severity"] for rule in RULES}
    is_inhibited = {
        ("MusterQuorumLost", "a", ""): False,
        ("MusterAgentDown", "a", ""): False,
        ("MusterServiceDegraded", "a", "web"): True,
        ("MusterServiceDegraded", "b", "web"): False,
        ("MusterServiceUnhealthy", "b", "web"): True,
        ("MusterNoPrimary", "b", "db"): False,
        ("MusterServiceDegraded", "b", "db"): True,
        ("MusterServiceDegraded", "c", "db"): False,
        ("MusterBackupStale", "b", ""): False,
        ("MusterBackupFailing", "b", ""): True,
        ("MusterBackupFailing", "c", ""): False,
    }
    url = f"http://{address}/api/v2/alerts"
    labels = [
        {"alertname": name, "cluster": cluster, "service": service, "severity": severities[name]}
        for name, cluster, service in is_inhibited
    ]
    call("POST", url, json=[{"labels": {key: value for key, value in each.items() if value}} for each in labels])

    def states() -> dict:
        return {
            tuple(alert["labels"].get(key, "") for key in ("alertname", "cluster", "service")): bool(
                alert["status"]["inhibitedBy"]
            )
            for alert in call("GET", url).json()
        }

    wait_for(lambda: states() == is_inhibited, "the expected inhibitions")
    expected = {
        ("pager", "a", "MusterQuorumLost"),
        ("pager", "b", "MusterServiceDegraded"),
        ("tickets", "a", "MusterAgentDown"),
    }
    wait_for(lambda: notified(receiver) >= expected, "the notifications")


@pytest.mark.long
def test_a_lost_quorum_pages_although_another_cluster_has_a_leader(alertmanager):
    address, receiver = alertmanager
    with (
        Cluster(name="a") as a,
        Cluster(name="b") as b,
        start_prometheus(a.dir, {"a": a, "b": b}, address) as prometheus,
    ):
        wait_for(lambda: len(prometheus.query("muster_raft_is_leader == 1")) == 2, "both leaders")
        for node in a.nodes[:2]:
            node.kill()
        wait_for(lambda: ("pager", "a", "MusterQuorumLost") in notified(receiver), "the page", RESEND_TIMEOUT)
        assert {cluster for _, cluster, _ in notified(receiver)} == {"a"}
        for node in a.nodes[:2]:
            node.start()
        wait_for(
            lambda: any(json.loads(request.body)["status"] == "resolved" for request in receiver.requests),
            "the alert to be resolved",
            RESEND_TIMEOUT,
        )
