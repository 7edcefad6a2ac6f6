//! Tests of the next session step for each combination of replicated state and guard view.

use futures::future::BoxFuture;
use muster_core::command::NodeDescription;
use muster_core::spec::Enforcement;
use muster_core::time::{Timestamp, Timing};

use super::*;

const NODE: NodeId = NodeId(1);
const BOOT: BootId = BootId(5);
const NOW: Timestamp = Timestamp(1000);

/// A cluster with this node as its only voter, and no session.
fn founded() -> State {
    let mut state = muster_fixtures::founded(NOW, NodeDescription::default());
    state.apply_membership(Revision(2), vec![[NODE].into()], [].into());
    state
}

/// The same with a session, which is returned.
fn opened() -> (State, SessionId) {
    let mut state = founded();
    let (key, inventory) = (SessionKey::default(), Vec::new());
    let open = OpenSession { node: NODE, guard_boot: BOOT, key, inventory, enforcement: Enforcement::Kernel };
    muster_fixtures::write(&mut state, NOW, Command::OpenSession(open));
    let session = state.session_of(NODE).unwrap().id;
    (state, session)
}

fn view(session: Option<SessionId>, phase: LeasePhase) -> GuardView {
    GuardView { boot: Some(BOOT), session, phase, ..GuardView::default() }
}

#[test]
fn a_session_is_asked_for_only_when_the_one_before_is_over_for_guard_and_state() {
    let state = founded();
    let old = Some(SessionId(1));
    let cases = [
        (view(None, LeasePhase::None), Step::Open),
        (view(old, LeasePhase::Lapsed), Step::Open),
        (view(old, LeasePhase::Ended), Step::Open),
        (view(old, LeasePhase::Waiting), Step::Rest),
        (view(old, LeasePhase::Valid), Step::Rest),
        (view(old, LeasePhase::Killing), Step::Rest),
        (view(Some(SessionId(state.revision.0)), LeasePhase::Ended), Step::Open),
        (view(Some(SessionId(state.revision.0 + 1)), LeasePhase::Ended), Step::Rest),
        (GuardView { boot: None, ..view(None, LeasePhase::None) }, Step::Rest),
    ];
    for (view, step) in cases {
        assert_eq!(next_step(&state, NODE, &view), step, "{view:?}");
    }
    assert_eq!(next_step(&state, NodeId(2), &view(None, LeasePhase::None)), Step::Rest, "no such node");
}

#[test]
fn only_the_guard_that_asked_gets_the_grant_and_only_once() {
    let (mut state, session) = opened();
    let before = Some(SessionId(session.0 - 1));
    for held in [None, before] {
        let Step::Grant(grant) = next_step(&state, NODE, &view(held, LeasePhase::Ended)) else {
            panic!("it is not granted to a guard that held {held:?}")
        };
        assert_eq!((grant.guard_boot, grant.grant.tenure.session), (BOOT, session));
        assert_eq!(grant.grant.ttl_ms, Timing::LAN.lease_ttl_ms);
    }
    for phase in [LeasePhase::Valid, LeasePhase::Ended] {
        assert_eq!(next_step(&state, NODE, &view(Some(session), phase)), Step::Rest, "{phase:?}");
    }
    for (boot, has_it) in [(BOOT, true), (BootId(BOOT.0 - 1), false)] {
        let view = with_grant(view(None, LeasePhase::None), Some((boot, session)));
        assert_eq!(next_step(&state, NODE, &view) == Step::Rest, has_it, "it was granted a moment ago");
    }
    let successor = GuardView { boot: Some(BootId(BOOT.0 + 1)), ..view(None, LeasePhase::None) };
    assert_eq!(next_step(&state, NODE, &successor), Step::Rest);
    state.membership.configs.clear();
    assert_eq!(next_step(&state, NODE, &view(None, LeasePhase::None)), Step::Rest, "nobody could ack");
}

#[test]
fn a_suspended_session_is_closed_only_if_the_state_shows_its_end() {
    let (state, session) = opened();
    let step = |held| next_step(&state, NODE, &view(Some(held), LeasePhase::Suspended));
    let (older, unseen) = (SessionId(session.0 - 1), SessionId(state.revision.0 + 1));
    assert_eq!([older, session, unseen].map(step), [Step::Close(older), Step::Rest, Step::Rest]);
}

#[test]
fn another_guard_is_reported_once_the_session_is_overdue() {
    let (mut state, session) = opened();
    let successor = GuardView { boot: Some(BootId(6)), ..view(None, LeasePhase::None) };
    let note = Step::NoteRestart { session, holder: BOOT, is_noted: false };
    for (contact, step) in
        [(Contact::Heard, Step::Rest), (Contact::Overdue, note), (Contact::Restarted, Step::Rest)]
    {
        state.sessions.get_mut(&session).unwrap().contact = contact;
        assert_eq!(next_step(&state, NODE, &successor), step, "{contact:?}");
        assert_eq!(next_step(&state, NODE, &view(Some(session), LeasePhase::Valid)), Step::Rest);
    }
}

#[test]
fn a_host_that_gets_no_lease_asks_for_sessions_ever_more_seldom() {
    let mut in_vain = SessionBackoff::default();
    let pauses: Vec<u64> = (0..9)
        .map(|_| {
            let pause = in_vain.pause().as_secs();
            in_vain.count();
            in_vain.see(&view(Some(SessionId(1)), LeasePhase::Waiting));
            pause
        })
        .collect();
    assert_eq!(pauses, [0, 0, 1, 2, 4, 8, 16, 30, 30]);
    in_vain.see(&view(Some(SessionId(1)), LeasePhase::Valid));
    assert_eq!(in_vain.pause(), Duration::ZERO);
}

/// A different set of voters may be reachable.
#[tokio::test(start_paused = true)]
async fn a_host_without_a_lease_waits_for_its_time_or_for_other_voters() {
    for (changes_voters, waited) in [(false, 30), (true, 3)] {
        let (states, state) = watch::channel(Arc::new(founded()));
        let (guard, (_views, view)) = (crate::guard_link::no_guard(), watch::channel(GuardView::default()));
        let lock = GuardLock::in_directory(std::path::Path::new("/nonexistent"));
        let mut keeper = SessionKeeper { node: NODE, guard, lock, state, view, submit: Arc::new(Nobody) };
        let began = tokio::time::Instant::now();
        keeper.hold_back(Duration::ZERO).await;
        assert!(began.elapsed().is_zero());
        tokio::spawn(async move {
            for _ in 0..3 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                states.send_modify(|state| {
                    let state = Arc::make_mut(state);
                    state.revision = Revision(state.revision.0 + 1);
                });
            }
            if changes_voters {
                states.send_modify(|state| Arc::make_mut(state).addresses = Revision(99));
            }
            tokio::time::sleep(Duration::from_secs(60)).await;
        });
        keeper.hold_back(Duration::from_secs(30)).await;
        assert_eq!(began.elapsed().as_secs(), waited);
    }
}

/// A cluster that never responds.
struct Nobody;

impl Submit for Nobody {
    fn submit(&self, _: Command) -> BoxFuture<'_, Result<muster_core::state::apply::Reply, SubmitError>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_is_behind_gets_ever_more_time_until_it_has_caught_up() {
    let (_writer, mut state) = watch::channel(Arc::new(founded()));
    for (patience_s, revision, next_s) in [(5, 99, 10), (160, 99, 160), (40, 1, 5)] {
        let next = catch_up(&mut state, Duration::from_secs(patience_s), Revision(revision)).await;
        assert_eq!(next.as_secs(), next_s);
    }
}
