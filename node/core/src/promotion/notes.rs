//! The facts that a runner stores beside a copy, and the checks of the copy's history that use them (P12, P13).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::instance::Step;
use super::{Data, Directive, Fork, FormerRole, MemberId, Order, Position};
use crate::time::Timestamp;

/// How often a server is started on a finished copy that does not stream, before the data is copied again.
const MAX_STARTS: u32 = 3;

/// The facts about a copy that its position does not show. Runners of later versions read them from disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// The server was last started as a standby, and the runner has not promoted it since.
    pub is_standby: bool,
    /// The latest timeline whose primary this copy was.
    pub led: Option<u64>,
    /// The start of the timeline that the copy was last told to follow.
    pub followed: Option<Fork>,
    /// Why its position does not count in elections (P12).
    pub doubt: Option<String>,
    /// The delay of a delayed standby, and the time up to which its data may have had commits when that delay began.
    pub delay: Option<(Duration, Timestamp)>,
    /// The origin of data that was copied completely.
    pub copied: Option<Copied>,
    /// The highest `next_member` of any directive (P13). Like the next field, it is kept when the data is replaced.
    pub next_member: MemberId,
    /// The highest `incarnation` of any directive (P13).
    pub incarnation: u64,
}

/// A finished [`Step::Copy`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Copied {
    /// The timeline of the primary from which it was made.
    pub timeline: u64,
    /// The request to copy the data again that it has carried out.
    pub reinit: u64,
    /// How often the server was started on it.
    pub starts: u32,
}

/// Whether a step may be performed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Verdict {
    /// It may.
    Proceed,
    /// The step was chosen from a position that does not count, so another step must be chosen.
    ChooseAgain,
    /// The server may be accepting writes, so the task must exit.
    Exit,
}

impl Notes {
    /// The notes of data that the runner has created, adopted, copied or rewound in place of this copy.
    #[must_use]
    pub fn for_new_data(&self) -> Self {
        Self { next_member: self.next_member, incarnation: self.incarnation, ..Self::default() }
    }

    /// The notes of this copy after it was restored or moved. It may still have the records that made it unverified.
    #[must_use]
    pub fn for_restored_data(&self) -> Self {
        Self { doubt: self.doubt.clone(), followed: self.followed, ..self.for_new_data() }
    }

    /// The last role of this copy, if it has had one.
    #[must_use]
    pub fn former_role(&self) -> Option<FormerRole> {
        // `None` is less than any timeline.
        let followed = self.followed.map(|fork| fork.timeline);
        let timeline = self.led.max(followed)?;
        let was_primary = self.led > followed && !self.is_standby;
        Some(FormerRole { timeline, was_primary })
    }

    /// Whether the copy may have acknowledged writes that an operator has given up, so that it must never be deleted automatically.
    #[must_use]
    pub fn may_have_lost_writes(&self, directive: &Directive) -> bool {
        let known =
            self.former_role().map(|role| role.timeline).max(self.copied.map(|copied| copied.timeline));
        known.unwrap_or(0) < directive.accepted_loss
    }

    /// The finished copy that a new run may use, although it has not streamed yet.
    #[must_use]
    pub fn resumable_copy(&self, data: Data) -> Option<Copied> {
        self.copied.filter(|copied| data == Data::Partial && copied.starts < MAX_STARTS)
    }

    /// P12: marks the copy as unverified until the runner replaces its data, or an operator promotes it. The first reason is kept.
    pub fn distrust(&mut self, reason: &str) {
        self.doubt.get_or_insert_with(|| reason.to_owned());
    }

    /// P12: checks the position with which the copy is about to respond.
    ///
    /// A standby connects before its primary is promoted. If that server was written to outside Muster, the standby receives those
    /// records under the number of an earlier timeline, where other copies have different ones.
    pub fn check_response(&mut self, position: Position) {
        // Offset 0 means that the start of the timeline is unknown.
        let Some(fork) = self.followed.filter(|fork| fork.parent.offset > 0) else { return };
        if position > fork.parent && position.timeline < fork.timeline {
            self.distrust("it has received records that its primary did not have when it was elected");
        }
    }

    /// Checks the copy before a step. Whatever the verdict, the notes must be durable before the step has any effect.
    ///
    /// `has_left_recovery`: whether the data shows that its server was last writable.
    pub fn begin(
        &mut self,
        step: Step,
        directive: &Directive,
        data: Data,
        has_left_recovery: bool,
    ) -> Verdict {
        if data == Data::Present && directive.is_unknown_history(self.incarnation) {
            self.distrust("it took no part in the election after the disaster recovery");
        }

        // A new copy removes parts of the previous one before it replaces the record.
        if step == Step::Copy {
            self.copied = None;
        }
        if data == Data::Partial
            && let Some(copied) = &mut self.copied
        {
            if step == Step::Follow {
                copied.starts = copied.starts.saturating_add(1);
            }
            if directive.incarnation > self.incarnation {
                self.distrust("it was copied before the disaster recovery");
            }
        }

        // P13: both numbers are stored before the runner acts on the directive.
        self.next_member = self.next_member.max(directive.next_member);
        self.incarnation = self.incarnation.max(directive.incarnation);

        // A start makes the data a standby again, and so removes the evidence.
        if self.is_standby && self.doubt.is_none() && has_left_recovery {
            self.distrust("the server was promoted or started outside Muster");
            if step != Step::Start {
                return Verdict::Exit;
            }
        }

        if step == Step::Promote {
            self.is_standby = false;
            self.led = Some(directive.timeline);
            self.doubt = None;
            self.followed = None;
        }

        // P12: an unverified copy is copied again, never rewound.
        if self.doubt.is_some() && matches!(step, Step::Follow | Step::Rewind) {
            return Verdict::ChooseAgain;
        }

        if step == Step::Follow
            && let Order::Follow { forks, .. } = &directive.order
        {
            self.followed = forks.iter().rfind(|fork| fork.timeline == directive.timeline).copied();
        }
        Verdict::Proceed
    }

    /// Records that a step has succeeded.
    pub fn finish(&mut self, step: Step, directive: &Directive) {
        if step == Step::Copy {
            self.copied = Some(Copied { timeline: directive.timeline, reinit: directive.reinit, starts: 0 });
        }
        if matches!(step, Step::Start | Step::Follow) {
            self.is_standby = true;
        }
    }
}
