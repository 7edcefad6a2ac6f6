//! Reads, creates and updates the file of a recovery kit. A private key in a file is never replaced.

use std::io::Read;
use std::path::{Path, PathBuf};

use muster_backup::{IfExists, Kit};
use muster_core::repository::{Location, Redacted, Store};

use crate::cli::backup::EnableArgs;
use crate::command::snapshot::{cannot_write, unusable};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::Printer;
use crate::output_path::OutputPath;
use crate::{local, terminal};

/// Stores without regions accept this one.
const DEFAULT_REGION: &str = "us-east-1";
const KEY_VARIABLES: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// More than a [`Location`] accepts, so that it reports a file that is too large.
const MAX_CA_READ_BYTES: u64 = 1 << 20;

pub(in crate::command) fn read(path: &Path) -> Result<Kit, Failure> {
    local::read_kit(path)
        .map_err(|source| Failure::Io { doing: "reading the kit", source })?
        .map_err(unusable)
}

/// The kit that `backup enable` is about to use.
pub(super) struct KitFile {
    pub kit: Kit,
    path: PathBuf,
    /// The present content of the file.
    stored: Option<Kit>,
}

impl KitFile {
    /// Combines the arguments with the existing kit, or with a new private key. It writes nothing.
    pub fn prepare(args: &EnableArgs, cluster: &str, out: Printer) -> Result<Self, Failure> {
        let OutputPath::File { path, exists } = OutputPath::of(&args.kit) else {
            return Err(Failure::Usage(
                "--kit must name a regular file, so that it can be read back".to_owned(),
            ));
        };
        let stored = exists.then(|| read(&args.kit)).transpose()?;
        let location = location(args, stored.as_ref().map(|kit| &kit.location))?;
        let store = location.store().map_err(Failure::Usage)?;
        if let Some(other) =
            stored.as_ref().filter(|kit| kit.cluster != cluster || kit.location.store() != Ok(store))
        {
            let owner = if other.cluster == cluster { "this" } else { "another" };
            let file = args.kit.display();
            let url = &other.location.url;
            let message = format!(
                "{file} is the kit of {owner} cluster's backups in {url}, and was not replaced; use another name"
            );
            return Err(Failure::Backup { message, exit: Exit::Exists });
        }
        let [access_key, secret_key] = match store {
            Store::Directory(_) => Default::default(),
            Store::S3 { .. } => store_keys(stored.as_ref(), out)?,
        };
        let kit = match stored.clone() {
            Some(kit) => kit.with_store(location, access_key, secret_key),
            None => Kit::generate(cluster, location, access_key, secret_key),
        };
        Ok(Self { kit: kit.map_err(Failure::Usage)?, path, stored })
    }

    /// Writes the kit durably, and reads it back. Returns whether the file has changed.
    pub fn save(&self) -> Result<bool, Failure> {
        let if_exists = match &self.stored {
            None => IfExists::Fail,
            Some(stored) => self.expect(stored).map(|()| IfExists::Replace)?,
        };
        if self.stored.as_ref() == Some(&self.kit) {
            return Ok(false);
        }
        local::store(&self.path, self.kit.print().as_bytes(), if_exists)
            .map_err(|error| cannot_write(&self.path, &error))?;
        self.expect(&self.kit).map(|()| true)
    }

    fn expect(&self, kit: &Kit) -> Result<(), Failure> {
        if read(&self.path)? == *kit {
            return Ok(());
        }
        Err(unusable(format!(
            "another program has changed {}; check it, and repeat the command",
            self.path.display()
        )))
    }
}

fn location(args: &EnableArgs, stored: Option<&Location>) -> Result<Location, Failure> {
    let region = args.region.as_deref().or(stored.map(|it| it.region.as_str())).unwrap_or(DEFAULT_REGION);
    let ca = args.ca_file.as_deref().map(read_ca).transpose()?.or_else(|| stored?.ca.clone());
    Ok(Location { url: args.url.trim_end_matches('/').to_owned(), region: region.to_owned(), ca })
}

fn read_ca(path: &Path) -> Result<String, Failure> {
    let file = path.display();
    let mut bytes = Vec::new();
    let read = local::open(path).and_then(|input| input.take(MAX_CA_READ_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| unusable(format!("cannot read the CA file {file}: {error}; check the path")))?;
    let text = muster_text::decode_value(&bytes)
        .map_err(|wrong| unusable(format!("the CA file {file}: {}", wrong.with_line())))?;
    // The cluster stores this text unencrypted.
    if !text.contains("-----BEGIN CERTIFICATE-----") || text.contains("PRIVATE KEY-----") {
        return Err(unusable(format!(
            "the CA file {file} must have certificates in PEM, and no private key"
        )));
    }
    Ok(text)
}

fn store_keys(stored: Option<&Kit>, out: Printer) -> Result<[Redacted; 2], Failure> {
    let keys = match (KEY_VARIABLES.map(local::variable), stored) {
        ([Some(id), Some(key)], _) => [id, key],
        ([None, None], Some(kit)) => return Ok([kit.access_key.clone(), kit.secret_key.clone()]),
        ([None, None], None) if out.can_ask() => {
            [terminal::ask_hidden("Access key ID")?, terminal::ask_hidden("Secret access key")?]
        }
        _ => {
            return Err(Failure::Usage(format!(
                "an S3 store needs two keys; set {}",
                KEY_VARIABLES.join(" and ")
            )));
        }
    };
    Ok(keys.map(|key| Redacted(key.trim().to_owned())))
}
