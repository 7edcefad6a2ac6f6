"""Certificate orders and renewals against Pebble (INGRESS.md I8 to I11, I15 to I17)."""

import contextlib
import re
import time
from datetime import UTC, datetime, timedelta

import pytest

from acme_ca import DIRECTORY, PROXIED_NAME, PROXY, Ca, identifier, problem
from clouds import TSIG_KEY, TSIG_SECRET, knot
from cluster import run
from hosts import CLIENT_IP, Host, Hosts, Namespace
from load import Load
from routes import Authority, Connection, fetch, routed_service, secret
from support import binary, wait_for

SHOP = "shop.example.com"
FIRST_BACKOFF = timedelta(seconds=15)
WINDOW = (datetime.now(UTC) + timedelta(days=10), datetime.now(UTC) + timedelta(days=11))
ORDER_STEPS = ("new-order", "authorization", "challenge", "status", "finalize", "certificate")


class Site(Hosts):
    """Three voters and the worker n4, at which the CA validates all hosts. The service `web` serves `names`."""

    def __init__(self, lifetime=90 * 24 * 3600):
        super().__init__(4)
        self.worker = self.nodes[-1]
        self.ca = Ca(self, self.worker, lifetime)
        self.names = []

    def _enroll(self):
        voters = self.nodes = self.nodes[:-1]
        try:
            super()._enroll()
        finally:
            self.nodes = [*voters, self.worker]
        token = self.run("--quiet", "token", "create", "--role", "worker").stdout
        self.worker.run(binary("muster"), "join", "--config", self.worker.config, voters[0].address, input=token)

    def route(self, *names):
        self.names += names
        self.apply(routed_service("web", self.names), "--detach")

    def unroute(self, *names):
        self.names = [name for name in self.names if name not in names]
        self.route()

    def certificate(self, name):
        [route] = self.ctl("route", "list", "--host", name)["routes"]
        return route["certificate"]

    def next_order(self, name):
        return datetime.fromisoformat(self.certificate(name)["next_order"])

    def renew(self, name):
        """Requests an order, and waits until it has succeeded. Nodes may not have loaded the certificate yet."""
        downloads = len(self.ca.seen("certificate", name))
        self.run("route", "renew", name, "--detach")
        wait_for(lambda: len(self.ca.seen("certificate", name)) > downloads, "the download")
        wait_for(lambda: self.next_order(name) > datetime.now(UTC) + timedelta(days=1), "the certificate to be stored")

    def failure(self, name):
        """Waits for a failed order, and returns its message and the time until the next order."""
        certificate = wait_for(lambda: (it := self.certificate(name))["last_failure"] and it, "a failed order")
        failed, next_order = map(
            datetime.fromisoformat, (certificate["last_failure"]["time"], certificate["next_order"])
        )
        return certificate["last_failure"]["message"], next_order - failed

    def served(self, name, instead_of=None):
        """Waits until all nodes serve the latest certificate, and returns it."""

        def common():
            latest = self.ca.latest.get(name)
            return latest != instead_of and all(self.ca.served(node, name) == latest for node in self.nodes) and latest

        return wait_for(common, f"all nodes to serve a new certificate for {name}")

    def issue(self, name):
        self.route(name)
        return self.served(name)

    @contextlib.contextmanager
    def load(self, name):
        """Sends requests to all nodes, on old and new connections. None may fail."""
        addresses = [node.ip for node in self.nodes]
        for ip in addresses:
            wait_for(lambda ip=ip: fetch(self, ip, name, tls=self.ca.tls).status == 200, "the backend")
        options = {"namespace": self.client, "keep_alive": True, "requests_per_connection": 25}
        with Load(addresses, connect=lambda ip: Connection(ip, name, self.ca.tls), **options) as load:
            load.wait_for_successes()
            yield
            load.wait_for_successes()
        assert not load.failures, load.summary()

    def back_up(self):
        """Returns the arguments with which `muster recover` restores the present state."""
        key, backup = self.dir / "backup.key", self.dir / "backup.age"
        recipient = run(binary("musterctl"), "snapshot", "keygen", key).stdout.strip()
        self.run("snapshot", "save", backup, "--recipient", recipient)
        return ["--from", backup, "--key", key, "--confirm", self.name]


