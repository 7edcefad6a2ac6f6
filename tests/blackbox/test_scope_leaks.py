"""Gives two owners every kind of object, and searches all that each one's scoped token gets for the other's names.

Every name and free text of an owner contains that owner's mark. Requests go to a follower, which forwards them.
"""

import http.client
import json
import ssl
import urllib.parse

import pytest

from api_support import operations
from cluster import Cluster
from leaks import Reader, body_schema, expand, new_mark, query_parameters, search
from routes import Authority
from support import TIMEOUT, free_port, wait_for

ACTIONS = "logs,restart,scale,run-job,rollback,set-image"
# Routes that show an administrator nothing that an owner has named. Every other one must show the mark.
WITHOUT_OWNERS = {"getCa", "getRaft", "getOpenApi", "getCaller", "listJoinTokens", "getDisasterRecovery"}
# Routes that may be empty without a failover, a fence or a backup. They must be closed to scoped tokens.
NOT_FILLED = {"listRecoveries", "listFences", "getBackupStatus", "getBackups"}
# A value for each query parameter that selects no object by its name. A flag is set to true.
QUERY_VALUES = {"since": "1h", "after": "1.0", "limit": "1000", "tail": "1000", "instance": "0", "run": "1"}
QUERY_VALUES |= {"kind": "ServiceApplied", "node": "n1", "if_revision": "1", "for": "running"}


class Owner:
    """The objects of one owner, and a token for its services."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.mark = new_mark()
        self.services = []

    def name(self, kind):
        return f"{self.mark}-{kind}"

    def task(self, script="exec sleep 86400", **keys):
        name = self.name
        env = {self.mark.upper(): name("value"), "TOKEN": {"secret": name("secret")}}
        exec = {"command": ["/bin/sh", "-c", f"echo {name('output')}; {script}"], "env": env}
        return {"name": name("task"), "exec": exec, **keys}

    def service(self, kind, task, **keys):
        labels = {self.name("key"): self.name("value")}
        self.services.append({"name": self.name(kind), "labels": labels, "task": [task], **keys})

    def create(self):
        name, run = self.name, self.cluster.run
        run("secret", "create", name("secret"), input="value")
        run("secret", "create", name("certificate"), input=Authority().issue(f"{self.mark}.test"))
        for node in self.cluster.nodes:
            run("node", "label", node.name, f"{name('label')}={name('value')}")
        run("fence", "add", name("device"), "--agent", "/bin/false", "--node", f"n2={name('plug')}")
        self.context = self.cluster.create_user(name("user"), "admin")

        replicated = {"mode": "replicated", "count": 1, "update": {"min_healthy": "0s"}}
        # No node is eligible, so these services need no engine, no volume pool and no database.
        nowhere = {"placement": {"require": [f"has {name('absent')}"]}}
        port = {"name": name("port"), "port": free_port(), "publish": free_port(), "drain": "0s"}
        file = {"path": name("file"), "content": name("content"), "endpoints": [name("web")], "on_change": "none"}
        self.service("web", self.task(), **replicated, port=[port])
        placement = {"after": [name("web")], "require": [f"{name('label')} == {name('value')}"]}
        self.service("exclusive", self.task(files=[file]), placement=placement)
        self.service("everywhere", self.task(), mode="everywhere", update={"min_healthy": "0s"})
        self.service("failing", self.task("exit 1"), restart={"attempts": 1, "backoff": "10m..10m"})
        self.service("job", self.task("exit 1"), mode="job", schedule="0 0 1 1 *")
        scale = {"min": 1, "max": 2, "metric": "cpu", "target": 50}
        self.service("scaled", self.task(), **replicated, scale=scale, resources={"cpu_millis": 1})
        container = {"name": name("task"), "container": {"image": f"localhost/{name('image')}:1"}}
        route = {"name": name("port"), "port": free_port(), "host": f"{self.mark}.test"}
        route["certificate"] = {"secret": name("certificate")}
        self.service("container", container, **replicated, **nowhere, port=[route])
        mounts = [{"volume": name("volume"), "path": f"/{name('mount')}"}]
        self.service("volume", self.task(mounts=mounts), **nowhere, volume=[{"name": name("volume"), "size": "32MiB"}])
        postgres = {"version": 15, "data": f"/{name('data')}/data", "password": {"secret": name("secret")}}
        self.service("database", {"name": name("task"), "postgres": postgres}, mode="promotable", **nowhere)

        self.apply(self.services)
        self.run("service", "annotate", name("web"), f"{name('key')}={name('annotation')}")
        self.run("hook", "add", name("hook"), "--service", name("job"), "--", "/bin/false")
        self.token = self.create_token([each["name"] for each in self.services])

    def run(self, *arguments, **options):
        return self.cluster.run("--yes", *arguments, context=self.context, **options)

    def apply(self, services):
        self.run("service", "apply", "-f", "-", "--detach", input=json.dumps({"service": services}))

    def create_token(self, services):
        scope = [f"--service={each}" for each in services] + ["--allow", ACTIONS, "--max-count", "9"]
        arguments = ("user", "token", "create", self.name("user"), "--description", self.name("token"), *scope)
        return self.cluster.ctl(*arguments, context=self.context)["token"]

    def wait(self):
        self.run("job", "run", self.name("job"), "--wait", check=False)
        for kind in ("web", "exclusive", "everywhere", "scaled"):
            self.run("wait", f"service/{self.name(kind)}", "--for", "running")
        failures = ("events", "--service", self.name("failing"), "--kind", "InstanceFailed")
        wait_for(lambda: self.cluster.ctl_lines(*failures), "the failure")

    def names(self):
        """Returns the names for each parameter of a path."""
        services = [each["name"] for each in self.services]
        others = {kind: [self.name(kind)] for kind in ("secret", "user", "hook", "device")}
        others["host"] = [f"{self.mark}.test"]
        return {"service": services, "job": [self.name("job"), self.name("web")], "node": ["n2"], "id": ["1"], **others}

    def body(self, operation):
        """Returns a request with the required keys, or None if there are none or the route is closed."""
        values = {"count": 2, "image": f"localhost/{self.name('image')}:2"}
        schema = body_schema(operation)
        return {key: values[key] for key in schema.get("required", []) if is_open(operation)} or None


def is_open(operation):
    return operation["x-muster-scope"] != "none"


@pytest.fixture(scope="module")
def cluster():
    def config(node):
        # The nodes share one machine, so only one of them publishes ports, and none serves routes.
        balancer = f'enabled = {json.dumps(node.name == "n1")}\nlisten = ["127.0.0.1"]'
        return f'[ui]\nlisten = "{node.spare_address}"\n[balancer]\n{balancer}\n[ingress]\nprogram = "/absent"\n'

    with Cluster(2, config=config) as started:
        yield started


@pytest.fixture(scope="module")
def owners(cluster):
    both = Owner(cluster), Owner(cluster)
    for step in (Owner.create, Owner.wait):
        for owner in both:
            step(owner)
    return both


@pytest.fixture(params=["first", "second"])
def pair(request, owners):
    """The owner whose token is used, and the other one."""
    return owners if request.param == "first" else owners[::-1]


def reader(cluster, token):
    """Returns a client of the follower's API."""
    tls = ssl.create_default_context(cadata=cluster.ctl("cert", "ca")["pem"])
    return Reader(lambda: http.client.HTTPSConnection(cluster.nodes[1].address, timeout=TIMEOUT, context=tls), token)


