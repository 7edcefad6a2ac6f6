//! Lines of a task's output on their way to the host's journal.

use std::collections::BTreeMap;
use std::os::unix::net::UnixDatagram;

/// Where systemd's journal takes entries: a datagram each, with a field a line.
const SOCKET: &str = "/run/systemd/journal/socket";
/// A line without an end is ended here; it fits into a datagram.
const LINE_BYTES_MAX: usize = 48 * 1024;

/// Sends whole lines, and never waits: what the journal does not take at once is in the log's file.
pub(crate) struct Journal {
    socket: UnixDatagram,
    path: &'static str,
    /// What every entry begins with, up to its message.
    fields: Vec<u8>,
    entry: Vec<u8>,
}

impl Journal {
    /// `None` without fields: the output is not meant for the journal.
    pub(crate) fn open(fields: &BTreeMap<String, String>) -> Option<Self> {
        Self::to(SOCKET, fields)
    }

    fn to(path: &'static str, fields: &BTreeMap<String, String>) -> Option<Self> {
        if fields.is_empty() {
            return None;
        }
        let socket = UnixDatagram::unbound().ok()?;
        socket.set_nonblocking(true).ok()?;
        // Were there a line break in it, the rest would be another field.
        let whole = fields.iter().filter(|(_, value)| !value.contains('\n'));
        let fields: String = whole.map(|(name, value)| format!("{name}={value}\n")).collect();
        let fields = format!("{fields}MESSAGE=").into_bytes();
        Some(Self { socket, path, entry: fields.clone(), fields })
    }

    /// Takes output as it comes.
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
        // By its name each time: a journal that was restarted has another socket.
        let _not_taken = self.socket.send_to(&self.entry, self.path);
        self.entry.truncate(self.fields.len());
    }
}

impl Drop for Journal {
    /// The last line may have no end.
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
        // Who says nothing makes no entry.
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
