//! The backup file: written data reads back unchanged, and every kind of damage is rejected with its own error.

#![expect(clippy::unwrap_used, reason = "a broken fixture fails the test that uses it")]

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use age::secrecy::ExposeSecret;
use muster_backup::{Backup, IfExists, KeyPair, PrivateKeys, ReadError, Recipients, WriteError};
use muster_core::command::{Command, SealedValue, SessionKey};
use muster_core::id::{Revision, SecretKeyId, SecretName};
use muster_core::state::features;
use muster_core::state::secret::Secret;
use muster_core::time::Timestamp;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use ring::digest::{SHA256, digest};

const SESSION_KEY: [u8; 32] = [0x5a; 32];
const KEY_ID: SecretKeyId = SecretKeyId([3; 16]);
const PADDING_UNIT: usize = 4099;
/// The offset of the format version in the plaintext.
const VERSION_AT: usize = 14;
/// The size of the end frame.
const END_BYTES: usize = 37;

/// A backup with a session, an audit trail and `secrets` secrets of 30,000 bytes.
fn backup(secrets: usize) -> Backup {
    let mut state = muster_fixtures::newest();
    let session = muster_fixtures::open_session(&mut state);
    state.sessions.get_mut(&session).unwrap().key = SessionKey(SESSION_KEY);
    muster_fixtures::write(&mut state, Timestamp(5), Command::OfferSecretKey { key: KEY_ID });
    for number in 0..secrets {
        let (time, sealed) = (Timestamp(5), SealedValue(vec![9; 30_000].into()));
        let secret = Secret { revision: Revision(1), created: time, changed: time, key: KEY_ID, sealed };
        state.secrets.insert(SecretName::new(&format!("s{number}")).unwrap(), Arc::new(secret));
    }
    let secret_keys = vec![(KEY_ID, vec![4; 32].into())];
    Backup { state, secret_keys, created: Timestamp(77), node: "n1".into(), version: "1.2.3".into() }
}

struct Keys {
    directory: tempfile::TempDir,
    pair: KeyPair,
    private: PrivateKeys,
}

impl Keys {
    fn new() -> Self {
        let (directory, pair) = (tempfile::tempdir().unwrap(), KeyPair::generate());
        fs::write(directory.path().join("key"), pair.file.as_bytes()).unwrap();
        let private = PrivateKeys::read(&directory.path().join("key")).unwrap();
        Self { directory, pair, private }
    }

    fn file(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.directory.path().join(name);
        fs::write(&path, content).unwrap();
        path
    }

    fn recipients(&self) -> Recipients {
        Recipients::parse(std::slice::from_ref(&self.pair.public)).unwrap()
    }

    fn encrypt(&self, backup: &Backup) -> Vec<u8> {
        muster_backup::encrypt(backup, &self.recipients(), |_, _, _, _| Ok(())).unwrap()
    }

    fn decrypt(&self, file: &[u8]) -> Result<Backup, ReadError> {
        muster_backup::decrypt(file, &self.private).map(|(_, backup)| backup)
    }

    fn plaintext(&self, backup: &Backup) -> Vec<u8> {
        let identity: age::x25519::Identity = self.pair.file.lines().last().unwrap().parse().unwrap();
        age::decrypt(&identity, &self.encrypt(backup)).unwrap()
    }

    /// Encrypts arbitrary plaintext, as any holder of the public key can, and reads it back.
    #[expect(deprecated, reason = "the generated keys are X25519 keys")]
    fn read_plaintext(&self, plaintext: &[u8]) -> Result<Backup, ReadError> {
        let recipient: age::x25519::Recipient = self.pair.public.parse().unwrap();
        self.decrypt(&age::encrypt(&recipient, plaintext).unwrap())
    }
}

/// The plaintext before the end frame.
fn body(plaintext: &[u8]) -> Vec<u8> {
    let mut at = VERSION_AT + 4;
    while plaintext[at] != b'E' {
        at += 5 + u32::from_be_bytes(plaintext[at + 1..at + 5].try_into().unwrap()) as usize;
    }
    plaintext[..at].to_vec()
}

/// Appends a matching end frame and the padding.
fn completed(body: &[u8]) -> Vec<u8> {
    let mut plaintext = [body, b"E\0\0\0\x20", digest(&SHA256, body).as_ref()].concat();
    plaintext.resize(plaintext.len().next_multiple_of(PADDING_UNIT), 0);
    plaintext
}

