//! Stores this node's credentials under `tls` in the data directory, readable only by the agent's user.
//!
//! ```text
//! node.pem        key, certificate and CA chain, in one file so that they always match
//! trusted.pem     the CAs whose certificates are accepted
//! authority.pem   the new cluster's CA with its key; moves into the replicated state when the cluster is created
//! ```

use std::path::{Path, PathBuf};

use muster_tls::{Authority, Certificate, CertificateError, Credentials, KeyPair, Trust};

use muster_storage::{FileError, durable};

const DIRECTORY: &str = "tls";
const NODE: &str = "node.pem";
const TRUSTED: &str = "trusted.pem";
const AUTHORITY: &str = "authority.pem";

/// Why the credentials cannot be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file operation failed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The credentials are missing.
    #[error(
        "{} is missing: this node cannot authenticate. Restore this file, or move the data directory \
         away and join as a new node",
        .0.display()
    )]
    Missing(PathBuf),
    /// The credentials are unusable.
    #[error(
        "{}: {source}. Restore this file, or move the data directory away and join as a new node",
        path.display()
    )]
    Unusable { path: PathBuf, source: CertificateError },
}

/// The directory with the credentials.
#[derive(Clone, Debug)]
pub struct Store {
    directory: PathBuf,
}

impl Store {
    /// Creates a store below a data directory.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { directory: data_dir.join(DIRECTORY) }
    }

    /// The data directory.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        self.directory.parent().unwrap_or(&self.directory)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Saves the credentials.
    ///
    /// # Errors
    /// [`StoreError::File`]; the old ones are then still in place.
    pub fn save(&self, credentials: &Credentials) -> Result<(), StoreError> {
        self.save_trust(credentials.trust())?;
        durable::replace_file(&self.path(NODE), credentials.to_pem().as_bytes())?;
        Ok(())
    }

    /// Saves the trusted CAs.
    ///
    /// # Errors
    /// [`StoreError::File`].
    pub fn save_trust(&self, trust: &Trust) -> Result<(), StoreError> {
        durable::create_directory(&self.directory)?;
        durable::replace_file(&self.path(TRUSTED), trust.to_pem().as_bytes())?;
        Ok(())
    }

    /// Reads the credentials.
    ///
    /// # Errors
    /// [`StoreError`]. An expired certificate is not an error here.
    pub fn load(&self) -> Result<Credentials, StoreError> {
        let own = self.read(NODE)?;
        let trusted = self.read(TRUSTED)?;
        let unusable = |source| StoreError::Unusable { path: self.path(NODE), source };
        Credentials::from_pem(&own, &trusted).map_err(unusable)
    }

    /// Saves a new cluster's CA until the cluster is created.
    ///
    /// # Errors
    /// [`StoreError::File`].
    pub fn save_authority(&self, authority: &Authority) -> Result<(), StoreError> {
        durable::create_directory(&self.directory)?;
        let key = KeyPair::from_der(&authority.key_der()).map_err(|e| self.unusable_authority(e))?;
        let certificate = muster_tls::to_pem(authority.certificate());
        let text = key.to_pem() + &certificate;
        durable::replace_file(&self.path(AUTHORITY), text.as_bytes())?;
        Ok(())
    }

    /// The new cluster's CA; `None` once it has moved into the replicated state.
    ///
    /// # Errors
    /// When it can't be read.
    pub fn authority(&self) -> Result<Option<Authority>, StoreError> {
        let text = match self.read(AUTHORITY) {
            Ok(text) => text,
            Err(StoreError::Missing(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        let read = || {
            let certificate = Certificate::from_pem(&text)?;
            Authority::from_der(&KeyPair::from_pem(&text)?.to_der(), certificate.der())
        };
        read().map(Some).map_err(|e| self.unusable_authority(e))
    }

    /// Deletes the CA's file, once the replicated state has the CA.
    ///
    /// # Errors
    /// [`StoreError::File`].
    pub fn forget_authority(&self) -> Result<(), StoreError> {
        Ok(durable::remove_if_present(&self.path(AUTHORITY))?)
    }

    fn unusable_authority(&self, source: CertificateError) -> StoreError {
        StoreError::Unusable { path: self.path(AUTHORITY), source }
    }

    fn read(&self, name: &str) -> Result<String, StoreError> {
        let path = self.path(name);
        match std::fs::read_to_string(&path) {
            Ok(text) => Ok(text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Err(StoreError::Missing(path)),
            Err(error) => Err(FileError::of("read", path)(error).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_core::time::Timestamp;

    use super::*;

    #[test]
    fn saved_credentials_are_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let (store, authority) = (Store::new(directory.path()), muster_fixtures::authority());
        assert!(store.authority().unwrap().is_none());
        assert!(matches!(store.load(), Err(StoreError::Missing(path)) if path.ends_with("tls/node.pem")));

        let credentials = muster_fixtures::credentials(&authority, Timestamp(0), Timestamp(1));
        store.save(&credentials).unwrap();
        let kept = store.load().unwrap();
        assert_eq!((kept.to_pem(), kept.trust()), (credentials.to_pem(), credentials.trust()));

        store.save_authority(&authority).unwrap();
        assert_eq!(store.authority().unwrap().unwrap().key_der(), authority.key_der());
        store.forget_authority().unwrap();
        assert!(store.authority().unwrap().is_none());

        std::fs::write(store.path(NODE), [0xff]).unwrap();
        assert!(matches!(store.load(), Err(StoreError::File(_))), "it is there, and no text");
    }
}
