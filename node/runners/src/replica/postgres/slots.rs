//! Replication slots (P16): PostgreSQL 17 and later copy a logical slot with the `failover` option to standbys that stream through a
//! physical slot.
//!
//! With `wal_level = logical`, every member has a physical slot for every other member, so that a promotion need not create them.
//! They keep nothing until they are used, and standbys use them only while a failover slot exists.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_core::promotion::slots::{LogicalSlots, SlotOrder, SlotReport};
use muster_core::promotion::{Directive, MemberId, Order, Quorum};
use nix::sys::signal::{Signal, kill};
use postgres_protocol::escape::escape_literal;

use super::config::{Role, STANDBY_PREFIX};
use super::sql::Row;
use super::{Postgres, tools};
use crate::replica::backend::{Error, Observation};
use crate::replica::log_line;
use crate::task_clock::{self, Instant};

/// The first version that synchronizes slots.
const SYNC_VERSION: u32 = 17;
/// The shortest time between two checks in one role.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// The pause after a slot could not be created or dropped. The server logs every attempt.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// An unused physical slot is reset after this time, because it keeps `VACUUM` from removing rows.
const UNUSED_TIME: Duration = Duration::from_secs(300);
/// How long a standby wakes its slot sync worker at every check while their slots differ. Left alone, the worker sleeps for up to
/// 30 seconds; it logs every attempt.
const PROMPT_TIME: Duration = Duration::from_secs(60);

/// Some columns are read from JSON, because older versions lack them. A physical slot has the name of its standby's connection.
const QUERY: &str = "SELECT slot_name, slot_type = 'logical' AS is_logical, active, \
    wal_status IS NOT DISTINCT FROM 'lost' AS is_invalid, confirmed_flush_lsn IS NOT NULL AS is_created, \
    (j->>'failover')::bool AS failover, (j->>'synced')::bool AS synced, \
    restart_lsn IS NOT NULL OR s.xmin IS NOT NULL OR catalog_xmin IS NOT NULL AS was_used, \
    extract(epoch FROM now() - (j->>'inactive_since')::timestamptz)::bigint AS unused_seconds, \
    CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_lsn() \
    - coalesce(restart_lsn, (SELECT min(flush_lsn) FROM pg_stat_replication WHERE application_name = slot_name)) \
    > greatest(pg_size_bytes(current_setting('wal_keep_size')), pg_size_bytes(current_setting('max_wal_size'))) END AS is_behind \
    FROM pg_replication_slots s, to_jsonb(s) j WHERE NOT temporary";

#[derive(Default)]
pub(super) struct State {
    /// Whether the server's version and `wal_level` allow failover slots.
    is_supported: bool,
    /// The role and the time of the last check.
    checked: Option<(Role, Instant)>,
    report: Option<SlotReport>,
    /// Primary: the standbys that stream through their slots.
    attached: BTreeSet<MemberId>,
    /// Standby: whether it has copies of slots. Only its worker can drop them.
    has_copies: bool,
    /// Standby: the primary's failover slots while they differ from its copies, and since when.
    awaited: Option<(BTreeSet<String>, Instant)>,
    /// Why slots could not be created or dropped, and when that is tried again.
    failure: Option<(String, Instant)>,
}

/// The server parameters for slots.
#[derive(Default)]
pub(super) struct Parameters {
    /// These override all others.
    pub fixed: Vec<(&'static str, String)>,
    /// Whether a standby must keep WAL for its copies of slots as long as the primary does.
    pub keeps_copies: bool,
}

fn slot_name(member: MemberId) -> String {
    format!("{STANDBY_PREFIX}{member}")
}

/// The member for which Muster has created a physical slot.
fn member_of(slot: &Row) -> Option<MemberId> {
    let name = slot.text("slot_name");
    let member = name.strip_prefix(STANDBY_PREFIX)?.parse().ok()?;
    (!slot.is_true("is_logical") && name == slot_name(member)).then_some(member)
}

/// The standbys that must have a change before a consumer receives it. The server waits for all of them, so one that is down is
/// left out, as long as the others are as many as a commit needs.
fn awaited_standbys(quorum: &Quorum, primary: MemberId, attached: &BTreeSet<MemberId>) -> Vec<MemberId> {
    let standbys = || quorum.members.iter().copied().filter(|member| *member != primary);
    let streaming: Vec<_> = standbys().filter(|member| attached.contains(member)).collect();
    if streaming.len() >= quorum.confirmed_by as usize { streaming } else { standbys().collect() }
}

impl State {
    /// The directive's order, if this server takes part in the synchronization of slots.
    fn order<'a>(&self, directive: &'a Directive) -> Option<&'a SlotOrder> {
        let is_read_only = directive.read_only.contains_key(&directive.member);
        if !self.is_supported || is_read_only {
            return None;
        }
        directive.slots.as_ref()
    }

    fn needs_copies(&self, directive: &Directive) -> bool {
        self.order(directive).is_some_and(|order| self.has_copies || !order.failover.is_empty())
    }

    /// Whether a standby runs the slot sync worker. A worker that finds its primary still in recovery pauses for 10 seconds.
    fn synchronizes(&self, directive: &Directive) -> bool {
        self.uses_physical(directive) && matches!(directive.order, Order::Follow { is_source: true, .. })
    }

    /// A standby cannot stream if it names a slot that the primary lacks.
    fn uses_physical(&self, directive: &Directive) -> bool {
        self.needs_copies(directive) && self.order(directive).is_some_and(|order| order.has_physical)
    }

    pub fn parameters(&self, directive: &Directive, role: &Role) -> Parameters {
        if self.order(directive).is_none() {
            return Parameters::default();
        }

        let is_following = matches!(role, Role::Following(_));
        let synchronizes = is_following && self.synchronizes(directive);
        let awaited = match role {
            Role::Primary => awaited_standbys(&directive.quorum, directive.member, &self.attached),
            Role::Detached | Role::Following(_) => Vec::new(),
        };

        let mut fixed = vec![
            ("sync_replication_slots", if synchronizes { "on" } else { "off" }.to_owned()),
            ("synchronized_standby_slots", awaited.into_iter().map(slot_name).collect::<Vec<_>>().join(",")),
        ];
        if is_following && self.uses_physical(directive) {
            fixed.push(("primary_slot_name", slot_name(directive.member)));
            fixed.push(("hot_standby_feedback", "on".to_owned()));
        }
        Parameters { fixed, keeps_copies: self.needs_copies(directive) }
    }
}

