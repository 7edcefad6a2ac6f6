//! Concurrent clients that call the operator API continuously, through random agents.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_proto::v1;
use muster_test_support::PATIENCE;

use super::operation::{Call, Operation, Value};
use super::recorder::{Judged, Recorder};
use super::registers::{ANNOTATIONS, Answer, RegisterSnapshot, Registers};
use crate::wait::{self, Moment};
use crate::{Api, HarnessError};
use muster_sim::rng::Rng;

/// The number of clients: enough for calls to overlap, and few enough for two CPUs.
const CLIENTS: usize = 4;
/// The maximum pause between two calls of a client.
const PAUSE_MS: u64 = 120;
/// How long a write is retried under its request id before its outcome counts as unknown.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10);
/// The pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Values that are written repeatedly, so that some writes change nothing. All other values are written once.
const REPEATED: std::ops::Range<u64> = 1..3;

/// The clients and their recorded calls.
#[derive(Debug)]
pub struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    api: Api,
    recorder: Recorder,
    /// Held for reading during a call, so that a generation ends between calls.
    registers: RwLock<(u64, Registers)>,
    values: AtomicU64,
    surprises: Mutex<Vec<String>>,
    stop: AtomicBool,
}

impl Clients {
    /// Creates the first registers and starts the clients.
    ///
    /// # Errors
    /// If the registers cannot be created.
    pub fn start(api: Api, seed: u64) -> Result<Self, HarnessError> {
        let registers = Registers::new(0);
        registers.create(&api)?;
        let shared = Arc::new(Shared {
            api,
            recorder: Recorder::default(),
            registers: RwLock::new((0, registers)),
            values: AtomicU64::new(REPEATED.end),
            surprises: Mutex::default(),
            stop: AtomicBool::new(false),
        });
        let threads = (0..CLIENTS).map(|number| {
            let (shared, rng) = (Arc::clone(&shared), Rng::new(seed.wrapping_add(number as u64)));
            std::thread::spawn(move || {
                Client { number, shared, rng, id: 0, seq: 0, last_id: None, seen: None }.run()
            })
        });
        let threads = threads.collect();
        Ok(Self { shared, threads })
    }

    /// Ends a generation of registers: reads them a final time, checks their histories, and creates new ones.
    ///
    /// # Errors
    /// If the cluster cannot serve these requests.
    pub fn turn(&self) -> Result<Judged, HarnessError> {
        let Shared { api, recorder, registers, .. } = &*self.shared;
        let mut current = registers.write().unwrap_or_else(PoisonError::into_inner);
        let (generation, old) = current.clone();
        let (invoked, snapshot) = wait::until(PATIENCE, "a last look at the registers", || {
            let invoked = Moment::now();
            let looks = (0..api.agents()).find_map(|agent| old.read(api, agent));
            looks.map(|snapshot| (invoked, snapshot)).ok_or_else(|| "no agent answers".to_owned())
        })?;
        self.shared.record_snapshot(&old, CLIENTS, invoked, &snapshot);
        let new = Registers::new(generation + 1);
        new.create(api)?;
        *current = (generation + 1, new);
        drop(current);
        old.remove(api)?;
        let mut judged = recorder.judge(|register| old.holds(register));
        judged.violations.append(&mut self.shared.surprises.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(judged)
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            wait::join_or_report(thread, "a client of the API");
        }
    }
}

impl Shared {
    fn record_snapshot(
        &self,
        registers: &Registers,
        client: usize,
        invoked: Moment,
        snapshot: &RegisterSnapshot,
    ) {
        let returned = Some(Moment::now());
        let read = |value| Operation { client, call: Call::Read(value), invoked, returned };
        for (number, value) in snapshot.annotations.iter().enumerate() {
            self.recorder.record(&registers.annotation(number), read(*value));
        }
        self.recorder.record(&registers.declaration(), read(snapshot.declaration));
    }
}

struct Client {
    number: usize,
    shared: Arc<Shared>,
    rng: Rng,
    /// The client id in its request ids. It is replaced after each write with an unknown outcome.
    id: u64,
    seq: u64,
    /// The request id of its last write, if that had one.
    last_id: Option<v1::RequestId>,
    /// The last service spec that it read: generation, value, revision.
    seen: Option<(u64, Value, u64)>,
}