def requests(owner, template, operation, wait):
    """Yields the addresses of an operation for an owner's objects: without options, and for some with each one."""
    parameters = query_parameters(operation)
    services = owner.names()["service"]
    values = {name: [value] for name, value in QUERY_VALUES.items()} | {"wait": [wait]}
    values |= {"service": services, "object": [f"service/{each}" for each in services] + ["cluster", "node/n1"]}
    values |= {"task": [owner.name("task")], "port": [owner.name("port")], "selector": [owner.name("key")]}
    # `follow` has its own test.
    values |= {name: ["true"] for name, each in parameters.items() if each["schema"].get("type") == "boolean"}
    values["follow"] = []
    base = {"wait": wait, "for": "running"} if template == "wait" else {}
    options = [{name: value} for name in parameters for value in values[name]] if is_open(operation) else []
    for path, names in expand(template, owner.names()):
        has_options = not names or names[0] in map(owner.name, ("web", "job", "container"))
        for option in [{}, *options] if has_options else [{}]:
            yield f"/v1/{path}?{urllib.parse.urlencode(base | option)}".removesuffix("?")
        if not is_open(operation):
            return


def assert_absent(texts, mark):
    found = search(texts, mark)
    assert not found, "\n".join(f"{source}: {text!r}" for source, text in found.items())


def test_an_unscoped_token_finds_both_owners_in_every_kind_of_object(cluster, owners):
    token = cluster.ctl("user", "create", "reader", "--role", "admin", "--token")["token"]
    api = reader(cluster, token)
    without = set()
    for method, template, operation in operations():
        if method == "GET" and "{" not in template and template not in ("watch", "wait"):
            status, text = api.request("GET", f"/v1/{template}{'?lose=n2' if template == 'simulate' else ''}")
            assert status == 200, (template, text)
            if not all(search({"": text}, owner.mark) for owner in owners):
                without.add(operation["operationId"])
    assert without - WITHOUT_OWNERS - NOT_FILLED == set()
    assert not [each for *_, each in operations() if each["operationId"] in NOT_FILLED and is_open(each)]

    modes = json.loads(cluster.run("service", "schema").stdout)["definitions"]["ServiceEntry"]["properties"]["mode"]
    assert {each.get("mode", "exclusive") for each in owners[0].services} == set(modes["enum"])


