//! Runs clean-up commands. Kernel state that a task has set up, such as an address, a mount or a disk's role, survives the task's
//! processes. A service can declare a command that removes it. The task counts as alive until that command succeeds, which delays
//! `Fenced` (R4) and keeps its slot busy (R10). [`Traces`] tracks the progress:
//!
//! ```text
//!   told to start ─▶ Possible ─exec─▶ Left ─all its processes gone─▶ Removing ─exit 0─▶ None
//!                                                                    ▲      │
//!                                                                    └ 1…30 s ┘
//! ```
//! The command runs under a shim and its own init, like a task, because a fork in the guard could block it and delay heartbeats
//! (`docs/decisions/0022`). This internal task is called a *cleaner*.

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::backoff::Backoff;
use muster_core::id::{SlotId, TaskName};
use muster_core::time::HostInstant;
use serde::{Deserialize, Serialize};

use super::Guard;
use super::spec::check_clean_up;
use super::tasks::Task;
use crate::clock;
use crate::launch::Isolation;
use crate::protocol::{Binding, CleanUp, ExitHow, LogSpec, Refusal, StartTask, TaskSpec, TaskState};
use crate::report::report;

/// The retry delay after the first failure. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
/// The maximum retry delay, which bounds the wait after an operator has fixed the cause.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The amount of a cleaner's output that is kept, in bytes. Its last line is quoted in the failure message.
const OUTPUT_BYTES: u64 = 64 * 1024;
/// The maximum length of a command or output line in a message, in characters.
const SHOWN_CHARS: usize = 200;

/// Whether a task may have left kernel state that needs a clean-up.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) enum Traces {
    /// No clean-up is needed: the command was not executed, there is no clean-up command, or it has succeeded.
    #[default]
    None,
    /// The init was told to start the command. After a crash, the next guard cannot know whether it did, and must clean up.
    Possible,
    /// Its command was executed.
    Left,
    /// All its processes have exited, and the clean-up is pending or running.
    Removing(Removal),
}

/// The progress of a clean-up.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Removal {
    /// The task number of the running cleaner.
    cleaner: Option<u64>,
    failures: u32,
    /// The time of the next attempt, on `CLOCK_BOOTTIME`.
    again_at_ns: u64,
    /// The message of the latest failure.
    failure: Option<String>,
    /// The guard is stopping, so this attempt is the last one.
    is_last: bool,
    /// The guard may exit without this clean-up: the last attempt failed, or its cleaner cannot be killed.
    given_up: bool,
}

impl Removal {
    /// When the next attempt is due, on `CLOCK_BOOTTIME`. `None` while one is running, and after the guard has given up.
    fn due_ns(&self, guard_stops: bool) -> Option<u64> {
        if self.cleaner.is_some() || self.given_up {
            return None;
        }

        // A stopping guard makes one last attempt, without waiting for the retry delay.
        if guard_stops && !self.is_last {
            return Some(0);
        }
        Some(self.again_at_ns)
    }

    /// Records a failed attempt, and schedules the next one with exponential backoff.
    fn pause(&mut self, now_ns: u64) {
        self.cleaner = None;
        self.given_up = self.is_last;

        let pause = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).doubled(self.failures);
        let pause_ns = u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX);
        self.again_at_ns = now_ns.saturating_add(pause_ns);
        self.failures = self.failures.saturating_add(1);
    }
}

/// The next attempt to clean up a task. Attempts are ordered by time, and then by task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DueRemoval {
    /// On `CLOCK_BOOTTIME`.
    pub(super) due_ns: u64,
    task_number: u64,
}

/// An entry of the crash recovery file: a task that the next guard must clean up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unclean {
    /// The start request, with its spec reduced to the clean-up command and the watchdog flag.
    order: StartTask,
    primary: bool,
}

impl Unclean {
    /// Returns the entry for a task, or `None` if it needs no clean-up.
    pub(crate) fn of(task: &Task) -> Option<Self> {
        if !task.is_alive() || matches!(task.traces, Traces::None) || !task.may_leave_traces() {
            return None;
        }

        let TaskSpec { clean_up, watchdog, .. } = &task.order.spec;
        let spec = TaskSpec { clean_up: clean_up.clone(), watchdog: *watchdog, ..TaskSpec::default() };
        let order = StartTask { spec, ..task.order.clone() };
        Some(Self { order, primary: task.primary })
    }

