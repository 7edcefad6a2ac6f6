//! One comparison of the declared databases with the catalogs, and the changes that follow from it.
//!
//! A difference that an administrator may have intended is only reported: a missing database, another owner, or a role that
//! cannot log in or use a table. All these are normal while a database is being restored by hand.

use muster_core::problem::kind;
use muster_core::promotion::Password;
use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::catalog::{Attributes, Catalog, Found, Record};
use super::{COMMENT, Role, contents};
use crate::replica::backend::Error;
use crate::replica::log_line;
use crate::replica::postgres::Layout;
use crate::replica::postgres::passwords::{is_verifier_of, verifier};
use crate::replica::postgres::sql::{CHECKPOINT_TIME, Session};
use crate::replica::probes::Finding;

/// The result of a comparison.
#[derive(Default)]
pub(super) struct Round {
    pub declared: Vec<Role>,
    /// The catalogs, if they needed no change; otherwise empty. They need no further round for as long as they remain the same.
    pub settled: Catalog,
    pub findings: Vec<Finding>,
    pub repairs: Vec<String>,
    /// The first failure.
    pub failure: Option<String>,
    has_changed: bool,
}

impl Round {
    pub fn failed(declared: Vec<Role>, error: &Error) -> Self {
        let failure = Some(format!("cannot inspect the declared databases: {error}; see the service's log"));
        Self { declared, failure, ..Self::default() }
    }

    /// `applied`: the roles that this primary has already set up. A failure with one database does not withhold the others.
    pub async fn run(layout: &Layout, declared: Vec<Role>, applied: &[Role]) -> Self {
        let mut session = layout.session();
        let catalog = match Catalog::read(&mut session, &declared).await {
            Ok(catalog) => catalog,
            Err(error) => return Self::failed(declared, &error),
        };

        let mut round = Self::default();
        let mut failed = None;
        for role in &declared {
            // The alternate role must not become a member of an owner that was refused.
            if failed == Some(&role.database) {
                continue;
            }
            let Some(found) = catalog.0.get(&role.name) else { continue };

            let mut result = round.provide(&mut session, role, found, applied.contains(role)).await;
            if result.is_err() {
                failed = Some(&role.database);
            } else if role.is_owner {
                result = round.provide_contents(layout, role, found).await;
            }
            if let Err(error) = result {
                let Role { name, database, .. } = role;
                let own = if name == database { "its role".to_owned() } else { format!("the role {name}") };
                round
                    .failure
                    .get_or_insert(format!("cannot set up the database {database} and {own}: {error}"));
            }
        }

        let settled = if round.has_changed { Catalog::default() } else { catalog };
        Self { declared, settled, ..round }
    }

    async fn provide(
        &mut self,
        session: &mut Session,
        role: &Role,
        found: &Found,
        was_applied: bool,
    ) -> Result<(), Error> {
        let Some(password) = &role.password else {
            return Err(Error::Failed(
                "its secret is not a password; store one line of text in it".to_owned(),
            ));
        };
        // The spec allows the superuser only as a named owner, whose password is then that of `superuser_password`.
        let is_superuser = found.role.as_ref().is_some_and(|it| it.is_superuser);
        if is_superuser && (!role.is_owner || role.name == role.database) {
            return Err(Error::Failed("the role is a superuser; use another name in databases".to_owned()));
        }
        let is_owner = role.is_owner;
        let record = expected_record(role, found);
        if is_owner && found.record != Some(record) {
            self.change(session, &record.statement(&role.database)).await?;
        }
        if !is_superuser {
            self.provide_role(session, role, password, found.role.as_ref(), was_applied).await?;
        }
        let role_identifier = escape_identifier(&role.name);
        let database = &role.database;
        let identifier = escape_identifier(&role.database);
        if found.is_closed && is_owner {
            self.report(format!(
                "the database {database} accepts no connections; run ALTER DATABASE {identifier} ALLOW_CONNECTIONS true"
            ));
        } else if found.is_locked_out {
            self.report(format!(
                "the role {} cannot connect to its database; grant it CONNECT, and remove any CONNECTION LIMIT 0 of both",
                role.name
            ));
        }
        match (&found.owner, record) {
            _ if !is_owner => {}
            (None, Record::Pending) => {
                // Any session in the default template would make this fail.
                let statement = format!("CREATE DATABASE {identifier} OWNER {role_identifier} TEMPLATE template0");
                session.rows_within(&statement, CHECKPOINT_TIME).await?;
                self.change(session, &Record::Created.statement(database)).await?;
                log_line(format_args!("created the database {database}"));
            }
            (None, Record::Created) => {
                let message = format!(
                    "the database {database} no longer exists, and is not replaced by an empty one; restore it, run CREATE DATABASE \
                     {identifier} OWNER {role_identifier} for an empty one, or remove it from databases"
                );
                self.findings.push(Finding::new(kind::DATABASE_MISSING, message));
            }
            (Some(owner), _) if *owner != role.name => self.report(format!(
                "the database {database} belongs to the role {}; run ALTER DATABASE {identifier} OWNER TO {role_identifier}",
                owner.escape_debug()
            )),
            (Some(_), _) => {}
        }
        Ok(())
    }

