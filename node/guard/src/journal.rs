//! Forwards a task's output to the systemd journal.

use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;

/// The journal's native socket. Each datagram is one entry, with one field per line.
const SOCKET: &str = "/run/systemd/journal/socket";
/// A longer line is split, so that each entry fits in a datagram.
const LINE_BYTES_MAX: usize = 48 * 1024;

/// Sends complete lines without blocking. A line that the journal does not accept immediately appears only in the log file.
pub(crate) struct Journal {
    socket: UnixDatagram,
    path: &'static str,
    /// The common prefix of all entries, up to and including `MESSAGE=`.
    fields: Vec<u8>,
    entry: Vec<u8>,
}

impl Journal {
    /// Returns `None` if `fields` is empty, which disables forwarding.
    pub(crate) fn open(fields: &BTreeMap<String, String>) -> Option<Self> {
        Self::to(SOCKET, fields)
    }

    fn to(path: &'static str, fields: &BTreeMap<String, String>) -> Option<Self> {
        if fields.is_empty() {
            return None;
        }
        let socket = UnixDatagram::unbound().ok()?;
        socket.set_nonblocking(true).ok()?;
        // Skip values with a newline: the rest would be parsed as another field.
        let whole = fields.iter().filter(|(_, value)| !value.contains('\n'));
        let fields: String = whole.map(|(name, value)| format!("{name}={value}\n")).collect();
        let fields = format!("{fields}MESSAGE=").into_bytes();
        Some(Self { socket, path, entry: fields.clone(), fields })
    }

    /// Buffers output and sends each complete line.
    pub(crate) fn write(&mut self, output: &[u8]) {
        for piece in output.split_inclusive(|byte| *byte == b'\n') {
            let (line, ends) = piece.strip_suffix(b"\n").map_or((piece, false), |line| (line, true));
            self.entry.extend_from_slice(line);
            if ends || self.entry.len() >= LINE_BYTES_MAX {
                self.send();
            }
        }
    }

    fn send(&mut self) {
        self.entry.push(b'\n');
        // Address the socket by path each time, because a restarted journal has a new one.
        let _not_taken = self.socket.send_to(&self.entry, self.path);
        self.entry.truncate(self.fields.len());
    }
}

impl Drop for Journal {
    /// Sends an unterminated last line.
    fn drop(&mut self) {
        if self.entry.len() > self.fields.len() {
            self.send();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_an_entry_with_its_fields() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket").display().to_string().leak();
        let journal = UnixDatagram::bind(&*path).unwrap();
        assert!(Journal::to(path, &BTreeMap::new()).is_none());
        let fields = [("A", "1"), ("B", "two\nC=3")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(Journal::open(&fields.clone().into()).unwrap().path, SOCKET);
        // No output produces no entry.
        drop(Journal::to(path, &fields.clone().into()));
        let mut lines = Journal::to(path, &fields.into()).unwrap();
        lines.write(b"first\nsec");
        lines.write(b"ond\nlast");
        drop(lines);
        let mut entry = [0; 100];
        for expected in ["first", "second", "last"] {
            let count = journal.recv(&mut entry).unwrap();
            assert_eq!(String::from_utf8_lossy(&entry[..count]), format!("A=1\nMESSAGE={expected}\n"));
        }
    }
}