    /// Converts the entry into a task of the next guard, with no processes and a pending clean-up.
    pub(crate) fn into_task(self, number: u64) -> Task {
        let mut task = Task::new(number, self.order, 0, None);
        task.state = TaskState::Stopping { pid: 0 };
        task.primary = self.primary;
        task.traces = Traces::Removing(Removal::default());
        task
    }
}

impl Task {
    /// Whether all its processes have exited but its clean-up has not succeeded yet.
    pub(crate) fn is_unclean(&self) -> bool {
        matches!(self.traces, Traces::Removing(_))
    }

    /// Whether it may have set up kernel state. A holder that never reported readiness did not acquire its resource.
    fn may_leave_traces(&self) -> bool {
        !self.is_holder() || self.is_ready || self.is_unclean()
    }

    /// Whether the guard may exit without completing this task's clean-up.
    pub(crate) fn is_given_up(&self) -> bool {
        matches!(&self.traces, Traces::Removing(removal) if removal.given_up)
    }

    /// The latest failure of its clean-up command.
    pub(crate) fn clean_up_failure(&self) -> Option<&String> {
        let Traces::Removing(removal) = &self.traces else { return None };
        removal.failure.as_ref()
    }

    /// Whether the clean-up of `other` must wait for this task. A slot's tasks are stopped and cleaned up in reverse start order,
    /// because a later task may use resources that an earlier one set up.
    fn goes_before(&self, other: &Self) -> bool {
        let is_later = self.order.slot == other.order.slot && self.number > other.number;
        // A clean-up that has failed may never succeed, so it delays no other.
        is_later && self.is_stopping() && self.clean_up_failure().is_none()
    }
}

impl Guard {
    /// Starts the clean-up of a task whose processes have all exited. Returns false if none is needed.
    pub(super) fn begin_removal(&mut self, number: u64) -> bool {
        let Some(task) = self.tasks.numbered(number) else { return false };
        let needs_clean_up = matches!(task.traces, Traces::Left) && task.may_leave_traces();
        if !needs_clean_up {
            return false;
        }

        task.traces = Traces::Removing(Removal::default());
        task.state = TaskState::Stopping { pid: 0 };
        self.start_due_cleaners(clock::now());
        true
    }

    /// Starts the cleaners that are due.
    pub(super) fn start_due_cleaners(&mut self, now: HostInstant) {
        while let Some(next) = self.next_removal()
            && next.due_ns <= now.boottime_ns
        {
            self.start_cleaner(next.task_number);
        }
    }

    /// Returns the earliest clean-up attempt that does not wait for another task.
    pub(super) fn next_removal(&self) -> Option<DueRemoval> {
        self.tasks.all.iter().filter_map(|task| self.due_removal_of(task)).min()
    }

    fn due_removal_of(&self, task: &Task) -> Option<DueRemoval> {
        let Traces::Removing(removal) = &task.traces else { return None };
        let due_ns = removal.due_ns(self.stopping.is_some())?;
        if self.tasks.all.iter().any(|other| other.goes_before(task)) {
            return None;
        }
        Some(DueRemoval { due_ns, task_number: task.number })
    }

    /// The clean-up in progress of the task with this number.
    fn removal_mut(&mut self, number: u64) -> Option<&mut Removal> {
        let task = self.tasks.numbered(number)?;
        let Traces::Removing(removal) = &mut task.traces else { return None };
        Some(removal)
    }

