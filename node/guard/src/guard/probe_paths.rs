//! Handles requests to probe host paths. A file system may hang, so the guard never accesses a path itself: it starts a
//! helper process, as it does for a clean-up command.

use muster_core::id::{Generation, ServiceName, SessionId, SlotId, TaskName};
use muster_core::spec::HostPath;

use super::spec::bad_spec;
use super::tasks::{Asked, Task};
use super::{Guard, leftovers};
use crate::clock;
use crate::launch::Isolation;
use crate::protocol::{Binding, ExitHow, LOOK_PATHS_MAX, Refusal, Reply, StartTask, TaskSpec};

/// The maximum number of concurrent probes, including hung ones.
const PROBES_MAX: usize = 64;
/// The value of `Task::cleans` that marks a path probe. Task numbers start at 1.
pub(super) const NO_TASK: u64 = 0;

impl Guard {
    /// Starts a probe. The request is answered when the probe exits or times out.
    pub(super) fn probe_paths(
        &mut self,
        paths: &[HostPath],
        timeout_ms: u64,
        asked: Asked,
    ) -> Result<(), Refusal> {
        if paths.is_empty() || paths.len() > LOOK_PATHS_MAX {
            return Err(bad_spec("paths", &format!("a probe takes 1 to {LOOK_PATHS_MAX} paths")));
        }
        let probes = self.tasks.cleaners.iter().filter(|cleaner| cleaner.is_path_probe()).count();
        if probes >= PROBES_MAX {
            return Err(Refusal::TooMany {
                what: "concurrent path probes".to_owned(),
                limit: PROBES_MAX as u64,
            });
        }

        let not_serializable = || bad_spec("paths", "they cannot be serialized");
        let service = ServiceName::new("muster").map_err(|_| not_serializable())?;
        let task = TaskName::new("look").map_err(|_| not_serializable())?;
        let paths = serde_json::to_string(paths).map_err(|_| not_serializable())?;
        let exe = self.options.exe.display().to_string();
        let order = StartTask {
            slot: SlotId { service, index: 0 },
            task,
            generation: Generation(0),
            session: SessionId(0),
            binding: Binding::Free,
            stop_on_quorum_loss: false,
            spec: TaskSpec {
                argv: vec![exe, "guard".to_owned(), "--look".to_owned(), paths],
                ..TaskSpec::default()
            },
        };

        let hangs = |other: &Task| other.is_path_probe() && other.started_for.is_none();
        if self.tasks.cleaners.iter().any(|other| hangs(other) && other.order.spec.argv == order.spec.argv) {
            // An identical probe is hung, so a new one would hang too.
            self.answer(Some(asked), Ok(Reply::Checked { how: None, output: String::new() }));
            return Ok(());
        }

        // A probe gets no cgroup, because the next guard waits for all members of task cgroups to exit.
        let mut probe = self.spawn_in(None, order, Isolation::Nothing, leftovers::PROBE_MARK)?;
        probe.cleans = Some(NO_TASK);
        probe.started_for = Some(asked);
        let time_ns = timeout_ms.saturating_mul(1_000_000);
        probe.kill_at_ns = Some(clock::now().boottime_ns.saturating_add(time_ns));
        self.tasks.cleaners.push(probe);
        Ok(())
    }

    /// Answers the request of a probe that has exited.
    pub(super) fn finish_path_probe(&mut self, probe: &Task, asked: Asked) {
        let how = probe.how.filter(|how| matches!(how, ExitHow::Code(_)));
        let outcome = match &probe.refusal {
            Some(refusal) => Err(refusal.clone()),
            None => Ok(Reply::Checked { how, output: String::new() }),
        };
        self.answer(Some(asked), outcome);
    }
}
