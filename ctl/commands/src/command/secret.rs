//! `secret …`: manages secrets. A value is never passed as an argument, because arguments are visible to every user of the host
//! and are saved in shell histories.

use std::io::{IsTerminal, Read};
use std::path::Path;

use muster_proto::v1 as pb;
use muster_proto::v1::act_on_service_request::Act;
use muster_view::outcome::Outcome;
use muster_view::secret::{SecretList, SecretPut};
use muster_view::state::ApplyResult;
use zeroize::Zeroizing;

use super::{Run, each_once, listed};
use crate::cli::secret::SecretVerb;
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::local;
use crate::wait;
use crate::wait::service::Running;

/// The largest value, in bytes.
const MAX_VALUE_BYTES: usize = 32 * 1024;
/// Allows for a byte order mark, a line ending and one excess character, at two bytes per character.
const MAX_READ_BYTES: usize = 2 * (MAX_VALUE_BYTES + 4);

/// Runs a `secret` subcommand.
///
/// # Errors
/// As for any call, or if the value cannot be read.
pub async fn secret(run: &mut Run, verb: SecretVerb) -> Result<Exit, Failure> {
    match verb {
        SecretVerb::Create { name, from_file } => {
            let put = put(run, &name, from_file.as_deref(), true).await?;
            run.out.show(&SecretPut::new(&name, ApplyResult::Created, put.revision, Vec::new()))?;
        }
        SecretVerb::Set { name, from_file, create, restart, detach } => {
            let is_new = create && !exists(run, &name).await?;
            let put = put(run, &name, from_file.as_deref(), is_new).await?;
            for service in &put.rotated_by {
                run.out.note(&format!(
                    "the database of service {service} changes its password without a restart"
                ));
            }
            if !put.locked_out.is_empty() {
                run.out.warn(&format!(
                    "the database now refuses new connections of {} until their instances restart; to rotate a password without \
                     errors, declare alternate_password, move the services to the other role, and then set the unused secret",
                    listed(&put.locked_out)
                ));
            }
            if !restart && !put.used_by.is_empty() {
                let restart = |service: &String| format!("\n  musterctl service restart {service}");
                let restarts: String = put.used_by.iter().map(restart).collect();
                let names = put.used_by.join(", ");
                run.out.note(&format!(
                    "unless they use it in a file, these services receive the new value at their next start: {names}{restarts}"
                ));
            }
            let restarted = if restart { put.used_by } else { Vec::new() };
            let result = match (is_new, put.unchanged) {
                (true, _) => ApplyResult::Created,
                (false, true) => ApplyResult::Unchanged,
                (false, false) => ApplyResult::Changed,
            };
            run.out.show(&SecretPut::new(&name, result, put.revision, restarted.clone()))?;
            restart_services(run, &restarted, detach).await?;
        }
        SecretVerb::List => {
            let secrets = run.client.list_secrets(pb::ListSecretsRequest { stale: run.stale }).await?;
            run.out.show(&SecretList::from(secrets))?;
        }
        SecretVerb::Show { name } => {
            let all =
                SecretList::from(run.client.list_secrets(pb::ListSecretsRequest { stale: run.stale }).await?);
            run.out.show(crate::run::find_named(ObjectKind::Secret, &name, &all.secrets, |secret| {
                &secret.name
            })?)?;
        }
        SecretVerb::Remove { names, force } => {
            let names = each_once(&names);
            if force {
                confirm_removal(run, &names).await?;
            }
            let mut outcomes = Vec::new();
            for name in names {
                let request = pb::RemoveSecretRequest { name: name.clone(), force, ..Default::default() };
                let reply = run.client.remove_secret(request).await?;
                outcomes.push(Outcome::new(reply, &name, &format!("secret {name} is removed")));
            }
            run.print_outcomes(outcomes)?;
        }
        SecretVerb::RotateKey => {
            let reply = run.client.rotate_secret_key().await?;
            run.acted(reply, "key", "all secrets are encrypted with a new key")?;
        }
    }
    Ok(Exit::Done)
}

async fn confirm_removal(run: &mut Run, names: &[String]) -> Result<(), Failure> {
    let all = run.client.list_secrets(pb::ListSecretsRequest::default()).await?.secrets;
    let removed = all.into_iter().filter(|secret| names.contains(&secret.name));
    let users: Vec<String> = removed.flat_map(|it| it.used_by.into_iter().chain(it.dependents)).collect();
    let users = if users.is_empty() {
        String::new()
    } else {
        format!("; it is used by {}", listed(&each_once(&users)))
    };
    run.confirm(format!("services that use the secret {} cannot restart without it{users}", listed(names)))
}

async fn exists(run: &mut Run, name: &str) -> Result<bool, Failure> {
    let listed = run.client.list_secrets(pb::ListSecretsRequest::default()).await?;
    Ok(listed.secrets.iter().any(|secret| secret.name == name))
}

async fn put(
    run: &mut Run,
    name: &str,
    file: Option<&Path>,
    create: bool,
) -> Result<pb::PutSecretReply, Failure> {
    let value = read_value(run, file)?;
    let value = muster_text::decode_value(&value).map(Zeroizing::new).map_err(|wrong| {
        Failure::Usage(format!(
            "the value of secret {name}: {}; encode binary data with base64",
            wrong.with_line()
        ))
    })?;
    let value = trimmed(value.as_bytes()).to_vec().into();
    let request = pb::PutSecretRequest { name: name.to_owned(), value, create, ..Default::default() };
    run.client.put_secret(request).await
}

/// Restarts these services, and waits until they run unless they are stopped.
async fn restart_services(run: &mut Run, services: &[String], detach: bool) -> Result<(), Failure> {
    for service in services {
        let service = service.clone();
        let act = Some(Act::Restart(true));
        let request = pb::ActOnServiceRequest { service, act, ..Default::default() };
        run.client.act_on_service(request).await?;
    }
    if detach || services.is_empty() {
        return Ok(());
    }
    // The service's own rollout distinguishes the instances from before the restart.
    let mut running = Running::new(services.to_vec()).or_stopped();
    wait::until(run, |status, now| running.evaluate(status, now)).await.map(drop)
}

/// Reads slightly more than the limit, so that the agent can report an oversized value. In UTF-16 a value is twice as long.
fn read_value(run: &Run, file: Option<&Path>) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let failed = |source| Failure::Io { doing: "reading the value of the secret", source };
    let source: Box<dyn Read> = match file {
        Some(path) if path != Path::new("-") => Box::new(local::open(path).map_err(failed)?),
        Some(_) | None => {
            if std::io::stdin().is_terminal() {
                run.out.note("type the value, then press Ctrl-D on an empty line; the input is not hidden");
            }
            crate::console::input()
        }
    };
    // Allocate the full size at once: a growing vector leaves copies of the secret in memory.
    let mut value = Zeroizing::new(Vec::with_capacity(MAX_READ_BYTES));
    source.take(MAX_READ_BYTES as u64).read_to_end(&mut value).map_err(failed)?;
    Ok(value)
}

/// Removes the single line ending that editors and `echo` add.
fn trimmed(value: &[u8]) -> &[u8] {
    let value = value.strip_suffix(b"\n").unwrap_or(value);
    value.strip_suffix(b"\r").unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_trailing_newline_is_stripped() {
        for (value, kept) in
            [("a", "a"), ("a\n", "a"), ("a\r\n", "a"), ("a\n\n", "a\n"), (" a ", " a "), ("", "")]
        {
            assert_eq!(trimmed(value.as_bytes()), kept.as_bytes(), "{value:?}");
        }
    }
}
