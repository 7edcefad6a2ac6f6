//! The keys `acme.*` and `ingress.*` of `cluster set`.

use std::io::Read;
use std::path::Path;

use muster_core::state::ingress::IngressSettings;
use muster_core::state::ingress::settings::KEYS;
use muster_proto::v1 as pb;

use crate::failure::Failure;
use crate::local;

/// The most bytes that are read of `@FILE`. It exceeds the size of any valid value, so a longer file is refused as too large.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Parses and validates an assignment. Returns `None` if its key is not one of the ingress.
pub(super) fn parse(text: &str) -> Option<Result<pb::IngressSetting, Failure>> {
    let (key, value) = text.split_once('=').filter(|(key, _)| KEYS.contains(key))?;
    Some(setting(key, value))
}

fn setting(key: &str, value: &str) -> Result<pb::IngressSetting, Failure> {
    let accepts_file = ["acme.ca", "ingress.trusted_proxies"].contains(&key);
    let file = if accepts_file { value.strip_prefix('@') } else { None };
    let value = match file {
        Some(path) => read(key, path)?,
        None => value.to_owned(),
    };

    IngressSettings::default().set(key, &value).map_err(|error| {
        let is_path = key == "acme.ca" && file.is_none() && !value.contains("-----");
        Failure::Usage(if is_path { format!("{error}; to read a file, write acme.ca=@FILE") } else { error })
    })?;
    Ok(pb::IngressSetting { key: key.to_owned(), value })
}

fn read(key: &str, path: &str) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read =
        local::open(Path::new(path)).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| Failure::Usage(format!("{key}: cannot read {path}: {error}")))?;
    let text = muster_text::decode_value(&bytes)
        .map_err(|wrong| Failure::Usage(format!("{key}: {path}: {}", wrong.with_line())))?;
    if text.trim().is_empty() {
        return Err(Failure::Usage(format!("{key}: {path} is empty; to restore the default, write {key}=")));
    }
    Ok(text)
}