@pytest.fixture(scope="module")
def site():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HTTPS_PROXY", PROXY)
        patch.setenv("NO_PROXY", f"{CLIENT_IP}/24")
        with Site() as site, site.ca:
            site.ca.windows[SHOP] = WINDOW
            site.issue(SHOP)
            yield site


@pytest.mark.smoke
def test_one_order_serves_a_host_on_all_nodes(site):
    assert site.leader() is not site.worker
    assert [len(site.ca.seen("new-order", SHOP)), site.ca.issued(SHOP)] == [1, 1]
    [account] = site.ca.seen("new-account")
    assert account.payload["contact"] == ["mailto:ops@example.com"]
    certificate, listed = site.served(SHOP), site.certificate(SHOP)
    assert certificate.public_key().curve.name == "secp256r1"
    assert (listed["state"], datetime.fromisoformat(listed["not_after"])) == ("valid", certificate.not_valid_after_utc)
    assert site.ctl("secret", "list")["secrets"] == []
    for node in site.nodes:
        assert not re.search("PRIVATE KEY|key_pkcs8", node.log.read_text())


def test_the_renewal_time_is_in_the_window_that_the_ca_suggests(site):
    wait_for(lambda: WINDOW[0] <= site.next_order(SHOP) <= WINDOW[1], "the suggestion")


def test_a_contact_address_that_changes_during_a_request_is_sent_to_the_ca(site):
    wait_for(lambda: site.next_order(SHOP) <= WINDOW[1], "the first request")
    request = site.ca.hold("renewal-info", SHOP)
    site.run("cluster", "set", "acme.email=")
    request.wait()
    site.run("cluster", "set", "acme.email=web@example.com")
    request.release()
    wait_for(lambda: len(site.ca.seen("account")) == 2, "the updates")
    assert [it.payload["contact"] for it in site.ca.seen("account")] == [[], ["mailto:web@example.com"]]


def test_a_renewal_fails_no_request_and_names_the_certificate_that_it_replaces(site):
    old = site.served(SHOP)
    with site.load(SHOP):
        site.run("route", "renew", SHOP)
        new = site.served(SHOP, instead_of=old)
    assert new.public_key() != old.public_key()
    assert site.ca.seen("new-order", SHOP)[-1].payload["replaces"] == identifier(old)

    site.ca.respond("new-order", SHOP, problem(409, "alreadyReplaced", "no"))
    site.renew(SHOP)
    assert [it.payload.get("replaces") for it in site.ca.seen("new-order", SHOP)[-2:]] == [identifier(new), None]


def test_the_old_certificate_is_served_while_the_ca_is_down(site):
    site.ca.is_down = True
    try:
        assert site.run("route", "renew", SHOP, check=False).returncode != 0
        message, _ = site.failure(SHOP)
        check = site.run("check", check=False)
        assert check.returncode != 0 and CLIENT_IP in message and message in check.stdout, check
        site.served(SHOP)
    finally:
        site.ca.is_down = False
    site.renew(SHOP)
    wait_for(lambda: site.run("check"), "the check to pass")


