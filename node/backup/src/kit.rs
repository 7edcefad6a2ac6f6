//! The recovery kit: a text file with everything that a restore from the repository needs (BACKUPS.md B2).

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use muster_core::repository::{Access, Keys, Location, Redacted, Store};
use zeroize::Zeroizing;

use crate::keys::{self, KeyPair, PrivateKeys};

const FORMAT: &str = "muster_kit";
const VERSION: &str = "1";
/// The settings that occur at most once. `ca` occurs once for each line of the certificates.
const SETTINGS: [&str; 8] =
    [FORMAT, "url", "region", "access_key", "secret_key", "cluster", "state_password", "private_key"];
const CLUSTER_DIGITS: usize = 32;
const PASSWORD_BYTES: usize = 32;
const COPY_AGAIN: &str = "copy the kit again";

/// Why a kit is unusable. No message quotes its content.
#[derive(Debug, thiserror::Error)]
#[error("cannot use the recovery kit {name}: {cause}")]
pub struct KitError {
    /// The file, or another description of the source.
    pub name: String,
    /// The cause and the remedy.
    pub cause: String,
}

/// The address of a cluster's repository, and the keys that open it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kit {
    pub location: Location,
    /// The ID of the S3 key; empty for a directory.
    pub access_key: Redacted,
    /// The S3 key; empty for a directory.
    pub secret_key: Redacted,
    /// The cluster's ID.
    pub cluster: String,
    /// The password of the backups of the cluster's state.
    pub state_password: Redacted,
    private_key: Redacted,
    recipient: String,
}

impl Kit {
    /// Creates a kit with a new private key and a new password.
    ///
    /// # Errors
    /// The cause and the remedy, if an argument is invalid or the system has no random numbers.
    pub fn generate(
        cluster: &str,
        location: Location,
        access_key: Redacted,
        secret_key: Redacted,
    ) -> Result<Self, String> {
        let random = ring::rand::generate::<[u8; PASSWORD_BYTES]>(&ring::rand::SystemRandom::new())
            .map_err(|_| "the system provides no random numbers; use another machine")?;
        let password = hex::encode(random.expose());

        let pair = KeyPair::generate();
        // The preceding line is a comment with the public key.
        let private_key = pair.file.lines().next_back().unwrap_or_default().to_owned();
        let kit = Self {
            location: Location::default(),
            access_key: Redacted::default(),
            secret_key: Redacted::default(),
            cluster: cluster.to_owned(),
            state_password: Redacted(password),
            private_key: Redacted(private_key),
            recipient: pair.public,
        };
        kit.with_store(location, access_key, secret_key)
    }

    /// Replaces the store and its keys. The result equals the kit that is read from its text.
    ///
    /// # Errors
    /// The cause and the remedy, if an argument is invalid.
    pub fn with_store(
        self,
        location: Location,
        access_key: Redacted,
        secret_key: Redacted,
    ) -> Result<Self, String> {
        let kit = Self { location, access_key, secret_key, ..self };
        kit.check()?;
        Self::parse(&kit.print())
    }

    /// Reads a kit in UTF-8, or in UTF-16 with a byte order mark, with any line endings.
    ///
    /// # Errors
    /// [`KitError`].
    pub fn read(file: &Path) -> Result<Self, KitError> {
        let name = file.display().to_string();
        match File::open(file) {
            Ok(input) => Self::read_from(input, &name),
            Err(error) => Err(KitError { name, cause: keys::unreadable(error) }),
        }
    }

    /// [`Self::read`] from a stream, which errors call `name`.
    ///
    /// # Errors
    /// [`KitError`].
    pub fn read_from(input: impl Read, name: &str) -> Result<Self, KitError> {
        let kit = keys::decode_text(input).and_then(|text| Self::parse(&text));
        kit.map_err(|cause| KitError { name: name.to_owned(), cause })
    }

