//! The leader's control loop: monitors sessions, closes expired ones, plans placements, and manages the control plane's
//! membership. It only proposes commands; every replica validates them when it applies them.
//!
//! ```text
//!   voters' ages ─▶ Detector ─▶ AskPromise / Close / Reopen ┐
//!   state ────────▶ Planner ───▶ ApplyPlan ─────────────────┼─▶ Raft log
//!   state ────────▶ control_plane ─▶ learners, voters ──────┘
//! ```
//!
//! A single task owns all state here. Calls to other agents, proposals and planning run concurrently and report back
//! through one bounded channel, so neither a dead peer nor a slow plan blocks the loop.

#![forbid(unsafe_code)]

mod agents;
mod awaited_hosts;
mod close_round;
mod contact;
mod deferrals;
mod failover;
mod features;
mod followed;
mod last_contact;
mod leases;
mod members;
mod placing;
pub mod planner;
mod progress;
mod release;
mod replica_sets;
mod throttle;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use muster_core::command::{Command, Proposal};
use muster_core::detector::Detector;
use muster_core::id::{NodeId, RequestId, Revision, SessionId};
use muster_core::plan::Action;
use muster_core::refusal::Refusal;
use muster_core::state::State;
use muster_core::state::apply::Reply;
use muster_core::time::{Timestamp, Timing};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use close_round::VoterAnswer;
use muster_base::clock;
use muster_cluster::followers::Followers;
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::peers::Peers;
use muster_cluster::proposer::Proposer;
use muster_cluster::raft::{LeadershipWatch, RaftHandle, Role};
use muster_cluster::session_health::Healths;
use planner::{PlanResult, Planner};
use throttle::Throttle;

/// The capacity of the controller's queue of voter responses and proposal outcomes: a few for each session and voter.
const NEWS_QUEUE: usize = 4096;
/// The maximum interval between two full evaluations, which detect changes that are caused by time alone.
const LONGEST_WAIT: Duration = Duration::from_millis(500);
/// The minimum time before a command that is not applied yet is proposed again.
const PROPOSAL_REPEAT: Duration = Duration::from_millis(300);

/// The controller's dependencies.
pub struct Options {
    /// This node.
    pub me: NodeId,
    pub raft: RaftHandle,
    /// Proposes the leader's commands.
    pub proposer: Proposer,
    /// The other voters.
    pub peers: Peers,
    /// The nodes outside Raft that follow this one.
    pub followers: Followers,
    /// This node's voter side of the leases.
    pub lease_voter: LeaseVoter,
    /// The state as applied.
    pub state: watch::Receiver<Arc<State>>,
    /// The last revision that is relevant to the controller.
    pub to_control: watch::Receiver<Revision>,
    /// The sessions that their guards have proved to be fenced.
    pub fenced: mpsc::Receiver<SessionId>,
    /// Publishes the health of all sessions.
    pub healths: watch::Sender<Healths>,
    /// Publishes the members whose log does not advance.
    pub stalled: watch::Sender<BTreeSet<NodeId>>,
    /// This node's last contact with a quorum before the agent started; `None` once the cluster has recovered.
    pub last_contact: watch::Receiver<Option<Timestamp>>,
    pub planner: Arc<dyn Planner>,
}

/// The result of a background operation of the controller.
enum News {
    Voter(VoterAnswer),
    Proposed { what: Proposed, outcome: Result<Reply, Refusal> },
    NotProposed { what: Proposed, why: String },
    Members(Result<(), String>),
    Replaceable(Option<(tokio::time::Instant, SessionId)>),
    Irreplaceable(Vec<(SessionId, bool)>),
    PlanResult(PlanResult),
}

/// Identifies a proposal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Proposed {
    Close(SessionId),
    Fenced(SessionId),
    Reopen(SessionId),
    Defer(SessionId),
    Agent(SessionId),
    Contact,
    Features,
    Resume,
    Retime,
    Settle,
    AwaitHosts,
    Advance(muster_core::id::ServiceName),
    EndWaits,
    Plan,
}

