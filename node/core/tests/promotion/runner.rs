//! The runner of one task, as in `runners/src/replica/supervisor.rs`, around the production [`Instance`].

use muster_core::promotion::instance::{Instance, Sample, Step};
use muster_core::promotion::notes::Copied;
use muster_core::promotion::rules::Rules;
use muster_core::promotion::upgrade::UpgradeReport;
use muster_core::promotion::{Activity, Data, Directive, DiskMark, MemberId, Position, Report};

use crate::database::{Disk, Flaw, Server};
use crate::faults::Fault;
use crate::world::{Placement, World};

/// [`Instance`] without its type parameter, so that the simulation is compiled once for all mutants.
pub trait AnyInstance {
    fn report(&self) -> &Report;
    fn directive(&self) -> &Directive;
    fn direct(&mut self, directive: Directive);
    fn next(&self) -> Option<Step>;
    fn begin(&mut self, step: Step);
    fn resume_copy(&mut self, copied: Copied);
    fn take_record(&mut self, disk: &Disk);
    fn finish(&mut self, step: Step, directive: &Directive, position: Option<Position>);
    fn note_log_bound(&mut self, directive: &Directive, bound: Position);
    fn observe(&mut self, sample: Sample);
    fn set_upgrade(&mut self, report: UpgradeReport);
}

impl<R: Rules> AnyInstance for Instance<R> {
    fn report(&self) -> &Report {
        &self.report
    }
    fn directive(&self) -> &Directive {
        Instance::directive(self)
    }
    fn direct(&mut self, directive: Directive) {
        Instance::direct(self, directive);
    }
    fn next(&self) -> Option<Step> {
        Instance::next(self)
    }
    fn begin(&mut self, step: Step) {
        Instance::begin(self, step);
    }
    fn resume_copy(&mut self, copied: Copied) {
        Instance::resume_copy(self, copied);
    }
    fn take_record(&mut self, disk: &Disk) {
        self.set_data(disk.copy, disk.data);
        self.report.disk_mark = (disk.count > 0).then_some(DiskMark { copy: disk.copy, count: disk.count });
        (self.report.is_unverified, self.report.next_member) =
            (disk.notes.doubt.is_some(), disk.notes.next_member);
    }
    fn finish(&mut self, step: Step, directive: &Directive, position: Option<Position>) {
        Instance::finish(self, step, directive, position);
    }
    fn note_log_bound(&mut self, directive: &Directive, bound: Position) {
        Instance::note_log_bound(self, directive, Some(bound));
    }
    fn observe(&mut self, sample: Sample) {
        Instance::observe(self, sample);
    }
    fn set_upgrade(&mut self, report: UpgradeReport) {
        self.report.upgrade = Some(Box::new(report));
    }
}

pub struct Task {
    pub member: MemberId,
    pub instance: Box<dyn AnyInstance>,
    pub server: Option<Server>,
    /// The revision of the last directive that the agent has sent.
    pub directed_at: Option<usize>,
    /// A directive that the runner has not taken yet, with the address of its primary.
    pub inbox: Option<(Directive, Option<usize>)>,
    /// The address of the primary in the directive that is in effect.
    pub upstream: Option<usize>,
    /// The position at which the counter on the disk was last raised.
    counted: Option<Position>,
    /// The step that has begun.
    step: Option<Step>,
}

impl World {
    pub fn task(&mut self, index: usize) -> &mut Task {
        self.nodes[index].task.as_mut().unwrap()
    }

    pub fn start_task(&mut self, index: usize, placement: Placement) {
        let run = self.unique();
        self.choose_disk(index, placement);
        let disk = &mut self.nodes[index].disk;
        if matches!(disk.data, Data::Unknown | Data::Empty | Data::Foreign) {
            disk.copy = run;
        }
        if disk.data == Data::Unknown {
            disk.data = Data::Empty;
        }
        let mut instance = (self.variant.instance)(run, disk.copy, disk.data);
        if let Some(copied) = disk.notes.resumable_copy(disk.data).filter(|_| !self.scenario.is_volatile) {
            instance.resume_copy(copied);
        }
        instance.take_record(disk);
        note!(self, "n{index}: run {run} starts");
        self.nodes[index].task = Some(Task {
            member: placement.member,
            instance,
            server: None,
            directed_at: None,
            inbox: None,
            upstream: None,
            counted: None,
            step: None,
        });
    }

