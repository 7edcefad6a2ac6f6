"""Processes that keep running, but no longer do their work."""

import signal

from campaign.step import Step
from campaign.temporary import running_on
from support import arguments_of, send_signal


def stop_replay(step: Step) -> float:
    """The startup process of a standby hangs, for long enough that `check` must know."""
    machine = step.standby()
    step.tell(f"the replay on {machine.name} hangs")
    pids = [pid for pid in machine.namespace.pids() if "startup recovering" in " ".join(arguments_of(pid))]
    step.round.healing.callback(send_signal, pids, signal.SIGCONT)
    send_signal(pids, signal.SIGSTOP)
    return 3 if step.round.is_pair else 30


def fail_health_checks(step: Step) -> float:
    """One or all instances of `web` respond with status 503 to their health checks and to requests."""
    world = step.world
    for node in running_on(world, "web")[: step.random.choice([1, 2])]:
        step.tell(f"web responds with errors on {node}")
        fault = world.site.dir / f"web.journal.{node}"
        step.round.healing.callback(fault.unlink)
        fault.write_text("/?status=503")
    return step.random.choice([5, 20])
