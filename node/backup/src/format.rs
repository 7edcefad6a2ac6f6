//! The plaintext of a backup. Numbers are big-endian.
//!
//! ```text
//! "muster-backup\n"  format version: u32
//! frames, each       kind: u8  length: u32  payload
//!     'H' once       Header
//!     'S' repeated   StateRecord, as in a Raft snapshot, but with zero session keys
//!     'K' repeated   ID of a secret key (16 bytes), then the key
//!     'E' once       SHA-256 of everything before this frame
//! zeros              up to a multiple of PADDING_UNIT
//! ```

use std::io::Read;

use muster_core::command::SessionKey;
use muster_core::id::SecretKeyId;
use muster_core::state::{State, features};
use muster_core::time::Timestamp;
use muster_proto::v1::StateRecord;
use muster_wire::{SessionKeys, SnapshotError, StateReader, write_state};
use prost::Message;
use ring::digest::{Context, SHA256, digest};
use zeroize::Zeroizing;

use crate::Backup;
use crate::error::{ReadError, WriteError};

/// The version of the format that is written, and the highest that is read.
pub const FORMAT_VERSION: u32 = 1;
/// The maximum size of an encrypted backup. A backup is built and read in memory.
pub const MAX_BACKUP_BYTES: u64 = 1 << 30;
/// The maximum size of the plaintext, which leaves room for the overhead of the encryption.
const MAX_PLAINTEXT_BYTES: u64 = MAX_BACKUP_BYTES - (1 << 20);
/// The maximum size of a frame, which is that of a record in a Raft snapshot.
const MAX_FRAME_BYTES: u32 = 64 << 20;
/// The length of the plaintext is a multiple of this, so that most truncations can be detected without a key. It is a prime,
/// so that a cut at the end of a disk block or an age chunk is no exception.
pub(crate) const PADDING_UNIT: usize = 4099;

const MAGIC: &[u8; 14] = b"muster-backup\n";
const HEADER: u8 = b'H';
const STATE: u8 = b'S';
const KEY: u8 = b'K';
const END: u8 = b'E';

#[derive(Message)]
struct Header {
    #[prost(uint64, tag = "1")]
    created_ms: u64,
    #[prost(string, tag = "2")]
    node: String,
    #[prost(string, tag = "3")]
    version: String,
}

/// The plaintext of a backup.
pub(crate) fn encode(backup: &Backup) -> Result<Zeroizing<Vec<u8>>, WriteError> {
    let mut out = Zeroizing::new([MAGIC.as_slice(), &FORMAT_VERSION.to_be_bytes()].concat());
    let header =
        Header { created_ms: backup.created.0, node: backup.node.clone(), version: backup.version.clone() };
    put_frame(&mut out, HEADER, &header.encode_to_vec())?;

    write_state(&without_session_keys(&backup.state), SessionKeys::Include, |record| {
        put_frame(&mut out, STATE, &Zeroizing::new(record.encode_to_vec()))
    })?;
    for (id, key) in &backup.secret_keys {
        put_frame(&mut out, KEY, &Zeroizing::new([id.0.as_slice(), key.as_slice()].concat()))?;
    }

    let checksum = digest(&SHA256, &out);
    put_frame(&mut out, END, checksum.as_ref())?;

    let padded = out.len().next_multiple_of(PADDING_UNIT);
    reserve(&mut out, padded);
    out.resize(padded, 0);
    Ok(out)
}

/// A session key would let the holder of a backup forge heartbeats of the running cluster.
fn without_session_keys(state: &State) -> State {
    let mut stripped = state.clone();
    for (id, session) in &state.sessions {
        let mut session = session.clone();
        session.key = SessionKey::default();
        stripped.sessions.insert(*id, session);
    }
    stripped
}

fn put_frame(out: &mut Zeroizing<Vec<u8>>, kind: u8, payload: &[u8]) -> Result<(), WriteError> {
    let length = match u32::try_from(payload.len()) {
        Ok(length) if length <= MAX_FRAME_BYTES => length,
        _ => return Err(WriteError::TooLarge { part: "a record", limit: MAX_FRAME_BYTES.into() }),
    };
    let total = out.len() + size_of::<u8>() + size_of::<u32>() + payload.len();
    if total as u64 > MAX_PLAINTEXT_BYTES {
        return Err(WriteError::TooLarge { part: "the state", limit: MAX_PLAINTEXT_BYTES });
    }

    reserve(out, total);
    out.push(kind);
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(payload);
    Ok(())
}

/// Grows the buffer and wipes the old allocation, which `Vec` would free with the keys in it.
fn reserve(out: &mut Zeroizing<Vec<u8>>, total: usize) {
    if total > out.capacity() {
        let mut larger = Vec::with_capacity(total.next_power_of_two());
        larger.extend_from_slice(out);
        *out = Zeroizing::new(larger);
    }
}

