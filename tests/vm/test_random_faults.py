"""Overlapping faults in a random order. MUSTER_VM_SEED repeats the choices, and MUSTER_VM_ROUNDS sets their number."""

import os
import random
import time

from ledger import Ledger
from machines import Guest

FAULTS = {
    "power off": lambda guest, peer: guest.power_off(),
    "cut off": lambda guest, peer: guest.cut(),
    "cut the link of": Guest.cut,
    "pause": lambda guest, peer: guest.pause(),
    "pause the clock of": lambda guest, peer: guest.pause(clock=True),
    "kill the agent of": lambda guest, peer: guest.run("systemctl kill --kill-whom=main --signal=KILL muster"),
    "kill the guard of": lambda guest, peer: guest.run("systemctl kill --kill-whom=main --signal=KILL muster-guard"),
}


def test_random_faults(lab):
    seed = int(os.environ.get("MUSTER_VM_SEED", random.randrange(1 << 32)))
    choices = random.Random(seed)
    print(f"seed {seed}")
    with Ledger(lab) as ledger:
        for _ in range(int(os.environ.get("MUSTER_VM_ROUNDS", 6))):
            hosts = dict(zip(("primary", "secondary"), ledger.hosts(), strict=True))
            # At most one fault for each host, because a stopped guest cannot run the command of a second one.
            for role in choices.sample(list(hosts), choices.randint(1, 2)):
                fault, seconds = choices.choice(list(FAULTS)), choices.uniform(0, 25)
                print(f"{fault} the {role} {hosts[role]}, and wait {seconds:.1f} s")
                FAULTS[fault](hosts[role], next(host for host in hosts.values() if host is not hosts[role]))
                time.sleep(seconds)
            lab.repair()
            ledger.wait_writes()
            ledger.wait_redundant()
            ledger.wait_confirmed()
            primary, _ = ledger.hosts()
            ledger.wait_writes(primary)
            ledger.assert_complete(primary)
