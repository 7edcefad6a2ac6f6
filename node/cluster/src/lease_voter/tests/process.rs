//! The code of the voter process, on a thread and over real sockets, with agents that come and go (LEASES.md R28).

use std::path::PathBuf;
use std::thread::JoinHandle;

use super::*;

const CLOSE: CloseRequest =
    CloseRequest { session: SESSION_IDENTITY.session, membership: MembershipId(5), reopens: Reopens(0) };

struct Host {
    _directory: tempfile::TempDir,
    path: PathBuf,
    address: SocketAddr,
    guard: UdpSocket,
    process: JoinHandle<std::io::Result<()>>,
}

impl Host {
    /// Starts a voter in an agent, calls `before`, and moves the voter to a process.
    fn start(before: impl FnOnce(&LeaseVoter)) -> (Self, LeaseVoter) {
        let Voter { lease_voter, address, guard, _thread: thread, .. } = Voter::start();
        before(&lease_voter);
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("voter.sock");
        let listener = program::listen(&path).unwrap();
        let process = std::thread::spawn(move || program::serve(listener, || Ok(())));
        let host = Self { _directory: directory, path, address, guard, process };
        lease_voter
            .move_to_process(
                thread,
                host.connect(),
                Setup { label: "label".to_owned(), addresses: vec![address] },
            )
            .unwrap();
        (host, lease_voter)
    }

    fn connect(&self) -> Connection {
        let connection = Connection::open(&self.path).unwrap().expect("the process listens");
        connection.set_timeout(PATIENCE).unwrap();
        connection
    }

    /// A new agent, which has not read its log yet.
    fn restarted_agent(&self) -> LeaseVoter {
        let agent = LeaseVoter::new(VoterIdentity { boot: BootId(99), ..IDENTITY });
        agent.expect_process();
        assert!(agent.attach(self.connect()).unwrap());
        agent
    }

    /// Whether a heartbeat is acked. A heartbeat of the closed session follows it, which is always answered.
    fn acks(&self) -> bool {
        let closed = SessionIdentity { session: SessionId(12), ..SESSION_IDENTITY };
        for tenure in [SESSION_IDENTITY, closed] {
            self.guard.send_to(&heartbeat(tenure, 1, KEY), self.address).unwrap();
        }
        let mut is_acked = false;
        loop {
            let mut buffer = [0; DATAGRAM_BYTES_MAX];
            let length = self.guard.recv(&mut buffer).unwrap();
            match datagram::open_answer(&buffer[..length], &KEY).unwrap() {
                Answer::Closed(answer) if answer.tenure == closed => return is_acked,
                answer => is_acked |= matches!(answer, Answer::Ack(_)),
            }
        }
    }

    fn stop(self) {
        self.connect().stop().unwrap();
        self.process.join().unwrap().unwrap();
    }
}

fn promise(voter: &LeaseVoter) -> Promise {
    loop {
        match voter.promise(CLOSE) {
            Err(Refusal::TooYoung { wait }) => std::thread::sleep(wait),
            result => return result.unwrap(),
        }
    }
}

#[test]
fn the_process_acks_without_an_agent_and_keeps_its_boot_for_the_next() {
    let (host, first) = Host::start(|_| {});
    drop(first);
    assert!(host.acks());
    let second = host.restarted_agent();
    let expected = Standing { boot: IDENTITY.boot, place: Place::Process, is_inherited: true };
    assert_eq!(
        (*second.standing().borrow(), second.process_setup().unwrap().addresses),
        (expected, vec![host.address])
    );
    assert!(host.acks());
    host.stop();
}

#[test]
fn a_promise_survives_both_moves_and_the_replay_of_the_log() {
    let (host, first) = Host::start(|voter| assert_eq!(promise(voter).boot, IDENTITY.boot));
    assert!(!host.acks());
    drop(first);
    let second = host.restarted_agent();
    second.move_to_agent();
    assert_eq!(second.standing().borrow().place, Place::Process, "this agent knows less than the process");
    replay(&second);
    assert!(second.process_setup().is_some() && !host.acks());
    second.move_to_agent();
    let _thread = second.serve(vec![bind(host.address).unwrap()], mpsc::channel(1).0).unwrap();
    assert!(!host.acks());
    assert_eq!(promise(&second).boot, IDENTITY.boot);
    host.process.join().unwrap().unwrap();
}

#[test]
fn the_replay_of_the_log_does_not_reopen_a_closed_session() {
    let (host, first) = Host::start(|_| {});
    apply(&first, 21, Change::Closed(SESSION_IDENTITY.session));
    assert!(first.ages().sessions.is_empty());
    drop(first);
    let second = host.restarted_agent();
    replay(&second);
    assert!(second.ages().sessions.is_empty() && !host.acks());
    host.stop();
}

#[test]
fn a_new_agent_opens_the_gate_only_when_it_has_caught_up() {
    let (host, first) = Host::start(|_| {});
    first.appended_membership(30);
    assert!(!host.acks());
    drop(first);
    let second = host.restarted_agent();
    second.truncated(Some(5));
    replay(&second);
    assert!(!host.acks(), "the log may have been rolled back");
    second.caught_up();
    assert!(host.acks());
    host.stop();
}

#[tokio::test]
async fn a_membership_entry_waits_until_the_process_has_closed_the_gate() {
    let (host, agent) = Host::start(|_| {});
    agent.break_link(&mut agent.lock(), &std::io::ErrorKind::TimedOut.into());
    agent.appended_membership(30);
    let mut confirmed = agent.confirmed();
    assert!(futures::poll!(&mut confirmed).is_pending() && host.acks());
    assert!(agent.attach(host.connect()).unwrap());
    confirmed.await;
    assert!(!host.acks());
    apply(&agent, 30, membership(30));
    assert!(agent.process_setup().is_some() && host.acks());
    host.stop();
}

#[test]
fn entries_that_the_process_has_missed_arrive_with_the_next_attach() {
    let (host, agent) = Host::start(|_| {});
    agent.break_link(&mut agent.lock(), &std::io::ErrorKind::TimedOut.into());
    apply(&agent, 21, Change::Closed(SESSION_IDENTITY.session));
    assert_eq!(agent.promise(CLOSE), Err(Refusal::NotUp));
    assert!(agent.attach(host.connect()).unwrap() && !host.acks());
    host.stop();
}

#[test]
fn the_agent_of_another_incarnation_stops_the_process() {
    let (host, first) = Host::start(|_| {});
    drop(first);
    let other = LeaseVoter::new(VoterIdentity { incarnation: Incarnation(2), ..IDENTITY });
    other.expect_process();
    assert!(!other.attach(host.connect()).unwrap());
    bind(host.address).expect("the port is free");
    host.process.join().unwrap().unwrap();
}

#[test]
fn a_process_that_no_agent_could_find_exits() {
    let (host, agent) = Host::start(|_| {});
    std::fs::remove_file(&host.path).unwrap();
    drop(agent);
    assert!(host.process.join().unwrap().is_err());
}