impl Client {
    fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let shared = Arc::clone(&self.shared);
            let current = shared.registers.read().unwrap_or_else(PoisonError::into_inner);
            match self.rng.below(10) {
                0..4 => self.read(&current),
                4..8 => self.write(&current.1),
                _ => self.declare(&current),
            }
            drop(current);
            wait::pass(Duration::from_millis(self.rng.below(PAUSE_MS)));
        }
    }

    fn agent(&mut self) -> usize {
        let agents = u64::try_from(self.shared.api.agents()).unwrap_or(1);
        usize::try_from(self.rng.below(agents)).unwrap_or(0)
    }

    fn read(&mut self, (generation, registers): &(u64, Registers)) {
        let (agent, invoked) = (self.agent(), Moment::now());
        if let Some(snapshot) = registers.read(&self.shared.api, agent) {
            self.shared.record_snapshot(registers, self.number, invoked, &snapshot);
            self.seen = Some((*generation, snapshot.declaration, snapshot.revision));
        }
    }

    fn write(&mut self, registers: &Registers) {
        let number = usize::try_from(self.rng.below(ANNOTATIONS as u64)).unwrap_or(0);
        let value = self.new_value();
        let invoked = Moment::now();
        let answer =
            self.until_known(|shared, agent, id| registers.write(&shared.api, agent, number, value, id));
        self.record(&registers.annotation(number), invoked, Call::Write(value), answer);
    }

    /// Replaces the service spec, either conditionally on the last one that it read, or unconditionally.
    fn declare(&mut self, (generation, registers): &(u64, Registers)) {
        let new = self.new_value();
        // A repeated value does not identify a revision, so the checker could not predict a compare-and-set on it.
        let seen = self.seen.filter(|(of, value, _)| of == generation && !REPEATED.contains(&value.0));
        let seen = seen.filter(|_| self.rng.percent(80));
        let revision = seen.map(|(_, _, revision)| revision);
        let invoked = Moment::now();
        let answer =
            self.until_known(|shared, agent, id| registers.declare(&shared.api, agent, new, revision, id));
        let call = match seen {
            Some((_, expected, _)) => {
                Call::CompareAndSet { expected, new, succeeded: answer == Answer::Done }
            }
            None => Call::Write(new),
        };
        let is_done = answer == Answer::Done;
        self.record(&registers.declaration(), invoked, call, answer);
        if let Some(id) = self.last_id.filter(|_| is_done && REPEATED.contains(&new.0)) {
            // A delayed copy of an acknowledged request must have no effect, so it is not part of the history.
            wait::pass(Duration::from_millis(PAUSE_MS));
            let agent = self.agent();
            let _ignored = registers.declare(&self.shared.api, agent, new, revision, Some(id));
        }
    }

    fn new_value(&mut self) -> Value {
        if self.rng.percent(50) {
            return Value(REPEATED.start + self.rng.below(REPEATED.end - REPEATED.start));
        }
        Value(self.shared.values.fetch_add(1, Ordering::Relaxed))
    }

    /// Performs a write. With a request id, it retries on random agents until the outcome is known, and the write must take
    /// effect only once. Without one, it makes a single attempt.
    fn until_known(&mut self, write: impl Fn(&Shared, usize, Option<v1::RequestId>) -> Answer) -> Answer {
        let shared = Arc::clone(&self.shared);
        self.last_id = None;
        if self.rng.percent(30) {
            let agent = self.agent();
            return write(&shared, agent, None);
        }
        if self.id == 0 {
            self.id = self.rng.number().max(1);
        }
        self.seq += 1;
        let id = v1::RequestId { client: self.id, seq: self.seq };
        self.last_id = Some(id);
        let begun = Moment::now();
        loop {
            let agent = self.agent();
            let answer = write(&shared, agent, Some(id));
            if answer != Answer::Unknown {
                return answer;
            }
            if begun.elapsed() > GIVE_UP_AFTER || shared.stop.load(Ordering::Relaxed) {
                self.id = 0;
                return answer;
            }
            wait::pass(RETRY_PAUSE);
        }
    }

    fn record(&self, register: &str, invoked: Moment, call: Call, answer: Answer) {
        let returned = match answer {
            Answer::Done | Answer::Mismatch => Some(Moment::now()),
            Answer::Unknown => None,
            Answer::Surprise(why) => {
                let mut surprises = self.shared.surprises.lock().unwrap_or_else(PoisonError::into_inner);
                surprises.push(format!("{register}: client {} was refused: {why}", self.number));
                None
            }
        };
        self.shared.recorder.record(register, Operation { client: self.number, call, invoked, returned });
    }
}
