"""API tokens that are limited to services and actions. Requests go to a follower, which forwards them."""

import copy
import http.client
import json
import re
import ssl
from contextlib import closing

import pytest

from api_support import Api, operations
from cluster import Cluster, service_file
from sse import Stream
from support import TIMEOUT, wait_for

ACTIONS = ["logs", "restart", "scale", "run-job", "rollback", "set-image"]
REPOSITORY = "localhost/shop/app"
# Every operation of the API is in one of these two tables. An open one has its action and a valid request.
OPEN = {
    "getCaller": ("read", "", None),
    "getOpenApi": ("read", "", None),
    "wait": ("read", "?object=service/{service}&for=running", None),
    "listEvents": ("read", "?service={service}", None),
    "export": ("read", "?service={service}", None),
    "listServices": ("read", "", None),
    "getService": ("read", "", None),
    "getEndpoints": ("read", "", None),
    "getFiles": ("read", "", None),
    "getServiceHistory": ("read", "", None),
    "getRollout": ("read", "", None),
    "listJobs": ("read", "", None),
    "getJobHistory": ("read", "", None),
    "getLogs": ("logs", "", None),
    "getJobLogs": ("logs", "", None),
    "restartService": ("restart", "?wait=60s", {}),
    "scaleService": ("scale", "?wait=60s", {"count": 2}),
    "resumeAutoscaling": ("scale", "", {}),
    "runJob": ("run-job", "?wait=60s", {}),
    "setImage": ("set-image", "", {"image": f"{REPOSITORY}:2"}),
    "rollBackService": ("rollback", "", {}),
}
CLOSED = """
    getStatus watchStatus check simulate rebalance getCluster changeSettings pauseCluster resumeCluster getRaft
    transferLeader listAuditRecords listRecoveries getBackupStatus downloadBackup setBackupSchedule
    removeBackupSchedule getDisasterRecovery finishDisasterRecovery cancelJob rewindJob listNodes getNode removeNode
    drainNode undrainNode cordonNode uncordonNode setMaintenance labelNode promoteNode demoteNode unpinNode drillNode
    listFenceDevices putFenceDevice removeFenceDevice listFences fenceNode confirmNodeOff unfenceNode listRoutes
    renewCertificateOfHost apply putService listEndpoints removeService explainService startService stopService
    moveInstance failOverInstance resumeRollout revertRollout reloadService signalService annotateService drillService
    switchOver promoteInstance reinitInstance upgradeDatabase pauseFailover resumeFailover listVolumes getVolumes
    moveVolumes promoteVolumes snapshotVolume restoreVolume verifyVolumes importVolume removeVolumes
    listSecrets getSecret revokeCertificateOfHost rotateAccountKey
    createSecret putSecret removeSecret rotateSecretsKey listUsers getUser putUser createUser removeUser
    issueCertificate revokeUserCertificates createApiToken listApiTokens revokeApiToken listJoinTokens createJoinToken
    revokeJoinToken listCertificates renewCertificate revokeNodeCertificates getCa rotateCa finishCaRotation listHooks
    getHook putHook removeHook testHook getBackups disableBackups restoreService dismissGap deleteServiceData
"""


def replicated(name, extra="", **options):
    return service_file(name, mode="replicated", extra=f'count = 1\nupdate.min_healthy = "0s"\n{extra}', **options)


def container(name, extra=""):
    """Returns a service that no node is eligible for, so that it needs no engine."""
    head = f'[[service]]\nname = "{name}"\nmode = "replicated"\ncount = 1\nplacement.require = ["has absent"]\n'
    return f'{head}[[service.task]]\nname = "main"\n[service.task.container]\nimage = "{REPOSITORY}:1"\n{extra}\n'


@pytest.fixture(scope="module")
def cluster():
    with Cluster(config=lambda node: f'[ui]\nlisten = "{node.spare_address}"\n') as started:
        port = 'port = [{ name = "http", port = 8080, drain = "0s" }]'
        jobs = "".join(service_file(name, mode="job", script="echo hello") for name in ("batch", "foreign-job"))
        started.apply(replicated("web", port, script="echo hello; exec sleep 86400") + replicated("foreign") + jobs)
        started.apply(container("app"), "--detach")
        yield started


@pytest.fixture(scope="module")
def admin(cluster):
    return Api(cluster, "ci", "admin")


@pytest.fixture(scope="module")
def follower(cluster):
    leader = cluster.leader()
    return next(node for node in cluster.nodes if node is not leader)


def scoped(admin, services, actions):
    """Returns a client with a scoped token of an admin."""
    body = {"service": services, "allow": actions, **({"max_count": 2} if "scale" in actions else {})}
    api = copy.copy(admin)
    api.token = admin("POST users/ci/tokens", body).ok()["token"]
    return api


def on_dashboard_port(node, api, path):
    connection = http.client.HTTPConnection(node.spare_address, timeout=TIMEOUT)
    return Stream(connection, path, {"Authorization": f"Bearer {api.token}"})


def test_every_route_is_classified():
    documented = {operation["operationId"]: operation["x-muster-scope"] for _, _, operation in operations()}
    assert documented == dict.fromkeys(CLOSED.split(), "none") | {name: it[0] for name, it in OPEN.items()}


