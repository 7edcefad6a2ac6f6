//! Arbitrary specs, commands and replica sets of promotable services.

use muster_core::command::Command;
use muster_core::id::{BootId, Generation};
use muster_core::promotion::failback::{Attempt, FailbackRecord};
use muster_core::promotion::slots::{SlotRecord, SlotReport};
use muster_core::promotion::upgrade::{
    Installation, Stage, Upgrade, UpgradeReport, UpgradeRequest, UpgradeResult,
};
use muster_core::promotion::{
    Activity, Data, DiskMark, DrainExemption, Election, ElectionCause, Fork, Member, Phase, Position,
    Primary, Quorum, ReplicaSet, Report, Settings,
};
use muster_core::spec::driver::postgres::{CopySettings, Directories, PgBackRest, Programs, Tls};
use muster_core::spec::{Confirmations, PostgresSpec, Replication, RoleSpec, WhenAlone};
use muster_core::state::replica_sets::PromotionCommand;
use muster_core::time::Timestamp;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::command_strategy::{node_id, node_name, session_id, stamp};
use crate::spec_strategy::{secret_name, service_name, text, text_map, texts};

pub fn replication() -> impl Strategy<Value = Replication> {
    let number = || prop_oneof![0..3_u32, any::<u32>()];
    (number(), number(), any::<(u64, bool)>(), select(vec![WhenAlone::Wait, WhenAlone::GoOn])).prop_map(
        |(count, confirmed_by, (max_lag, is_stated), when_alone)| {
            let stated = Replication {
                count,
                grows: max_lag % 2 == 1,
                confirmations: Confirmations::Stated(confirmed_by),
                when_alone,
                max_lag,
            };
            if is_stated { stated } else { stated.with_bare_number(confirmed_by) }
        },
    )
}

pub fn role() -> BoxedStrategy<RoleSpec> {
    (
        text(),
        option::of(node_name()),
        (texts(), texts(), texts(), texts(), texts()),
        any::<(bool, Option<u32>)>(),
    )
        .prop_map(
            |(
                data,
                adopt,
                (status, position, promote, follow, probe),
                (resync_after_restart, keep_old_data),
            )| {
                RoleSpec {
                    dump: status.clone(),
                    load: follow.clone(),
                    data,
                    adopt,
                    status,
                    position,
                    promote,
                    follow,
                    probe,
                    resync_after_restart,
                    keep_old_data,
                }
            },
        )
        .boxed()
}

pub fn postgres() -> BoxedStrategy<PostgresSpec> {
    let programs = (any::<Option<u32>>(), text()).prop_map(|(version, bin)| Programs::new(version, bin));
    let pgbackrest = (text(), option::of(text())).prop_map(|(stanza, config)| PgBackRest { stanza, config });
    let copy = (any::<Option<u64>>(), option::of(pgbackrest))
        .prop_map(|(rate, pgbackrest)| CopySettings { rate, pgbackrest });
    let settings = (text_map(), texts(), copy).prop_map(|(parameters, hba, copy)| {
        let extensions =
            parameters.iter().map(|(database, name)| (database.clone(), [name.clone()].into())).collect();
        Settings { owners: parameters.clone(), parameters, hba, copy, extensions }
    });
    let directories =
        (option::of(text()), texts()).prop_map(|(wal, tablespaces)| Directories { wal, tablespaces });
    let tls =
        (text(), text(), option::of(text())).prop_map(|(certificate, key, ca)| Tls { certificate, key, ca });
    let names = (option::of(text()), secret_name(), option::of(secret_name()), option::of(node_name()));
    (
        programs,
        (text(), directories),
        names,
        settings,
        option::of(tls),
        option::of((text(), text())),
        any::<(u16, Option<u32>)>(),
    )
        .prop_map(
            |(
                programs,
                (data, directories),
                (user, password, superuser_password, adopt),
                settings,
                tls,
                archive,
                (port, keep_old_data),
            )| {
                PostgresSpec {
                    databases: user.iter().cloned().zip(superuser_password.clone()).collect(),
                    alternate_passwords: user.iter().cloned().zip([password.clone()]).collect(),
                    tls_authority: superuser_password.clone(),
                    programs,
                    data,
                    directories,
                    port,
                    user,
                    password,
                    superuser_password,
                    adopt,
                    settings,
                    tls,
                    archive,
                    keep_old_data,
                }
            },
        )
        .boxed()
}

fn position() -> impl Strategy<Value = Position> {
    any::<(u64, u64)>().prop_map(|(timeline, offset)| Position { timeline, offset })
}

fn slot_report() -> BoxedStrategy<SlotReport> {
    (btree_map(text(), any::<bool>(), 0..3), btree_set(any::<u64>(), 0..3))
        .prop_map(|(logical, physical)| SlotReport { logical, physical })
        .boxed()
}

fn slot_record() -> BoxedStrategy<SlotRecord> {
    (any::<u64>(), btree_map(text(), any::<bool>(), 0..3), btree_map(text(), stamp(), 0..3))
        .prop_map(|(timeline, logical, lost)| SlotRecord { timeline, logical, lost })
        .boxed()
}