#[derive(Clone)]
struct Controller {
    me: NodeId,
    raft: RaftHandle,
    proposer: Proposer,
    peers: Peers,
    followers: Followers,
    lease_voter: LeaseVoter,
    state: watch::Receiver<Arc<State>>,
    healths: watch::Sender<Healths>,
    stalled: watch::Sender<BTreeSet<NodeId>>,
    planner: Arc<dyn Planner>,
    last_contact: watch::Receiver<Option<Timestamp>>,
    /// The same, once [`last_contact::confirm_at_own_close`] has confirmed that it dates an outage.
    confirmed_contact: watch::Receiver<Option<Timestamp>>,
    news: mpsc::Sender<News>,
    /// The proposals whose outcome is not known yet.
    pending: Arc<Mutex<BTreeSet<(Proposed, Bytes)>>>,
}

/// The state of one leadership.
struct Leading {
    since: tokio::time::Instant,
    detector: Detector,
    failovers: failover::Failovers,
    deferrals: deferrals::Deferrals,
    last_contact: last_contact::LastContact,
    synced: Option<Revision>,
    /// The plan that is being computed. Dropping it abandons the plan.
    planning: Option<AbortOnDropHandle<()>>,
    plan_in_flight: bool,
    planned_for: Option<placing::PlanInputs>,
    replan_at: Option<Timestamp>,
    last_plan: Option<(Vec<Action>, tokio::time::Instant)>,
    members_in_flight: bool,
    members_checked: Option<tokio::time::Instant>,
    proposed: Throttle<Proposed>,
    handed_over: Throttle<()>,
    sets_checked: Throttle<()>,
    released: BTreeSet<SessionId>,
    replaceable: release::Replaceable,
    contacts: contact::Contacts,
    /// When this leader first saw that hosts are awaited.
    awaiting_since: Option<tokio::time::Instant>,
    noted: agents::Noted,
    out_of_reach: agents::OutOfReach,
    followed: followed::Followed,
    progress: progress::LogProgress,
    /// The longest election timeout that each other member uses.
    election_timeouts: BTreeMap<NodeId, u32>,
    /// The latest reason why proposals fail. It is logged once, not on every attempt.
    last_error: Option<String>,
}

/// Runs until `stop`.
#[must_use]
pub fn run(options: Options, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(follow_leadership(options, stop))
}

async fn follow_leadership(options: Options, stop: CancellationToken) {
    let Options {
        me,
        raft,
        proposer,
        peers,
        followers,
        lease_voter,
        state,
        mut to_control,
        mut fenced,
        healths,
        stalled,
        planner,
        last_contact,
    } = options;
    let (news, mut inbox) = mpsc::channel(NEWS_QUEUE);
    let mut leadership = raft.leadership();

    let (confirm, confirmed_contact) = watch::channel(None);
    let confirming = last_contact::confirm_at_own_close(
        last_contact.clone(),
        state.clone(),
        me,
        clock::wall_now(),
        confirm,
    );
    let _confirming = AbortOnDropHandle::new(tokio::spawn(confirming));

    let controller = Controller {
        me,
        raft,
        proposer,
        peers,
        followers,
        lease_voter,
        state,
        healths,
        stalled,
        planner,
        last_contact,
        confirmed_contact,
        news,
        pending: Arc::default(),
    };

    loop {
        if leadership.now().role == Role::Leader {
            tracing::info!(term = leadership.now().term, "this node is now the leader");

            // Discard the results of operations that an earlier leadership started.
            while inbox.try_recv().is_ok() {}

            tokio::select! {
                () = stop.cancelled() => return,
                () = controller.lead(&mut leadership, &mut to_control, &mut fenced, &mut inbox) => {}
            }

            controller.healths.send_replace(Healths::default());
            controller.stalled.send_replace(BTreeSet::new());
            tracing::info!("this node is no longer the leader");
        }

        tokio::select! {
            () = stop.cancelled() => return,
            changed = leadership.changed() => if changed.is_none() { return },
            // This node is not the leader, so it forwards a guard's proof.
            Some(session) = fenced.recv() => controller.relay_fenced(session),
        }
    }
}