def test_a_failed_order_shows_the_message_of_the_ca_and_is_not_repeated_at_once(site):
    elsewhere, limited = "elsewhere.example.com", "limited.example.com"
    site.ca.resolve(elsewhere, CLIENT_IP)
    site.ca.respond("new-order", limited, problem(429, "rateLimited", "too\x1b[2J\nmany", {"Retry-After": "7200"}))
    site.route(elsewhere, limited)
    message, backoff = site.failure(elsewhere)
    assert "connection refused" in message and elsewhere in message
    assert (backoff, len(site.ca.seen("new-order", elsewhere))) == (FIRST_BACKOFF, 1)
    message, backoff = site.failure(limited)
    assert message == 'the CA reported "rateLimited": too [2J many'
    assert timedelta(minutes=119) < backoff <= timedelta(hours=2)
    site.ca.resolve(elsewhere, site.worker.ip)
    site.renew(elsewhere)
    assert site.certificate(elsewhere)["last_failure"] is None
    site.unroute(elsewhere, limited)


def test_an_order_survives_a_rejected_nonce_a_lost_response_and_a_key_rotation(site):
    orders, issued = len(site.ca.seen("new-order", SHOP)), site.ca.issued(SHOP)
    site.ca.respond("challenge", SHOP, problem(400, "badNonce", "stale"))
    site.ca.hold("finalize", SHOP).drop()
    download = site.ca.hold("certificate", SHOP)
    site.run("route", "renew", SHOP, "--detach")
    download.wait()
    site.run("secret", "rotate-key")
    download.release()
    site.served(SHOP)
    assert (len(site.ca.seen("new-order", SHOP)), site.ca.issued(SHOP)) == (orders + 1, issued + 1)


def test_a_copy_serves_the_certificates_of_a_backup_and_orders_none(site):
    site.run("secret", "rotate-key")
    certificate, backup = site.served(SHOP), site.back_up()
    copy = Host(site, 5)
    with contextlib.ExitStack() as cleanup:
        copy.namespace = Namespace()
        cleanup.callback(lambda: copy.namespace.close())
        site.attach(copy.namespace, copy.name, copy.number)
        copy.heal()
        cleanup.callback(copy.kill)
        copy.write_config()
        copy.run(binary("muster"), "recover", "--config", copy.config, "--as-copy", *backup)
        copy.start()
        site.run(
            "service",
            "apply",
            "-f",
            "-",
            "--detach",
            input=routed_service("new", "new.example.com", port=8081),
            node=copy,
        )
        wait_for(lambda: site.ca.served(copy, SHOP) == certificate, "the copy to serve the certificate")
        wait_for(
            lambda: fetch(site, copy.ip, "new.example.com", "/.well-known/acme-challenge/a").status == 200, "the route"
        )
        renewal = site.run("route", "renew", "new.example.com", node=copy, check=False)
        assert "a copy of a cluster orders no certificates" in renewal.stderr
    assert not [request for request in site.ca.requests if request.client == copy.ip]


def test_killing_the_leader_at_any_step_costs_at_most_one_certificate(site):
    names = {step: f"{step}.example.com" for step in ORDER_STEPS}
    holds = [site.ca.hold(step, name) for step, name in names.items()]
    site.route(*names.values())
    for hold in holds:
        hold.wait()
    leader = site.leader()
    leader.kill()
    leader.start()
    for step, name in names.items():
        site.served(name)
        first, second = site.ca.seen("new-order", name)
        assert first.client == leader.ip and second.time - first.time > FIRST_BACKOFF.seconds - 5
        assert site.ca.issued(name) == (2 if step in ("finalize", "certificate") else 1), step
    assert len(site.ca.seen("new-account")) == 1


def test_an_account_that_the_ca_has_lost_is_replaced(site):
    site.ca.restart()
    assert site.run("route", "renew", SHOP, check=False).returncode != 0
    assert "accountDoesNotExist" in site.failure(SHOP)[0]
    site.renew(SHOP)
    assert len(site.ca.seen("new-account")) == 2


