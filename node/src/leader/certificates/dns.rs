//! Publishes the TXT record of a DNS-01 challenge with a provider program (INGRESS.md I17).
//!
//! ```text
//!   add NAME VALUE      exit 0: the zone's name servers have the value
//!   remove NAME VALUE   exit 0: the value is removed
//! ```
//!
//! **Architecture invariant:** API users cannot choose the code that runs. The program is built in or was installed by root, and
//! no variable that a shell, an interpreter or the dynamic linker reads can be set.

use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_api::handles::Handles;
use muster_api::subprocess::Process;
use muster_core::spec::route::Host;
use muster_core::state::fence::AGENT_DIRECTORIES;
use muster_core::state::ingress::IngressSettings;
use muster_core::state::ingress::settings::DNS_PROVIDER_DIRECTORY;
use tokio::process::Command;

use super::failure::Failure;
use super::store;

/// The name and the script of the built-in provider.
const BUILT_IN: (&str, &str) = ("nsupdate", include_str!("../../../../deploy/providers/acme-nsupdate"));
/// The time limit of one call. It includes the propagation to all name servers.
const CALL_TIMEOUT: Duration = Duration::from_secs(180);
/// Shorter values are not removed from messages, because they occur in any text.
const MIN_CREDENTIAL_BYTES: usize = 8;

/// The challenge of one order.
pub(super) struct Challenge {
    provider: String,
    /// The program, unless the provider is built in.
    path: PathBuf,
    variables: Vec<(String, String)>,
    /// The name of the record.
    name: String,
    /// The value that may have been added.
    value: Option<String>,
}

impl Challenge {
    /// Returns `None` for a host that is validated by HTTP-01.
    pub(super) fn of(
        handles: &Handles,
        settings: &IngressSettings,
        host: &Host,
    ) -> Result<Option<Self>, Failure> {
        if !settings.uses_dns(host) {
            return Ok(None);
        }
        let provider = settings.dns_provider.clone().ok_or_else(|| {
            Failure::other(format!(
                "{host} needs a DNS challenge; set acme.dns_provider, or supply a certificate"
            ))
        })?;
        let variables = match &settings.dns_secret {
            Some(name) => {
                parse(&store::text(handles, name)?).map_err(|it| it.during(format!("secret {name}")))?
            }
            None => Vec::new(),
        };
        let name = format!("_acme-challenge.{}", host.wildcard_domain().unwrap_or(host.as_str()));
        let path = Path::new(DNS_PROVIDER_DIRECTORY).join(&provider);
        Ok(Some(Self { provider, path, variables, name, value: None }))
    }

    /// Adds the record.
    pub(super) async fn publish(&mut self, value: String) -> Result<(), Failure> {
        self.value = Some(value.clone());
        self.call("add", &value).await
    }

    /// Removes the record. One that remains does not disturb later orders.
    pub(super) async fn withdraw(self) {
        if let Some(value) = &self.value
            && let Err(failure) = self.call("remove", value).await
        {
            tracing::warn!(%failure, "cannot remove the record of a DNS challenge");
        }
    }

    async fn call(&self, action: &str, value: &str) -> Result<(), Failure> {
        let process = self.spawn(action, value)?;
        let mut credentials = self.credentials();
        let [names, _] = muster_outbound::PROXY_VARIABLES;
        let proxies = names.map(|name| std::env::var(name).unwrap_or_default());
        credentials.extend(proxies.iter().filter_map(|url| url.rsplit_once('@')).map(|(login, _)| login));
        let finished = process.finish(&[], CALL_TIMEOUT, &credentials).await.map_err(Failure::other)?;
        let cause = match finished.status {
            Some(status) if status.success() => return Ok(()),
            Some(status) if finished.output.is_empty() => status.to_string(),
            Some(_) => finished.output,
            None => format!("no result within {CALL_TIMEOUT:?}"),
        };
        Err(Failure::other(format!(
            "the DNS provider {} cannot {action} {}: {cause}",
            self.provider, self.name
        )))
    }

    /// Each value except the server's address, and the last part of a key such as `ALGORITHM:NAME:SECRET`.
    fn credentials(&self) -> Vec<&str> {
        let values =
            self.variables.iter().filter(|(name, _)| name != "DNS_SERVER").map(|(_, value)| value.as_str());
        let parts = values.flat_map(|value| [value, value.rsplit(':').next().unwrap_or(value)]);
        parts.filter(|part| part.len() >= MIN_CREDENTIAL_BYTES).collect()
    }

