//! Runs a Docker credential helper: `docker-credential-NAME get` reads a server's name and prints its credentials as JSON.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use muster_base::subprocess::{Keep, Leftovers, Process};
use serde_json::Value;

use super::{CONFIG_VARIABLE, Credentials};

/// The time limit of a helper. Those of cloud providers call a web service.
pub const HELPER_TIME: Duration = Duration::from_secs(20);
/// The maximum size of its output.
const MAX_OUTPUT_BYTES: usize = 64 << 10;
/// The output of a helper that has no credentials for the server.
const NOT_FOUND: &[u8] = b"credentials not found in native keychain";
/// The user name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

/// Returns empty credentials if the helper has none. `directory` contains `config.json`.
pub(super) fn get(name: &str, server: &str, directory: &Path) -> Result<Credentials, String> {
    if !name.chars().all(|c| c.is_ascii_graphic() && c != '/') {
        return Err(format!(
            "the name of the credential helper in {}/config.json is invalid",
            directory.display()
        ));
    }
    let program = format!("docker-credential-{name}");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let finished = runtime.and_then(|runtime| runtime.block_on(execute(&program, server, directory)));
    let (status, output) = finished.map_err(|error| match error.kind() {
        ErrorKind::NotFound => format!("{program} is not installed in /usr/local/bin or /usr/bin"),
        ErrorKind::TimedOut => format!("{program} did not finish within {} s", HELPER_TIME.as_secs()),
        _ => format!("cannot run {program}: {error}"),
    })?;
    if status.success() {
        parse(&output).ok_or_else(|| format!("the output of {program} is not valid"))
    } else if output.trim_ascii() == NOT_FOUND {
        Ok(Credentials::default())
    } else {
        Err(format!("'echo {server} | {program} get' failed ({status})"))
    }
}

#[expect(clippy::disallowed_methods, reason = "this program is a task of the guard, which ends its children")]
async fn execute(program: &str, server: &str, directory: &Path) -> io::Result<(ExitStatus, Vec<u8>)> {
    let mut command = tokio::process::Command::new(program);
    command.arg("get").env(CONFIG_VARIABLE, directory);
    let process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()))?;
    let keep = Keep::First(MAX_OUTPUT_BYTES);
    let expiry = tokio::time::sleep(HELPER_TIME);
    let ended = process.finish(&[server], keep, Leftovers::Await, expiry).await?;
    Ok((ended.status.ok_or(ErrorKind::TimedOut)?, ended.stdout))
}

fn parse(output: &[u8]) -> Option<Credentials> {
    let answer: Value = serde_json::from_slice(output).ok()?;
    // Docker matches the names of fields without regard to case.
    let field =
        |name: &str| answer.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?.1.as_str();
    let secret = field("Secret")?.into();
    let empty = Credentials::default();
    Some(match field("Username").unwrap_or_default() {
        TOKEN_USER => Credentials { identitytoken: secret, ..empty },
        username => Credentials { username: username.into(), password: secret, ..empty },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_a_password_or_an_identity_token() {
        let login = parse(br#"{"ServerURL":"a","Username":"ann","Secret":"s"}"#).unwrap();
        assert_eq!([login.username.as_str(), login.password.as_str()], ["ann", "s"]);
        let token = parse(br#"{"username":"<token>","secret":"s"}"#);
        assert_eq!(token, Some(Credentials { identitytoken: "s".into(), ..Credentials::default() }));
        assert_eq!([parse(b"s"), parse(b"[]"), parse(b"{}")], [None, None, None]);
    }

    #[test]
    fn the_name_of_a_helper_is_not_a_path() {
        assert!(get("../../bin/sh", "a", Path::new("/d")).unwrap_err().ends_with("is invalid"));
    }
}
