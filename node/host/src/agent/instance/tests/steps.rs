//! Tests of the sequence of steps and of their results.

use super::*;
use crate::driver::{Cause, NoSecrets, StartProblem};
use crate::guard_link::GuardError;

fn next(instance: &mut Instance, now: Instant) -> Next {
    instance.next(now, &leased(), &NodeName::new("n1").unwrap())
}

/// An instance that is placed here and has no running tasks yet.
fn new(wanted: Wanted) -> Instance {
    let mut instance = Instance::new(slot(), Some(BOOT));
    instance.take_state(wanted);
    instance
}

#[test]
fn transient_start_error_is_retried_and_not_counted_as_a_failure() {
    let (soon, later) = (Duration::from_millis(50), Duration::from_secs(1));
    for (refusal, pause) in [
        (DriverError::NoLease, soon),
        (DriverError::NotRunning, soon),
        (DriverError::Busy(Generation(1)), later),
        (DriverError::Unknown(GuardError::TimedOut), later),
        (DriverError::NoSecrets(NoSecrets("no".to_owned())), later),
    ] {
        let now = Instant::now();
        let mut instance = new(placed(declared("/bin/server")));
        starts(&mut instance, now, Err(refusal.clone()));
        let early = next(&mut instance, now + pause - Duration::from_millis(1));
        assert!(matches!(early, Next::Wait), "{refusal:?}: {early:?}");
        assert_eq!(instance.wake(), Some(now + pause));
        starts(&mut instance, now + pause, Ok(()));
        assert_eq!(instance.life.as_ref().unwrap().cycle.restart_count(), 2, "as recorded");
    }
}

#[test]
fn revoke_is_requested_once_and_retried_after_a_guard_error() {
    let now = Instant::now();
    let mut ends = placed(declared("/bin/server"));
    ends.placed.as_mut().unwrap().is_revoked = true;
    let mut instance = new(ends);
    assert!(matches!(next(&mut instance, now), Next::Do(PLACED_AT, Step::Revoke)));
    assert!(matches!(next(&mut instance, now), Next::Wait), "one step at a time");
    instance.take_result(PLACED_AT, StepResult::Revoke(Err(GuardError::TimedOut)), now);
    assert!(matches!(next(&mut instance, now), Next::Wait));
    let again = now + Duration::from_millis(50);
    assert!(matches!(next(&mut instance, again), Next::Do(PLACED_AT, Step::Revoke)));
    instance.take_result(PLACED_AT, StepResult::Revoke(Ok(())), again);
    // An earlier failure on this node no longer matters.
    instance.life.as_mut().unwrap().given_up = Some("it failed".to_owned());
    let Some(Report::Stopped(stopped)) = instance.report(NodeId(1)) else { panic!("its end is told") };
    assert_eq!(stopped.why, StopCause::Revoked);
    assert_eq!(instance.report(NodeId(1)), None, "once");
}

#[test]
fn timeouts_follow_the_newest_spec_with_the_same_tasks() {
    let now = Instant::now();
    let mut instance = new(placed(declared("/bin/server")));
    starts(&mut instance, now, Ok(()));
    assert!(!instance.take_state(placed(declared("/bin/server"))), "there is nothing new to do");
    let patient = ServiceSpec { stop_timeout: Duration::from_secs(99), ..declared("/bin/server") };
    for newest in [patient.clone(), declared("/bin/other")] {
        assert!(instance.take_state(placed(newest)));
        assert_eq!(*instance.life.as_ref().unwrap().spec, patient);
    }
}

/// For a hung task, the reports give the reason for the restart, the killed processes, and the recovery.
#[test]
fn restart_reports_its_reason_and_the_killed_processes() {
    let now = Instant::now();
    let (id, task) = (TaskId { slot: slot(), task: running().task }, running().task);
    let mut instance = new(placed(declared("/bin/server")));
    starts(&mut instance, now, Ok(()));
    let judge = |instance: &mut Instance, run, verdict| {
        instance.take_health(&HealthReport { id: id.clone(), run, verdict }, now);
    };
    let status_of = |instance: &Instance| instance.seen().map(|seen| (seen.state, seen.message));
    let run = instance.life.as_ref().unwrap().tasks[0].run;
    judge(&mut instance, run, Verdict::Healthy);
    judge(&mut instance, run - 1, Verdict::Unhealthy("the run before".to_owned()));
    assert!(matches!(next(&mut instance, now), Next::Wait));
    assert_eq!(status_of(&instance), Some((InstanceState::Running, None)));

    judge(&mut instance, run, Verdict::Unhealthy("status 503".to_owned()));
    assert!(matches!(next(&mut instance, now), Next::Do(PLACED_AT, Step::Stop { .. })));
    instance.take_result(PLACED_AT, StepResult::Stop(task.clone(), Ok(())), now);
    assert!(matches!(next(&mut instance, now), Next::Wait));
    let reason = "task server is unhealthy (status 503)".to_owned();
    assert_eq!(status_of(&instance), Some((InstanceState::Unhealthy, Some(reason))));

    let (how, killed) = (ExitHow::Signal(9), Some("sh".to_owned()));
    let exited = Event::TaskExited {
        slot: slot(),
        generation: PLACED_AT,
        task,
        how,
        at_boottime_ns: 7,
        killed,
        out_of_memory: false,
        lapsed: false,
    };
    instance.take_event(&exited, &leased(), now);
    starts(&mut instance, now, Ok(()));
    assert!(matches!(next(&mut instance, now), Next::Wait));
    let killed = "task server did not exit within its stop timeout; killed: sh".to_owned();
    assert_eq!(status_of(&instance), Some((InstanceState::Starting, Some(killed))));
    judge(&mut instance, run + 1, Verdict::Healthy);
    assert!(matches!(next(&mut instance, now), Next::Wait));
    assert_eq!(status_of(&instance), Some((InstanceState::Running, None)));
}