impl Controller {
    async fn lead(
        &self,
        leadership: &mut LeadershipWatch,
        to_control: &mut watch::Receiver<Revision>,
        fenced: &mut mpsc::Receiver<SessionId>,
        inbox: &mut mpsc::Receiver<News>,
    ) {
        let last_log_index = self.raft.status().last_log_index.unwrap_or_default();
        let contacts = contact::Contacts::new(clock::monotonic(), last_log_index);
        let mut leading = Leading::new(&self.state.borrow(), self.start_failovers(), contacts);
        leading.last_contact = last_contact::LastContact::new(*self.last_contact.borrow(), last_log_index);

        loop {
            let view = Arc::clone(&self.state.borrow());
            self.act(&mut leading, &view);

            let wait = self.next_wakeup(&leading, &view);
            // An evaluation examines every session, so it does not run for each annotation, token or secret.
            let matters = |changed: &Revision| *changed > view.revision;
            tokio::select! {
                changed = leadership.changed() => match changed {
                    Some(now) if now.role == Role::Leader => {}
                    _ => return,
                },
                is_over = async { to_control.wait_for(matters).await.is_err() } => if is_over { return },
                Some(session) = fenced.recv(), if !view.awaits_raise() => self.fenced(&mut leading, &view, session),
                Some(news) = inbox.recv() => {
                    self.handle_news(&mut leading, &view, news);
                    while let Ok(more) = inbox.try_recv() {
                        self.handle_news(&mut leading, &view, more);
                    }
                }
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Performs all actions that are due. Safe to run at any time.
    fn act(&self, leading: &mut Leading, state: &Arc<State>) {
        leading.sync(state);
        leading.last_contact.update(state, self.me);
        leading.last_contact.confirm(*self.confirmed_contact.borrow());

        self.raise_features(leading, state);
        if state.awaits_raise() {
            return;
        }

        self.run_detector(leading, state);
        self.look_after_deferrals(leading, state);
        self.note_contacts(leading, state);
        self.look_after_leases(leading, state);
        self.stop_awaiting_hosts(leading, state);
        self.advance_replica_sets(leading, state);

        if self.hands_over(leading, state) {
            // The successor does the planning. If there is none, this node resumes it.
            if leading.planning.is_some() {
                leading.planning = None;
                leading.planned_for = None;
            }
            return;
        }

        if leading.contacts.allow_planning(clock::monotonic(), state, |id| leading.detector.is_heard(id)) {
            self.place(leading, state);
        }
        self.look_after_members(leading, state);
    }

    fn next_wakeup(&self, leading: &Leading, state: &State) -> Duration {
        if state.awaits_raise() {
            return LONGEST_WAIT;
        }
        let detector = leading.detector.next_wakeup(clock::host_now());
        let replan = leading.replan_at.map_or(LONGEST_WAIT, |at| at.since(self.proposer.now(state)));
        detector.min(replan.max(Duration::from_millis(1))).min(LONGEST_WAIT)
    }

    fn handle_news(&self, leading: &mut Leading, state: &State, news: News) {
        match news {
            News::Voter(answer) => leading.handle_voter_answer(answer),
            News::Replaceable(result) => leading.replaceable.result = result,
            News::Irreplaceable(results) => leading.deferrals.finish_simulation(&results),
            News::PlanResult(planned) => self.act_on(leading, state, planned),
            News::Proposed { what, outcome } => {
                leading.finished(&what);
                leading.last_error = None;
                match outcome {
                    Ok(_) => tracing::debug!(?what, "applied"),
                    // An entry of another leader or of an earlier attempt came first, or the state has changed.
                    Err(refusal) => {
                        tracing::debug!(?what, code = refusal.code(), %refusal, "proposal rejected by the state machine");
                        if matches!(refusal, Refusal::StalePlan { .. }) {
                            // The plan's steps were never validated, so the next plan may repeat them.
                            leading.last_plan = None;
                        }
                    }
                }
            }
            News::NotProposed { what, why } => {
                leading.finished(&what);
                if leading.last_error.as_ref() == Some(&why) {
                    tracing::debug!(?what, why, "proposal failed again");
                } else {
                    tracing::warn!(?what, why, "proposal failed; retrying until it succeeds");
                    leading.last_error = Some(why);
                }
            }
            News::Members(result) => {
                leading.members_in_flight = false;
                if let Err(why) = result {
                    tracing::warn!(why, "a control plane membership change failed; it will be retried");
                }
            }
        }
    }

    /// Proposes on this leader, without waiting. The task ends when the outcome is known. A proposal that is still pending is not
    /// repeated, because each further entry would delay it on a slow disk.
    fn propose(&self, what: Proposed, command: Command) -> JoinHandle<()> {
        let proposal =
            Proposal { stamp: Timestamp(0), request: RequestId::default(), actor: "muster".into(), command };
        let encoded: Bytes = muster_wire::encode_proposal(&proposal);

        // The plan of a close differs with each attempt.
        let is_close = matches!(what, Proposed::Close(_) | Proposed::Fenced(_));
        let key = (what.clone(), if is_close { Bytes::new() } else { encoded.clone() });
        let is_new = self.pending.lock().unwrap_or_else(PoisonError::into_inner).insert(key.clone());

        let proposer = self.proposer.clone();
        let news = self.news.clone();
        let pending = Arc::clone(&self.pending);
        tokio::spawn(async move {
            // The outcome of a plan is awaited before the next one is made.
            if !is_new && what != Proposed::Plan {
                return;
            }

            let result = match proposer.propose_here(&encoded).await {
                Ok(outcome) => News::Proposed { what, outcome },
                Err(error) => News::NotProposed { what, why: error.to_string() },
            };
            pending.lock().unwrap_or_else(PoisonError::into_inner).remove(&key);

            // The controller is gone only when the agent stops.
            let _sent = news.send(result).await;
        })
    }
}

impl Leading {
    fn new(state: &State, failovers: failover::Failovers, contacts: contact::Contacts) -> Self {
        let timing = state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing);
        Self {
            since: clock::monotonic(),
            detector: Detector::new(timing, state.membership.clone()),
            failovers,
            deferrals: deferrals::Deferrals::default(),
            last_contact: last_contact::LastContact::default(),
            synced: None,
            planning: None,
            plan_in_flight: false,
            planned_for: None,
            replan_at: None,
            last_plan: None,
            members_in_flight: false,
            members_checked: None,
            proposed: Throttle::default(),
            handed_over: Throttle::default(),
            sets_checked: Throttle::default(),
            contacts,
            awaiting_since: None,
            noted: agents::Noted::default(),
            out_of_reach: agents::OutOfReach::default(),
            followed: followed::Followed::default(),
            progress: progress::LogProgress::default(),
            election_timeouts: BTreeMap::new(),
            released: BTreeSet::new(),
            replaceable: release::Replaceable::default(),
            last_error: None,
        }
    }

    /// Feeds the detector with the changes that were applied since the last call.
    fn sync(&mut self, state: &State) {
        if let Some(cluster) = &state.cluster {
            self.detector.timing_applied(cluster.timing);
        }

        if self.synced == Some(state.topology) {
            return;
        }
        self.synced = Some(state.topology);

        self.detector.membership_applied(state.membership.clone());
        for node in state.nodes.values() {
            if let Some(boot) = node.boot {
                self.detector.voter_up_applied(node.id, boot);
            }
        }

        for session in state.sessions.values() {
            self.detector.session_opened(session.tracked());
            self.detector.session_reopened(session.id, session.reopens);
        }

        let closed: Vec<SessionId> =
            self.detector.sessions().filter(|session| !state.sessions.contains_key(session)).collect();
        for session in closed {
            self.detector.session_closed(session);
        }
    }

    fn finished(&mut self, kind: &Proposed) {
        match kind {
            Proposed::Plan => self.plan_in_flight = false,
            Proposed::Fenced(_) => self.proposed.forget(kind),
            // These are retried on their own schedules.
            Proposed::Close(_)
            | Proposed::Reopen(_)
            | Proposed::Defer(_)
            | Proposed::Agent(_)
            | Proposed::Contact
            | Proposed::Features
            | Proposed::Resume
            | Proposed::Retime
            | Proposed::Settle
            | Proposed::AwaitHosts
            | Proposed::Advance(_)
            | Proposed::EndWaits => {}
        }
    }
}
