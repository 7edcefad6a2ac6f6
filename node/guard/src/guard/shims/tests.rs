use super::*;
use crate::fixture::{A_MOMENT_MS, SOON_MS, apart, ends_within, idle};

pub(in crate::guard) fn shim(kind: ShimKind, pid: i32) -> Shim {
    let (wire, _shims) = link::pair().expect("a wire");
    Shim {
        number: 1,
        kind,
        pid,
        process: None,
        wire: wire.into(),
        dead: false,
        confirm_to: None,
        timer_page: Some(TimerPage::new().expect("a page")),
        kill_shim_at_ns: None,
        version: PROTOCOL_HIGHEST,
        has_reapers: true,
        requested_epoch: None,
        armed_epoch: None,
        is_postponed: false,
        requested_resume: false,
    }
}

#[test]
fn inits_get_a_grace_period_before_their_shim_is_killed() {
    let mut shim_with_inits = shim(ShimKind::Leased, idle(0).as_raw());
    shim_with_inits.end(1, true);
    shim_with_inits.end(INIT_KILLS_WITHIN_NS, true);
    assert!(!ends_within(shim_with_inits.pid(), A_MOMENT_MS));
    shim_with_inits.end(1 + INIT_KILLS_WITHIN_NS, true);
    assert!(ends_within(shim_with_inits.pid(), SOON_MS));
    let mut shim_alone = shim(ShimKind::Leased, idle(0).as_raw());
    shim_alone.end(1, false);
    assert!(ends_within(shim_alone.pid(), SOON_MS));
}

#[test]
fn a_shim_is_gone_once_its_inits_are() {
    apart(|| {
        reaping::let_children_release_themselves();
        let mut shim = shim(ShimKind::Leased, idle(0).as_raw());
        let init = idle(shim.pid);
        assert!(!shim.is_gone());
        kill(shim.pid(), Signal::SIGKILL).expect("it runs");
        assert!(ends_within(shim.pid(), SOON_MS));
        assert!(!shim.is_gone(), "the init runs");
        shim.dead = true;
        shim.kill();
        assert!(ends_within(init, SOON_MS) && shim.is_gone());
    });
}

#[test]
fn an_idle_shim_without_reapers_gets_no_task() {
    use super::super::tasks::tests::slot;
    for kind in
        [ShimKind::Suspendable { group: 0 }, ShimKind::of(Binding::Promotable, &slot("db")), ShimKind::Free]
    {
        apart(|| {
            let old = Shim { has_reapers: false, ..shim(kind.clone(), idle(0).as_raw()) };
            let mut shims = Shims { all: vec![old], made: 1 };
            assert_eq!(shims.for_task(&kind, &slot("db")).unwrap().number, 2, "{kind:?}");
        });
    }
}

#[test]
fn promoted_slot_keeps_its_shim_and_binds_it_to_the_lease() {
    let kind = ShimKind::of(Binding::Promotable, &super::super::tasks::tests::slot("db"));
    let mut shims = Shims { all: vec![shim(kind.clone(), idle(0).as_raw())], made: 1 };
    assert!(shims.bound_are_gone());
    shims.all[0].set_primary(true);
    assert!(shims.all[0].kind.is(&kind) && !shims.bound_are_gone());
}

#[test]
fn a_shim_is_killed_also_before_it_leads_its_group() {
    let shim = shim(ShimKind::Leased, idle(idle(0).as_raw()).as_raw());
    shim.kill();
    assert!(ends_within(shim.pid(), SOON_MS));
}

#[test]
fn inits_are_woken_when_the_timer_moves_earlier() {
    let (wire, _shims) = link::pair().unwrap();
    let shim = Shim { wire: wire.into(), ..shim(ShimKind::Leased, i32::MAX) };
    assert_eq!([100, 200, 150, 0].map(|at_ns| shim.arm(at_ns, false).unwrap()), [true, false, true, false]);
}

#[test]
fn epoch_and_role_change_replies_are_distinguished() {
    let (wire, _shims) = link::pair().unwrap();
    let mut shim = Shim { wire: wire.into(), ..shim(ShimKind::Leased, i32::MAX) };
    shim.arm_for_epoch(100, Epoch(3)).unwrap();
    shim.confirm_to = Some((1, 2));
    assert!(shim.may_outlast(Epoch(3)));
    assert_eq!([shim.take_reply(), shim.take_reply()], [None, Some((1, 2))]);
    assert_eq!([3, 4].map(|epoch| shim.may_outlast(Epoch(epoch))), [false, true]);
    shim.arm_for_epoch(100, Epoch(4)).unwrap();
    let mut shims = Shims { all: vec![shim], made: 1 };
    shims.forget_epochs();
    shims.all[0].take_reply();
    assert!(shims.all[0].may_outlast(Epoch(1)), "the reply was for the previous session");
}

#[test]
fn the_confirmation_of_an_earlier_resume_allows_no_thaw() {
    let (wire, _shims) = link::pair().expect("a wire");
    let mut shim = Shim { wire: wire.into(), ..shim(ShimKind::Suspendable { group: 0 }, i32::MAX) };
    shim.postpone(9000).expect("it is sent");
    shim.arm_for_resume(1000).expect("it is sent");
    assert!(!shim.allows_resume(), "the timer may still be postponed");
    shim.postpone(9000).expect("it is sent");
    assert!(shim.owes_reply() && shim.take_reply().is_none() && !shim.allows_resume());
    shim.arm_for_resume(2000).expect("it is sent");
    shim.take_reply();
    assert!(shim.allows_resume());
}

#[test]
fn suspendable_slots_share_a_shim_only_when_every_group_is_in_use() {
    use super::super::tasks::tests::{slot, task};
    let kind = |group| ShimKind::Suspendable { group };
    let (mut shims, mut tasks) = (Shims::default(), Vec::new());
    for (group, number) in (0..SUSPENDABLE_GROUPS).zip(1..) {
        let name = format!("db{group}");
        assert_eq!(shims.suspendable_kind(&slot(&name), &tasks), kind(group));
        shims.all.push(Shim { number, ..shim(kind(group), i32::MAX) });
        tasks.push(Task { shim: number, ..task(&name, number) });
        assert_eq!(shims.suspendable_kind(&slot(&name), &tasks), kind(group), "a slot stays together");
    }
    assert_eq!(shims.suspendable_kind(&slot("another"), &tasks), kind(0));
}
