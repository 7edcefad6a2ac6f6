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
fn session_opens_only_after_guard_and_state_ended_the_previous_one() {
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
fn session_requests_back_off_without_a_lease() {
    let mut session_backoff = SessionBackoff::default();
    let pauses: Vec<u64> = (0..9)
        .map(|_| {
            let pause = session_backoff.pause().as_secs();
            session_backoff.count();
            session_backoff.see(&view(Some(SessionId(1)), LeasePhase::Waiting));
            pause
        })
        .collect();
    assert_eq!(pauses, [0, 0, 1, 2, 4, 8, 16, 30, 30]);
    session_backoff.see(&view(Some(SessionId(1)), LeasePhase::Valid));
    assert_eq!(session_backoff.pause(), Duration::ZERO);
}

/// A different set of voters may be reachable.
#[tokio::test(start_paused = true)]
async fn session_backoff_ends_early_when_the_voters_change() {
    for (changes_voters, waited) in [(false, 30), (true, 3)] {
        let (states, state) = watch::channel(Arc::new(founded()));
        let (guard, (_views, view)) = (crate::guard_link::no_guard(), watch::channel(GuardView::default()));
        let lock = GuardLock::in_directory(std::path::Path::new("/nonexistent"));
        let mut keeper =
            SessionKeeper { node: NODE, guard, lock, state, view, submit: Arc::new(UnresponsiveCluster) };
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
struct UnresponsiveCluster;

impl Submit for UnresponsiveCluster {
    fn submit(&self, _: Command) -> BoxFuture<'_, Result<muster_core::state::apply::Reply, SubmitError>> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn catch_up_timeout_doubles_until_the_replica_has_caught_up() {
    let (_writer, mut state) = watch::channel(Arc::new(founded()));
    for (patience_s, revision, next_s) in [(5, 99, 10), (160, 99, 160), (40, 1, 5)] {
        let next = catch_up(&mut state, Duration::from_secs(patience_s), Revision(revision)).await;
        assert_eq!(next.as_secs(), next_s);
    }
}