def test_no_response_about_the_own_objects_names_the_other_owner(cluster, pair):
    own, other = pair
    api = reader(cluster, own.token)
    for method, template, operation in sorted(operations(), key=lambda each: each[2]["x-muster-order"]):
        body = own.body(operation)
        if template != "openapi.json":
            # Most waits time out, and the error describes the state.
            addresses = list(requests(own, template, operation, "100ms"))
            if template == "wait":
                addresses.append(f"/v1/wait?object=service/{own.name('web')}&for=running&wait={TIMEOUT:g}s")
            statuses = {api.request(method, address, body)[0] for address in addresses}
            assert statuses & {200, 202} if is_open(operation) else statuses == {403}, (method, template, statuses)
    # The events now include those of the changes.
    api.request("GET", "/v1/events?limit=1000")
    dashboard = Reader(lambda: http.client.HTTPConnection(cluster.nodes[1].spare_address, timeout=TIMEOUT), own.token)
    dashboard.crawl_dashboard()

    assert {"GET /v1/services", "GET /v1/export", "GET /v1/events"} <= search(api.texts, own.mark).keys()
    assert_absent(api.texts | dashboard.texts, other.mark)


def test_the_other_owner_cannot_be_told_from_one_that_does_not_exist(cluster, owners):
    own, other = owners
    api = reader(cluster, own.token)
    # Its names are so similar to the other owner's that a hint could suggest those.
    absent = other.mark[:-1] + "x"
    for method, template, operation in operations():
        body = own.body(operation)
        for address in requests(other, template, operation, f"{TIMEOUT:g}s"):
            if other.mark in address:
                status, text = api.request(method, address.replace(other.mark, absent), body)
                assert_absent({address: text}, other.mark)
                if status != 200:
                    assert api.request(method, address, body) == (status, text.replace(absent, other.mark)), address


def test_streams_do_not_name_the_other_owner(cluster, pair):
    own, other = pair
    api = reader(cluster, own.token)
    last = f"service {own.name('failing')} is being stopped"
    names = {"service": [own.name("web")], "job": [own.name("job")]}
    streams = {
        path: api.stream(f"/v1/{path}?follow=true")
        for _, template, operation in operations()
        if is_open(operation) and "follow" in query_parameters(operation)
        for path, _ in expand(template, names)
    }
    # The other owner's events and output come first.
    other.run("job", "run", other.name("job"), "--wait", check=False)
    own.run("service", "stop", own.name("failing"), "--detach")
    for path, stream in streams.items():
        api.read(path, stream, last if path == "events" else own.name("output"))
    assert search(api.texts, own.mark).keys() == streams.keys()
    assert_absent(api.texts, other.mark)


def test_preemption_shows_at_most_the_name_of_the_other_service(cluster, owners):
    """A message about a service may name another service. Plans and all other names remain hidden."""
    high, low = owners
    # Without a mark, because they may appear in messages.
    names = {high: "preempting", low: "preempted"}
    resources = {"ports": [free_port()]}
    for owner, priority in ((high, 90), (low, 10)):
        keys = {"mode": "replicated", "count": 1, "priority": priority, "resources": resources}
        owner.apply([{"name": names[owner], "labels": {"owner": owner.mark}, "task": [owner.task()], **keys}])
        owner.run("wait", f"service/{names[owner]}", "--for", "running")
    apis = {owner: reader(cluster, owner.create_token([names[owner]])) for owner in owners}

    assert "preempted" in high.run("service", "scale", "preempting", "2", "--dry-run", "-o", "json", check=False).stdout
    status, plan = apis[high].request("POST", "/v1/services/preempting/scale?dry_run=true", {"count": 2})
    assert status == 200 and "preempted" not in plan, plan
    status, text = apis[high].request("POST", f"/v1/services/preempting/scale?wait={TIMEOUT:g}s", {"count": 2})
    assert status == 200, text

    for own, other in (owners, owners[::-1]):
        for method, template, operation in operations():
            if method == "GET" and is_open(operation):
                for path, _ in expand(template, {"service": [names[own]], "job": []}):
                    apis[own].request("GET", f"/v1/{path}")
        assert search(apis[own].texts, own.mark)
        assert_absent(apis[own].texts, other.mark)
