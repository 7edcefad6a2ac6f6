//! Counts the unfinished connections in the kernel's TCP tables, and lists the listeners.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, SocketAddr};

pub use muster_base::tcp_table::Namespace;
use muster_base::tcp_table::state::{
    CLOSE_WAIT, CLOSING, ESTABLISHED, FIN_WAIT1, FIN_WAIT2, LAST_ACK, SYN_RECV,
};
use muster_base::tcp_table::{self, Socket};

/// The unfinished TCP connections of a network namespace, by local port and address.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Table(BTreeMap<u16, BTreeMap<IpAddr, u64>>);

impl Table {
    /// Reads the table. The kernel does not take a snapshot, so a connection can be missed while others open and close.
    pub fn read(namespace: Namespace) -> io::Result<Self> {
        let mut table = Self::default();
        for (path, is_optional) in [(namespace.ipv6_table(), true), (namespace.ipv4_table(), false)] {
            match File::open(&path).and_then(|file| table.add(BufReader::new(file))) {
                // A kernel without IPv6.
                Err(error) if is_optional && error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    return Err(io::Error::new(
                        error.kind(),
                        format!("cannot read {}: {error}", path.display()),
                    ));
                }
                Ok(()) => {}
            }
        }
        Ok(table)
    }

    /// Counts the connections to a port whose local address passes the filter.
    pub fn count(&self, port: u16, filter: impl Fn(IpAddr) -> bool) -> u64 {
        let by_address = self.0.get(&port).into_iter().flatten();
        by_address.filter(|(address, _)| filter(**address)).map(|(_, count)| count).sum()
    }

    /// Whether a connection has one of these local addresses.
    pub fn has_any_at(&self, addresses: &[IpAddr]) -> bool {
        self.0.values().any(|by_address| addresses.iter().any(|address| by_address.contains_key(address)))
    }

    /// A line that cannot be parsed is an error, because skipping it could end a drain early.
    fn add(&mut self, file: impl BufRead) -> io::Result<()> {
        for socket in tcp_table::parse(file) {
            let socket = socket?;
            if is_unfinished(&socket) {
                *self.0.entry(socket.port).or_default().entry(socket.address.to_canonical()).or_default() +=
                    1;
            }
        }
        Ok(())
    }
}

/// The listening sockets of the host.
pub fn listeners() -> BTreeSet<SocketAddr> {
    listeners_in(Namespace::Host).into_iter().map(|(address, _)| address).collect()
}

/// The listening sockets with their inodes.
pub(super) fn listeners_in(namespace: Namespace) -> Vec<(SocketAddr, u64)> {
    namespace.listeners().map(|it| (SocketAddr::new(it.address.to_canonical(), it.port), it.inode)).collect()
}

/// Whether stopping the server could still lose a request or a response.
fn is_unfinished(socket: &Socket) -> bool {
    match socket.state {
        // These include connections that the server has not accepted yet.
        ESTABLISHED | SYN_RECV | CLOSE_WAIT => true,
        // The server has ended its direction. It may still be reading, or its response may still be in transit.
        FIN_WAIT1 | FIN_WAIT2 | LAST_ACK | CLOSING => socket.inode != 0 || socket.unacknowledged > 1,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};

    use muster_base::tcp_table::state::LISTEN;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const HEADER: &str =
        "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n";

    fn parse(lines: &str) -> io::Result<Table> {
        let mut table = Table::default();
        table.add(format!("{HEADER}{lines}").as_bytes()).map(|()| table)
    }

    /// A line as the kernel prints it. The remote port is always 80.
    fn line(address: IpAddr, port: u16, state: u8, unacknowledged: u32, inode: u64) -> String {
        let bytes = match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let words =
            bytes.chunks(4).map(|word| format!("{:08X}", u32::from_ne_bytes(word.try_into().unwrap())));
        let address = words.collect::<Vec<_>>().concat();
        format!(
            "   7: {address}:{port:04X} {address}:0050 {state:02X} {unacknowledged:08X}:00000009 00:00000000 00000000  1000        \
             0 {inode} 1 0000000000000000 20 4 30 10 -1\n"
        )
    }

    #[test]
    fn a_connection_counts_until_the_server_has_finished_with_it() {
        let counted = |unacknowledged, inode| {
            let count = |state| {
                let line = line(IpAddr::from([10, 0, 0, 1]), 8080, state, unacknowledged, inode);
                parse(&line).unwrap().count(8080, |_| true)
            };
            (1..=12).filter(|state| count(*state) == 1).collect::<Vec<u8>>()
        };
        assert_eq!(counted(1, 0), [ESTABLISHED, SYN_RECV, CLOSE_WAIT]);
        let all = [ESTABLISHED, SYN_RECV, FIN_WAIT1, FIN_WAIT2, CLOSE_WAIT, LAST_ACK, CLOSING];
        assert_eq!(counted(2, 0), all);
        assert_eq!(counted(0, 4711), all);
    }

    #[test]
    fn the_kernel_reports_a_half_closed_connection() {
        // A dual-stack listener has its IPv4 clients in the IPv6 table.
        let listener = TcpListener::bind("[::]:0").or_else(|_| TcpListener::bind("0.0.0.0:0")).unwrap();
        let (address, port) = (IpAddr::from([127, 0, 0, 1]), listener.local_addr().unwrap().port());
        // Concurrent tests change the table during a read, which can hide or repeat a line.
        let has = |wanted| {
            (0..100).any(|_| {
                Table::read(Namespace::Host).unwrap().count(port, |local| local == address) == wanted
            })
        };
        let mut client = TcpStream::connect((address, port)).unwrap();
        assert!(has(1), "before it is accepted");
        let (mut server, _) = listener.accept().unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        server.read_to_end(&mut Vec::new()).unwrap();
        assert!(has(1), "the client waits for its response");
        server.write_all(b"response").unwrap();
        drop(server);
        client.read_to_end(&mut Vec::new()).unwrap();
        assert!(has(0));
        assert!(Table::read(Namespace::Process(u32::MAX)).is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(12), ..ProptestConfig::default() })]

        #[test]
        fn connections_are_counted_by_local_port_and_address(
            sockets in prop::collection::vec((any::<IpAddr>(), 79..83_u16, any::<bool>(), any::<u32>(), any::<u64>()), 0..40),
        ) {
            let (mut text, mut expected) = (String::new(), Table::default());
            for (address, port, is_open, unacknowledged, inode) in sockets {
                text += &line(address, port, if is_open { ESTABLISHED } else { LISTEN }, unacknowledged, inode);
                if is_open {
                    *expected.0.entry(port).or_default().entry(address.to_canonical()).or_default() += 1;
                }
            }
            prop_assert_eq!(parse(&text).unwrap(), expected);
        }

        #[test]
        fn a_damaged_line_does_not_panic_and_a_short_one_is_an_error(
            address in any::<IpAddr>(), at in 1..90_usize, noise in "\\PC{0,8}",
        ) {
            let mut line = line(address, 80, ESTABLISHED, 0, 1);
            prop_assert!(parse(&line[..at]).is_err());
            line.replace_range(at..=at, &noise);
            prop_assert!(parse(&line).ok().is_none_or(|table| table.0.len() <= 1));
        }
    }
}
