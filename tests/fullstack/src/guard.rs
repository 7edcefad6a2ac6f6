//! The guard of a simulated host: the pure host side of the lease behind the guard protocol. The simulated kernel
//! ([`crate::tasks`]) replaces the Linux facilities that the real guard uses: shims, namespaces and timers.

mod attempts;
mod clients;
mod orders;
mod session;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use muster_base::clock;
use muster_core::id::{BootId, Generation, SlotId};
use muster_core::lease::Fenced;
use muster_guard::datagram::{self, DATAGRAM_BYTES_MAX, FromGuard};
use muster_guard::key::SessionKey;
use muster_guard::protocol::{
    AttemptRecord, Event, GuardFrame, LeasePhase, Outcome, Reply, TaskReport, TaskState,
};
use tokio::sync::mpsc;

use self::clients::{Asked, Client, ClientEvent};
use self::session::Session;
use crate::database::Database;
use crate::machine::Place;
use crate::mutant::Mutant;
use crate::network::{Network, SimUdp};
use crate::process::Exit;
use crate::tasks::{Note, Tasks};

/// The capacity of the queue of client messages.
const CLIENT_EVENTS_MAX: usize = 64;
/// The maximum interval between two iterations of the main loop.
const LOOK: Duration = Duration::from_millis(20);

/// The parameters of a simulated guard.
#[derive(Clone)]
pub struct Setting {
    pub place: Place,
    pub network: Network,
    /// The host's kernel.
    pub tasks: Tasks,
    /// The database that the runners serve.
    pub database: Database,
    /// The deliberate defect of this run, if any.
    pub mutant: Option<Mutant>,
}

struct Guard {
    setting: Setting,
    boot: BootId,
    socket: SimUdp,
    clients: BTreeMap<u64, Client>,
    prepared: Option<SessionKey>,
    session: Option<Session>,
    /// The tasks that are running or not yet forgotten, by their number in the kernel.
    reports: BTreeMap<u64, TaskReport>,
    revoked: BTreeMap<SlotId, Generation>,
    revoking: Vec<(SlotId, Asked)>,
    attempts: BTreeMap<(SlotId, Generation), AttemptRecord>,
    stopping: Option<Asked>,
    /// The predecessor's `Fenced`, which is resent until a voter has received it.
    predecessor: Option<Note>,
}

/// Runs the guard until it is stopped.
///
/// # Errors
/// If it cannot listen.
pub async fn run(setting: Setting) -> Exit {
    // A new guard waits until all tasks of its predecessor are gone.
    while !setting.tasks.running().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    drop(setting.tasks.ended());
    setting.tasks.disarm();
    let mut incoming = setting.network.listen(setting.place.guard()).map_err(|e| e.to_string())?;
    let socket = setting.network.datagrams(setting.place.heartbeats()).map_err(|e| e.to_string())?;
    let (client_tx, mut from_client) = mpsc::channel(CLIENT_EVENTS_MAX);
    let boot = clock::host_now().boottime_ns.max(1);
    let mut guard = Guard {
        predecessor: setting.tasks.note(),
        setting,
        boot: BootId(boot),
        socket,
        clients: BTreeMap::new(),
        prepared: None,
        session: None,
        reports: BTreeMap::new(),
        revoked: BTreeMap::new(),
        revoking: Vec::new(),
        attempts: BTreeMap::new(),
        stopping: None,
    };
    let mut clients_made = 0;
    loop {
        guard.run_due_work();
        if guard.is_over() {
            return Ok(());
        }
        let pause = guard.next_look();
        let tasks = guard.setting.tasks.clone();
        tokio::select! {
            biased;
            (_, bytes) = guard.socket.receive() => guard.on_voter_datagram(&bytes),
            () = tasks.changed() => {}
            Some(from_client) = from_client.recv() => guard.on_client_event(from_client),
            Some(Ok(stream)) = incoming.next() => {
                clients_made += 1;
                guard.clients.insert(clients_made, Client::new(clients_made, stream, client_tx.clone()));
            }
            () = tokio::time::sleep(pause) => {}
        }
    }
}

impl Guard {
    /// Performs all periodic work that is due.
    fn run_due_work(&mut self) {
        let now = clock::host_now();
        let agent_present = self.clients.values().any(Client::is_agent);
        let tasks = self.setting.tasks.clone();
        if let Some(session) = &mut self.session {
            if tasks.timer_fired() {
                // The timer fired up to 1 % before the guard's own kill time, so the killing has already begun (R4).
                session.lease.end(now);
            }
            if session.send_due(now, agent_present, &self.socket) {
                session.arm_timer(now, &self.setting);
            }
            if session.phase(now) == LeasePhase::Killing {
                if !self.setting.mutant.is_some_and(Mutant::spares_tasks) {
                    tasks.kill_bound(world_ns());
                }
                if !tasks.running().values().any(|task| task.ends_with_lease)
                    || self.setting.mutant.is_some_and(Mutant::spares_tasks)
                {
                    session.lease.nothing_left(now);
                    tasks.disarm();
                }
            }
        }
        self.take_ended();
        self.publish_phase();
        self.handle_release();
        self.fence_predecessor();
        self.answer_revokes();
    }

