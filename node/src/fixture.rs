//! The replicated state of a small cluster, for unit tests: as the log would make it. And who belongs to it.

use muster_core::command::{Bootstrap, Command, NodeDescription, OpenSession, Proposal, SessionKey};
use muster_core::id::{
    BootId, CertificateId, ClusterId, Incarnation, NodeId, NodeName, RequestId, Revision, ServiceName,
    SessionId, TaskName,
};
use muster_core::spec::{Driver, Enforcement, ExecSpec, Mode, ServiceSpec, TaskSpec};
use muster_core::state::{State, features};
use muster_core::time::{Stamp, Timing};
use muster_tls::{Authority, Credentials, Identity, KeyPair, Subject, Trust};

use crate::guard_link::GuardLink;
use crate::guard_link::door::LocalGuard;

/// A cluster of one node, n1 with the number 1.
pub(crate) fn founded(now: Stamp, node: NodeDescription) -> State {
    let mut state = State::default();
    let bootstrap = Bootstrap {
        cluster: ClusterId(1),
        name: "test".into(),
        incarnation: Incarnation(1),
        timing: Timing::LAN,
        node,
        node_name: NodeName::new("n1").unwrap(),
    };
    write(&mut state, now, Command::Bootstrap(bootstrap));
    state
}

/// The same with all rules of this version in force.
pub(crate) fn newest() -> State {
    let node = NodeDescription { features: (features::LOWEST, features::HIGHEST), ..Default::default() };
    State { features: features::HIGHEST, ..founded(Stamp(0), node) }
}

/// Applies a command that is accepted; where it stands in the log.
pub(crate) fn write(state: &mut State, now: Stamp, command: Command) -> Revision {
    let at = Revision(state.revision.0 + 1);
    let proposal = Proposal { stamp: now, request: RequestId::default(), actor: "test".into(), command };
    state.apply(at, &proposal).reply.unwrap();
    at
}

/// Opens the session of n1.
pub(crate) fn open_session(state: &mut State) -> SessionId {
    open_session_of(state, NodeId(1))
}

pub(crate) fn open_session_of(state: &mut State, node: NodeId) -> SessionId {
    let (guard_boot, key, inventory) = (BootId(1), SessionKey::default(), Vec::new());
    let enforcement = Enforcement::Kernel;
    let open = OpenSession { node, guard_boot, key, inventory, enforcement };
    SessionId(write(state, Stamp(0), Command::OpenSession(open)).0)
}

/// An exclusive service with one task, `server`.
pub(crate) fn service(name: &str) -> ServiceSpec {
    let exec = ExecSpec { command: vec!["/bin/serve".to_owned()], ..ExecSpec::default() };
    let task = TaskSpec::new(TaskName::new("server").unwrap(), Driver::Exec(exec));
    ServiceSpec::with_defaults(ServiceName::new(name).unwrap(), Mode::Exclusive, vec![task])
}

/// The way to a guard that is not there.
pub(crate) fn no_guard() -> GuardLink {
    let nowhere = std::path::PathBuf::from("/nonexistent");
    let door = LocalGuard {
        run_dir: nowhere.clone(),
        data_dir: nowhere.clone(),
        guard_exe: nowhere,
        autostart_guard: false,
    };
    GuardLink::new(std::sync::Arc::new(door)).0
}

/// A CA of that cluster.
pub(crate) fn authority() -> Authority {
    Authority::generate(ClusterId(1), Stamp(0)).unwrap()
}

/// What n1 shows, with the certificate 7 of this CA, which holds between these times.
pub(crate) fn credentials(authority: &Authority, begins: Stamp, ends: Stamp) -> Credentials {
    let (cluster, subject, certificate) = (ClusterId(1), Subject::Node(NodeId(1)), CertificateId(7));
    let (identity, key) =
        (Identity { cluster, subject, certificate, begins, ends }, KeyPair::generate().unwrap());
    let own = authority.sign(&key.request().unwrap(), &identity).unwrap();
    let trust = Trust::new(cluster, vec![authority.certificate().clone()]);
    Credentials::new(key, vec![own, authority.certificate().clone()], trust).unwrap()
}