    fn start_cleaner(&mut self, number: u64) {
        let output = self.output_of_cleaner(number);
        let Some(task) = self.tasks.numbered(number) else { return };
        let Traces::Removing(removal) = &mut task.traces else { return };
        removal.is_last = self.stopping.is_some();

        let CleanUp { argv, env, timeout_ms, of: _ } = task.order.spec.clean_up.clone().unwrap_or_default();
        let log = LogSpec { path: output.display().to_string(), max_bytes: OUTPUT_BYTES, keep: 0 };
        let spec = TaskSpec { argv, env, log: Some(log), ..TaskSpec::default() };
        // The cleaner must also run after the lease has expired.
        let order =
            StartTask { binding: Binding::Free, stop_on_quorum_loss: false, spec, ..task.order.clone() };

        // Remove any output of the previous attempt or of an earlier guard.
        let _absent = std::fs::remove_file(&output);
        let mut cleaner = match self.spawn(order, Isolation::Nothing) {
            Ok(cleaner) => cleaner,
            Err(refusal) => return self.removal_failed(number, &refusal.to_string()),
        };

        let timeout_ns = timeout_ms.saturating_mul(1_000_000);
        cleaner.cleans = Some(number);
        cleaner.kill_at_ns = Some(clock::now().boottime_ns.saturating_add(timeout_ns));
        if let Some(removal) = self.removal_mut(number) {
            removal.cleaner = Some(cleaner.number);
        }
        self.tasks.cleaners.push(cleaner);
    }

    /// The path of a cleaner's output. It is in the run directory, a tmpfs, so reading it never blocks the guard on a disk.
    fn output_of_cleaner(&self, number: u64) -> PathBuf {
        self.options.run_dir.join(format!("clean-up-{number}.log"))
    }

    /// Handles a cleaner that has not exited after SIGKILL. Its exit cannot be forced, and no new attempt starts before it.
    pub(super) fn cleaner_hangs(&mut self, number: u64) {
        let Some(cleaner) = self.tasks.numbered(number) else { return };
        if let Some(cgroup) = &cleaner.cgroup {
            // The init may be stopped, and so unable to kill the command.
            cgroup.kill();
        }

        let Some(task_number) = cleaner.cleans else { return };
        self.report_failure(task_number, "it was killed but has not exited; it may be blocked on disk I/O");
        if let Some(removal) = self.removal_mut(task_number) {
            removal.given_up = true;
        }
    }

    /// Handles the result of a cleaner or path probe whose processes have all exited.
    pub(super) fn cleaner_ended(&mut self, number: u64) {
        let Some(index) = self.tasks.cleaners.iter().position(|cleaner| cleaner.number == number) else {
            return;
        };
        let cleaner = self.tasks.cleaners.swap_remove(index);
        if let Some(cgroup) = &cleaner.cgroup {
            cgroup.kill();
            self.cgroup_remover.remove(cgroup);
        }

        if let Some(asked) = cleaner.started_for {
            return self.finish_path_probe(&cleaner, asked);
        }
        if cleaner.is_path_probe() {
            // Its request was answered when it timed out.
            return;
        }
        if let Some(task_number) = cleaner.cleans {
            self.finish_removal_attempt(task_number, &cleaner);
        }
    }

    /// Completes the clean-up of a task, or schedules another attempt, according to the result of its cleaner.
    fn finish_removal_attempt(&mut self, number: u64, cleaner: &Task) {
        let output = self.output_of_cleaner(number);
        let output_line = last_line(&output);
        let _absent = std::fs::remove_file(&output);

        let clean_up = self.tasks.numbered(number).and_then(|task| task.order.spec.clean_up.as_ref());
        if clean_up.is_some_and(|clean_up| clean_up.argv != cleaner.order.spec.argv) {
            // The command was replaced during this attempt. Ignore the result, because the new command must succeed.
            return self.try_removal_now(number);
        }

        let timeout_ms = clean_up.map_or(0, |clean_up| clean_up.timeout_ms);
        let Some(reason) = failure_of(cleaner, timeout_ms) else { return self.removal_succeeded(number) };
        let reason = match output_line {
            Some(line) => format!("{reason}; its last output line was: {line}"),
            None => reason,
        };
        self.removal_failed(number, &reason);
    }