/// A server may bind to the virtual IP only.
#[test]
fn task_after_a_vip_starts_once_the_vip_is_ready() {
    let now = Instant::now();
    let (mut spec, name) = (declared("/bin/server"), TaskName::new("address").unwrap());
    let vip = VipSpec::new("10.0.0.50".parse().unwrap());
    spec.tasks.insert(0, TaskSpec::new(name.clone(), Driver::Vip(vip)));
    let mut instance = new(placed(spec));
    assert_eq!(starts(&mut instance, now, Ok(())), name);
    assert!(matches!(next(&mut instance, now), Next::Wait), "it is not there yet");
    let run = instance.life.as_ref().unwrap().tasks[0].run;
    let id = TaskId { slot: slot(), task: name };
    instance.take_health(&HealthReport { id, run, verdict: Verdict::Healthy }, now);
    assert_eq!(starts(&mut instance, now, Ok(())).as_str(), "server");
}

/// The guard's version is checked over a new connection, whose welcome first reports that no task is running.
#[test]
fn start_failure_counts_even_across_a_guard_reconnect() {
    let now = Instant::now();
    let mut instance = new(placed(declared("/bin/server")));
    assert!(matches!(next(&mut instance, now), Next::Do(PLACED_AT, Step::Start(_))));
    instance.take_guard_lost();
    instance.take_tasks(BOOT, &[], now);
    let problem = StartProblem { task: running().task, cause: Cause::NoSuchSignal("NONE".to_owned()) };
    let refused = StepResult::Start(running().task, Err(DriverError::Cannot(problem)));
    instance.take_result(PLACED_AT, refused, now);
    starts(&mut instance, now, Ok(()));
    assert_eq!(instance.life.as_ref().unwrap().cycle.restart_count(), 3);
}

/// The exit status indicates success, but the process that the task left behind was meant to keep running.
#[test]
fn daemonized_program_is_not_a_clean_exit() {
    let over = TaskState::Over { well: true };
    for (restart, left, seconds, state) in [
        (Restart::OnFailure, Some("nginx"), 1, TaskState::Stopped),
        (Restart::Never, Some("nginx"), 1, TaskState::Stopped),
        (Restart::OnFailure, None, 1, over),
        (Restart::OnFailure, Some("nginx"), 60, over),
        (Restart::Never, Some("ssh-agent"), 1, over),
        (Restart::Once, Some("ssh-agent"), 1, over),
    ] {
        let now = Instant::now();
        let mut spec = declared("/usr/sbin/nginx");
        spec.tasks[0].restart = restart;
        let mut instance = new(placed(spec));
        starts(&mut instance, now, Ok(()));
        let (task, how, killed) = (running().task, ExitHow::Code(0), left.map(str::to_owned));
        let exited = Event::TaskExited {
            slot: slot(),
            generation: PLACED_AT,
            task,
            how,
            at_boottime_ns: 7,
            killed,
            out_of_memory: false,
            lapsed: false,
        };
        instance.take_event(&exited, &leased(), now + Duration::from_secs(seconds));
        let life = instance.life.as_ref().unwrap();
        assert_eq!(life.cycle.tasks(), [state], "{restart:?} {left:?}");
        let why = life.cycle.failure_of(0).unwrap_or_default();
        assert_eq!(why.contains("(nginx) were killed"), state == TaskState::Stopped, "{why}");
        assert_eq!(life.killed(), None);
    }
}

/// The first of several tasks keeps running while the others are stopped; a failed check during that time is ignored.
#[tokio::test(start_paused = true)]
async fn revoked_instance_is_no_longer_health_checked() {
    for is_revoked in [false, true] {
        let (sender, mut reports) = tokio::sync::mpsc::channel(9);
        let driver = std::sync::Arc::new(crate::agent::health::tests::Checks::default());
        let mut checks = HealthChecks::new(driver, sender);
        let mut instance = new(placed(declared("/bin/server")));
        starts(&mut instance, Instant::now(), Ok(()));
        let mut wanted = placed(declared("/bin/server"));
        wanted.placed.as_mut().unwrap().is_revoked = is_revoked;
        instance.take_state(wanted);
        instance.watch_health(&mut checks);
        let verdict = tokio::time::timeout(Duration::from_secs(60), reports.recv()).await;
        assert_eq!(verdict.is_err(), is_revoked);
    }
}
