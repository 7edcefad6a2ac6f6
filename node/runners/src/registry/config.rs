//! Reads the credentials of one registry from Docker's `config.json`.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use super::{Credentials, canonical};

/// The maximum size of the file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The location of a registry's credentials.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The file itself. They are empty if it has none.
    File(Credentials),
    /// The program `docker-credential-NAME`.
    Helper(String),
}

/// `server` is the key that `docker login` uses for `registry`.
pub(super) fn read(path: &Path, registry: &str, server: &str) -> Result<Source, String> {
    let mut bytes = Vec::new();
    let source = match File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
    {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.to_string()),
        Ok(count) if count as u64 > MAX_FILE_BYTES => Err("it is larger than 1 MiB".to_owned()),
        _ => parse(&bytes, registry, server),
    };
    source.map_err(|why| format!("cannot read {}: {why}", path.display()))
}

fn parse(bytes: &[u8], registry: &str, server: &str) -> Result<Source, String> {
    if bytes.trim_ascii().is_empty() {
        return Ok(Source::File(Credentials::default()));
    }
    // Unlike those of a typed structure, these errors do not quote the input.
    let config: Value = serde_json::from_slice(bytes).map_err(|error| format!("invalid JSON: {error}"))?;
    // An empty entry in `credHelpers` selects the file.
    let helper = config["credHelpers"][server].as_str().or(config["credsStore"].as_str());
    if let Some(name) = helper.filter(|name| !name.is_empty()) {
        return Ok(Source::Helper(name.to_owned()));
    }
    let auths = &config["auths"];
    let by_host =
        || auths.as_object()?.iter().find(|(key, _)| host_of(key) == registry).map(|(_, entry)| entry);
    let entry = auths.get(server).or_else(by_host).unwrap_or(&Value::Null);
    let text = |key: &str| entry[key].as_str().unwrap_or_default();
    let (username, password) = match text("auth") {
        "" => (text("username").to_owned(), text("password").to_owned()),
        auth => decode(auth).ok_or_else(|| format!("'auth' of {registry} is not USER:PASSWORD in Base64"))?,
    };
    Ok(Source::File(Credentials {
        username: username.into(),
        password: password.into(),
        identitytoken: text("identitytoken").into(),
        registrytoken: text("registrytoken").into(),
        ..Credentials::default()
    }))
}

/// Older versions of Docker wrote URLs as keys.
fn host_of(key: &str) -> &str {
    let rest = key.strip_prefix("https://").or(key.strip_prefix("http://")).unwrap_or(key);
    canonical(rest.split_once('/').map_or(rest, |(host, _)| host))
}

fn decode(auth: &str) -> Option<(String, String)> {
    let text = String::from_utf8(STANDARD.decode(auth).ok()?).ok()?;
    let (username, password) = text.split_once(':')?;
    Some((username.to_owned(), password.trim_matches('\0').to_owned()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;

    const HOST: &str = "registry.example:5000";

    fn source(config: &Value) -> Result<Source, String> {
        parse(config.to_string().as_bytes(), HOST, HOST)
    }

    fn login(username: &str, password: &str) -> Credentials {
        Credentials { username: username.into(), password: password.into(), ..Credentials::default() }
    }

    #[test]
    fn a_helper_of_the_registry_precedes_the_store_and_the_store_precedes_the_file() {
        let mut config = json!({ "auths": { HOST: { "username": "ann", "password": "a" } } });
        config["credHelpers"] = json!({ "other.example": "other" });
        assert_eq!(source(&config), Ok(Source::File(login("ann", "a"))));
        config["credsStore"] = json!("pass");
        assert_eq!(source(&config), Ok(Source::Helper("pass".to_owned())));
        config["credHelpers"][HOST] = json!("ecr-login");
        assert_eq!(source(&config), Ok(Source::Helper("ecr-login".to_owned())));
        config["credHelpers"][HOST] = json!("");
        assert_eq!(source(&config), Ok(Source::File(login("ann", "a"))));
    }

    #[test]
    fn only_a_key_with_the_same_host_and_port_matches() {
        for (key, matches) in [
            ("https://registry.example:5000/v2/", true),
            ("registry.example", false),
            ("registry.example:50000", false),
            ("a.registry.example:5000", false),
            ("other.example/registry.example:5000", false),
        ] {
            let config = json!({ "auths": { key: { "identitytoken": "t" } } });
            let identitytoken = if matches { "t" } else { "" }.into();
            assert_eq!(
                source(&config),
                Ok(Source::File(Credentials { identitytoken, ..login("", "") })),
                "{key}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_password_is_decoded(username in "[^:]{1,8}", password in "[^\\x00]{0,16}") {
            let auth = STANDARD.encode(format!("{username}:{password}"));
            let config = json!({ "auths": { HOST: { "auth": auth } } });
            prop_assert_eq!(source(&config), Ok(Source::File(login(&username, &password))));
        }

        #[test]
        fn errors_do_not_quote_the_file(at in 0_usize..56, damage in r#"[{}\[\]":,0a]{0,3}"#) {
            let mut text = json!({ "auths": { HOST: { "auth": "s3cret" } } }).to_string();
            text.insert_str(at.min(text.len()), &damage);
            let error = parse(text.as_bytes(), HOST, HOST).err().unwrap_or_default();
            prop_assert!(!error.contains("s3cret"), "{}", error);
        }
    }
}
