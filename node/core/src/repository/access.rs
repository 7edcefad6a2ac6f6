//! The address of a repository, and the credentials for it.

use serde::{Deserialize, Serialize};

/// The longest URL or path.
const MAX_URL_BYTES: usize = 512;
/// The largest CA file. It reaches jobs in an environment variable.
const MAX_CA_BYTES: usize = 16 * 1024;

/// The address of a repository. It holds no credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// `https://HOST[:PORT]/BUCKET[/PREFIX]`, or the absolute path of a directory that every host has mounted.
    pub url: String,
    /// The S3 region.
    pub region: String,
    /// The certificates, in PEM, that verify the S3 server; `None`: those of the host.
    pub ca: Option<String>,
}

/// The parts of a valid [`Location`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store<'a> {
    /// An absolute path without a trailing slash.
    Directory(&'a str),
    /// `prefix` may be empty, and has no slash at either end.
    S3 { host: &'a str, port: u16, bucket: &'a str, prefix: &'a str },
}

fn is_word(text: &str) -> bool {
    !matches!(text, "" | "." | "..") && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn check_path(path: &str) -> Result<(), String> {
    if !path.split('/').all(is_word) {
        return Err("the path is invalid; use names of letters, digits, '-', '_' and '.'".to_owned());
    }
    Ok(())
}

impl Location {
    /// Parses the URL. No part of the result needs quoting in a configuration file or a shell.
    ///
    /// # Errors
    /// The cause and the remedy. The URL is not quoted, because it may contain a key by mistake.
    pub fn store(&self) -> Result<Store<'_>, String> {
        const FORM: &str = "use https://HOST/BUCKET or the absolute path of a mounted directory";

        let url = self.url.trim_end_matches('/');
        if url.len() > MAX_URL_BYTES {
            return Err(format!("the URL has more than {MAX_URL_BYTES} bytes; use a shorter path"));
        }
        if self.ca.as_ref().is_some_and(|ca| ca.len() > MAX_CA_BYTES) {
            return Err(format!("the CA file has more than {MAX_CA_BYTES} bytes; keep only the store's CA"));
        }

        if let Some(path) = url.strip_prefix('/') {
            check_path(path)?;
            return Ok(Store::Directory(url));
        }

        let rest =
            url.strip_prefix("https://").ok_or(format!("the URL's scheme is not supported; {FORM}"))?;
        let (server, path) = rest.split_once('/').ok_or(format!("the URL names no bucket; {FORM}"))?;
        let (host, port) = server.split_once(':').unwrap_or((server, "443"));
        let port = match port.parse::<u16>() {
            Ok(port) if port > 0 && is_word(host) => port,
            _ => return Err("the URL's server is invalid; use HOST or HOST:PORT, without keys".to_owned()),
        };

        check_path(path)?;
        if !is_word(&self.region) || self.region.len() > MAX_URL_BYTES {
            return Err("the region is invalid; use a name such as us-east-1".to_owned());
        }

        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        Ok(Store::S3 { host, port, bucket, prefix })
    }
}

/// A key or a password. It is hidden in debug output.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redacted(pub String);

impl std::fmt::Debug for Redacted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("[secret]")
    }
}

/// The value of a repository's managed secret, as JSON. Only Raft members read it; tasks receive an [`Access`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The ID of the S3 key; empty for a directory.
    pub access_key: Redacted,
    /// The S3 key; empty for a directory.
    pub secret_key: Redacted,
    /// The password of the backups of the cluster's state. The recovery kit has it too.
    pub state_password: Redacted,
    /// The key from which the password of each lineage is derived.
    pub lineage_key: Redacted,
}

/// Everything that a program needs to use one path of a repository.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub location: Location,
    /// The path below the location, without a slash at either end. Its first part is the cluster's ID.
    pub path: String,
    /// See [`Keys::access_key`].
    pub access_key: Redacted,
    /// See [`Keys::secret_key`].
    pub secret_key: Redacted,
    /// The password with which that path is encrypted.
    pub password: Redacted,
}

impl Keys {
    /// The access to the backups of a cluster's state. No service can have the name of that directory.
    #[must_use]
    pub fn state_access(&self, location: &Location, cluster: &str) -> Access {
        self.access(location, format!("{cluster}/_state"), self.state_password.clone())
    }

    /// The access to a lineage. The derivation is a stored format.
    #[must_use]
    pub fn lineage_access(&self, location: &Location, path: &str) -> Access {
        let key = blake3::derive_key("muster backup lineage password v1", self.lineage_key.0.as_bytes());
        let password = blake3::keyed_hash(&key, path.as_bytes()).to_hex().to_string();
        self.access(location, path.to_owned(), Redacted(password))
    }

    fn access(&self, location: &Location, path: String, password: Redacted) -> Access {
        let access_key = self.access_key.clone();
        let secret_key = self.secret_key.clone();
        Access { location: location.clone(), path, access_key, secret_key, password }
    }
}