    fn parse(text: &str) -> Result<Self, String> {
        let lines = || keys::lines(text).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));

        // The format comes first, because another one may have settings that are unknown here.
        let format = lines().filter_map(|(_, line)| setting(line)).find(|(name, _)| *name == FORMAT);
        match format {
            Some((_, VERSION)) => {}
            Some(_) => {
                return Err("its format is unknown; use the version of Muster that wrote it".to_owned());
            }
            None => return Err("it is not a kit; use the file from 'musterctl backup enable'".to_owned()),
        }

        let mut values = BTreeMap::new();
        let mut ca: Option<String> = None;
        for (number, line) in lines() {
            match setting(line) {
                Some(("ca", value)) => {
                    let pem = ca.get_or_insert_default();
                    pem.push_str(value);
                    pem.push('\n');
                }
                Some((name, value)) if SETTINGS.contains(&name) => {
                    if values.insert(name, value).is_some() {
                        return Err(format!("line {number} sets {name} again; remove one of the two lines"));
                    }
                }
                _ => {
                    return Err(format!("line {number} is not a known setting; correct it, or {COPY_AGAIN}"));
                }
            }
        }

        let value = |name: &str| match values.get(name) {
            Some(value) => Ok((*value).to_owned()),
            None => Err(format!("it lacks the setting {name}; {COPY_AGAIN}")),
        };
        let private_key = Redacted(value("private_key")?);
        let recipient = PrivateKeys::from_line(&private_key.0).first_public().map(str::to_owned);
        let kit = Self {
            location: Location { url: value("url")?, region: value("region")?, ca },
            access_key: Redacted(value("access_key")?),
            secret_key: Redacted(value("secret_key")?),
            cluster: value("cluster")?,
            state_password: Redacted(value("state_password")?),
            recipient: recipient.ok_or_else(|| mistyped("private_key"))?,
            private_key,
        };

        kit.check()?;
        Ok(kit)
    }

    fn check(&self) -> Result<(), String> {
        let is_s3 = matches!(self.location.store()?, Store::S3 { .. });
        for (name, value) in [
            ("access_key", &self.access_key.0),
            ("secret_key", &self.secret_key.0),
            ("region", &self.location.region),
        ] {
            if is_s3 && value.is_empty() {
                return Err(format!("{name} is empty; an S3 store needs it"));
            }
            if !value.bytes().all(|byte| byte.is_ascii_graphic()) || value.starts_with(['"', '\'']) {
                return Err(format!("{name} has quotes, spaces or characters outside ASCII; remove them"));
            }
        }

        for (name, value, digits) in [
            ("cluster", &self.cluster, CLUSTER_DIGITS),
            ("state_password", &self.state_password.0, 2 * PASSWORD_BYTES),
        ] {
            if value.len() != digits || !value.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
                return Err(mistyped(name));
            }
        }
        Ok(())
    }

    /// The content of the file. It ends with the private key, whose checksum thus reveals a truncation.
    #[must_use]
    pub fn print(&self) -> Zeroizing<String> {
        let Location { url, region, ca } = &self.location;
        let ca = keys::lines(ca.as_deref().unwrap_or_default()).filter(|(_, line)| !line.is_empty());
        let ca: String = ca.map(|(_, line)| format!("ca = {line}\n")).collect();

        Zeroizing::new(format!(
            "# Muster recovery kit. It opens all backups of the cluster, and it cannot be replaced if it is lost.\n\
             # Keep it secret and outside the cluster, for example in a password manager.\n\
             # To rebuild the cluster on new hosts: musterctl setup HOST... --restore THIS_FILE\n\
             {FORMAT} = {VERSION}\n\n\
             # Edit these settings if the backups have moved, or if the store has new keys.\n\
             url = {url}\nregion = {region}\naccess_key = {}\nsecret_key = {}\n{ca}\n\
             # Do not edit these settings.\n\
             cluster = {}\nstate_password = {}\nprivate_key = {}\n",
            self.access_key.0, self.secret_key.0, self.cluster, self.state_password.0, self.private_key.0
        ))
    }

    /// The source that a recovery from this kit records. `setup` recognizes its own recovery by it, so it must not change.
    #[must_use]
    pub fn source(&self) -> String {
        format!("the repository of cluster {}", self.cluster)
    }

    /// The public key to which the cluster encrypts its state.
    #[must_use]
    pub fn recipient(&self) -> &str {
        &self.recipient
    }

    /// The key that decrypts the cluster's state.
    #[must_use]
    pub fn private_keys(&self) -> PrivateKeys {
        PrivateKeys::from_line(&self.private_key.0)
    }

    /// The keys of the repository. Only the saved state has `lineage_key`.
    #[must_use]
    pub fn keys(&self, lineage_key: Redacted) -> Keys {
        let Self { access_key, secret_key, state_password, .. } = self.clone();
        Keys { access_key, secret_key, state_password, lineage_key }
    }

    /// The access to the backups of the cluster's state.
    #[must_use]
    pub fn state_access(&self) -> Access {
        self.keys(Redacted::default()).state_access(&self.location, &self.cluster)
    }
}

fn setting(line: &str) -> Option<(&str, &str)> {
    line.split_once('=').map(|(name, value)| (name.trim(), value.trim()))
}

fn mistyped(name: &str) -> String {
    format!("{name} is incomplete or mistyped; {COPY_AGAIN}")
}