    /// Replaces a failing clean-up command, which could otherwise block the slot forever. See
    /// [`Request::MendCleanUp`](crate::protocol::Request).
    pub(super) fn mend_clean_up(
        &mut self,
        slot: &SlotId,
        name: &TaskName,
        declared: CleanUp,
    ) -> Result<(), Refusal> {
        check_clean_up(&declared)?;
        let task = self.tasks.find(slot, name)?;
        let Traces::Removing(removal) = &mut task.traces else { return Ok(()) };
        let Some(current) = &mut task.order.spec.clean_up else { return Ok(()) };

        let is_unchanged = current.argv == declared.argv && current.timeout_ms == declared.timeout_ms;
        if removal.failure.is_none() || is_unchanged || current.of != declared.of {
            return Ok(());
        }

        report!("task {name} of {slot}: its clean-up command is now '{}'", shown(&declared.argv.join(" ")));
        current.argv = declared.argv;
        current.timeout_ms = declared.timeout_ms;
        removal.failures = 0;
        removal.again_at_ns = 0;

        // After a crash, the next guard takes the command from the crash recovery file.
        self.renew_note();
        self.start_due_cleaners(clock::now());
        Ok(())
    }

    fn try_removal_now(&mut self, number: u64) {
        if let Some(removal) = self.removal_mut(number) {
            removal.cleaner = None;
            removal.again_at_ns = 0;
            removal.is_last = false;
            removal.given_up = false;
        }
        self.start_due_cleaners(clock::now());
    }

    fn removal_succeeded(&mut self, number: u64) {
        let Some(task) = self.tasks.numbered(number) else { return };
        if task.clean_up_failure().is_some() {
            report!(
                "task {} of {}: the clean-up command has now succeeded",
                task.order.task,
                task.order.slot
            );
        }
        self.task_is_over(number);
    }

    fn removal_failed(&mut self, number: u64, reason: &str) {
        self.report_failure(number, reason);
        if let Some(removal) = self.removal_mut(number) {
            removal.pause(clock::now().boottime_ns);
        }
    }

    /// Records why a task's clean-up has failed, and logs that unless the previous attempt failed in the same way.
    fn report_failure(&mut self, number: u64, reason: &str) {
        let Some(task) = self.tasks.numbered(number) else { return };
        let command = match &task.order.spec.clean_up {
            Some(clean_up) => clean_up.argv.join(" "),
            None => String::new(),
        };
        let hint = match user_of_mount(&self.tasks.all, &command) {
            Some(user) => format!("; {user}"),
            None => String::new(),
        };
        let failure = format!(
            "the clean-up command '{}' failed: {reason}{hint}. Until it exits with status 0 the task counts as running",
            shown(&command)
        );

        let Some(task) = self.tasks.numbered(number) else { return };
        let Traces::Removing(removal) = &mut task.traces else { return };
        if removal.failure.as_ref() != Some(&failure) {
            report!("task {} of {}: {failure}", task.order.task, task.order.slot);
            removal.failure = Some(failure);
        }
    }
}

/// Describes a running task that keeps a path named in `command` mounted. `umount` itself reports only that the target is busy.
fn user_of_mount(tasks: &[Task], command: &str) -> Option<String> {
    // The command may be a shell script, so quotes and operators also end a word.
    let ends_word = |c: char| c.is_whitespace() || "'\";&|()".contains(c);
    let words: Vec<&str> = command.split(ends_word).map(|word| word.trim_end_matches('/')).collect();
    // The root directory would match every empty word.
    let is_named = |path: &&String| path.len() > 1 && words.contains(&path.trim_end_matches('/'));

    for task in tasks.iter().filter(|task| task.has_processes()) {
        if let Some(path) = task.order.spec.mounts.iter().find(is_named) {
            let StartTask { task: name, slot, .. } = &task.order;
            return Some(format!(
                "task {name} of {slot} keeps {path} mounted while it runs (requires_mount)"
            ));
        }
    }
    None
}

/// Returns the reason why an exited cleaner failed, or `None` if it succeeded.
fn failure_of(cleaner: &Task, timeout_ms: u64) -> Option<String> {
    if let Some(refusal) = &cleaner.refusal {
        return Some(refusal.to_string());
    }

    // `kill_at_ns` is cleared when the timeout expires.
    let has_timed_out = cleaner.kill_at_ns.is_none();
    match cleaner.how {
        Some(ExitHow::Code(0)) => None,
        _ if has_timed_out => Some(format!("it did not exit within {timeout_ms} ms and was killed")),
        Some(ExitHow::Code(code)) => Some(format!("it exited with status {code}")),
        Some(ExitHow::Signal(signal)) => Some(format!("it was killed by signal {signal}")),
        None => Some("it was killed".to_owned()),
    }
}

