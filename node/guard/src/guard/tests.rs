//! Tests request handling and timing on a guard whose event loop is not running.

mod children;

use std::net::UdpSocket;
use std::os::unix::net::UnixStream;

use muster_core::id::{NodeId, Revision};
use muster_core::lease::{Ack, Answer, VoterAddresses};

use super::session::tests::{at, leased};
use super::*;
use crate::datagram;
use crate::protocol::{ClientRole, TaskState};

/// The client number of the agent's connection.
pub(super) const AGENT: u64 = 1;

pub(super) fn guard() -> (tempfile::TempDir, Guard) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().to_owned();
    let lock = || tempfile::tempfile().unwrap();
    let mut guard = Guard::new(Startup {
        listener: UnixListener::bind(path.join("guard.sock")).unwrap(),
        options: Options {
            run_dir: path.clone(),
            data_dir: path,
            foreground: true,
            exe: "/bin/false".into(),
            log_writer: None,
        },
        boot: BootId(1),
        isolation: Isolation::Namespaces,
        ordinary: Ordinary { nice: 0, oom_score_adj: 0, core_bytes: None },
        locks: [lock(), lock()],
    });
    // The peer is unused, so replies are discarded.
    let (stream, _gone) = UnixStream::pair().unwrap();
    let mut agent = Client::new(AGENT, stream);
    agent.role = Some(ClientRole::Agent);
    guard.clients.push(agent);
    (directory, guard)
}

#[test]
fn unreported_task_exit_is_detected() {
    let (_directory, mut guard) = guard();
    guard.tasks.all.push(tasks::tests::task("db", 1));
    guard.advance_tasks(clock::now());
    assert!(matches!(guard.tasks.all[0].state, TaskState::Exited { .. }));
}

#[test]
fn guard_wakes_at_the_deadline_and_polls_only_while_killing() {
    let (_directory, mut guard) = guard();
    guard.session = Some(leased());
    assert!(guard.next_timeout(at(10)) > Some(KILL_POLL_INTERVAL));
    guard.keep_lease(at(940));
    assert!(guard.next_timeout(at(940)).unwrap() <= Duration::from_millis(10));
    assert_eq!(guard.next_timeout(at(951)), Some(KILL_POLL_INTERVAL));
    guard.awaits_clean_up = true;
    assert_eq!(guard.next_timeout(at(951)), None);
    guard
        .tasks
        .all
        .push(tasks::Task { kill_at_ns: Some(at(971).boottime_ns), ..tasks::tests::wired("db", 1).0 });
    assert_eq!(guard.next_timeout(at(951)), Some(Duration::from_millis(20)));
}

#[test]
fn client_beyond_the_limit_waits() {
    let (directory, mut guard) = guard();
    let _waits = UnixStream::connect(directory.path().join("guard.sock")).unwrap();
    for (clients, is_accepted) in [(CLIENTS_MAX - 1, true), (CLIENTS_MAX, false)] {
        guard.clients.resize_with(clients, || Client::new(2, UnixStream::pair().unwrap().0));
        guard.list_sources();
        guard.watch.wait(Some(Duration::ZERO)).unwrap();
        assert_eq!(
            (0..).map_while(|index| guard.watch.ready(index)).any(|it| it == Source::Listener),
            is_accepted
        );
    }
}

#[test]
fn release_runs_only_on_request_regardless_of_observers() {
    for release in [false, true] {
        let (_directory, mut guard) = guard();
        guard.session.insert(leased()).release = release;
        guard
            .tasks
            .all
            .push(tasks::Task { state: TaskState::Running { pid: 7 }, ..tasks::tests::task("db", 1) });
        (guard.clients[0].role, guard.clients[0].gone) = (Some(ClientRole::Observer), true);
        guard.forget_gone_clients();
        guard.advance_release(at(20));
        assert_eq!(guard.tasks.all[0].is_running(), !release);
    }
}

#[test]
fn lease_status_reports_overflows_and_realtime_priority() {
    let (_directory, mut guard) = guard();
    (guard.network.overflowed, guard.realtime) = (7, true);
    let status = guard.lease_status(at(0));
    assert_eq!((status.overflowed, status.realtime), (7, true));
}

/// Only one of two voters reports the new address, so the list is not adopted yet.
#[test]
fn a_successor_knows_the_new_address_of_a_voter() {
    let ((directory, mut guard), key, mut grant) = (guard(), SessionKey([7; 32]), orders::tests::grant(10));
    grant.grant.list.membership.configs[0].insert(NodeId(2));
    grant.grant.list.voters.push(VoterAddresses { node: NodeId(2), addresses: Vec::new() });
    let (tenure, mut list) = (grant.grant.tenure, grant.grant.list.clone());
    let session = guard.session.insert(Session::new(clock::now(), grant, key.clone()));
    let seq = session.lease.heartbeat(clock::now(), true).unwrap().seq;

    let voter = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = voter.local_addr().unwrap();
    (list.addresses_revision, list.voters[1].addresses) = (Revision(2), vec![address]);
    let (list_version, list) = (list.version(), Some(list.into()));
    let ack = Ack {
        tenure,
        voter: NodeId(1),
        boot: BootId(1),
        seq,
        list_version,
        list,
        release: false,
        terms: None,
    };
    let mut bytes = [0; datagram::DATAGRAM_BYTES_MAX];
    let length = datagram::encode_answer(&Answer::Ack(ack), &key, &mut bytes);
    guard.network.send(b"here", address);
    voter.send_to(&bytes[..length], voter.recv_from(&mut [0; 4]).unwrap().1).unwrap();
    assert!(
        kernel::wait_readable(guard.network.v4.as_ref().unwrap().as_fd(), crate::fixture::SOON_MS).unwrap()
    );
    guard.receive_from_voters();
    assert!(
        std::fs::read_to_string(directory.path().join("guard.succession"))
            .unwrap()
            .contains(&address.to_string())
    );
}
