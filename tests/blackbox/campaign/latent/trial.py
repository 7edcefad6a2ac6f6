"""Injects a latent fault into a new cluster. Either `check` fails, or the service must survive a failover."""

import collections
import time
import traceback
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Literal, NamedTuple

from campaign.assertions import CHECK_TIMEOUT, RECOVERY_BOUND
from campaign.databases import PASSWORD
from campaign.latent.faults import Fault
from campaign.latent.site import LatentHost, LatentSite
from campaign.latent.workloads import SERVICE, WORKLOADS, Workload
from campaign.world import POLL_INTERVAL, SETUP_TIMEOUT, one_line
from support import arguments_of, kill_all, wait_for

# Seconds within which `check` must fail.
DETECTION_BOUND = 60
# The exit status with which `check` reports a problem, as opposed to an error of its own.
PROBLEM_STATUS = 2
# The number of clusters that run at once. Each is idle for most of its time.
PARALLEL_TRIALS = 2


class Result(NamedTuple):
    """The outcome of one trial. `evidence` is empty unless it has failed."""

    verdict: Literal["found", "survived", "known gap", "VIOLATION", "ERROR"]
    text: str
    evidence: str = ""


def try_fault(fault: Fault) -> Result:
    """Runs the trial of one fault."""
    site = LatentSite()
    workload = WORKLOADS[fault.name.partition(":")[0]](site)
    site.installation = workload.installation()
    with workload.surroundings(), site:
        site.run("secret", "create", "password", input=PASSWORD)
        site.run("service", "apply", "-f", "-", "--detach", input=workload.service_file())
        wait_for(lambda: site.run("check") and workload.serves(), "the service to be well", SETUP_TIMEOUT)
        wait_for(lambda: workload.can_be_restored() and site.run("check"), "a complete archive")
        _inject(fault, site, workload.active())
        if found := _detect(workload):
            return found
        result = _fail_over(workload)
        return Result("known gap", f"{fault.gap}: {result.text}") if fault.gap else result


def _inject(fault: Fault, site: LatentSite, active: LatentHost) -> None:
    standbys = [host for host in site.nodes if host is not active]
    for host in {"standbys": standbys, "one standby": standbys[:1], "active": [active]}[fault.on]:
        host.shell(fault.script)
        if fault.kills:
            program = str(site.local / fault.kills)
            pids = [pid for pid in host.namespace.pids() if arguments_of(pid)[:1] == [program]]
            assert pids, f"{host.name} does not run {program}"
            kill_all(pids)


def _seconds_until(condition: Callable[[], bool], since: float, bound: float) -> float | None:
    """Returns the time of the first successful poll, or None after a failed poll that began later than the bound."""
    while True:
        elapsed = time.monotonic() - since
        if condition():
            return elapsed
        if elapsed >= bound:
            return None
        time.sleep(POLL_INTERVAL)


def _detect(workload: Workload) -> Result | None:
    injected, outputs = time.monotonic(), []

    def check_fails() -> bool:
        done = workload.site.run("--timeout", f"{CHECK_TIMEOUT}s", "check", check=False)
        outputs.append(one_line(done.stdout + done.stderr))
        return done.returncode == PROBLEM_STATUS

    def keeps_failing() -> bool:
        """A single failure could be a temporary effect of the machine's load."""
        if not check_fails():
            return False
        time.sleep(POLL_INTERVAL)
        return check_fails()

    # This gives the archiver a file to fail on.
    workload.serves()
    seconds = _seconds_until(keeps_failing, injected, DETECTION_BOUND)
    return None if seconds is None else Result("found", f"after {seconds:.0f} s: {outputs[-1]}")


def _fail_over(workload: Workload) -> Result:
    active = workload.active()
    active.kill()
    lost = time.monotonic()
    seconds = _seconds_until(workload.serves, lost, RECOVERY_BOUND)
    if seconds is None:
        effect = "the service does not respond"
    elif _seconds_until(workload.can_be_restored, lost, RECOVERY_BOUND) is None:
        effect = "its archive lacks WAL files"
    else:
        return Result("survived", f"check passed, and the service was back {seconds:.0f} s after the loss of its host")
    site, commands = (
        workload.site,
        [["check"], ["status"], *(["service", verb, SERVICE] for verb in ("explain", "logs"))],
    )
    outputs = [site.run("--timeout", f"{CHECK_TIMEOUT}s", *command, check=False) for command in commands]
    evidence = "\n".join([*(done.stdout + done.stderr for done in outputs), site.logs()])
    return Result(
        "VIOLATION", f"check passed, but {RECOVERY_BOUND} s after the loss of {active.name} {effect}", evidence
    )


def _try_or_explain(fault: Fault) -> Result:
    try:
        return try_fault(fault)
    # Outside pytest, a missing program raises its exception for skipped tests, which is no `Exception`.
    except BaseException as error:
        return Result("ERROR", one_line(str(error)), traceback.format_exc())


def try_all(faults: Sequence[Fault], evidence: Path) -> int:
    """Prints a line for each fault, and a summary. Returns the exit status."""
    counts, pool = collections.Counter[str](), ThreadPoolExecutor(PARALLEL_TRIALS)
    try:
        for fault, result in zip(faults, pool.map(_try_or_explain, faults), strict=True):
            counts[result.verdict] += 1
            print(f"{fault.name:40} {result.verdict:9} {result.text}", flush=True)
            if result.evidence:
                evidence.mkdir(parents=True, exist_ok=True)
                (evidence / f"{fault.name}.txt").write_text(result.evidence)
    finally:
        pool.shutdown(cancel_futures=True)
    print(f"\n{len(faults)} latent faults: {', '.join(f'{count} {verdict}' for verdict, count in counts.items())}")
    if has_failed := counts["VIOLATION"] + counts["ERROR"] > 0:
        print(f"evidence: {evidence}")
    return int(has_failed)
