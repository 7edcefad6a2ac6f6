//! A database with synchronous replication, and a client that writes to every primary.
//!
//! Replication is instant between hosts that are connected. The simulation in `node/core/tests/promotion/` covers lag and
//! damaged data; this one tests how the rest of the agent treats the copies.

mod statements;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use muster_core::promotion::instance::{Sample, Step};
use muster_core::promotion::{Data, Directive, MemberId, Position, Quorum};

use self::statements::Statements;
use crate::invariants::Checker;
use crate::kernel::world_ns;
use crate::trace;

const SECOND: u64 = 1_000_000_000;
/// The cluster cannot be expected to know of a fault for this long: a lease, and the election of a leader.
const DETECTION_NS: u64 = 4 * SECOND;
/// A primary that still runs this long after the stop of a standby was not being stopped with it.
const WHOLE_STOP_NS: u64 = SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Record {
    id: u64,
    timeline: u64,
}

/// A data directory.
#[derive(Clone)]
struct Directory {
    /// The number that identifies this copy in reports.
    copy: u64,
    data: Data,
    log: Vec<Record>,
}

enum Role {
    Detached,
    Standby { upstream: usize, timeline: u64 },
    Primary { timeline: u64, quorum: Quorum },
}

struct Server {
    set: String,
    member: MemberId,
    role: Role,
}

#[derive(Default)]
struct Host {
    /// By the ID of their replica set.
    directories: BTreeMap<String, Directory>,
    server: Option<Server>,
    is_isolated: bool,
}

/// The planned stop of a standby without which commits wait.
struct HarmfulStop {
    at_ns: u64,
    host: usize,
    primary: (usize, u64),
}

#[derive(Default)]
struct Model {
    hosts: Vec<Host>,
    /// The records on which the client relies, for each replica set. A restore begins a new set.
    acknowledged: BTreeMap<String, Vec<Record>>,
    backup: Vec<Record>,
    last_commit_ns: u64,
    last_fault_ns: u64,
    harmful_stop: Option<HarmfulStop>,
    statements: Statements,
    serial: u64,
}

/// The database on all hosts; cheap to clone.
#[derive(Clone)]
pub struct Database {
    model: Arc<Mutex<Model>>,
    checker: Checker,
}

impl Database {
    #[must_use]
    pub fn new(hosts: usize, checker: Checker) -> Self {
        let model = Model { hosts: (0..hosts).map(|_| Host::default()).collect(), ..Model::default() };
        Self { model: Arc::new(Mutex::new(model)), checker }
    }