fn report() -> BoxedStrategy<Report> {
    use Activity::{Connecting, Copying, Detached, Promoting, Starting, Streaming};
    let data = select(vec![Data::Unknown, Data::Empty, Data::Partial, Data::Present, Data::Foreign]);
    let activity =
        select(vec![Starting, Detached, Copying, Connecting, Streaming, Promoting, Activity::Primary]);
    let positions = (option::of(position()), option::of((any::<u64>(), position())));
    let standbys = option::of(btree_map(any::<u64>(), any::<u64>(), 0..3));
    (
        any::<([u64; 5], bool, bool)>(),
        data,
        activity,
        positions,
        standbys,
        (texts(), option::of(text()), option::of(text()), option::of(stamp()), option::of(upgrade_report())),
        option::of(slot_report()),
        option::of((any::<u64>(), 1..u64::MAX).prop_map(|(copy, count)| DiskMark { copy, count })),
    )
        .prop_map(
            |(
                ([run, copy, timeline, reinit, next_member], is_source, is_unverified),
                data,
                activity,
                (position, barrier),
                standbys,
                (pending_restart, message, problem, delayed_since, upgrade),
                slots,
                disk_mark,
            )| {
                Report {
                    run,
                    copy,
                    data,
                    activity,
                    timeline,
                    position,
                    barrier,
                    is_source,
                    time_lags: standbys.clone().filter(|_| is_source).unwrap_or_default(),
                    last_commit: delayed_since.filter(|_| is_source),
                    archive: is_unverified.then(crate::golden::repository::archive_report),
                    log_bound: position.filter(|_| is_unverified).map(|position| (run, position)),
                    former_role: is_unverified
                        .then_some(muster_core::promotion::FormerRole { timeline, was_primary: is_source }),
                    declared_roles: is_source.then(|| pending_restart.iter().cloned().collect()),
                    standbys,
                    reinit,
                    is_unverified,
                    next_member,
                    disk_mark,
                    delayed_since,
                    pending_restart,
                    message,
                    problem,
                    upgrade: upgrade.map(Box::new),
                    slots,
                }
            },
        )
        .boxed()
}

pub fn promotion_command() -> BoxedStrategy<Command> {
    let command = prop_oneof![
        (node_id(), any::<(u64, u64)>(), report()).prop_map(|(node, (member, generation), report)| {
            PromotionCommand::Report {
                node,
                member,
                generation: Generation(generation),
                report: Box::new(report),
            }
        }),
        (node_id(), any::<(u64, u64)>()).prop_map(|(node, (timeline, boot))| {
            PromotionCommand::PrimaryExited { node, timeline, guard_boot: BootId(boot) }
        }),
        Just(PromotionCommand::Advance),
        // Node IDs begin at 1.
        option::of(node_id())
            .prop_map(|to| PromotionCommand::Switchover { to: to.filter(|node| node.0 != 0) }),
        (node_id(), any::<bool>())
            .prop_map(|(node, accept_loss)| PromotionCommand::Promote { node, accept_loss }),
        node_id().prop_map(|node| PromotionCommand::Reinit { node }),
        any::<bool>().prop_map(PromotionCommand::PauseFailover),
        upgrade_request().prop_map(PromotionCommand::Upgrade),
    ];
    (service_name(), command).prop_map(|(service, command)| Command::Promotion { service, command }).boxed()
}

fn phase() -> BoxedStrategy<Phase> {
    use ElectionCause::{Bootstrap, Failover, Restart, Switchover};
    let election = (
        select(vec![Bootstrap, Failover, Switchover, Restart]),
        stamp(),
        any::<Option<u64>>(),
        option::of(stamp()),
        option::of(position()),
        btree_set(any::<u64>(), 0..3),
    )
        .prop_map(|(cause, since, requested, decidable_since, last_position, unfit)| {
            Phase::Electing(Election { cause, since, requested, decidable_since, last_position, unfit })
        });
    let primary = (
        any::<([u64; 4], [bool; 3], Option<u64>)>(),
        session_id(),
        stamp(),
        option::of((any::<u64>(), stamp())),
    )
        .prop_map(
            |(
                ([member, run, generation, barrier], [is_open, is_fork_confirmed, is_stopping], token),
                session,
                since,
                switchover,
            )| {
                let generation = Generation(generation);
                Phase::Serving(Primary {
                    member,
                    run,
                    generation,
                    token: token.map(Generation),
                    session,
                    since,
                    is_open,
                    is_fork_confirmed,
                    is_stopping,
                    barrier,
                    switchover,
                })
            },
        );
    prop_oneof![election, primary].boxed()
}

fn installation() -> impl Strategy<Value = Installation> {
    postgres().prop_map(|spec| Installation::of(&spec))
}