def test_a_supplied_certificate_is_served_without_its_secret_until_an_order_succeeds(site):
    name, authority = "own.example.com", Authority()

    def assert_served(tls, is_fallback):
        def is_loaded():
            [route] = site.ctl("route", "list", "--host", name)["routes"]
            return (route["state"], route["serving_nodes"]) == ("ready", len(site.nodes))

        wait_for(is_loaded, "all nodes to load the route")
        assert site.certificate(name)["fallback"] == is_fallback
        for node in site.nodes:
            wait_for(lambda node=node: fetch(site, node.ip, name, tls=tls).status == 200, "a response")

    site.run("secret", "create", "own", input=authority.issue(name))
    site.apply(routed_service("own", name, port=8082, certificate=secret("own")), "--detach")
    site.run("--yes", "secret", "remove", "own", "--force")
    assert_served(authority.context(), True)
    assert "secret own does not exist" in site.run("check", "-o", "json", check=False).stdout
    site.ca.respond("new-order", name, problem(429, "rateLimited", "later", {"Retry-After": "7200"}))
    site.apply(routed_service("own", name, port=8082), "--detach")
    site.failure(name)
    assert_served(authority.context(), True)
    site.renew(name)
    assert_served(site.ca.tls, False)


def test_a_revoked_certificate_is_replaced_with_a_rotated_account_key(site):
    old, accounts = site.served(SHOP), len(site.ca.seen("new-account"))
    site.run("route", "rotate-account-key")
    assert [it.status for it in site.ca.seen("key-change")] == [200]
    site.run("--yes", "route", "revoke", SHOP, "--key-compromise")
    assert [(it.status, it.payload["reason"]) for it in site.ca.seen("revoke")] == [(200, 1)]
    site.served(SHOP, instead_of=old)
    assert len(site.ca.seen("new-account")) == accounts


def test_a_certificate_is_revoked_after_a_trial_with_another_ca(site):
    """Pebble's second name stands for the other CA: an order there replaces the account."""
    trial, other = "trial.example.com", f"https://{PROXIED_NAME}/dir"
    old = site.served(SHOP)
    site.run("cluster", "set", f"acme.directory={other}")
    tried = site.issue(trial)
    site.run("cluster", "set", f"acme.directory={DIRECTORY}")

    site.ca.respond("revoke", "", problem(403, "unauthorized", "not today"))
    assert "not today" in site.run("--yes", "route", "revoke", SHOP, check=False).stderr
    assert not site.ca.is_revoked(old)
    site.ca.respond("revoke", "", problem(400, "badNonce", "stale", {"Replay-Nonce": "unknown"}))
    site.run("--yes", "route", "revoke", SHOP, "--key-compromise")
    assert site.ca.is_revoked(old) and not site.ca.is_revoked(site.served(SHOP, instead_of=old))

    earlier = len(site.ca.seen("directory"))
    site.run("--yes", "route", "revoke", trial)
    assert site.ca.is_revoked(tried) and "reason" not in site.ca.seen("revoke")[-1].payload
    # Only the issuer's directory is reached through the proxy, which connects from the CA's own address.
    assert CLIENT_IP in [it.client for it in site.ca.seen("directory")[earlier:]]
    site.unroute(trial)


def test_an_account_is_replaced_after_a_lost_key_or_a_deactivation(site):
    site.ca.hold("key-change").drop()
    assert "registers a new one" in site.run("route", "rotate-account-key", check=False).stderr
    site.renew(SHOP)
    name = "late.example.com"
    site.ca.respond("new-order", name, problem(403, "unauthorized", "Account has been deactivated"))
    site.ca.respond("new-account", "", problem(403, "unauthorized", "The account exists but is deactivated"))
    site.route(name)
    assert "registers a new one" in site.failure(name)[0]
    site.renew(name)
    assert [it.status for it in site.ca.seen("new-account")[-4:]] == [400, 201, 403, 201]


def test_a_demand_to_renew_now_is_followed_at_once(site):
    name, now = "now.example.com", datetime.now(UTC)
    site.ca.windows[name] = (now - timedelta(hours=2), now - timedelta(hours=1))
    site.route(name)
    wait_for(lambda: len(site.ca.seen("renewal-info", name)) >= 2, "the check of the second certificate")
    assert site.ca.issued(name) == 2 and site.next_order(name) > now + timedelta(days=1)