    fn lock(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A number that has not been used before.
    #[must_use]
    pub fn unique(&self) -> u64 {
        self.lock().unique()
    }

    /// The host and the timeline of the newest primary.
    #[must_use]
    pub fn primary(&self) -> Option<(usize, u64)> {
        self.lock().primaries().into_iter().max_by_key(|(_, timeline)| *timeline)
    }

    /// The time since the client's last acknowledgement.
    #[must_use]
    pub fn outage_ns(&self) -> u64 {
        world_ns() - self.lock().last_commit_ns
    }

    pub fn set_isolated(&self, host: usize, is_isolated: bool) {
        self.lock().hosts[host].is_isolated = is_isolated;
    }

    pub fn note_fault(&self) {
        self.lock().last_fault_ns = world_ns();
    }

    /// Writes one record to each primary, and checks the last planned stop.
    pub fn write(&self) {
        let mut model = self.lock();
        for (host, timeline) in model.primaries() {
            model.write(host, timeline);
        }

        let Some(stop) = model.harmful_stop.take_if(|stop| world_ns() >= stop.at_ns + WHOLE_STOP_NS) else {
            return;
        };
        if model.primaries().contains(&stop.primary) {
            let description =
                format!("the standby on n{} was stopped while another was missing", stop.host + 1);
            self.checker.report("10 needed instances stay", stop.at_ns, description);
        }
    }

    /// Records that Muster stops the server on a host, or discards its data.
    pub fn note_planned_stop(&self, host: usize) {
        let mut model = self.lock();
        if world_ns() < model.last_fault_ns + DETECTION_NS {
            return;
        }
        let Some(primary) = model.upstream(host) else { return };
        let Some(Role::Primary { timeline, quorum }) = model.role(primary) else { return };

        let confirming = model.confirming(primary, quorum);
        let is_needed = confirming.contains(&host) && confirming.len() == quorum.confirmed_by as usize;
        // If no standby is missing, waiting cannot help.
        let is_one_missing = confirming.len() + 1 < quorum.members.len();
        if is_needed && is_one_missing {
            model.harmful_stop = Some(HarmfulStop { at_ns: world_ns(), host, primary: (primary, *timeline) });
        }
    }

    /// The copy number and the contents of a host's directory for a replica set.
    #[must_use]
    pub fn examine(&self, host: usize, set: &str) -> (u64, Data) {
        let mut model = self.lock();
        let empty = Directory { copy: model.unique(), data: Data::Empty, log: Vec::new() };
        let directory = model.hosts[host].directories.entry(set.to_owned()).or_insert(empty);
        (directory.copy, directory.data)
    }

    pub fn stop_server(&self, host: usize) {
        self.lock().hosts[host].server = None;
    }

    pub fn back_up(&self, host: usize) {
        let mut model = self.lock();
        model.backup = model.directory(host).map(|directory| directory.log.clone()).unwrap_or_default();
    }

    /// Gives a host the data of the backup, for a new replica set.
    pub fn restore(&self, host: usize, set: &str) {
        let mut model = self.lock();
        let restored = Directory { copy: model.unique(), data: Data::Foreign, log: model.backup.clone() };
        model.acknowledged.insert(set.to_owned(), restored.log.clone());
        model.hosts[host].directories.insert(set.to_owned(), restored);
    }

    /// Carries out a step of a runner. Returns whether it has succeeded.
    #[must_use]
    pub fn perform(&self, host: usize, step: Step, directive: &Directive) -> bool {
        let mut model = self.lock();
        let role = match step {
            Step::Create | Step::Adopt | Step::Rewind | Step::Copy => {
                return model.replace_data(host, step, directive).is_some();
            }
            Step::Start | Step::Detach => Role::Detached,
            Step::Follow => match upstream_host(directive) {
                Some(upstream) => Role::Standby { upstream, timeline: directive.timeline },
                None => return false,
            },
            Step::Promote | Step::Barrier => {
                Role::Primary { timeline: directive.timeline, quorum: directive.quorum.clone() }
            }
            Step::Upgrade | Step::Exit => return true,
        };
        model.hosts[host].server =
            Some(Server { set: directive.set.clone(), member: directive.member, role });

        if step == Step::Promote {
            trace::line(&format!("n{}: the primary of timeline {}", host + 1, directive.timeline));
            let lost = model.begin_timeline(host, directive);
            if lost > 0 {
                let description =
                    format!("the new primary on n{} lacks {lost} acknowledged writes", host + 1);
                self.checker.report("9 no commit is lost", world_ns(), description);
            }
        }
        true
    }

    /// Measures a host's server.
    #[must_use]
    pub fn sample(&self, host: usize) -> Sample {
        let model = self.lock();
        let log = model.directory(host).map_or(&[][..], |directory| &directory.log);
        let position = log.last().map(|last| Position { timeline: last.timeline, offset: log.len() as u64 });
        let is_primary = matches!(model.role(host), Some(Role::Primary { .. }));
        let standbys = model.standbys(host).map(|(_, member)| (member, 0));

        Sample {
            position,
            is_streaming: model.upstream(host).is_some(),
            is_source: is_primary,
            standbys: is_primary.then(|| standbys.collect()),
            ..Sample::default()
        }
    }
}

/// The host whose address the directive names as the primary's.
fn upstream_host(directive: &Directive) -> Option<usize> {
    let (_, address) = directive.upstream()?;
    let (_, number) = address.rsplit_once('.')?;
    number.parse::<usize>().ok()?.checked_sub(1)
}

impl Model {
    fn unique(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn role(&self, host: usize) -> Option<&Role> {
        Some(&self.hosts[host].server.as_ref()?.role)
    }

    /// The directory of a host's server.
    fn directory(&self, host: usize) -> Option<&Directory> {
        let host = &self.hosts[host];
        host.directories.get(&host.server.as_ref()?.set)
    }

    fn directory_mut(&mut self, host: usize) -> Option<&mut Directory> {
        let host = &mut self.hosts[host];
        host.directories.get_mut(&host.server.as_ref()?.set)
    }

    fn primaries(&self) -> Vec<(usize, u64)> {
        let primary = |host| match self.role(host)? {
            Role::Primary { timeline, .. } => Some((host, *timeline)),
            Role::Detached | Role::Standby { .. } => None,
        };
        (0..self.hosts.len()).filter_map(primary).collect()
    }

    /// Whether `host` reaches a server on `source` that is the primary of this set and timeline.
    fn reaches(&self, host: usize, source: usize, set: &str, timeline: u64) -> bool {
        let is_connected = !self.hosts[host].is_isolated && !self.hosts[source].is_isolated;
        let is_same_set = self.hosts[source].server.as_ref().is_some_and(|server| server.set == set);
        is_connected && is_same_set && self.primaries().contains(&(source, timeline))
    }

    /// The host from which a standby replicates now.
    fn upstream(&self, host: usize) -> Option<usize> {
        let server = self.hosts[host].server.as_ref()?;
        let Role::Standby { upstream, timeline } = server.role else { return None };
        self.reaches(host, upstream, &server.set, timeline).then_some(upstream)
    }

    /// The hosts and members that replicate from a primary.
    fn standbys(&self, primary: usize) -> impl Iterator<Item = (usize, MemberId)> {
        let connected = (0..self.hosts.len()).filter(move |host| self.upstream(*host) == Some(primary));
        connected.filter_map(|host| Some((host, self.hosts[host].server.as_ref()?.member)))
    }

    /// The hosts whose confirmations count.
    fn confirming(&self, primary: usize, quorum: &Quorum) -> Vec<usize> {
        let counted = self.standbys(primary).filter(|(_, member)| quorum.members.contains(member));
        counted.map(|(host, _)| host).collect()
    }

    fn write(&mut self, primary: usize, timeline: u64) {
        let record = Record { id: self.unique(), timeline };
        let Some(directory) = self.directory_mut(primary) else { return };
        directory.log.push(record);
        let log = directory.log.clone();

        let standbys: Vec<usize> = self.standbys(primary).map(|(host, _)| host).collect();
        for standby in standbys {
            let Some(directory) = self.directory_mut(standby) else { continue };
            directory.log.extend(log.iter().skip(directory.log.len()));
            directory.data = Data::Present;
        }

        let Some(Server { set, role: Role::Primary { quorum, .. }, .. }) = &self.hosts[primary].server else {
            return;
        };
        if self.confirming(primary, quorum).len() >= quorum.confirmed_by as usize {
            self.acknowledged.insert(set.clone(), log);
            self.last_commit_ns = world_ns();
        }
    }

    /// Appends the record of a promotion. Returns the number of acknowledged records that the new primary lacks.
    fn begin_timeline(&mut self, host: usize, directive: &Directive) -> usize {
        let record = Record { id: self.unique(), timeline: directive.timeline };
        let acknowledged = self.acknowledged.get(&directive.set).cloned().unwrap_or_default();
        let Some(directory) = self.directory_mut(host) else { return acknowledged.len() };

        let kept = common_prefix(&acknowledged, &directory.log);
        directory.log.push(record);
        acknowledged.len() - kept
    }

    /// Returns `None` if the step needs a primary that cannot be reached.
    fn replace_data(&mut self, host: usize, step: Step, directive: &Directive) -> Option<()> {
        let own = self.hosts[host].directories.get(&directive.set)?.log.clone();
        let copy = self.unique();

        let (data, log) = if step == Step::Create {
            (Data::Present, vec![Record { id: copy, timeline: 0 }])
        } else if step == Step::Adopt {
            (Data::Present, own)
        } else {
            let source = upstream_host(directive)?;
            if !self.reaches(host, source, &directive.set, directive.timeline) {
                return None;
            }
            let mut log = self.directory(source)?.log.clone();
            if step == Step::Rewind {
                log.truncate(common_prefix(&log, &own));
            }
            (Data::Partial, log)
        };
        self.hosts[host].directories.insert(directive.set.clone(), Directory { copy, data, log });
        Some(())
    }
}

fn common_prefix(one: &[Record], other: &[Record]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}
