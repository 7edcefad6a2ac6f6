"""Keeps the inits of Muster 0.5.0 and older from hanging the machine, while a test runs released programs.

Those inits reap at real-time priority, and can then busy-wait in the kernel for a thread that they keep from running
(docs/decisions/0047-reaping.md). This program gives such an init ordinary priority for a moment. It runs until it is
killed or its parent exits, and uses only the standard library, because the Rust tests start it too.
"""

import contextlib
import os
import time

# Seconds. It equals a time slice of SCHED_RR, after which this process gets the CPU from one of the same priority.
INTERVAL = 0.1
# The CPU time in one interval from which a process counts as busy, in seconds.
BUSY = 0.05
HIGHEST_PRIORITY = 99


def cpu_times() -> dict[int, float]:
    """Returns the CPU time of each process that has the highest real-time priority."""
    times = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(OSError):
            if os.sched_getparam(pid).sched_priority == HIGHEST_PRIORITY:
                # This is the clock that clock_getcpuclockid(3) returns.
                times[pid] = time.clock_gettime((~pid << 3) | 2)
    return times


def demote_briefly(pid: int) -> None:
    """Gives the process ordinary priority for one interval, if it is an init."""
    with contextlib.suppress(OSError):
        with open(f"/proc/{pid}/comm", "rb") as name:
            if name.read() != b"muster-init\n":
                return
        policy = os.sched_getscheduler(pid)
        os.sched_setscheduler(pid, os.SCHED_OTHER | (policy & os.SCHED_RESET_ON_FORK), os.sched_param(0))
        time.sleep(INTERVAL)
        os.sched_setscheduler(pid, policy, os.sched_param(HIGHEST_PRIORITY))


def main() -> None:
    try:
        os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(HIGHEST_PRIORITY))
    except PermissionError:
        # The programs under test have no real-time priority either.
        return

    parent = os.getppid()
    previous = cpu_times()
    while os.getppid() == parent:
        time.sleep(INTERVAL)
        current = cpu_times()
        for pid, total in current.items():
            if total - previous.get(pid, total) >= BUSY:
                demote_briefly(pid)
        previous = current


if __name__ == "__main__":
    main()
