"""The short form of the campaign's latent faults."""

import pytest

from campaign.latent.faults import FAULTS, select
from campaign.latent.trial import try_fault
from campaign.latent.workloads import WORKLOADS


@pytest.mark.parametrize("name", ["exec:program-missing", "vip:switch-port-isolated"])
def test_check_finds_a_latent_fault(name):
    (fault,) = select([name])
    result = try_fault(fault)
    assert result.verdict == "found", f"{result.text}\n{result.evidence}"
    assert "app" in result.text


def test_every_fault_has_a_name_of_its_own_and_a_workload():
    assert len({fault.name for fault in FAULTS}) == len(FAULTS)
    assert {fault.name.partition(":")[0] for fault in FAULTS} == set(WORKLOADS)
