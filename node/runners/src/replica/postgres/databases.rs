//! Creates the declared databases and their owners on the primary, and keeps the owners' passwords equal to their secrets.
//! Nothing is ever dropped, and an existing database is not changed.
//!
//! The comment on a role records the revision of its secret. It is replicated together with the password, so a new primary
//! repeats only a change that it has not received.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::promotion::{Directive, Order, Password};
use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::passwords::verifier;
use super::sql::{CHECKPOINT_TIME, Session};
use super::{Background, Layout};
use crate::replica::backend::Error;
use crate::replica::say;
use crate::task_clock::sleep;

/// The start of the comment.
pub(super) const COMMENT: &str = "Muster has set the password from the secret of revision ";
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

type Declared = BTreeMap<String, Option<Password>>;

#[derive(Default)]
pub(super) struct State {
    /// The declaration that is known to be in effect.
    applied: Declared,
    /// `CREATE DATABASE` can wait for a checkpoint, and must not delay the directives.
    work: Option<Background<Declared>>,
    problem: Option<String>,
}

impl State {
    /// Begins to apply the directive's databases if they have changed. Returns the last failure as a problem.
    pub async fn follow(&mut self, layout: &Layout, directive: &Directive) -> Option<String> {
        match Background::take(&mut self.work).await {
            Some(Ok(applied)) => (self.applied, self.problem) = (applied, None),
            Some(Err(error)) => self.problem = Some(error.to_string()),
            None => {}
        }
        if let Some(passwords) = &directive.passwords
            && self.work.is_none()
            && (passwords.databases != self.applied || self.problem.is_some())
        {
            let (session, declared) = (layout.session(), passwords.databases.clone());
            let pause = if self.problem.is_some() { RETRY_PAUSE } else { Duration::ZERO };
            // The comments in restored data may come from another cluster.
            let is_new = matches!(directive.order, Order::Lead { is_first: true, .. })
                && self.applied.is_empty()
                && self.problem.is_none();
            self.work = Some(Background::spawn(provide_all(session, declared, pause, is_new)));
        }
        self.problem.clone()
    }
}

/// A failure with one database does not withhold the others.
async fn provide_all(
    mut session: Session,
    declared: Declared,
    pause: Duration,
    is_new: bool,
) -> Result<Declared, Error> {
    sleep(pause).await;
    let mut failure = None;
    for (name, password) in &declared {
        if let Err(error) = provide(&mut session, name, password.as_ref(), is_new).await {
            failure.get_or_insert(Error::Failed(format!(
                "cannot set up the database {name} and its role: {error}"
            )));
        }
    }
    failure.map_or(Ok(declared), Err)
}

async fn provide(
    session: &mut Session,
    name: &str,
    password: Option<&Password>,
    is_new: bool,
) -> Result<(), Error> {
    let Some(Password { revision, value }) = password else {
        return Err(Error::Failed("its secret is not a password; store one line of text in it".to_owned()));
    };
    let (literal, identifier) = (escape_literal(name), escape_identifier(name));
    let query = format!(
        "SELECT role.oid IS NOT NULL AS has_role, rolsuper, shobj_description(role.oid, 'pg_authid') AS comment, \
         EXISTS (SELECT FROM pg_database WHERE datname = {literal}) AS has_database \
         FROM (SELECT) AS one LEFT JOIN pg_authid AS role ON rolname = {literal}"
    );
    let found = session.row(&query).await?;
    if found.is_true("rolsuper") {
        return Err(Error::Failed("the role is a superuser; use another name in databases".to_owned()));
    }
    let comment = format!("{COMMENT}{}", revision.0);
    if is_new || found.text("comment") != comment {
        let verb = if found.is_true("has_role") { "ALTER" } else { "CREATE" };
        let transaction = format!(
            "SET LOCAL lock_timeout = '500ms'; {verb} ROLE {identifier} LOGIN PASSWORD {}; \
             COMMENT ON ROLE {identifier} IS '{comment}'",
            verifier(value)
        );
        session.rows(&transaction).await?;
        say(format_args!("set the password of the role {name}"));
    }
    if !found.is_true("has_database") {
        // Any session in the default template would make this fail.
        let statement = format!("CREATE DATABASE {identifier} OWNER {identifier} TEMPLATE template0");
        session.rows_within(&statement, CHECKPOINT_TIME).await?;
        say(format_args!("created the database {name}"));
    }
    Ok(())
}