impl Postgres {
    /// Reads `wal_level` for a server that is about to start. It must be known before a promotion, which may precede any query.
    pub(super) async fn read_wal_level(&mut self) -> Result<(), Error> {
        self.slots = State { has_copies: self.slots.has_copies, ..State::default() };
        if self.running.version >= SYNC_VERSION {
            let level = tools::read_parameter(&self.layout, &self.config_path(), "wal_level").await?;
            self.slots.is_supported = level.is_ok_and(|level| level == "logical");
        }
        Ok(())
    }

    /// A promotion waits for the slot sync worker, which may be waiting for the failed primary until TCP gives up.
    pub(super) fn stop_slot_sync(&self, directive: &Directive) {
        if self.slots.needs_copies(directive) {
            self.signal_slot_sync(Signal::SIGTERM);
        }
    }

    fn signal_slot_sync(&self, signal: Signal) {
        for (worker, _) in self.processes("slotsync worker") {
            let _already_gone = kill(worker, signal);
        }
    }

    /// Maintains the slots, and adds them to an observation.
    pub(super) async fn add_slots(
        &mut self,
        directive: &Directive,
        observation: &mut Observation,
    ) -> Result<(), Error> {
        let now = task_clock::now();
        let is_recent = |(role, at): &(Role, Instant)| *role == self.role && now < *at + CHECK_INTERVAL;
        if self.running.is_ready && !self.slots.checked.as_ref().is_some_and(is_recent) {
            self.check_slots(directive, now).await?;
        }

        observation.sample.slots.clone_from(&self.slots.report);
        if let Some((cause, _)) = &self.slots.failure
            && self.slots.needs_copies(directive)
            && observation.problem.is_none()
        {
            observation.problem = Some(format!(
                "failover slots cannot be synchronized: {cause}; check that max_replication_slots is high enough"
            ));
        }
        Ok(())
    }

    async fn check_slots(&mut self, directive: &Directive, now: Instant) -> Result<(), Error> {
        let mut slots = self.session.rows(QUERY).await?;

        let may_maintain = self.slots.failure.as_ref().is_none_or(|(_, retry_at)| now >= *retry_at);
        if may_maintain {
            let changed = self.maintain_slots(directive, &slots).await;
            // Early minor releases ignore a `synchronized_standby_slots` that names a missing slot.
            if changed == Ok(true) && self.role == Role::Primary {
                self.settings.invalidate();
            }
            // An attempt that has failed may have changed some slots too.
            if changed != Ok(false) {
                slots = self.session.rows(QUERY).await?;
            }
            self.slots.failure = changed.err().map(|error| (error.to_string(), now + RETRY_PAUSE));
        }

        self.take_slots(directive, &slots);
        self.hasten_slot_sync(directive, &slots).await?;
        self.slots.checked = Some((self.role.clone(), now));
        Ok(())
    }

    /// The members for which this server has a physical slot.
    fn slot_members(&self, directive: &Directive) -> BTreeSet<MemberId> {
        if self.slots.order(directive).is_none() {
            return BTreeSet::new();
        }

        let all = directive.peers.keys().chain(&directive.quorum.members).copied();
        let is_wanted =
            |member: &MemberId| *member != directive.member && !directive.read_only.contains_key(member);
        all.filter(is_wanted).collect()
    }

