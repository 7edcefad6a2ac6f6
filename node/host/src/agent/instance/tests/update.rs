//! Simulates an update of one task against a guard, with a crash of the agent after each possible step.

use muster_core::state::task_update::{TaskUpdate, UpdateStage};

use super::*;

const UPDATED: Revision = Revision(45);

/// `web` starts after `db`. Neither is restarted after a normal exit.
fn version(web: &str) -> ServiceSpec {
    let task = |name: &str, command: &str| {
        let exec = ExecSpec { command: vec![command.to_owned()], ..ExecSpec::default() };
        TaskSpec {
            restart: Restart::OnFailure,
            ..TaskSpec::new(TaskName::new(name).unwrap(), Driver::Exec(exec))
        }
    };
    ServiceSpec::with_defaults(slot().service, Mode::Exclusive, vec![task("db", "/db"), task("web", web)])
}

/// The guard's tasks and the replicated state, which outlive an agent.
struct World {
    reports: Vec<TaskReport>,
    /// The programs that have been started since the update began.
    started: Vec<String>,
    is_old_running: bool,
    wanted: Wanted,
}

impl World {
    fn new() -> Self {
        let reports =
            ["db", "web"].map(|name| TaskReport { task: TaskName::new(name).unwrap(), ..running() });
        Self {
            reports: reports.into(),
            started: Vec::new(),
            is_old_running: true,
            wanted: placed(version("/old")),
        }
    }

    fn begin_update(&mut self) {
        self.wanted = placed(version("/new"));
        let placed = self.wanted.placed.as_mut().unwrap();
        let tasks = [TaskName::new("web").unwrap()].into();
        placed.update = Some(Box::new(TaskUpdate {
            revision: UPDATED,
            tasks,
            stage: UpdateStage::Stopping,
            keeps_clients: true,
        }));
        placed.recorded.as_mut().unwrap().state = InstanceState::Starting;
    }

    fn agent(&self) -> Instance {
        let mut instance = Instance::new(slot(), None);
        instance.take_state(self.wanted.clone());
        instance.take_tasks(BOOT, &self.reports, Instant::now());
        instance
    }

    fn set_state(&mut self, task: &TaskName, state: guard::TaskState) {
        self.reports.iter_mut().find(|report| report.task == *task).unwrap().state = state;
    }

    /// Runs one step of the agent, lets a stopped task exit, or applies a report. Returns whether anything has happened.
    fn advance(&mut self, agent: &mut Instance) -> bool {
        let now = Instant::now();
        if let Some(Report::Observed(seen)) = agent.report(NodeId(1)) {
            assert!(seen.updated == UPDATED && !self.is_old_running, "{seen:?}");
            let placed = self.wanted.placed.as_mut().unwrap();
            placed.update.as_mut().unwrap().observe(seen.state);
            placed.recorded = Some(Observed {
                state: seen.state,
                since: Timestamp(2),
                restarts: seen.restarts,
                message: seen.message,
            });
            agent.take_state(self.wanted.clone());
            return true;
        }

        match agent.next(now, &leased(), &NodeName::new("n1").unwrap()) {
            Next::Do(_, Step::Stop { task, .. }) => {
                assert_eq!(task.as_str(), "web");
                self.set_state(&task, guard::TaskState::Stopping { pid: 99 });
                agent.take_result(PLACED_AT, StepResult::Stop(task, Ok(())), now);
                true
            }
            Next::Do(_, Step::Start(order)) => {
                self.started.push(order.spec.driver.program().unwrap().to_owned());
                self.set_state(&order.id.task, guard::TaskState::Running { pid: 100 });
                agent.take_result(PLACED_AT, StepResult::Start(order.id.task, Ok(())), now);
                true
            }
            Next::Wait => self.exit(agent, now),
            other => panic!("{other:?}"),
        }
    }

    fn exit(&mut self, agent: &mut Instance, now: Instant) -> bool {
        let is_stopping = matches!(self.reports[1].state, guard::TaskState::Stopping { .. });
        if is_stopping {
            let at_boottime_ns = self.started.len() as u64;
            self.reports[1].state = guard::TaskState::Exited { how: ExitHow::Code(0), at_boottime_ns };
            self.is_old_running = false;
            agent.take_tasks(BOOT, &self.reports, now);
        }
        is_stopping
    }
}

#[test]
fn only_the_changed_task_restarts_wherever_the_agent_crashes() {
    for crash_after in 0..12 {
        let mut world = World::new();
        let mut agent = world.agent();
        world.begin_update();
        agent.take_state(world.wanted.clone());
        for _ in 0..crash_after {
            world.advance(&mut agent);
        }

        let mut agent = world.agent();
        for _ in 0..12 {
            world.advance(&mut agent);
        }
        let placed = world.wanted.placed.unwrap();
        assert_eq!(placed.update.unwrap().stage, UpdateStage::Finished, "{crash_after}");
        assert!(matches!(world.reports[1].state, guard::TaskState::Running { pid: 100 }), "{crash_after}");
        assert!(world.started.iter().all(|program| program == "/new"), "{:?}", world.started);
        assert!(crash_after < 11 || world.started.len() == 1, "a finished update is not repeated");
    }
}
