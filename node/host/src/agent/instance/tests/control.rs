//! The effects of a pause, a recovery hold and a drill on a slot.

use super::*;

fn next(instance: &mut Instance) -> Next {
    instance.next(Instant::now(), &leased(), &NodeName::new("n1").unwrap())
}

fn adopted(wanted: Wanted, binding: Binding) -> Instance {
    let mut instance = Instance::new(slot(), None);
    instance.take_state(wanted);
    instance.take_tasks(BOOT, &[TaskReport { binding, ..running() }], Instant::now());
    instance
}

fn judge(instance: &mut Instance, verdict: Verdict) {
    let id = TaskId { slot: slot(), task: running().task };
    let run = instance.life.as_ref().unwrap().tasks[0].run;
    instance.take_health(&HealthReport { id, run, verdict }, Instant::now());
}

#[test]
fn a_failed_check_is_only_reported_until_the_pause_ends() {
    let wanted = |is_paused| Wanted { is_paused, ..placed(declared("/bin/server")) };
    for recovers in [true, false] {
        let mut instance = adopted(wanted(true), Binding::Exclusive);
        judge(&mut instance, Verdict::Unhealthy("refused".to_owned()));
        assert!(matches!(next(&mut instance), Next::Wait));
        let local = instance.local().unwrap();
        assert_eq!(local.state, InstanceState::Unhealthy);
        assert!(
            local.message.unwrap().contains("(refused); it is not restarted while the cluster is paused")
        );
        if recovers {
            judge(&mut instance, Verdict::Healthy);
        }
        assert!(instance.take_state(wanted(false)));
        assert_eq!(matches!(next(&mut instance), Next::Do(_, Step::Stop { .. })), !recovers);
        assert_eq!(instance.local().unwrap().state == InstanceState::Running, recovers);
    }
}

#[test]
fn a_task_that_exits_during_a_pause_is_restarted() {
    let mut instance =
        adopted(Wanted { is_paused: true, ..placed(declared("/bin/server")) }, Binding::Exclusive);
    let (task, how) = (running().task, ExitHow::Code(1));
    let exited = Event::TaskExited {
        slot: slot(),
        generation: PLACED_AT,
        task,
        how,
        at_boottime_ns: 7,
        killed: None,
        out_of_memory: false,
        lapsed: false,
    };
    instance.take_event(&exited, &leased(), Instant::now());
    assert!(matches!(next(&mut instance), Next::Do(_, Step::Start(_))));
}

#[test]
fn an_unknown_instance_runs_until_the_hold_ends_unless_it_is_exclusive() {
    let wanted = |is_held| Wanted { judged_at: Revision(50), is_held, ..Wanted::default() };
    let mut exclusive = adopted(wanted(true), Binding::Exclusive);
    assert!(matches!(next(&mut exclusive), Next::Do(_, Step::Stop { .. })));
    let mut free = adopted(wanted(true), Binding::Free);
    assert!(matches!(next(&mut free), Next::Wait));
    assert_eq!([exclusive.is_spared(), free.is_spared()], [false, true]);
    assert!(free.take_state(wanted(false)));
    assert!(matches!(next(&mut free), Next::Do(_, Step::Stop { .. })));
    assert!(!free.is_spared());
}

#[test]
fn a_drilled_instance_is_killed_without_a_stop_signal() {
    for is_drilled in [false, true] {
        let mut wanted = Wanted { is_drilled, ..placed(declared("/bin/server")) };
        wanted.placed.as_mut().unwrap().is_revoked = true;
        let Next::Do(_, step) = next(&mut adopted(wanted, Binding::Exclusive)) else { panic!("it is ended") };
        assert_eq!(matches!(step, Step::Revoke), is_drilled, "{step:?}");
    }
}
