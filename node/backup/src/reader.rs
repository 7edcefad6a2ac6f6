//! Decrypts and verifies a backup.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use age::{DecryptError, Decryptor};

use crate::Backup;
use crate::checksum::Checksum;
use crate::envelope::{AgeHeader, Envelope, MAX_HEADER_BYTES};
use crate::error::{BackupError, ReadError};
use crate::format::{self, MAX_BACKUP_BYTES};
use crate::keys::PrivateKeys;

const TOO_LARGE: ReadError = ReadError::TooLarge { part: "the file", limit: MAX_BACKUP_BYTES };

/// Decrypts a backup with a private key from `key_file`, and verifies all of it.
///
/// # Errors
/// [`BackupError`], which names the file, the cause and the remedy.
pub fn read(file: &Path, key_file: &Path) -> Result<Backup, BackupError> {
    let keys = PrivateKeys::read(key_file)?;
    let (_, backup) = with_file(file, |input| decrypt(input, &keys))?;
    Ok(backup)
}

/// Checks a backup as far as possible: completely with a key file, otherwise only its header and length.
///
/// # Errors
/// [`BackupError`].
pub fn inspect(file: &Path, key_file: Option<&Path>) -> Result<(Envelope, Option<Backup>), BackupError> {
    let Some(key_file) = key_file else {
        return Ok((with_file(file, examine)?, None));
    };

    let keys = PrivateKeys::read(key_file)?;
    let (envelope, backup) = with_file(file, |input| decrypt(input, &keys))?;
    Ok((envelope, Some(backup)))
}

fn with_file<T>(file: &Path, read: impl FnOnce(File) -> Result<T, ReadError>) -> Result<T, BackupError> {
    open(file).and_then(read).map_err(|cause| BackupError::File { file: file.to_owned(), cause })
}

fn open(file: &Path) -> Result<File, ReadError> {
    let input = File::open(file).map_err(ReadError::Io)?;
    if input.metadata().map_err(ReadError::Io)?.len() > MAX_BACKUP_BYTES {
        return Err(TOO_LARGE);
    }
    Ok(input)
}

/// Checks the header and the length of a backup, which needs no key.
///
/// # Errors
/// [`ReadError`].
pub fn examine(input: impl Read) -> Result<Envelope, ReadError> {
    let mut source = Source::new(input);
    let (start, header) = source.read_start()?;
    let envelope = source.finish(&header)?;
    Decryptor::new_buffered(start.as_slice()).map_err(invalid_header)?;
    Ok(envelope)
}

/// Decrypts and verifies a backup.
///
/// # Errors
/// [`ReadError`].
pub fn decrypt(input: impl Read, keys: &PrivateKeys) -> Result<(Envelope, Backup), ReadError> {
    let mut source = Source::new(input);
    let (start, header) = source.read_start()?;

    let decoded = Decryptor::new_buffered(BufReader::new(start.as_slice().chain(&mut source)))
        .and_then(|decryptor| decryptor.decrypt(keys.identities()))
        .map_err(|error| match error {
            DecryptError::NoMatchingKeys => ReadError::WrongKey { public_keys: keys.describe() },
            DecryptError::Io(error) => ReadError::Io(error),
            other => invalid_header(other),
        })
        .and_then(format::decode);

    match decoded {
        Ok(backup) => Ok((source.finish(&header)?, backup)),
        // To age, a truncated chunk and a modified one look alike. The length tells them apart.
        Err(ReadError::Io(error)) => {
            source.finish(&header)?;
            Err(match error.kind() {
                io::ErrorKind::UnexpectedEof => ReadError::Truncated,
                _ => ReadError::Corrupt("the encrypted content fails authentication".to_owned()),
            })
        }
        Err(error) => Err(source.failure.unwrap_or(error)),
    }
}

fn invalid_header(error: DecryptError) -> ReadError {
    ReadError::Corrupt(match error {
        DecryptError::InvalidMac => "the age header fails authentication".to_owned(),
        _ => "the age header is invalid".to_owned(),
    })
}

/// The encrypted file. It ends early at an I/O error or at the size limit, and keeps that failure apart from those of age.
struct Source<R> {
    input: R,
    checksum: Checksum,
    failure: Option<ReadError>,
}

impl<R: Read> Source<R> {
    fn new(input: R) -> Self {
        Self { input, checksum: Checksum::default(), failure: None }
    }

    fn read_start(&mut self) -> Result<(Vec<u8>, AgeHeader), ReadError> {
        let mut start = Vec::new();
        self.by_ref().take(MAX_HEADER_BYTES as u64).read_to_end(&mut start).map_err(ReadError::Io)?;
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }

        let header = AgeHeader::find(&start)?;
        Ok((start, header))
    }

    /// Reads the rest and checks the length.
    fn finish(mut self, header: &AgeHeader) -> Result<Envelope, ReadError> {
        io::copy(&mut self, &mut io::sink()).map_err(ReadError::Io)?;
        match self.failure {
            Some(failure) => Err(failure),
            None if !header.fits(self.checksum.bytes()) => Err(ReadError::Truncated),
            None => Ok(Envelope { digest: self.checksum.digest(), recipients: header.recipients }),
        }
    }
}

impl<R: Read> Read for Source<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.failure.is_none() {
            match self.input.read(buffer) {
                Ok(count) if self.checksum.bytes() + count as u64 > MAX_BACKUP_BYTES => {
                    self.failure = Some(TOO_LARGE);
                }
                Ok(count) => {
                    self.checksum.update(&buffer[..count]);
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => self.failure = Some(ReadError::Io(error)),
            }
        }
        Ok(0)
    }
}