def test_another_ca_behind_a_proxy_needs_a_binding_and_validates_by_dns(site):
    """It comes last, because the CA no longer resolves the other hosts."""
    wildcard, private, key = "*.example.test", "db.lan.example.test", "-__7" * 10 + "-_8"
    old = site.served(SHOP)
    with site.client.entered(), knot(site.dir, CLIENT_IP) as dns:
        site.ca.restart(f"{CLIENT_IP}:53", {"kid-1": key})
        orders = len(site.ca.seen("new-order", SHOP))
        site.run("secret", "create", "eab", input=f"{key}=\n")
        site.run("secret", "create", "dns", input=f"DNS_SERVER={CLIENT_IP}\nTSIG_KEY={TSIG_KEY}\n")
        site.run(
            *("cluster", "set", f"acme.directory=https://{PROXIED_NAME}/dir"),
            *("acme.eab_key_id=kid-1", "acme.eab_secret=eab"),
            *("acme.dns_provider=nsupdate", "acme.dns_secret=dns", "acme.dns_domains=lan.example.test"),
        )
        site.route(wildcard, private)
        site.served(private)
        wait_for(lambda: site.ca.served(site.worker, "a.example.test") == site.ca.latest[wildcard], "the wildcard")
        wait_for(lambda: dns.records("_acme-challenge.example.test", "TXT") == ['"v=spf1 -all"'], "the removal")
    assert (site.served(SHOP), len(site.ca.seen("new-order", SHOP))) == (old, orders)
    assert not any(TSIG_SECRET in node.log.read_text() for node in site.nodes)


@pytest.mark.long
def test_certificates_are_renewed_under_load_without_a_command():
    early, lifetime = "early.example.com", 72
    with Site(lifetime) as site, site.ca:
        now = datetime.now(UTC)
        site.ca.windows[early] = (now - timedelta(hours=2), now - timedelta(hours=1))
        site.route(SHOP, early)
        first = site.served(SHOP)
        with site.load(SHOP):
            second = site.served(SHOP, instead_of=first)
            third = site.served(SHOP, instead_of=second)
        for old, new in ((first, second), (second, third)):
            assert lifetime * 2 / 3 - 1 <= (new.not_valid_before_utc - old.not_valid_before_utc).seconds < lifetime
        # A CA that always demands a renewal gets one at once, and then one after each quarter of the lifetime.
        times = [request.time for request in site.ca.seen("new-order", early)][1:]
        assert len(times) > 3 and all(b - a > lifetime / 4 - 1 for a, b in zip(times, times[1:], strict=False))
        assert site.ca.issued(SHOP) == 3


@pytest.mark.long
def test_the_ca_is_asked_again_after_its_retry_after_and_only_a_new_window_is_recorded():
    with Site() as site, site.ca:
        start, end = site.ca.windows[SHOP] = WINDOW
        site.issue(SHOP)
        chosen = wait_for(lambda: (it := site.next_order(SHOP)) <= end and it, "the suggestion")
        wait_for(lambda: len(site.ca.seen("renewal-info", SHOP)) == 2, "the second request", timeout=90)
        site.ca.windows[SHOP] = (start + timedelta(days=2), end + timedelta(days=2))
        moved = wait_for(lambda: (it := site.next_order(SHOP)) != chosen and it, "another suggestion", timeout=90)
        assert moved > end
        first, second, third = (request.time for request in site.ca.seen("renewal-info", SHOP))
        assert min(second - first, third - second) >= 59


@pytest.mark.long
def test_an_unresponsive_ca_fails_all_hosts_together_and_they_recover_after_the_backoff():
    names = [f"host{number}.example.com" for number in range(40)]
    with Site() as site, site.ca:
        site.ca.hold("directory")
        site.route(*names)
        for name in (names[0], names[-1]):
            assert "did not respond" in site.failure(name)[0]
        assert len(site.ca.seen("directory")) == 1
        assert site.run("check", check=False).returncode != 0
        for name in names:
            site.served(name)
            assert site.ca.issued(name) == 1


