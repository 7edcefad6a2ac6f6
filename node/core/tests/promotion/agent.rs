//! The agent of one host, as in `host/src/agent/replica.rs`: it forwards directives and reports, and reports exits.

use std::rc::Rc;

use muster_core::id::{Generation, Revision, SessionId};
use muster_core::promotion::{Directive, MemberId, Report};

use crate::database::Flaw;
use crate::world::{World, node_of};

/// The most commands that are delayed at one time.
const MAX_DELAYED: usize = 12;

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "nearly all messages are reports")]
pub enum Message {
    Report { member: MemberId, generation: Generation, report: Report },
    PrimaryExited { timeline: u64 },
}

impl World {
    /// Starts the task of a placement, or stops that of a revoked one.
    pub fn reconcile(&mut self, index: usize) {
        let node = &self.nodes[index];
        let Some(placement) = node.placement.filter(|_| node.lost_since.is_none()) else { return };
        if placement.is_stopping {
            note!(self, "n{index}: stops");
            self.send_whole_log(index);
            self.kill_task(index);
            self.nodes[index].placement = None;
            self.advance();
        } else if node.task.is_none() {
            self.start_task(index, placement);
        }
    }

    /// Catches up with the replicated state, or with a part of it.
    pub fn catch_up(&mut self, index: usize) {
        let behind = self.revision() - self.nodes[index].view;
        if behind > 0 && self.nodes[index].lost_since.is_none() {
            let is_partial = self.random.percent(self.noise);
            self.nodes[index].view += if is_partial { self.random.below(behind) } else { behind };
        }
    }

    /// Sends the directive of the agent's state, if that state has the task's placement.
    pub fn direct(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let (Some(task), Some(placement)) = (&mut node.task, node.placement) else { return };
        if node.view < placement.generation || task.directed_at == Some(node.view) {
            return;
        }
        task.directed_at = Some(node.view);
        let set = &self.history[node.view];
        let Some(directive) = set.directive(Revision(node.view as u64), task.member, self.scenario.adopts)
        else {
            return;
        };
        let upstream = set.primary().and_then(|primary| node_of(set, primary.member));
        let incarnation = 1 + u64::from(self.recovered.is_some());
        let is_unmarked = self.variant.flaw == Some(Flaw::UnmarkedOldData);
        let next_member = if is_unmarked { set.next_member } else { directive.next_member };
        task.inbox = Some((Directive { incarnation, next_member, ..directive }, upstream));
    }

    /// Submits the runner's report if a decision may depend on it. Other differences are submitted only during the faults,
    /// so that convergence depends on `Report::is_urgent` alone.
    pub fn report(&mut self, index: usize) {
        let node = &self.nodes[index];
        let (Some(task), Some(placement), None) = (&node.task, node.placement, node.lost_since) else {
            return;
        };
        let (Some(member), report) = (self.set.members.get(&task.member), task.instance.report()) else {
            return;
        };
        let barrier =
            task.inbox.as_ref().map_or(task.instance.directive(), |(directive, _)| directive).barrier();
        if member.report != *report
            && (report.is_urgent(&member.report, barrier) || self.random.percent(self.noise))
        {
            let generation = Generation(placement.generation as u64);
            self.submit(Message::Report { member: task.member, generation, report: report.clone() });
        }
    }

    /// P3: reports that the run which was elected no longer exists.
    pub fn report_exit(&mut self, index: usize) {
        let node = &self.nodes[index];
        let set = Rc::clone(&self.history[node.view]);
        let Some(primary) = set.primary().filter(|primary| node_of(&set, primary.member) == Some(index))
        else {
            return;
        };
        let has_exited = node.task.as_ref().is_none_or(|task| task.instance.report().run != primary.run);
        if has_exited && node.lost_since.is_none() && primary.session == SessionId(node.session) {
            self.submit(Message::PrimaryExited { timeline: set.timeline });
        }
    }

    fn submit(&mut self, message: Message) {
        let is_delayed = self.network.len() < MAX_DELAYED && self.random.percent(self.noise);
        if is_delayed {
            self.network.push(message.clone());
        }
        if !is_delayed || self.random.percent(50) {
            self.apply(message);
        }
    }

    /// Applies one of the delayed commands.
    pub fn deliver_delayed(&mut self) {
        if !self.network.is_empty() {
            let message = self.network.swap_remove(self.random.below(self.network.len()));
            note!(self, "a delayed command arrives:");
            self.apply(message);
        }
    }

    fn apply(&mut self, message: Message) {
        let result = match message {
            Message::Report { member, generation, report } => {
                let Report { run, copy, data, activity, timeline, position, barrier, .. } = report;
                note!(
                    self,
                    "instance {member} reports run {run}, copy {copy}, {data:?}, {activity:?} in {timeline}, {position:?}, barrier {barrier:?}"
                );
                self.edit(|set, context| {
                    if !set.accepts_reports(context, member, generation) {
                        return Err("from an earlier placement".to_owned());
                    }
                    set.record(context, member, generation, report);
                    Ok(None)
                })
            }
            Message::PrimaryExited { timeline } => {
                self.edit(|set, context| Ok(set.end_primary(context, timeline)))
            }
        };
        if let Err(refusal) = result {
            note!(self, "refused: {refusal}");
        }
    }
}
