//! A balancer on a thread, and servers behind it.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use muster_balancer::control::Client;
use muster_balancer::report::{Counters, Report};
use muster_balancer::server::{Options, Server};
use muster_balancer::table::{Admission, Backend, Port, Table, Version};
use muster_test_support::PATIENCE;
pub use muster_test_support::wait::wait_for;
use socket2::{Domain, SockRef, Socket, Type};

pub const PORT: u16 = 19_080;
pub const SESSION: u64 = 7;

pub fn is_long() -> bool {
    std::env::var_os("MUSTER_LONG").is_some_and(|value| value == "1")
}

/// A loopback address that no other test uses.
pub fn own_ip() -> IpAddr {
    Ipv4Addr::new(127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255)).into()
}

pub struct Balancer {
    pub control: Client,
    pub socket: String,
    pub address: SocketAddr,
    pub thread: JoinHandle<io::Result<()>>,
    revision: Cell<u64>,
}

impl Balancer {
    pub fn start() -> Self {
        Self::start_with(own_ip(), 4096)
    }

    pub fn start_with(ip: IpAddr, open_files: u64) -> Self {
        let socket = format!("muster-balancer-test-{:x}", fastrand::u128(..));
        let agent_user = nix::unistd::geteuid().as_raw();
        let options = Options { socket: socket.clone(), agent_user, label: "test".to_owned(), open_files };
        let server = Server::bind(options).expect("a free name");
        let thread = thread::spawn(|| server.run());
        let control = Client::connect(&socket, nix::unistd::getpid().as_raw(), PATIENCE).expect("a listener");
        Self { control, socket, address: SocketAddr::new(ip, PORT), thread, revision: Cell::new(0) }
    }

    pub fn table(&self, backends: &[Backend]) -> Table {
        Table {
            listen: vec![self.address.ip()],
            connect_timeout_ms: 30_000,
            wait_ms: 60_000,
            validity_ms: None,
            sessions: [SESSION].into(),
            ports: vec![Port { number: PORT, service: "web".to_owned(), backends: backends.to_vec() }],
            routes: Vec::new(),
            health: None,
        }
    }

    pub fn set(&self, table: Table) {
        self.revision.set(self.revision.get() + 1);
        let version = Version { incarnation: 1, revision: self.revision.get() };
        self.control.set_table(version, Arc::new(table)).expect("the table is accepted");
    }

    pub fn route(&self, backends: &[Backend]) {
        self.set(self.table(backends));
    }

    pub fn connect(&self) -> TcpStream {
        connect(self.address).expect("the port is open")
    }

    pub fn report(&self) -> Report {
        self.control.report().expect("a report")
    }

    pub fn counters(&self) -> Counters {
        self.report().ports[0].counters
    }
}

pub fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(stream)
}

pub fn ready(address: SocketAddr) -> Backend {
    Backend {
        address,
        generation: 1,
        session: Some(SESSION),
        is_exclusive: false,
        proxy_protocol: false,
        admission: Admission::Ready,
        is_remote: false,
        is_unproven: false,
    }
}

/// A server whose connections the test accepts itself.
pub fn listen() -> (TcpListener, Backend) {
    let listener = TcpListener::bind((own_ip(), 0)).expect("a free port");
    // Linux applies this timeout to `accept`.
    SockRef::from(&listener).set_read_timeout(Some(PATIENCE)).expect("a valid timeout");
    let backend = ready(listener.local_addr().expect("an address"));
    (listener, backend)
}

pub fn accept(listener: &TcpListener) -> TcpStream {
    let (stream, _) = listener.accept().expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a valid timeout");
    stream
}

/// A server that sends its name, and then echoes until the end of its input.
pub fn echo(name: u8) -> Backend {
    let (listener, backend) = listen();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || {
                (&stream).write_all(&[name]).and_then(|()| io::copy(&mut &stream, &mut &stream))
            });
        }
    });
    backend
}

/// An address that refuses connections.
pub fn refusing() -> Backend {
    ready(SocketAddr::new(own_ip(), PORT + 1))
}

/// An address that does not answer, like a host that has crashed: its listen queue is full.
pub fn silent() -> ((Socket, TcpStream), Backend) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    let address = SocketAddr::new(own_ip(), PORT + 2);
    socket.bind(&address.into()).and_then(|()| socket.listen(0)).expect("a free port");
    ((socket, connect(address).expect("room for one connection")), ready(address))
}

pub fn read_byte(mut stream: &TcpStream) -> io::Result<u8> {
    let mut byte = [0];
    stream.read_exact(&mut byte).map(|()| byte[0])
}

pub fn name_of(stream: &TcpStream) -> u8 {
    read_byte(stream).expect("the server's name")
}

pub fn echoes(mut stream: &TcpStream) -> bool {
    stream.write_all(b"?").is_ok() && read_byte(stream).is_ok_and(|byte| byte == b'?')
}

pub fn is_reset(stream: &TcpStream) -> bool {
    read_byte(stream).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset)
}

/// Whether a new connection is reset. The reset can arrive before `connect` returns.
pub fn is_refused(address: SocketAddr) -> bool {
    connect(address)
        .map_or_else(|error| error.kind() == io::ErrorKind::ConnectionReset, |stream| is_reset(&stream))
}