    /// The connection is closed at once, because it would delay `DROP DATABASE` and `ALTER DATABASE ... RENAME`.
    async fn provide_contents(&mut self, layout: &Layout, owner: &Role, found: &Found) -> Result<(), Error> {
        let exists = found.owner.is_some() || expected_record(owner, found) == Record::Pending;
        if !exists || found.is_closed {
            return Ok(());
        }

        let mut session = layout.session().in_database(&owner.database);
        contents::create_extensions(&mut session, owner).await?;
        // Another owner of the database is reported first.
        if found.owner.as_ref() == Some(&owner.name) {
            // A full server or a concurrent DROP is no difference from the declaration, and the next round repeats this.
            match contents::find_unusable_tables(&mut session, owner).await {
                Ok(Some(message)) => self.report(message),
                Ok(None) => {}
                Err(error) => {
                    log_line(format_args!("cannot inspect the database {}: {error}", owner.database))
                }
            }
        }
        Ok(())
    }

    async fn provide_role(
        &mut self,
        session: &mut Session,
        role: &Role,
        password: &Password,
        found: Option<&Attributes>,
        was_applied: bool,
    ) -> Result<(), Error> {
        let name = &role.name;
        let identifier = escape_identifier(&role.name);
        let comment = format!("{COMMENT}{}", password.revision.0);
        let has_comment = found.is_some_and(|it| it.comment == comment);
        // Otherwise the declaration or the secret is new, and a difference is expected.
        let was_set_up = has_comment || was_applied;
        let mut statements = Vec::new();
        let mut repairs = Vec::new();
        let sets_password = !found.is_some_and(|it| is_verifier_of(&it.verifier, &password.value));
        if sets_password {
            let (command, repair) = match found {
                Some(_) => (
                    format!("ALTER ROLE {identifier}"),
                    "had another password than its secret, and was given that of the secret",
                ),
                None => {
                    (format!("CREATE ROLE {identifier} LOGIN"), "no longer existed, and was created again")
                }
            };
            statements.push(format!("{command} PASSWORD {}", verifier(&password.value)));
            repairs.push(repair);
        }
        if found.is_some_and(|it| !it.can_log_in) {
            if was_set_up {
                self.report(format!("the role {name} cannot log in; run ALTER ROLE {identifier} LOGIN"));
            } else {
                statements.push(format!("ALTER ROLE {identifier} LOGIN"));
            }
        }
        if found.is_some_and(|it| it.is_expired) {
            self.report(format!(
                "the password of the role {name} has expired; run ALTER ROLE {identifier} VALID UNTIL 'infinity'"
            ));
        }
        if !role.is_owner && !found.is_some_and(|it| it.acts_as_owner) {
            let owner = escape_identifier(&role.database);
            let literal = escape_literal(&role.database);
            statements
                .push(format!("GRANT {owner} TO {identifier}; ALTER ROLE {identifier} SET role = {literal}"));
            repairs
                .extend(found.map(|_| "no longer acted as the owner of its database, which was corrected"));
        }
        if !has_comment {
            statements.push(format!("COMMENT ON ROLE {identifier} IS '{comment}'"));
        }
        if !statements.is_empty() {
            self.change(session, &statements.join("; ")).await?;
        }
        if was_set_up {
            for repair in repairs {
                log_line(format_args!("the role {name} {repair}"));
                self.repairs.push(format!(
                    "the role {name} {repair}; change a declared role only through its secret"
                ));
            }
        } else if sets_password {
            log_line(format_args!("set the password of the role {name}"));
        }
        Ok(())
    }

    /// Runs the statements as one transaction.
    async fn change(&mut self, session: &mut Session, statements: &str) -> Result<(), Error> {
        self.has_changed = true;
        session.rows(&format!("SET LOCAL lock_timeout = '500ms'; {statements}")).await.map(drop)
    }

    fn report(&mut self, message: String) {
        self.findings.push(Finding::new(kind::DATABASE_DIFFERS, message));
    }
}

/// Release 0.4.0 stores no record, but comments on a role immediately before it creates the database of the same name.
fn expected_record(role: &Role, found: &Found) -> Record {
    let has_comment = role.name == role.database
        && found.role.as_ref().is_some_and(|role| role.comment.starts_with(COMMENT));
    match found.record {
        _ if found.owner.is_some() => Record::Created,
        Some(record) => record,
        None if has_comment => Record::Created,
        None => Record::Pending,
    }
}
