//! Parses `/proc/PID/net/tcp` and `tcp6` line by line, because a table can have hundreds of thousands of them.
//!
//! The kernel does not take a snapshot, so a socket can be missed or repeated while others open and close.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::IpAddr;
use std::path::PathBuf;

/// The values of [`Socket::state`], from include/net/tcp_states.h.
pub mod state {
    pub const ESTABLISHED: u8 = 1;
    pub const SYN_RECV: u8 = 3;
    pub const FIN_WAIT1: u8 = 4;
    pub const FIN_WAIT2: u8 = 5;
    pub const CLOSE_WAIT: u8 = 8;
    pub const LAST_ACK: u8 = 9;
    pub const LISTEN: u8 = 10;
    pub const CLOSING: u8 = 11;
}

/// A network namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespace {
    /// That of this process.
    Host,
    /// That of another process.
    Process(u32),
}

impl Namespace {
    /// The table of its IPv4 sockets.
    #[must_use]
    pub fn ipv4_table(self) -> PathBuf {
        self.table("tcp")
    }

    /// The table of its IPv6 sockets. A kernel without IPv6 has none.
    #[must_use]
    pub fn ipv6_table(self) -> PathBuf {
        self.table("tcp6")
    }

    /// All sockets. A table is read up to its first error.
    pub fn sockets(self) -> impl Iterator<Item = Socket> {
        self.readable_tables().flat_map(|table| parse(table).map_while(Result::ok))
    }

    /// The listening sockets. A table is read up to its first error.
    pub fn listeners(self) -> impl Iterator<Item = Socket> {
        self.readable_tables().flat_map(listeners_in)
    }

    fn readable_tables(self) -> impl Iterator<Item = BufReader<File>> {
        [self.ipv4_table(), self.ipv6_table()].into_iter().flat_map(File::open).map(BufReader::new)
    }

    fn table(self, name: &str) -> PathBuf {
        match self {
            Self::Host => format!("/proc/self/net/{name}").into(),
            Self::Process(pid) => format!("/proc/{pid}/net/{name}").into(),
        }
    }
}

/// One line of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Socket {
    /// The local address. That of a dual-stack socket can be an IPv4-mapped one.
    pub address: IpAddr,
    /// The local port.
    pub port: u16,
    /// See [`state`].
    pub state: u8,
    /// Bytes that the peer has not acknowledged. A FIN counts as one.
    pub unacknowledged: u32,
    /// Consecutive retransmissions.
    pub retransmissions: u32,
    /// The ID of the user that owns it.
    pub owner: u32,
    /// Consecutive probes without an answer.
    pub probes: u32,
    /// 0 if no process has it open.
    pub inode: u64,
}

impl Socket {
    /// The fields are `sl local remote st tx_queue:rx_queue tr:when retrnsmt uid timeout inode`, and more.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let (address, port) = fields.nth(1)?.split_once(':')?;
        Some(Self {
            address: parse_address(address)?,
            port: u16::from_str_radix(port, 16).ok()?,
            state: u8::from_str_radix(fields.nth(1)?, 16).ok()?,
            unacknowledged: u32::from_str_radix(fields.next()?.split_once(':')?.0, 16).ok()?,
            retransmissions: u32::from_str_radix(fields.nth(1)?, 16).ok()?,
            owner: fields.next()?.parse().ok()?,
            probes: fields.next()?.parse().ok()?,
            inode: fields.next()?.parse().ok()?,
        })
    }
}

/// The sockets of a table that begins with its header. A malformed line is an error.
pub fn parse(table: impl BufRead) -> impl Iterator<Item = io::Result<Socket>> {
    table.lines().skip(1).map(|line| {
        let line = line?;
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, format!("malformed line {line:?}"));
        Socket::parse(&line).ok_or_else(malformed)
    })
}

/// The kernel lists listening sockets first, so the connections are not read.
fn listeners_in(table: impl BufRead) -> impl Iterator<Item = Socket> {
    parse(table).map_while(Result::ok).take_while(|socket| socket.state == state::LISTEN)
}

/// The kernel prints each four bytes of an address as an integer in the host's byte order.
fn parse_address(text: &str) -> Option<IpAddr> {
    let word = |index: usize| {
        let digits = text.get(index * 8..(index + 1) * 8)?;
        u32::from_str_radix(digits, 16).ok().map(u32::to_ne_bytes)
    };
    match text.len() {
        8 => Some(IpAddr::from(word(0)?)),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            Some(IpAddr::from(<[u8; 16]>::try_from(words.as_flattened()).ok()?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "sl local_address rem_address st\n\
        0: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 76 1\n\
        1: 0A00000A:1538 0200000A:9C40 01 00000010:00000009 01:00000014 0000000B 104 12 77 2\n\
        2: 00000000:1F91 00000000:0000 0A 00000000:00000000 00:00000000 00000000 0 0 78 1\n\
        3: 00000000:1F92 00000000:0000 0A\n";

    #[test]
    fn each_line_is_a_socket_or_an_error() {
        let sockets: Vec<_> = parse(TABLE.as_bytes()).collect();
        let connection = Socket {
            address: IpAddr::from([10, 0, 0, 10]),
            port: 5432,
            state: state::ESTABLISHED,
            unacknowledged: 16,
            retransmissions: 11,
            owner: 104,
            probes: 12,
            inode: 77,
        };

        assert_eq!(sockets[1].as_ref().ok(), Some(&connection));
        assert_eq!(sockets[3].as_ref().unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn the_search_for_listeners_ends_at_the_first_connection() {
        let ports: Vec<_> = listeners_in(TABLE.as_bytes()).map(|socket| socket.port).collect();
        assert_eq!(ports, [8080]);
    }
}
