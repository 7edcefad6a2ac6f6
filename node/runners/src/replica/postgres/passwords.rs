//! Applies changed secrets without a restart. Standbys rewrite their password file, and the primary changes the roles. Open
//! connections are not affected.
//!
//! The comment on the replication role records the revisions of the secrets. It is replicated together with the passwords, so a
//! new primary repeats a change that it has not received.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use muster_core::promotion::{Directive, Order, Password, Passwords};
use muster_guard::atomic_file::{self, Durability, Readers};
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use postgres_protocol::password::scram_sha_256;
use ring::hmac;

use super::{Layout, Postgres, REPLICATION_ROLE};
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::task_clock::{self, Instant};

/// The start of the comment.
pub(super) const COMMENT: &str = "Muster has set the passwords from the secrets of revisions ";
/// The pause after a failed change.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct State {
    /// The revisions that the roles are known to have.
    applied: Option<[u64; 2]>,
    /// Why the last change has failed, and when it is tried again.
    failure: Option<(String, Instant)>,
}

/// The SQL literal that stands for a password, so that the server never sees the password itself.
pub(super) fn verifier(password: &str) -> String {
    escape_literal(&scram_sha_256(password.as_bytes()))
}

/// Whether a value of `pg_authid.rolpassword` is a SCRAM verifier of this password.
///
/// This plays the server's part of an exchange (RFC 5802), so that the client's own code normalises and hashes the password.
pub(super) fn is_verifier_of(verifier: &str, password: &str) -> bool {
    let exchange = || {
        let (parameters, keys) = verifier.strip_prefix("SCRAM-SHA-256$")?.split_once('$')?;
        let (iterations, salt) = parameters.split_once(':')?;
        let server_key = hmac::Key::new(hmac::HMAC_SHA256, &STANDARD.decode(keys.split_once(':')?.1).ok()?);
        let mut client = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        let nonce = std::str::from_utf8(client.message()).ok()?.split_once(",r=")?.1.to_owned();
        let challenge = format!("r={nonce},s={salt},i={iterations}");
        client.update(challenge.as_bytes()).ok()?;
        let response = std::str::from_utf8(client.message()).ok()?.rsplit_once(",p=")?.0;
        let signature = hmac::sign(&server_key, format!("n=,r={nonce},{challenge},{response}").as_bytes());
        client.finish(format!("v={}", STANDARD.encode(signature)).as_bytes()).ok()
    };
    exchange().is_some()
}

/// A password in the server's environment would reach `archive_command`, `COPY PROGRAM` and foreign data wrappers.
pub(super) fn write_file(layout: &Layout, password: &str) -> Result<(), Error> {
    let path = layout.password_file();
    let password = password.replace('\\', r"\\").replace(':', r"\:");
    let temporary = path.with_extension("new");
    let line = format!("*:*:*:*:{password}\n");
    atomic_file::replace(&path, &temporary, line.as_bytes(), Readers::Owner, Durability::None)
        .map_err(|error| Error::io("write", &path)(error.source))
}

fn revisions(passwords: &Passwords) -> [u64; 2] {
    [Some(&passwords.replication), passwords.superuser.as_ref()].map(|it| it.map_or(0, |it| it.revision.0))
}

impl Postgres {
    /// Uses the directive's passwords for further connections.
    pub(super) fn take_passwords(&mut self, directive: &Directive) -> Result<(), Error> {
        let Some(passwords) = &directive.passwords else { return Ok(()) };
        if let Some(superuser) = &passwords.superuser {
            self.layout.superuser_password = Some(superuser.value.clone());
        }
        let Password { value, .. } = &passwords.replication;
        if *value != self.layout.password {
            write_file(&self.layout, value).map_err(|error| {
                Error::Failed(format!("the new replication password is not in use: {error}"))
            })?;
            self.layout.password.clone_from(value);
        }
        Ok(())
    }

    /// Primary: gives the roles the directive's passwords. Returns a failure as a problem.
    pub(super) async fn apply_passwords(&mut self, directive: &Directive, is_source: bool) -> Option<String> {
        let is_first = matches!(directive.order, Order::Lead { is_first: true, .. });
        // The preparation of the first primary sets the passwords with which it began.
        if is_first && !is_source {
            return None;
        }
        let passwords = directive.passwords.as_ref()?;
        if self.passwords.applied == Some(revisions(passwords)) {
            return None;
        }

        if self.passwords.failure.as_ref().is_none_or(|(_, retry)| task_clock::now() >= *retry) {
            self.passwords.failure = self.alter_roles(passwords, is_first).await.err().map(|error| {
                let problem = format!("cannot set the password from the changed secret, so standbys may be unable to reconnect: {error}");
                (problem, task_clock::now() + RETRY_PAUSE)
            });
        }
        self.passwords.failure.as_ref().map(|(problem, _)| problem.clone())
    }

    async fn alter_roles(&mut self, passwords: &Passwords, is_first: bool) -> Result<(), Error> {
        let query = format!(
            "SELECT shobj_description(oid, 'pg_authid') AS comment FROM pg_authid WHERE rolname = '{REPLICATION_ROLE}'"
        );
        // The role is about to be created.
        let Some(role) = self.session.rows(&query).await?.pop() else { return Ok(()) };

        // The comment in restored data may come from another cluster.
        let recorded = if is_first && self.passwords.applied.is_none() {
            None
        } else {
            role.text("comment").strip_prefix(COMMENT).and_then(|rest| rest.split_once(" and "))
        };

        let [replication, superuser] = revisions(passwords).map(|revision| revision.to_string());
        if recorded != Some((replication.as_str(), superuser.as_str())) {
            let mut changed = Vec::new();
            if recorded.is_none_or(|(old, _)| old != replication) {
                changed.push((REPLICATION_ROLE, &passwords.replication));
            }
            // With release 0.2.0, the superuser's password was changed by hand, and may be newer than its secret.
            if recorded.map_or(is_first, |(_, old)| old != superuser) {
                changed
                    .extend(passwords.superuser.iter().map(|password| (self.layout.user.as_str(), password)));
            }

            let alter = |(role, password): &(&str, &Password)| {
                format!("ALTER ROLE {} PASSWORD {}; ", escape_identifier(role), verifier(&password.value))
            };
            let statements: String = changed.iter().map(alter).collect();
            let transaction = format!(
                "SET LOCAL lock_timeout = '500ms'; {statements}\
                 COMMENT ON ROLE {REPLICATION_ROLE} IS '{COMMENT}{replication} and {superuser}'"
            );
            self.session.rows(&transaction).await?;

            if recorded.is_some() {
                for (role, _) in &changed {
                    log_line(format_args!("changed the password of the role {role}"));
                }
            }
        }
        self.passwords.applied = Some(revisions(passwords));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verifier_matches_only_its_password() {
        for password in ["pencil", "it's, p=r", "I\u{ad}X \u{2168}", "\u{7}"] {
            let stored = scram_sha_256(password.as_bytes());
            assert!(is_verifier_of(&stored, password), "{password:?}");
            assert!(!is_verifier_of(&stored, "other"), "{password:?}");
        }
        for stored in ["", "md5d41d8cd98f00b204e9800998ecf8427e", "SCRAM-SHA-256$4294967295:AAAA$AAAA:AAAA"] {
            assert!(!is_verifier_of(stored, "pencil"), "{stored}");
        }
    }
}