    /// Whether an unused slot is to be dropped. A physical one is then created again, if its member needs it.
    fn is_obsolete(&self, directive: &Directive, slot: &Row, members: &BTreeSet<MemberId>) -> bool {
        let Some(member) = member_of(slot) else {
            // The slot of a former primary keeps the worker from copying the new primary's slot of the same name.
            let is_replaced = |order: &SlotOrder| order.failover.contains(slot.text("slot_name"));
            return self.slots.synchronizes(directive)
                && !slot.is_true("synced")
                && self.slots.order(directive).is_some_and(is_replaced);
        };
        if !members.contains(&member) || slot.is_true("is_invalid") {
            return true;
        }

        // A slot keeps WAL and rows only after it was used.
        let is_overdue = slot.is_true("is_behind")
            || slot.number("unused_seconds") >= Some(UNUSED_TIME.as_secs())
            || !self.slots.needs_copies(directive);
        slot.is_true("was_used") && (is_overdue || self.role != Role::Primary)
    }

    /// Returns whether it has changed anything. An election is never delayed by this.
    async fn maintain_slots(&mut self, directive: &Directive, slots: &[Row]) -> Result<bool, Error> {
        if self.role == Role::Detached || directive.slots.is_none() {
            return Ok(false);
        }

        let members = self.slot_members(directive);
        let (obsolete, kept): (Vec<&Row>, Vec<&Row>) = slots
            .iter()
            .partition(|slot| !slot.is_true("active") && self.is_obsolete(directive, slot, &members));
        let provided: BTreeSet<MemberId> = kept.into_iter().filter_map(member_of).collect();
        let missing = &members - &provided;

        for slot in &obsolete {
            let name = slot.text("slot_name");
            if member_of(slot).is_none() {
                log_line(format_args!("replacing the replication slot {name} with a copy of the primary's"));
            }
            let query = format!(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = {} AND NOT active",
                escape_literal(name)
            );
            self.session.rows(&query).await?;
        }

        for member in &missing {
            // P16: a slot that reserved WAL would have a position that its standby has not confirmed.
            let name = slot_name(*member);
            let query = format!(
                "SELECT pg_create_physical_replication_slot('{name}') \
                 WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{name}')"
            );
            self.session.rows(&query).await?;
        }
        Ok(!obsolete.is_empty() || !missing.is_empty())
    }

    /// Derives the report and the other facts about slots from the rows of [`QUERY`].
    fn take_slots(&mut self, directive: &Directive, slots: &[Row]) {
        let members = self.slot_members(directive);
        let is_primary = self.role == Role::Primary;
        let is_following = matches!(self.role, Role::Following(_));

        let mut logical = LogicalSlots::new();
        let mut physical = BTreeSet::new();
        let mut attached = BTreeSet::new();
        for slot in slots.iter().filter(|slot| !slot.is_true("is_invalid")) {
            // A standby's own slot does not follow the primary's, and may be replaced at any time.
            if slot.is_true("is_created") && (slot.is_true("synced") || !is_following) {
                logical.insert(slot.text("slot_name").to_owned(), slot.is_true("failover"));
            }

            let Some(member) = member_of(slot) else { continue };
            // A standby that is too far behind continues without its slot, which can then be reset.
            if !slot.is_true("is_behind") && members.contains(&member) {
                physical.insert(member);
            }
            if is_primary && slot.is_true("active") && slot.is_true("was_used") {
                attached.insert(member);
            }
        }

        self.slots.report = Some(SlotReport { logical, physical });
        self.slots.attached = attached;
        self.slots.has_copies = !is_primary && slots.iter().any(|slot| slot.is_true("synced"));
    }

    /// A new copy is usable once the primary's slot has passed a record of the running transactions that is newer than the copy.
    async fn hasten_slot_sync(&mut self, directive: &Directive, slots: &[Row]) -> Result<(), Error> {
        let Some(order) = self.slots.order(directive) else { return Ok(()) };
        if self.role == Role::Primary && order.is_unsynchronized {
            self.session.rows("SELECT pg_log_standby_snapshot()").await?;
        }

        let copies: Vec<&Row> = slots.iter().filter(|slot| slot.is_true("synced")).collect();
        let is_current =
            |slot: &Row| order.failover.contains(slot.text("slot_name")) && !slot.is_true("is_invalid");
        let differs = copies.len() != order.failover.len() || !copies.into_iter().all(is_current);
        if !differs || !self.slots.synchronizes(directive) {
            self.slots.awaited = None;
            return Ok(());
        }

        let now = task_clock::now();
        let since = match &self.slots.awaited {
            Some((names, since)) if *names == order.failover => *since,
            Some(_) | None => now,
        };
        self.slots.awaited = Some((order.failover.clone(), since));
        if now < since + PROMPT_TIME {
            self.signal_slot_sync(Signal::SIGHUP);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumers_wait_for_at_least_as_many_standbys_as_commits() {
        let awaited = |confirmed_by, attached: &[MemberId]| {
            let quorum = Quorum { members: [0, 1, 2, 3].into(), confirmed_by };
            awaited_standbys(&quorum, 0, &attached.iter().copied().collect())
        };
        assert_eq!(awaited(1, &[1, 3]), [1, 3]);
        assert_eq!(awaited(1, &[3]), [3]);
        assert_eq!(awaited(2, &[3]), [1, 2, 3]);
        assert_eq!(awaited(1, &[7]), [1, 2, 3], "a member outside the quorum does not count in elections");
        assert!(awaited(0, &[]).is_empty());
    }
}