    #[allow(
        clippy::disallowed_methods,
        reason = "a DNS provider belongs to an order, not to a slot of the guard"
    )]
    fn spawn(&self, action: &str, value: &str) -> Result<Process, Failure> {
        let is_built_in = self.provider == BUILT_IN.0;
        let program = if is_built_in { Path::new("/bin/sh") } else { self.path.as_path() };
        let mut command = Command::new(program);
        if is_built_in {
            command.args(["-c", BUILT_IN.1, BUILT_IN.0]);
        }
        command.args([action, self.name.as_str(), value]).current_dir("/");
        command.env_clear().env("PATH", AGENT_DIRECTORIES.join(":")).env("LC_ALL", "C.UTF-8");
        let proxy = muster_outbound::PROXY_VARIABLES.into_iter().flatten();
        command.envs(proxy.filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        Process::spawn(command).map_err(|error| {
            Failure::other(format!("cannot run {}: {error}; install it on every voter", program.display()))
        })
    }
}

/// Parses lines of `NAME=VALUE`. An error does not quote the line, which may be a credential.
fn parse(text: &str) -> Result<Vec<(String, String)>, Failure> {
    let is_allowed = |name: &str| {
        (name.starts_with("DNS_") || name == "TSIG_KEY")
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    };
    let lines = text.lines().map(str::trim).enumerate();
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|(index, line)| match line.split_once('=') {
            Some((name, value)) if is_allowed(name) && !value.contains(char::is_control) => {
                Ok((name.to_owned(), value.to_owned()))
            }
            _ => Err(Failure::other(format!(
                "line {} is not NAME=VALUE with the name TSIG_KEY, or a name that starts with DNS_",
                index + 1
            ))),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn challenge(path: PathBuf, secret: &str) -> Challenge {
        let (provider, name) = ("own".to_owned(), "_acme-challenge.example.com".to_owned());
        Challenge { provider, path, variables: parse(secret).unwrap(), name, value: None }
    }

    #[tokio::test]
    #[allow(
        clippy::disallowed_methods,
        reason = "a file that this process has written may be busy in a fork"
    )]
    async fn a_program_adds_and_removes_the_record_and_its_errors_hide_the_secret() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("own");
        let mut challenge = challenge(path.clone(), "DNS_TOKEN=hunter2hunter2");
        let error = challenge.publish("a".to_owned()).await.unwrap_err().to_string();
        assert!(error.ends_with("install it on every voter"), "{error}");

        let script = r#"#!/bin/sh
echo "$* $DNS_TOKEN ${HOME:-}" >>"$0.log"
[ "$3" != bad ] || { echo "$DNS_TOKEN is invalid" >&2; exit 1; }"#;
        let mut install = Command::new("/bin/sh");
        install.args(["-c", r#"printf '%s\n' "$0" >"$1" && chmod +x "$1""#, script]).arg(&path);
        assert!(install.status().await.unwrap().success());
        let error = challenge.publish("bad".to_owned()).await.unwrap_err().to_string();
        assert!(error.ends_with("cannot add _acme-challenge.example.com: [secret] is invalid"), "{error}");
        challenge.publish("b".to_owned()).await.unwrap();
        challenge.withdraw().await;
        let calls = [("add", "bad"), ("add", "b"), ("remove", "b")]
            .map(|(action, value)| format!("{action} _acme-challenge.example.com {value} hunter2hunter2 \n"));
        assert_eq!(std::fs::read_to_string(path.with_extension("log")).unwrap(), calls.concat());
    }

    #[test]
    fn only_the_variables_of_providers_can_be_set() {
        let secret = "# zone\r\nDNS_SERVER=ns1.example.com\r\n\nTSIG_KEY=a:b:c2VjcmV0cw==\n";
        let challenge = challenge(PathBuf::new(), secret);
        assert_eq!(challenge.credentials(), ["a:b:c2VjcmV0cw==", "c2VjcmV0cw=="]);
        for line in ["PATH=hunter2", "LD_PRELOAD=hunter2", "hunter2", "DNS_A B=hunter2", "DNS_A=hunter2\rx"] {
            let error = parse(line).unwrap_err().to_string();
            assert!(error.starts_with("line 1 ") && !error.contains("hunter2"), "{error}");
        }
    }
}