fn last_line(path: &Path) -> Option<String> {
    let output = std::fs::read(path).ok()?;
    let output = String::from_utf8_lossy(&output);
    output.lines().map(str::trim).rfind(|line| !line.is_empty()).map(shown)
}

/// Truncates a text for use in a message, and replaces control characters with spaces.
fn shown(text: &str) -> String {
    let mut shown: String =
        text.chars().take(SHOWN_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect();
    if text.chars().nth(SHOWN_CHARS).is_some() {
        shown.push('…');
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::super::tasks::tests::task;
    use super::*;

    #[test]
    fn failed_clean_up_is_retried_with_backoff() {
        let mut removal = Removal::default();
        assert_eq!(removal.due_ns(false), Some(0));
        for pause_s in [1, 2, 4, 8, 16, 30, 30] {
            removal.cleaner = Some(1);
            assert_eq!(removal.due_ns(false), None, "one runs");
            removal.pause(7);
            assert_eq!(removal.due_ns(false), Some(7 + pause_s * 1_000_000_000));
        }
        assert_eq!(removal.due_ns(true), Some(0), "a guard that stops tries once more");
        removal.is_last = true;
        removal.pause(7);
        assert_eq!(removal.due_ns(true), None, "and then no more");
    }

    #[test]
    fn tasks_of_a_slot_are_cleaned_up_in_reverse_start_order() {
        let ending = |slot, number| {
            let mut task = task(slot, number);
            task.state = TaskState::Stopping { pid: 0 };
            task
        };
        let first = ending("db", 1);
        assert!(ending("db", 2).goes_before(&first));
        assert!(!first.goes_before(&ending("db", 2)) && !first.goes_before(&first));
        assert!(!ending("web", 2).goes_before(&first), "another slot");
        assert!(!task("db", 2).goes_before(&first), "it does not end");
        let mut failed = ending("db", 2);
        failed.traces = Traces::Removing(Removal { failure: Some("no".to_owned()), ..Removal::default() });
        assert!(!failed.goes_before(&first), "it may never succeed");
    }

    #[test]
    fn task_that_keeps_a_mount_busy_is_named() {
        let mut user = task("web", 1);
        user.order.spec.mounts = vec!["/srv/x".to_owned()];
        let blame = |command: &str, user: &Task| user_of_mount(std::slice::from_ref(user), command);
        let expected = format!("of {} keeps /srv/x mounted", user.order.slot);
        for command in ["umount /srv/x", "/bin/sh -c umount '/srv/x/'; exit 0"] {
            assert!(blame(command, &user).is_some_and(|blame| blame.contains(&expected)), "{command}");
        }
        assert_eq!((blame("umount /srv/xy", &user), blame("umount /srv", &user)), (None, None));
        user.order.spec.mounts.push("/".to_owned());
        assert_eq!(blame("cd /; false", &user), None, "nobody unmounts the root");
        user.traces = Traces::Removing(Removal::default());
        assert_eq!(blame("umount /srv/x", &user), None, "nothing of it runs any more");
    }

    #[test]
    fn displayed_output_is_sanitized_and_truncated() {
        assert_eq!(shown("a\tb\u{1b}[1m"), "a b [1m");
        let long = shown(&"ä".repeat(SHOWN_CHARS + 1));
        assert_eq!(long.chars().count(), SHOWN_CHARS + 1);
        assert!(long.ends_with('…'));
    }

    #[test]
    fn last_line_skips_blank_lines() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("output");
        assert_eq!(last_line(&path), None);
        std::fs::write(&path, b"first\nRTNETLINK answers: \xff\n\n  \n").unwrap();
        assert_eq!(last_line(&path).as_deref(), Some("RTNETLINK answers: \u{fffd}"));
    }
}