def test_closed_routes_and_the_dashboard_refuse_a_token_with_every_action(admin, follower):
    api = scoped(admin, ["web"], ACTIONS)
    tls = ssl.create_default_context(cafile=api.ca)
    with closing(http.client.HTTPSConnection(follower.address, timeout=TIMEOUT, context=tls)) as connection:
        for method, path, operation in operations():
            if operation["operationId"] not in OPEN:
                headers = {"Authorization": f"Bearer {api.token}"}
                connection.request(method, f"/v1/{re.sub('{.*}', 'web', path)}", headers=headers)
                response = connection.getresponse()
                assert (response.status, json.load(response)["error"]["code"]) == (403, "MU1087"), (method, path)
    for path in ("/ui/session", "/ui/tick", "/ui/overview", "/ui/services/web", "/v1/watch", "/v1/status"):
        assert on_dashboard_port(follower, api, path).refusal() == (403, "MU1087"), path


def test_open_routes_need_their_action_and_show_only_their_services(cluster, admin, follower):
    cluster.run("job", "run", "batch", "--wait")
    services = ["web", "batch", "app"]
    allowed = {action: scoped(admin, services, [action]) for action in ["read", *ACTIONS]}
    denied = {action: scoped(admin, services, [it for it in ACTIONS if it != action]) for action in ACTIONS}
    routes = {operation["operationId"]: f"{method} {path}" for method, path, operation in operations()}
    for name, (action, query, body) in OPEN.items():
        address, service = routes[name] + query, "app" if action in ("set-image", "rollback") else "web"
        own = address.format(service=service, job="batch")
        reply = allowed[action](own, body, node=follower)
        if name == "resumeAutoscaling":
            assert "has no [service.scale]" in reply.error(400)
        elif name != "getOpenApi":
            assert "foreign" not in json.dumps(reply.ok()), name
        if action != "read":
            denied[action](own, body, node=follower).error(403, "MU1087")
        if "{" in address:
            # A command that looks a service up in the status does not find it.
            foreign = allowed[action](address.format(service="foreign", job="foreign-job"), body, node=follower)
            assert foreign.status in (403, 404), (name, foreign.content)
    for address in ("GET export", "GET events", "GET services"):
        text = json.dumps(allowed["read"](address, node=follower).ok())
        assert "web" in text and "foreign" not in text
    for count in (0, 3):
        assert "outside 1 to 2" in allowed["scale"]("POST services/web/scale", {"count": count}).error(403, "MU1087")


def test_only_the_version_of_an_image_changes_and_the_audit_trail_names_the_token(cluster, admin, follower):
    cluster.apply(container("shop", 'volumes = ["/:/host"]'), "--detach")
    token = cluster.ctl("user", "token", "create", "ci", "--service", "shop", "--allow", "set-image,rollback")
    assert token["scope"] == {"services": ["shop"], "actions": ["read", "rollback", "set-image"], "max_count": None}
    api = copy.copy(admin)
    api.token = token["token"]

    def post(operation, **body):
        return api(f"POST services/shop/{operation}", body, node=follower)

    assert "mounted host path" in post("image", image=f"{REPOSITORY}:2").error(403, "MU1087")
    cluster.apply(container("shop"), "--detach")
    before = cluster.run("service", "export", "shop").stdout
    post("image", image=f"{REPOSITORY}-other:2").error(400, "MU1077")
    post("image?dry_run=true", image=f"{REPOSITORY}:2").ok()
    assert [post("image", image=f"{REPOSITORY}:2").ok()["changed"] for _ in range(2)] == [True, False]
    assert cluster.run("service", "export", "shop").stdout == before.replace("app:1", "app:2")
    post("rollback").ok()
    assert "changes more than the tags" in post("rollback").error(403, "MU1087")
    assert cluster.run("service", "export", "shop").stdout == before
    post("restart").error(403, "MU1087")
    api("GET secrets", node=follower).error(403, "MU1087")

    def audited():
        records = cluster.ctl_lines("audit")
        return {(it["verb"], it["outcome"]) for it in records if it["actor"] == f"user ci (token {token['id']})"}

    expected = {("service set-image", "applied"), ("service restart", "refused"), ("secret list", "refused")}
    wait_for(lambda: audited() >= expected, "the audit records")


def test_an_idempotency_key_neither_replays_nor_blocks_the_request_of_another_token(admin, follower):
    address, api = "POST services/app/restart", scoped(admin, ["app"], ["restart"])
    admin("POST services/foreign/restart", {}, key="same").ok()
    api("POST services/foreign/restart", {}, key="same").error(403, "MU1087")
    first = api(address, {}, key="same").ok()
    assert api(address, {}, key="same", node=follower).ok()["revision"] == first["revision"]
    scoped(admin, ["app"], ["logs"])(address, {}, key="same").error(403, "MU1087")


def test_streams_are_limited_and_a_new_service_of_the_same_name_is_not_included(cluster, admin, follower):
    cluster.apply(replicated("short", script="echo hello; exec sleep 86400"))
    api = scoped(admin, ["short", "web"], ["logs"])
    assert on_dashboard_port(follower, api, "/v1/services/foreign/logs?follow=true").refusal() == (403, "MU1087")
    with on_dashboard_port(follower, api, "/v1/services/short/logs?follow=true") as logs:
        logs.until(lambda message: "hello" in json.dumps(message.data))
    with on_dashboard_port(follower, api, "/v1/events?follow=true") as events:
        for name in ("foreign", "short"):
            cluster.run("service", "stop", name)
        seen = events.until(lambda message: "service short is being stopped" in json.dumps(message.data))
        assert "foreign" not in repr(seen)
        cluster.run("service", "remove", "short", "--yes")
        while events.next():
            pass
    cluster.apply(replicated("short"))
    api("GET services/short", node=follower).error(403, "MU1087")
    assert api("GET whoami", node=follower).ok()["scope"]["services"] == ["web"]