@pytest.mark.long
def test_an_issued_certificate_is_stored_after_a_lost_quorum_and_an_election():
    with Site() as site, site.ca:
        registration = site.ca.hold("new-account")
        download = site.ca.hold("certificate", SHOP)
        site.route(SHOP)
        registration.wait()
        site.leader().restart()
        download.wait()
        leader = site.leader()
        others = [node for node in site.nodes[:3] if node is not leader]
        for node in others:
            node.kill_agent()
        download.release()
        wait_for(lambda: site.run("status", node=leader, check=False).returncode != 0, "the loss of the quorum")
        leader.cut()
        for node in others:
            node.start(wait=False)
        wait_for(lambda: site.leader() is not leader, "another leader")
        leader.heal()
        site.served(SHOP)
        assert (len(site.ca.seen("new-account")), site.ca.issued(SHOP)) == (2, 1)


@pytest.mark.long
def test_a_restore_keeps_the_account_and_the_certificates_and_orders_after_recover_finish():
    with Site() as site, site.ca:
        certificate, backup = site.issue(SHOP), site.back_up()
        first, *others = site.nodes
        for node in site.nodes:
            node.kill()
            node.heal()
        output = first.run(binary("muster"), "recover", "--config", first.config, *backup)
        token = re.search(r"token:\s+(\S+)", output.stdout + output.stderr)[1]
        first.start(wait=False)
        for node in others:
            follow = [binary("muster"), "recover", "--config", node.config, "--follow", first.address]
            wait_for(lambda node=node, follow=follow: node.run(*follow, input=token), "the host to follow")
            node.start(wait=False)
        requests = len(site.ca.requests)
        wait_for(lambda: site.route() or True, "the recovered cluster")
        site.route("new.example.com")
        assert "disaster recovery" in site.certificate("new.example.com")["error"]
        assert len(site.ca.requests) == requests
        wait_for(lambda: site.ctl("recover", "finish", "--detach"), "the end of the recovery")
        site.served("new.example.com")
        assert site.served(SHOP) == certificate
        assert len(site.ca.seen("new-account")) == 1


@pytest.mark.long
def test_an_order_waits_for_an_ingress_node_and_an_unused_certificate_is_removed_when_it_expires():
    with Site(lifetime=30) as site, site.ca:
        site.run("cluster", "set", "ingress.require=role == edge")
        site.route(SHOP)
        wait_for(lambda: site.ca.seen("new-account"), "the account")
        # Longer than the wait for the last ingress node.
        time.sleep(25)
        assert (site.ca.seen("new-order", SHOP), site.certificate(SHOP)["last_failure"]) == ([], None)
        site.run("node", "label", site.worker.name, "role=edge")
        wait_for(lambda: site.ca.served(site.worker, SHOP), "the certificate")
        site.run("--yes", "service", "remove", "web")

        def secrets():
            return int(site.ctl("secret", "rotate-key")["message"].split()[0])

        assert secrets() == 2
        wait_for(lambda: secrets() == 1, "only the account to remain", timeout=120, interval=5)
        assert site.ca.issued(SHOP) == 1


@pytest.mark.long
def test_500_hosts_get_one_order_each():
    names = [f"host{number}.example.com" for number in range(500)]
    with Site() as site, site.ca:
        site.issue(SHOP)
        with site.load(SHOP):
            started = time.monotonic()
            site.route(*names)
            wait_for(lambda: site.ca.issued(max(names)), "the last order", timeout=400, interval=1)
            for name in names:
                site.served(name)
            print(f"500 certificates were served after {time.monotonic() - started:.0f} s")
        assert [name for name in names if len(site.ca.seen("new-order", name)) != 1] == []