fn check<S: Strategy>(cases: u32, strategy: &S, test: impl Fn(S::Value)) {
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    let mut runner = TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let result = runner.run(strategy, |value| {
        test(value);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_backup_reads_back_without_its_session_keys() {
    let (keys, mut written) = (Keys::new(), backup(3));
    let file = keys.file("backup.age", keys.encrypt(&written));
    let read = muster_backup::read(&file, &keys.directory.path().join("key")).unwrap();
    assert!(!keys.plaintext(&written).windows(32).any(|bytes| bytes == SESSION_KEY));
    let session = *written.state.sessions.keys().next().unwrap();
    written.state.sessions.get_mut(&session).unwrap().key = SessionKey::default();
    assert_eq!(read.state, written.state);
    assert_eq!(read.secret_keys, written.secret_keys);
    assert_eq!((read.created, read.node.as_str(), read.version.as_str()), (Timestamp(77), "n1", "1.2.3"));
    let (envelope, content) = muster_backup::inspect(&file, None).unwrap();
    assert_eq!((envelope.recipients, envelope.digest.bytes), (1, fs::metadata(&file).unwrap().len()));
    assert!(content.is_none());
}

#[test]
fn every_truncation_is_refused() {
    let keys = Keys::new();
    let file = keys.encrypt(&backup(3));
    let header = file.windows(4).position(|bytes| bytes == b"\n---").unwrap() + 49;
    let (first_chunk_end, last) = (header + 16 + 65_552, file.len() - 1);
    for length in (1..header + 40).step_by(7).chain([header, 4096, 65_536, first_chunk_end, last]) {
        assert!(matches!(keys.decrypt(&file[..length]), Err(ReadError::Truncated)), "{length}");
        assert!(matches!(muster_backup::examine(&file[..length]), Err(ReadError::Truncated)), "{length}");
    }
    assert!(matches!(keys.decrypt(&[]), Err(ReadError::Empty)));
    assert!(matches!(keys.decrypt(&[&file[..], b"\n"].concat()), Err(ReadError::Truncated)));
    check(30, &(0..file.len()), |length| assert!(keys.decrypt(&file[..length]).is_err()));
}

#[test]
fn every_changed_bit_is_refused() {
    let keys = Keys::new();
    let file = keys.encrypt(&backup(0));
    let payload = file.len() - PADDING_UNIT - 32;
    check(200, &(prop_oneof![0..payload, payload..file.len()], 0..8_u32), |(at, bit): (usize, u32)| {
        let mut changed = file.clone();
        changed[at] ^= 1_u8 << bit;
        let error = keys.decrypt(&changed).unwrap_err();
        assert!(at < payload || matches!(error, ReadError::Corrupt(_)), "{error}");
    });
}

#[test]
fn a_changed_plaintext_is_refused_and_never_causes_a_panic() {
    let keys = Keys::new();
    let original = body(&keys.plaintext(&backup(0)));
    assert!(keys.read_plaintext(&completed(&original)).is_ok());
    check(150, &(any::<Index>(), 1..=u8::MAX), |(at, mask)| {
        let mut plaintext = completed(&original);
        plaintext[at.index(original.len() + END_BYTES)] ^= mask;
        assert!(keys.read_plaintext(&plaintext).is_err());
        // With a matching checksum, only the checks of the records remain.
        if let Ok(backup) = keys.read_plaintext(&completed(&plaintext[..original.len()])) {
            assert!(backup.state.cluster.is_some());
        }
    });
    assert!(matches!(keys.read_plaintext(&original), Err(ReadError::Truncated)));
    let trailing = [completed(&original), vec![1; PADDING_UNIT]].concat();
    assert!(matches!(keys.read_plaintext(&trailing), Err(ReadError::Corrupt(_))));
}

#[test]
fn other_files_and_newer_formats_have_their_own_errors() {
    let keys = Keys::new();
    assert!(matches!(keys.decrypt(b"[[service]]\n"), Err(ReadError::NotAge)));
    assert!(matches!(keys.read_plaintext(b"a letter to somebody"), Err(ReadError::NotBackup)));
    let mut newer = body(&keys.plaintext(&backup(0)));
    newer[VERSION_AT + 3] = 2;
    assert!(matches!(keys.read_plaintext(&completed(&newer)), Err(ReadError::NewerFormat { found: 2, .. })));
    let mut future = backup(0);
    future.state.features = features::HIGHEST + 1;
    let error = muster_backup::encrypt(&future, &keys.recipients(), |_, _, _, _| Ok(())).unwrap_err();
    assert!(matches!(error, WriteError::ReadBack(ReadError::NewerFormat { kind: "feature level", .. })));

    let file = keys.file("other.age", Keys::new().encrypt(&backup(0)));
    let error = muster_backup::read(&file, &keys.directory.path().join("key")).unwrap_err().to_string();
    assert!(error.contains("other.age") && error.contains(&keys.pair.public), "{error}");
}

#[test]
fn oversized_input_is_refused_without_reading_it() {
    let keys = Keys::new();
    let sparse = keys.file("large.age", "");
    fs::File::create(&sparse).unwrap().set_len(muster_backup::MAX_BACKUP_BYTES + 1).unwrap();
    let error = muster_backup::inspect(&sparse, None).unwrap_err().to_string();
    assert!(error.contains("the file is larger than the limit"), "{error}");
    let endless = b"age-encryption.org/v1\n-> ".chain(io::repeat(b'a'));
    assert!(matches!(muster_backup::examine(endless), Err(ReadError::TooLarge { .. })));
    let record = [body(&keys.plaintext(&backup(0))), b"K\xff\xff\xff\xff".to_vec()].concat();
    assert!(matches!(keys.read_plaintext(&record), Err(ReadError::TooLarge { .. })));
    let error = PrivateKeys::read(&sparse).err().unwrap().to_string();
    assert!(error.contains("larger than the limit"), "{error}");
}

#[test]
fn no_backup_is_made_if_a_secret_cannot_be_opened() {
    let (keys, mut backup) = (Keys::new(), backup(2));
    let refused = muster_backup::encrypt(&backup, &keys.recipients(), |_, name, _, key| {
        assert_eq!(key, [4; 32]);
        if name.as_str() == "s1" { Err("it was modified".to_owned()) } else { Ok(()) }
    });
    assert!(matches!(refused, Err(WriteError::Secret { name, .. }) if name == "s1"));
    backup.secret_keys.clear();
    let error = muster_backup::encrypt(&backup, &keys.recipients(), |_, _, _, _| Ok(())).unwrap_err();
    assert!(error.to_string().contains("n1 does not have its key"), "{error}");
}

#[test]
fn a_key_file_works_however_it_was_saved() {
    let keys = Keys::new();
    let file = keys.file("backup.age", keys.encrypt(&backup(0)));
    let (text, private) = (keys.pair.file.as_str(), keys.pair.file.lines().last().unwrap());
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for saved in [
        windows.clone().into_bytes(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.replace('\n', "\r").into_bytes(),
        format!("\u{feff}{private}").into_bytes(),
        format!("Public key: {}\n\n\t{} # prod\n", keys.pair.public, private.to_lowercase()).into_bytes(),
        ["# café\n".as_bytes(), KeyPair::generate().file.as_bytes(), text.as_bytes()].concat(),
    ] {
        muster_backup::read(&file, &keys.file("saved", &saved)).unwrap();
    }
    let shortened = &private[..private.len() - 1];
    for (saved, expected) in
        [(shortened, "line 1 is incomplete"), (keys.pair.public.as_str(), "no private key")]
    {
        let error = muster_backup::read(&file, &keys.file("saved", saved)).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains(shortened), "{error}");
    }
}

#[test]
fn recipients_are_checked_without_showing_private_keys() {
    let keys = Keys::new();
    let (public, private) = (keys.pair.public.clone(), keys.pair.file.lines().last().unwrap().to_owned());
    let listed = keys.file("recipients", format!("\u{feff}# prod\r\n{public}\r\n\r\n{public}"));
    let listed = muster_backup::read_recipients_file(&listed).unwrap();
    assert_eq!(Recipients::parse(&listed).unwrap().to_strings(), std::slice::from_ref(&public));

    let identity = age::pq::Identity::generate();
    let post_quantum = identity.to_public().to_string();
    let recipients = Recipients::parse(std::slice::from_ref(&post_quantum)).unwrap();
    let file = muster_backup::encrypt(&backup(0), &recipients, |_, _, _, _| Ok(())).unwrap();
    muster_backup::read(&keys.file("pq.age", file), &keys.file("pq", identity.to_string().expose_secret()))
        .unwrap();

    for (given, expected) in [
        (vec![], "needs a recipient"),
        (vec![private.clone()], "a private key was given"),
        (vec![public[1..].to_owned()], "not a valid age public key"),
        (vec![public, post_quantum], "cannot mix"),
        ((0..17).map(|_| KeyPair::generate().public).collect(), "at most 16"),
    ] {
        let error = Recipients::parse(&given).err().unwrap().to_string();
        assert!(error.contains(expected) && !error.contains(&private), "{error}");
    }
}

#[test]
fn a_stored_file_is_private_and_replaced_only_on_request() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup.age");
    muster_backup::store(&path, b"one", IfExists::Fail).unwrap();
    let refused = muster_backup::store(&path, b"two", IfExists::Fail).unwrap_err();
    assert_eq!((refused.kind(), fs::read(&path).unwrap()), (io::ErrorKind::AlreadyExists, b"one".to_vec()));
    muster_backup::store(&path, b"three", IfExists::Replace).unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"three");
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}
