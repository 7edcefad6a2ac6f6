//! The kernel neither responds nor sends for a frozen task, and its connections end with resets (LEASES.md R29).

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use libtest_mimic::{Failed, Trial};
use muster_guard::protocol::{Binding, LeasePhase, Request, TaskSpec};
use muster_test_support::{PATIENCE, safety_violation};

use crate::harness::{
    Cgroup, Host, TestResult, cgroup_of, dies, eventually, is_frozen, runs, shell, skipped, trial,
};
use crate::suspension::{LONG_MS, status, suspend, wait_for_more, with_host, with_wrapped_host};

/// Connects to the port in its argument. After one byte it listens, and sends the number of its own port. On every connection
/// it echoes each byte, after passing it through a connection to itself. It responds to `f` with endless data.
const SERVER: &str = r#"
import socket, sys, threading
outgoing = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
outgoing.recv(1)
listener = socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True)
port = listener.getsockname()[1]
near, far = socket.create_connection(("127.0.0.1", port)), listener.accept()[0]
outgoing.sendall(port.to_bytes(2, "big"))
def serve(peer):
    while byte := peer.recv(1):
        while byte == b"f":
            peer.sendall(bytes(65536))
        near.sendall(byte)
        peer.sendall(far.recv(1))
threading.Thread(target=serve, args=[outgoing]).start()
while True:
    threading.Thread(target=serve, args=[listener.accept()[0]]).start()
"#;
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
/// The kernel completes a handshake on the loopback device within the system call.
const NO_RESPONSE: Duration = Duration::from_millis(100);

macro_rules! with_hosts {
    ($($test:ident,)*) => { vec![$(trial(stringify!($test), true, || with_host($test))),*] };
}

pub fn trials() -> Vec<Trial> {
    let mut trials = with_hosts![
        a_short_suspension_accepts_no_connection_and_ends_none,
        a_long_suspension_resets_only_clients,
        a_killed_task_sends_resets_and_no_queued_data,
        a_guard_crash_releases_no_queued_data,
        the_cgroup_of_a_container_is_filtered_and_can_be_reused,
        an_upgraded_guard_filters_packets,
        a_task_that_waits_for_a_local_disk_is_suspended,
    ];
    trials.push(trial("guard_without_bpf_suspends_and_reports_no_filter", true, || {
        with_wrapped_host(&["unshare", "-Ur"], guard_without_bpf_suspends_and_reports_no_filter)
    }));
    trials
}

struct Server {
    pid: i32,
    port: u16,
    /// The connection that the server has opened.
    outgoing: TcpStream,
}

impl Server {
    fn start(host: &mut Host, cgroup: Option<&Cgroup>) -> Result<Self, Failed> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let mut spec = TaskSpec { suspend_ms: LONG_MS, ..shell("exec python3 -c \"$0\" $1") };
        spec.argv.extend([SERVER.to_owned(), listener.local_addr()?.port().to_string()]);
        let pid = host.start_task(host.order("db", 5, Binding::Exclusive, spec))?;
        let (mut outgoing, _) = eventually("the server connects", || listener.accept().ok())?;
        cgroup.map_or(Ok(()), |cgroup| cgroup.add(pid))?;
        let mut port = [0; 2];
        outgoing.set_read_timeout(Some(PATIENCE))?;
        outgoing.write_all(b"?")?;
        outgoing.read_exact(&mut port)?;
        Ok(Self { pid, port: u16::from_be_bytes(port), outgoing })
    }

    /// Connects with IPv4 and IPv6.
    fn clients(&self) -> [TcpStream; 2] {
        LOOPBACK.map(|ip| {
            let client = TcpStream::connect_timeout(&(ip, self.port).into(), PATIENCE).expect("it listens");
            client.set_read_timeout(Some(PATIENCE)).expect("a valid timeout");
            assert_eq!(echo(&client), Ok(()));
            client
        })
    }

    #[track_caller]
    fn assert_silent(&self) {
        for ip in LOOPBACK {
            let connected = TcpStream::connect_timeout(&SocketAddr::new(ip, self.port), NO_RESPONSE);
            assert_eq!(connected.err().map(|error| error.kind()), Some(ErrorKind::TimedOut), "{ip}");
        }
    }

    /// Suspends the server with a full send queue on its outgoing connection, and reads the data that has already arrived.
    fn suspend_with_queued_data(&mut self, host: &mut Host) -> TestResult {
        self.outgoing.write_all(b"f")?;
        assert_eq!(receive(&self.outgoing), Ok(()));
        suspend(host)?;
        self.outgoing.set_nonblocking(true)?;
        while self.outgoing.read(&mut vec![0; 65536]).is_ok_and(|count| count > 0) {}
        Ok(self.outgoing.set_nonblocking(false)?)
    }
}

fn receive(mut stream: &TcpStream) -> Result<(), ErrorKind> {
    stream.read_exact(&mut [0]).map_err(|error| error.kind())
}

fn echo(mut stream: &TcpStream) -> Result<(), ErrorKind> {
    stream.write_all(b"?").map_err(|error| error.kind())?;
    receive(stream)
}

fn resume(host: &mut Host) -> TestResult {
    host.voter.acks.store(true, SeqCst);
    host.wait_for_phase(LeasePhase::Valid)
}

fn close_session(host: &mut Host) -> TestResult {
    host.voter.closed.store(true, SeqCst);
    host.wait_for_phase(LeasePhase::Ended)
}