fn upgrade_request() -> BoxedStrategy<UpgradeRequest> {
    prop_oneof![
        (installation(), any::<bool>())
            .prop_map(|(to, is_check_only)| UpgradeRequest::Start { to: Box::new(to), is_check_only }),
        any::<bool>().prop_map(|accept_loss| UpgradeRequest::RollBack { accept_loss }),
        Just(UpgradeRequest::Finish),
    ]
    .boxed()
}

fn upgrade_report() -> impl Strategy<Value = UpgradeReport> {
    let result = select(vec![UpgradeResult::Running, UpgradeResult::Done, UpgradeResult::Failed]);
    (any::<([u64; 3], bool)>(), result, text()).prop_map(
        |(([request, copy, baseline], is_written), result, text)| UpgradeReport {
            request,
            result,
            text,
            copy,
            baseline,
            is_written,
        },
    )
}

fn upgrade() -> BoxedStrategy<Upgrade> {
    use Stage::{
        Checked, Checking, Converting, Failed, Finished, Reverting, RolledBack, Switching, Upgraded,
        Verifying,
    };
    let stage = select(vec![
        Checking, Checked, Converting, Switching, Upgraded, Verifying, Reverting, RolledBack, Finished,
        Failed,
    ]);
    let (sides, texts) = ((installation(), installation()).boxed(), (text(), texts(), option::of(text())));
    (stage, stamp(), sides, texts, any::<([u64; 6], [bool; 3])>(), option::of(set_without_upgrade()))
        .prop_map(|(stage, since, (from, to), (other_set, warnings, failure), (numbers, flags), previous)| {
            let (
                [request, timeline, member, copy, baseline, switched],
                [is_check_only, must_stop, is_written],
            ) = (numbers, flags);
            Upgrade {
                stage,
                request,
                since,
                is_check_only,
                from,
                to,
                other_set,
                timeline,
                must_stop,
                converted: (member, copy),
                baseline,
                is_written,
                switched: Generation(switched),
                previous: previous.map(Box::new),
                warnings,
                failure,
            }
        })
        .boxed()
}

pub fn replica_set() -> BoxedStrategy<ReplicaSet> {
    (set_without_upgrade(), option::of(upgrade()), failback_record(), any::<Option<u64>>())
        .prop_map(|(set, upgrade, failback, space)| ReplicaSet {
            upgrade: upgrade.map(Box::new),
            failback,
            space_switchover: space.map(Timestamp),
            ..set
        })
        .boxed()
}

fn failback_record() -> impl Strategy<Value = FailbackRecord> {
    let attempt =
        (any::<u64>(), stamp(), any::<u32>()).prop_map(|(target, at, count)| Attempt { target, at, count });
    (btree_map(any::<u64>(), stamp(), 0..3), btree_set(any::<u64>(), 0..3), option::of(attempt))
        .prop_map(|(ready, chosen, attempt)| FailbackRecord { ready, chosen, attempt })
}

fn member() -> BoxedStrategy<Member> {
    (
        option::of(node_id()),
        report(),
        stamp(),
        option::of(stamp()),
        any::<(bool, u64, u64, Option<(u64, u64)>)>(),
        option::of(any::<u64>().prop_map(std::time::Duration::from_millis)),
    )
        .prop_map(
            |(node, report, reported, down_since, (is_retiring, generation, reinit, synced), read_only)| {
                Member {
                    node,
                    is_retiring,
                    report,
                    generation: Generation(generation),
                    reported,
                    synced,
                    down_since,
                    read_only,
                    reinit,
                    drain_exemption: match down_since {
                        Some(since) if is_retiring => DrainExemption::Pending(since),
                        Some(_) => DrainExemption::Granted,
                        None => DrainExemption::None,
                    },
                }
            },
        )
        .boxed()
}

fn set_without_upgrade() -> BoxedStrategy<ReplicaSet> {
    let quorum = || {
        (btree_set(any::<u64>(), 0..3), any::<u32>())
            .prop_map(|(members, confirmed_by)| Quorum { members, confirmed_by })
    };
    let forks =
        vec((any::<u64>(), position()).prop_map(|(timeline, parent)| Fork { timeline, parent }), 0..3);
    let numbers = any::<(u64, u64, Option<u64>, Option<u64>, bool)>();
    (
        text(),
        btree_map(any::<u64>(), member(), 0..3),
        quorum(),
        option::of(quorum()),
        forks,
        phase(),
        numbers,
        slot_record(),
        btree_set(node_id(), 0..3),
    )
        .prop_map(
            |(
                id,
                members,
                quorum,
                next_quorum,
                forks,
                phase,
                (next_member, timeline, seed, last_primary, is_paused),
                slots,
                stale_nodes,
            )| {
                ReplicaSet {
                    id,
                    members,
                    next_member,
                    quorum,
                    next_quorum,
                    timeline,
                    forks,
                    seed,
                    last_primary,
                    phase,
                    is_paused,
                    upgrade: None,
                    slots,
                    stale_nodes,
                    failback: FailbackRecord::default(),
                    space_switchover: None,
                    accepted_loss: timeline / 2,
                }
            },
        )
        .boxed()
}