    fn next_look(&mut self) -> Duration {
        let now = clock::host_now();
        let Some(session) = &mut self.session else { return LOOK };
        let send = session.lease.send_due_in(now).unwrap_or(LOOK);
        let kill = session.lease.kill_at().map_or(LOOK, |at| at.shortest_since(now));
        send.min(kill).clamp(Duration::from_millis(1), LOOK)
    }

    fn on_voter_datagram(&mut self, bytes: &[u8]) {
        let closed = datagram::read_closed_unverified(bytes);
        if self.predecessor.as_ref().is_some_and(|note| closed == Some(note.tenure)) {
            self.predecessor = None;
            self.setting.tasks.set_note(None);
        }
        let Some(session) = &mut self.session else { return };
        let effect = session.receive(bytes);
        let now = clock::host_now();
        if effect.renewed {
            session.arm_timer(now, &self.setting);
        }
        let id = session.id();
        let released = effect.release && !std::mem::replace(&mut session.release, effect.release);
        if effect.list_adopted || effect.targets_changed {
            self.note_for_successor();
        }
        if released {
            self.push(&Event::ReleaseRequested { session: id });
        }
    }

    /// Reports the tasks that have exited.
    fn take_ended(&mut self) {
        for ended in self.setting.tasks.ended() {
            self.record_exit(&ended);
            let Some(report) = self.reports.get_mut(&ended.number) else { continue };
            let at_boottime_ns = clock::host_now().boottime_ns;
            report.state = TaskState::Exited { how: ended.how, at_boottime_ns };
            let event = Event::TaskExited {
                slot: report.slot.clone(),
                generation: report.generation,
                task: report.task.clone(),
                how: ended.how,
                at_boottime_ns,
                killed: None,
                out_of_memory: false,
                lapsed: false,
            };
            self.push(&event);
        }
    }

    fn publish_phase(&mut self) {
        let Some(session) = &mut self.session else { return };
        let phase = session.phase(clock::host_now());
        if session.published_phase != phase {
            session.published_phase = phase;
            let session = session.id();
            tracing::info!(%session, ?phase, "the lease");
            self.push(&Event::LeasePhase { session, phase });
            self.note_for_successor();
        }
    }

    fn note_for_successor(&self) {
        let Some(session) = &self.session else { return };
        let over = session.published_phase == LeasePhase::Ended;
        self.setting.tasks.set_note((!over).then(|| session.note()));
    }

    /// Handles a release request from the controller: if no agent is connected, the guard stops the exclusive tasks itself.
    fn handle_release(&mut self) {
        let now = clock::host_now();
        let agent_present = self.clients.values().any(Client::is_agent);
        let Some(session) = &mut self.session else { return };
        if session.release && !agent_present && session.phase(now) <= LeasePhase::Valid {
            session.lease.end(now);
        }
    }

    fn fence_predecessor(&self) {
        let Some(note) = self.predecessor.as_ref().filter(|_| self.session.is_none()) else { return };
        for target in &note.targets {
            self.socket.send(&note.fenced, *target);
        }
    }

    fn is_over(&mut self) -> bool {
        let Some(asked) = self.stopping else { return false };
        let now = clock::host_now();
        if !self.setting.tasks.running().is_empty() {
            return false;
        }
        if let Some(session) = &mut self.session {
            session.lease.end(now);
            if session.phase(now) != LeasePhase::Ended {
                return false;
            }
        }
        self.answer(asked, Ok(Reply::Ok));
        true
    }

    fn push(&mut self, event: &Event) {
        for client in self.clients.values().filter(|client| client.wants_events) {
            client.send(&GuardFrame::Event(event.clone()));
        }
    }

    fn answer(&self, asked: Asked, outcome: Result<Reply, muster_guard::protocol::Refusal>) {
        let outcome = match outcome {
            Ok(reply) => Outcome::Done(reply),
            Err(refusal) => Outcome::Refused(refusal),
        };
        if let Some(client) = self.clients.get(&asked.client) {
            client.send(&GuardFrame::Reply { id: asked.request, outcome });
        }
    }

    fn on_client_event(&mut self, event: ClientEvent) {
        match event {
            ClientEvent::Gone(number) => {
                self.clients.remove(&number);
            }
            ClientEvent::Request(asked, request) => match self.handle_request(*request, asked) {
                Ok(Some(reply)) => self.answer(asked, Ok(reply)),
                Ok(None) => {}
                Err(refusal) => self.answer(asked, Err(refusal)),
            },
        }
    }
}

/// The simulation's true time, from the simulated kernel.
fn world_ns() -> u64 {
    crate::kernel::world_ns()
}

/// The `Fenced` of a session, sealed.
fn sealed_fenced(fenced: Fenced, key: &SessionKey) -> Vec<u8> {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    let length = datagram::encode_from_guard(&FromGuard::Fenced(fenced), key, &mut buffer);
    buffer[..length].to_vec()
}
