"""The operations, and the rounds that a seed selects from them."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from campaign import (
    agents,
    archive,
    backups,
    blackout,
    claims,
    deployments,
    disks,
    faults,
    growth,
    isolation,
    locks,
    logical,
    overlaps,
    pinned,
    read_only,
    reboots,
    route_keys,
    statements,
    unhealthy,
    upgrade,
    zones,
)
from campaign.databases import ENGINES
from campaign.step import Step

# A cluster is replaced after so many rounds, which keeps a reproduction short.
ROUNDS_PER_SEED = 8
PAIR_SHARE = 0.4
# The share of the rounds that end with the loss of a host, if `check` passes.
HOST_LOSS_SHARE = 0.5


class Use(Enum):
    """The place that an operation can have in a pair."""

    ANY = auto()
    FIRST = auto()
    # It takes the whole cluster down.
    SECOND = auto()
    # It follows a runbook that assumes no other fault.
    ALONE = auto()


@dataclass(frozen=True)
class Operation:
    """A fault or an action of an operator."""

    name: str
    run: Callable[[Step], float]
    use: Use = Use.ANY
    # With a list, each of these engines gets its own round. Otherwise the seed chooses one.
    engines: Sequence[str] = ()
    # The operation may leave `check` passing, so the host of the primary is lost while it lasts.
    is_latent: bool = False
    # The only operations that may precede it in a pair, whatever `use` says.
    follows: Sequence[str] = ()


SQL = ("postgres", "mariadb")
OPERATIONS = [
    Operation("crash", faults.crash),
    Operation("partition", faults.partition),
    Operation("isolate", isolation.isolate, Use.ALONE),
    Operation("blackout", blackout.blackout, Use.FIRST),
    Operation("staggered-blackout", blackout.staggered_blackout, Use.ALONE),
    Operation("blackout-with-frozen-disk", blackout.blackout_with_frozen_disk, Use.ALONE),
    Operation("kill-agents", agents.kill_agents, Use.FIRST),
    Operation("switchover", faults.switchover),
    Operation("move", faults.move, engines=ENGINES),
    Operation("drain", faults.drain),
    Operation("drain-standby", overlaps.drain_standby, Use.FIRST),
    Operation("grow", overlaps.grow, Use.FIRST, ["postgres"], is_latent=True),
    Operation("fail-over", overlaps.crash_primary, Use.ALONE, follows=["drain-standby", "grow"]),
    Operation("restart", overlaps.restart, Use.ALONE, ["postgres"], follows=["drain-standby"]),
    Operation("reinit", overlaps.reinit, Use.ALONE, ["postgres"], follows=["drain-standby"]),
    Operation("bad-update", overlaps.update_badly, Use.ALONE, ["postgres"], follows=["drain-standby"]),
    Operation("restore-service", overlaps.restore_service, Use.ALONE, ["postgres"]),
    Operation("drain-primary", overlaps.drain_primary, Use.ALONE, follows=["restore-service"]),
    Operation("stop-standby-agent", overlaps.stop_standby_agent, Use.ALONE, follows=["restore-service"]),
    Operation("crash-during-release", overlaps.crash_during_release, Use.ALONE, ["postgres"]),
    Operation("refused-restore", overlaps.refuse_restore, Use.ALONE, ["postgres"]),
    Operation("reboot-during-release", overlaps.reboot_during_release, Use.ALONE, ["postgres"]),
    Operation("read-only", read_only.add_delayed_standby, Use.FIRST, ["postgres"], is_latent=True),
    Operation("pinned", pinned.restart_pinned_service, Use.FIRST, is_latent=True),
    Operation("min-ready", pinned.drain_two_members, Use.ALONE),
    Operation("bound", pinned.drain_bound_service, Use.ALONE),
    Operation("near", zones.prefer_near_instances, Use.FIRST),
    Operation("lose-zone", zones.lose_zone, Use.ALONE),
    Operation("failback", zones.fail_back, Use.ALONE),
    Operation("claim", claims.claim_address, Use.FIRST),
    Operation("replace-certificate", deployments.replace_certificate, is_latent=True),
    Operation("route-keys", route_keys.add_route_keys, Use.FIRST, is_latent=True),
    Operation("failing-instances", unhealthy.fail_health_checks, Use.FIRST),
    Operation("stuck-replay", unhealthy.stop_replay, Use.FIRST, ["postgres"], is_latent=True),
    Operation("refused-release", deployments.refuse_release, Use.ALONE),
    Operation("grow-from-one-host", growth.grow_from_one_host, Use.ALONE),
    Operation("prune", deployments.prune, Use.ALONE),
    Operation("rotate-password", logical.rotate_password, engines=["postgres"], is_latent=True),
    Operation("fence", faults.fence),
    Operation("failed-fence", faults.failed_fence, Use.ALONE),
    Operation("pause", faults.pause, Use.FIRST),
    Operation("pause-without-network", faults.pause_without_network, Use.ALONE),
    Operation("pause-with-dead-host", faults.pause_with_dead_host, Use.ALONE),
    Operation("pause-with-power-cut", faults.pause_with_power_cut, Use.SECOND),
    Operation("power-cut", faults.power_cut, Use.SECOND),
    Operation("shutdown", faults.shutdown, Use.SECOND),
    Operation("reboot-together", reboots.reboot_together, Use.ALONE),
    Operation("restore", faults.restore, Use.SECOND),
    Operation("lose-two-copies", faults.lose_two_copies, Use.ALONE),
    Operation("slow-link", faults.slow_link, Use.FIRST, is_latent=True),
    Operation("frozen-primary-disk", disks.frozen_primary_disk, Use.FIRST, ENGINES),
    Operation("frozen-standby-disk", disks.frozen_standby_disk, Use.FIRST, is_latent=True),
    Operation("frozen-wal-disk", disks.frozen_wal_disk, Use.ALONE, ["postgres"]),
    Operation("filling-disk", disks.filling_disk, Use.ALONE),
    Operation("missing-wal-disk", disks.missing_wal_disk, Use.ALONE, ["postgres"], is_latent=True),
    Operation("restored-disks", disks.restored_disks, Use.ALONE, ["postgres"]),
    Operation("interrupted-copy", disks.interrupted_copy, Use.ALONE, ["postgres"]),
    Operation("copy-from-backup", disks.copy_from_backup, Use.ALONE, ["postgres"]),
    Operation("major-upgrade", upgrade.major_upgrade, Use.ALONE, ["postgres"]),
    Operation("switchover-with-hung-archive", archive.switchover_with_hung_archive, Use.ALONE, ["postgres"]),
    Operation("crash-with-hung-archive", archive.crash_with_hung_archive, Use.ALONE, ["postgres"]),
    Operation("store-down", backups.store_down, Use.FIRST),
    Operation("store-hung", backups.store_hung, Use.FIRST),
    Operation("lost-client", locks.lose_client_with_locks, Use.ALONE, SQL),
    Operation("full-connections", statements.fill_connections, Use.FIRST, ENGINES),
    Operation("waiting-commits", statements.fill_with_waiting_commits, Use.FIRST, SQL),
    Operation("maintain-primary", statements.maintain_primary, engines=ENGINES, is_latent=True),
    Operation("maintain-standby", statements.maintain_standby, engines=ENGINES, is_latent=True),
    Operation("lock-standby", statements.lock_standby, Use.FIRST, SQL, is_latent=True),
    Operation("pg-promote", statements.promote_by_hand, engines=["postgres"], is_latent=True),
    Operation("slot", statements.abandon_slot, Use.FIRST, ["postgres"], is_latent=True),
    Operation("batch", statements.open_batch, Use.FIRST, ["postgres"], is_latent=True),
]
# The combinations that are most likely to go wrong occur as often as each single operation.
PAIRS = [
    "rotate-password+crash",
    "crash:postgres+rotate-password",
    "batch+power-cut",
    "move+restore",
    "pinned+crash",
    "crash+replace-certificate",
    "route-keys+crash",
    "stuck-replay+crash",
    "kill-agents+crash",
    "store-down:postgres+crash",
    "store-hung:postgres+switchover",
    "crash+restore",
    "pg-promote+crash",
    "maintain-standby:mariadb+crash",
    "drain-standby:postgres+fail-over",
    "drain-standby:postgres+restart",
    "drain-standby:postgres+reinit",
    "drain-standby:postgres+bad-update",
    "grow+fail-over",
    "restore-service+drain-primary",
    "restore-service+stop-standby-agent",
]


@dataclass(frozen=True)
class Plan:
    """One round: one or two operations against a database, and the seed of their choices."""

    operations: Sequence[Operation]
    engine: str
    seed: int
    ends_with_host_loss: bool

    @property
    def takes_backup(self) -> bool:
        """Whether the round needs PostgreSQL 15, because Debian's pgBackRest refuses version 18."""
        return self.operations[0].run is disks.copy_from_backup

    @property
    def upgrades(self) -> bool:
        """Whether the round is a major upgrade of PostgreSQL."""
        return self.operations[0].run is upgrade.major_upgrade

    @property
    def needs_own_archive(self) -> bool:
        """Whether PostgreSQL must have its own `archive_command` instead of the backup repository."""
        hangs = (archive.switchover_with_hung_archive, archive.crash_with_hung_archive)
        return self.takes_backup or self.upgrades or self.operations[0].run in hangs

    @property
    def needs_store(self) -> bool:
        """Whether the round is an outage of the backup store."""
        return self.operations[0].run in (backups.store_down, backups.store_hung)

    def __str__(self) -> str:
        first, *others = (operation.name for operation in self.operations)
        return "+".join([f"{first}:{self.engine}", *others])