/// Reads a plaintext to its end. An error of `input` is returned as [`ReadError::Io`].
pub(crate) fn decode(input: impl Read) -> Result<Backup, ReadError> {
    let mut frames = Frames { input, checksum: Context::new(&SHA256) };
    frames.read_preamble()?;

    let (HEADER, header) = frames.read_frame()? else { return Err(corrupt("the header is missing")) };
    let header = Header::decode(header.as_slice()).map_err(corrupt)?;

    let mut state = StateReader::new();
    let mut secret_keys = Vec::new();
    loop {
        // The checksum in the last frame does not cover that frame.
        let checksum = frames.checksum.clone();
        match frames.read_frame()? {
            (STATE, record) if secret_keys.is_empty() => {
                let record = StateRecord::decode(record.as_slice()).map_err(corrupt)?;
                state.push(record).map_err(invalid_state)?;
            }
            (KEY, payload) => {
                let (id, key) = payload.split_first_chunk().ok_or_else(|| corrupt("a key is too short"))?;
                secret_keys.push((SecretKeyId(*id), Zeroizing::new(key.to_vec())));
            }
            (END, found) if found.as_slice() == checksum.finish().as_ref() => break,
            (END, _) => return Err(corrupt("the checksum does not match the content")),
            (kind, _) => return Err(corrupt(format_args!("a frame of kind {kind} is unexpected"))),
        }
    }

    frames.read_padding()?;
    let state = state.finish().map_err(invalid_state)?;
    let Header { created_ms, node, version } = header;
    validate(Backup { state, secret_keys, created: Timestamp(created_ms), node, version })
}

fn validate(backup: Backup) -> Result<Backup, ReadError> {
    let state = &backup.state;
    if state.features > features::HIGHEST {
        let found = state.features;
        let supported = features::HIGHEST;
        return Err(ReadError::NewerFormat { kind: "feature level", found, supported });
    }
    if state.cluster.is_none() {
        return Err(corrupt("it contains no cluster"));
    }

    let has_key = |key| backup.secret_keys.iter().any(|(id, _)| *id == key);
    if let Some((name, _)) = state.secrets.iter().find(|(_, secret)| !has_key(secret.key)) {
        return Err(corrupt(format_args!("the key of secret {name} is missing")));
    }
    Ok(backup)
}

fn corrupt(cause: impl std::fmt::Display) -> ReadError {
    ReadError::Corrupt(cause.to_string())
}

fn invalid_state(error: SnapshotError) -> ReadError {
    match error {
        SnapshotError::NewerVersion { found, known } => {
            ReadError::NewerFormat { kind: "state version", found, supported: known }
        }
        SnapshotError::Record(cause) => corrupt(format_args!("a record is invalid: {cause}")),
        other => corrupt(other),
    }
}

struct Frames<R> {
    input: R,
    /// Covers everything that was read.
    checksum: Context,
}

impl<R: Read> Frames<R> {
    /// Reads `length` bytes, or fewer at the end of the input.
    fn read_up_to(&mut self, length: usize) -> Result<Zeroizing<Vec<u8>>, ReadError> {
        let mut bytes = Zeroizing::new(Vec::with_capacity(length));
        self.input.by_ref().take(length as u64).read_to_end(&mut bytes).map_err(ReadError::Io)?;
        self.checksum.update(&bytes);
        Ok(bytes)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        self.read_up_to(N)?.as_slice().try_into().map_err(|_| ReadError::Truncated)
    }

    fn read_preamble(&mut self) -> Result<(), ReadError> {
        if self.read_up_to(MAGIC.len())?.as_slice() != MAGIC {
            return Err(ReadError::NotBackup);
        }
        match u32::from_be_bytes(self.read_array()?) {
            0 => Err(corrupt("the format version is 0")),
            1..=FORMAT_VERSION => Ok(()),
            found => Err(ReadError::NewerFormat { kind: "format version", found, supported: FORMAT_VERSION }),
        }
    }

    fn read_frame(&mut self) -> Result<(u8, Zeroizing<Vec<u8>>), ReadError> {
        let [kind, length @ ..] = self.read_array::<5>()?;
        let length = u32::from_be_bytes(length);
        if length > MAX_FRAME_BYTES {
            return Err(ReadError::TooLarge { part: "a record in it", limit: MAX_FRAME_BYTES.into() });
        }

        let payload = self.read_up_to(length as usize)?;
        if payload.len() < length as usize { Err(ReadError::Truncated) } else { Ok((kind, payload)) }
    }

    /// Reading to the end makes age verify its last chunk.
    fn read_padding(&mut self) -> Result<(), ReadError> {
        let padding = self.read_up_to(PADDING_UNIT)?;
        if padding.len() == PADDING_UNIT || padding.iter().any(|byte| *byte != 0) {
            return Err(corrupt("data follows the end marker"));
        }
        Ok(())
    }
}
