//! Encodes, checks and encrypts a backup.

use std::io::Write;

use age::Encryptor;
use muster_core::id::SecretName;
use muster_core::state::State;
use muster_core::state::secret::Secret;

use crate::envelope::MAX_HEADER_BYTES;
use crate::error::WriteError;
use crate::keys::Recipients;
use crate::{Backup, format};

/// Returns the encrypted file, after checking that its plaintext reads back and that every secret in it can be decrypted.
///
/// `open_secret` tries to decrypt one secret of the state that was read back, with the key that was read back.
///
/// # Errors
/// [`WriteError`].
pub fn encrypt(
    backup: &Backup,
    recipients: &Recipients,
    open_secret: impl Fn(&State, &SecretName, &Secret, &[u8]) -> Result<(), String>,
) -> Result<Vec<u8>, WriteError> {
    // Before the read-back, which would report a missing key as corruption.
    for_each_secret(backup, |_, _, _, _| Ok(()))?;

    let plaintext = format::encode(backup)?;
    let read_back = format::decode(plaintext.as_slice()).map_err(WriteError::ReadBack)?;
    for_each_secret(&read_back, open_secret)?;
    drop(read_back);

    let encryptor = Encryptor::with_recipients(recipients.keys())
        .map_err(|error| WriteError::Encrypt(error.to_string()))?;
    // Age adds 16 bytes to every 64 KiB.
    let file = Vec::with_capacity(MAX_HEADER_BYTES + plaintext.len() + plaintext.len() / 4096);
    let encrypted = encryptor.wrap_output(file).and_then(|mut writer| {
        writer.write_all(&plaintext)?;
        writer.finish()
    });
    encrypted.map_err(|error| WriteError::Encrypt(error.to_string()))
}

fn for_each_secret(
    backup: &Backup,
    check: impl Fn(&State, &SecretName, &Secret, &[u8]) -> Result<(), String>,
) -> Result<(), WriteError> {
    for (name, secret) in &backup.state.secrets {
        let checked = match backup.secret_keys.iter().find(|(id, _)| *id == secret.key) {
            Some((_, key)) => check(&backup.state, name, secret, key),
            None => Err(format!("node {} does not have its key {}", backup.node, secret.key)),
        };
        checked.map_err(|cause| WriteError::Secret { name: name.to_string(), cause })?;
    }
    Ok(())
}