# The operations of a round, and the engines that it can have.
Entry = tuple[list[Operation], Sequence[str]]


def _can_follow(first: Operation, second: Operation, engine: str) -> bool:
    # Both need the spare host.
    if first.run is read_only.add_delayed_standby and second.run is faults.move:
        return False
    # A process on a frozen disk cannot exit, so the shutdown would wait for its limit of 20 minutes.
    if first.run in (disks.frozen_primary_disk, disks.frozen_standby_disk) and second.run is faults.shutdown:
        return False
    # Most other operations are commands, which need an agent.
    if first.run is agents.kill_agents and second.run is not faults.crash:
        return False
    if second.follows:
        is_allowed = first.name in second.follows
    else:
        is_allowed = first.use in (Use.ANY, Use.FIRST) and second.use in (Use.ANY, Use.SECOND)
    return is_allowed and engine in (second.engines or ENGINES)


def _matching(word: str) -> list[Operation]:
    exact = [operation for operation in OPERATIONS if operation.name == word]
    return exact or [operation for operation in OPERATIONS if word in operation.name]


def _entries(pattern: str) -> list[Entry]:
    """Expands `WORD[:ENGINE][+WORD]`."""
    head, _, tail = pattern.partition("+")
    word, _, only_engine = head.partition(":")
    entries: list[Entry] = []
    for first in _matching(word):
        engines = [engine for engine in first.engines or ENGINES if only_engine in ("", engine)]
        if tail:
            for second in _matching(tail):
                entries.append(([first, second], [each for each in engines if _can_follow(first, second, each)]))
        else:
            entries += [([first], [engine]) for engine in engines] if first.engines else [([first], engines)]
    if not (entries := [entry for entry in entries if entry[1]]):
        raise ValueError(
            f"no operation matches '{pattern}'; the operations are {', '.join(o.name for o in OPERATIONS)}"
        )
    return entries


def plans(seed: int, patterns: Sequence[str]) -> list[Plan]:
    """Returns the rounds of a seed. Over consecutive seeds, every entry occurs once in each pass through the list."""
    entries = [entry for pattern in patterns or ["", *PAIRS] for entry in _entries(pattern)]
    rounds = []
    for index in range(seed * ROUNDS_PER_SEED, (seed + 1) * ROUNDS_PER_SEED):
        cycle, place = divmod(index, len(entries))
        operations, engines = random.Random(f"cycle {cycle}").sample(entries, len(entries))[place]
        choices = random.Random(f"round {index}")
        engine = choices.choice(engines)
        if not patterns and len(operations) == 1 and choices.random() < PAIR_SHARE:
            seconds = [second for second in OPERATIONS if _can_follow(operations[0], second, engine)]
            operations = [*operations, *choices.sample(seconds, min(1, len(seconds)))]
        rounds.append(Plan(operations, engine, choices.getrandbits(32), choices.random() < HOST_LOSS_SHARE))
    if any(plan.upgrades for plan in rounds):
        rounds.sort(key=lambda plan: not plan.takes_backup)
    return rounds