    pub fn kill_task(&mut self, index: usize) {
        self.nodes[index].task = None;
        let disk = &mut self.nodes[index].disk;
        if self.scenario.is_volatile && disk.log.len() > disk.durable {
            disk.log.truncate(disk.durable + self.random.below(disk.log.len() - disk.durable));
            note!(self, "n{index}: the log is cut to {} records", disk.log.len());
        }
    }

    /// One turn of the runner: it begins a step, completes one, or measures the server.
    pub fn turn(&mut self, index: usize) {
        let pace = self.nodes[index].pace;
        let Some(task) = &mut self.nodes[index].task else { return };
        if task.step.is_none() {
            if let Some((directive, upstream)) = task.inbox.take() {
                let revision = directive.revision;
                task.instance.direct(directive);
                if task.instance.directive().revision == revision {
                    task.upstream = upstream;
                }
            }
            self.keep_disk_mark(index);
            self.serve_upgrade(index);
            let task = self.task(index);
            task.step = task.instance.next();
            match task.step {
                Some(step) => task.instance.begin(step),
                None => return self.measure(index),
            }
        }
        let Some(step) = self.task(index).step else { return };
        let chance = match step {
            Step::Promote => pace.promote,
            Step::Barrier => pace.barrier,
            _ => 100 - self.noise,
        };
        if self.random.percent(chance) {
            self.complete(index, step);
        }
    }

    /// P7: gives a disk that was rolled back a new copy number, and raises the counter when the position has changed.
    fn keep_disk_mark(&mut self, index: usize) {
        if !self.scenario.faults.contains(&Fault::RollBackDisk) {
            return;
        }
        let (number, is_checked) = (self.unique(), !self.has(Flaw::UnnoticedRollback));
        let node = &mut self.nodes[index];
        let (task, disk) = (node.task.as_mut().unwrap(), &mut node.disk);
        let (directive, position) = (task.instance.directive(), task.instance.report().position);
        if is_checked && directive.shows_rollback(DiskMark { copy: disk.copy, count: disk.count }) {
            disk.copy = number;
        }
        if position.is_some() && position != task.counted {
            (disk.count, task.counted) = (directive.next_disk_count(disk.count), position);
        }
        self.publish(index);
    }

    fn complete(&mut self, index: usize, step: Step) {
        let task = self.task(index);
        task.step = None;
        let directive = task.instance.directive().clone();
        if step == Step::Detach && self.nodes[index].pace.is_replay_stuck {
            let bound = self.stop_receiving(index);
            note!(self, "n{index}: cannot replay in {}; its log ends at {bound}", directive.timeline);
            return self.task(index).instance.note_log_bound(&directive, bound);
        }
        let task = self.task(index);
        let is_superseded = matches!(step, Step::Copy | Step::Rewind | Step::Follow)
            && task.inbox.as_ref().is_some_and(|(new, _)| new.timeline > directive.timeline);
        // A step that fails or is cancelled may have had no effect, or all of its effects.
        let fails = self.random.percent(if is_superseded { 50 } else { self.noise / 2 });
        let result =
            if fails && self.random.percent(50) { None } else { self.perform(index, step, &directive) };
        let result = result.filter(|_| !fails);
        let outcome = if result.is_some() { "done" } else { "failed" };
        note!(self, "n{index}: {step:?} in {} {outcome}; {}", directive.timeline, self.nodes[index].disk);
        if self.nodes[index].task.is_none() {
            return;
        }
        if step == Step::Exit || (step == Step::Promote && result.is_none() && self.random.percent(50)) {
            return self.kill_task(index);
        }
        if step == Step::Upgrade && result.is_none() {
            self.fail_upgrade(index, &directive);
        }
        self.publish(index);
        if let Some(position) = result {
            self.task(index).instance.finish(step, &directive, position);
        }
    }

    fn publish(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.task.as_mut().unwrap().instance.take_record(&node.disk);
    }

    fn measure(&mut self, index: usize) {
        if self.task(index).server.is_none() {
            return;
        }
        let sample = if self.random.percent(self.noise / 4) { Sample::default() } else { self.sample(index) };
        let activity = self.task(index).instance.report().activity;
        if sample.is_streaming
            && self.nodes[index].disk.data == Data::Partial
            && activity != Activity::Starting
        {
            self.nodes[index].disk.data = Data::Present;
            self.publish(index);
        }
        self.task(index).instance.observe(sample);
    }
}
