"""The short form of the campaign's latent faults."""

import pytest

from campaign.latent.faults import FAULTS, select
from campaign.latent.site import LatentSite
from campaign.latent.trial import try_fault
from campaign.latent.workloads import WORKLOADS, Ingress
from support import wait_for


@pytest.mark.parametrize("name", ["exec:program-missing", "vip:switch-port-isolated"])
def test_check_finds_a_latent_fault(name):
    (fault,) = select([name])
    result = try_fault(fault)
    assert result.verdict == "found", f"{result.text}\n{result.evidence}"
    assert "app" in result.text


@pytest.mark.long
@pytest.mark.parametrize(("name", "text"), [("ingress:port-closed", ":80"), ("redis:port-closed", "port 6379")])
def test_check_finds_a_closed_port(name, text):
    result = try_fault(*select([name]))
    assert result.verdict == "found" and text in result.text, f"{result.text}\n{result.evidence}"


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("bridge:firewall-reloaded", "systemctl restart docker"),
        ("docker:runtime-not-registered", "daemon.json"),
        ("podman:runtime-missing", "cannot start a container"),
    ],
)
def test_check_finds_an_engine_that_cannot_start_a_container(name, text):
    result = try_fault(*select([name]))
    assert result.verdict == "found" and text in result.text, f"{result.text}\n{result.evidence}"


def test_ingress_nodes_reach_the_ports_that_are_in_use():
    site = LatentSite()
    workload = Ingress(site)
    site.installation = workload.installation()

    def results():
        probes = site.ctl("node", "show", "n1")["probes"] or []
        return {(it["kind"], it["peer"], it["result"]) for it in probes if it["peer"]}

    with site:
        site.run("service", "apply", "-f", "-", "--detach", input=workload.service_file())
        # No route has a certificate, so no node listens on the HTTPS port.
        expected = {("http-port", peer, "passed") for peer in ("n2", "n3")}
        wait_for(lambda: results() == expected, "the probes of the ports")


def test_every_fault_has_a_name_of_its_own_and_a_workload():
    assert len({fault.name for fault in FAULTS}) == len(FAULTS)
    assert {fault.name.partition(":")[0] for fault in FAULTS} == set(WORKLOADS)