fn a_short_suspension_accepts_no_connection_and_ends_none(host: &mut Host) -> TestResult {
    assert_eq!(status(host)?.packet_filter, Some(Ok(())));
    let server = Server::start(host, None)?;
    for _ in 0..2 {
        let clients = server.clients();
        suspend(host)?;
        server.assert_silent();
        resume(host)?;
        assert_eq!(clients.each_ref().map(echo), [Ok(()); 2]);
    }
    Ok(())
}

fn a_long_suspension_resets_only_clients(host: &mut Host) -> TestResult {
    let server = Server::start(host, None)?;
    let clients = server.clients();
    suspend(host)?;
    assert_eq!(clients.each_ref().map(receive), [Err(ErrorKind::ConnectionReset); 2]);
    assert!(is_frozen(server.pid)?);
    server.assert_silent();
    resume(host)?;
    assert_eq!(echo(&server.outgoing), Ok(()));
    server.clients();
    Ok(())
}

fn a_killed_task_sends_resets_and_no_queued_data(host: &mut Host) -> TestResult {
    let mut server = Server::start(host, None)?;
    let clients = server.clients();
    server.suspend_with_queued_data(host)?;
    close_session(host)?;
    for stream in clients.iter().chain([&server.outgoing]) {
        assert_eq!(receive(stream), Err(ErrorKind::ConnectionReset));
    }
    Ok(())
}

fn a_guard_crash_releases_no_queued_data(host: &mut Host) -> TestResult {
    let mut server = Server::start(host, None)?;
    server.suspend_with_queued_data(host)?;
    host.kill_guard()?;
    dies(server.pid)?;
    host.start_guard()?;
    host.connect()?;
    host.voter.acks.store(true, SeqCst);
    host.open_session()?;
    Server::start(host, None)?.clients();
    // This FIN announces the free window, so the old socket would respond at once.
    server.outgoing.shutdown(std::net::Shutdown::Write)?;
    server.outgoing.set_read_timeout(Some(NO_RESPONSE))?;
    assert!(receive(&server.outgoing).is_err(), "{}", safety_violation("a dead task has sent data"));
    Ok(())
}

fn the_cgroup_of_a_container_is_filtered_and_can_be_reused(host: &mut Host) -> TestResult {
    let container = Cgroup::create()?;
    let server = Server::start(host, Some(&container))?;
    let (clients, path) = (server.clients(), cgroup_of(server.pid)?);
    suspend(host)?;
    server.assert_silent();
    close_session(host)?;
    assert_eq!(clients.each_ref().map(receive), [Err(ErrorKind::ConnectionReset); 2]);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    run(&format!("echo 0 > $0/cgroup.procs && : > /dev/tcp/127.0.0.1/{port}"), &path)
}

fn an_upgraded_guard_filters_packets(host: &mut Host) -> TestResult {
    let server = Server::start(host, None)?;
    host.call(Request::Reload { exe: std::env::current_exe()?.display().to_string() })?;
    suspend(host)?;
    server.assert_silent();
    resume(host)?;
    server.clients();
    Ok(())
}

fn guard_without_bpf_suspends_and_reports_no_filter(host: &mut Host) -> TestResult {
    if std::fs::read_to_string("/proc/sys/kernel/unprivileged_bpf_disabled")?.trim() == "0" {
        return skipped("every user may call bpf() here");
    }
    assert!(matches!(status(host)?.packet_filter, Some(Err(_))));
    let server = Server::start(host, None)?;
    suspend(host)?;
    resume(host)?;
    server.clients();
    Ok(())
}

/// Runs a script whose `$0` is the path.
fn run(script: &str, path: &Path) -> TestResult {
    let output = Command::new("bash").args(["-c", script]).arg(path).output()?;
    if output.status.success() { Ok(()) } else { Err(format!("{script}: {output:?}").into()) }
}

fn a_task_that_waits_for_a_local_disk_is_suspended(host: &mut Host) -> TestResult {
    struct FrozenDisk(std::fs::File);
    impl Drop for FrozenDisk {
        fn drop(&mut self) {
            let fd = std::os::fd::AsRawFd::as_raw_fd(&self.0);
            run("fsfreeze -u $0", Path::new(&format!("/proc/{}/fd/{fd}", std::process::id()))).ok();
        }
    }
    let dir = host.path("");
    run("cd $0 && mkdir disk && mkfs.ext4 -q image 8M", &dir)?;
    // The mount exists only in the task's namespace.
    let script = "cd $0 && mount -o loop image disk && exec 3> disk/log && : > mounted && \
        until [ -e go ]; do sleep 0.01; done; echo >&3; : > ran; exec sleep 1000";
    let mut spec = TaskSpec { suspend_ms: LONG_MS, ..shell(script) };
    spec.argv.push(dir.display().to_string());
    let pid = host.start_task(host.order("db", 5, Binding::Exclusive, spec))?;
    eventually("the disk is mounted", || dir.join("mounted").exists().then_some(()))?;
    let disk = FrozenDisk(std::fs::File::open(format!("/proc/{pid}/cwd/disk"))?);
    run(&format!("fsfreeze -f /proc/{pid}/cwd/disk && : > $0/go"), &dir)?;
    let call = || std::fs::read_to_string(format!("/proc/{pid}/syscall")).ok();
    eventually("the write is blocked", || {
        call().filter(|it| it.starts_with(&format!("{} ", libc::SYS_write)))
    })?;
    suspend(host)?;
    wait_for_more(&host.voter.probes)?;
    assert!(runs(pid) && !is_frozen(pid)?);
    drop(disk);
    eventually("the task has left the kernel and is frozen", || is_frozen(pid).ok()?.then_some(()))?;
    assert!(!dir.join("ran").exists(), "{}", safety_violation("the task ran without a lease"));
    resume(host)?;
    eventually("the task continues", || dir.join("ran").exists().then_some(()))
}
