//! Creates the declared databases and their roles on the primary, and regularly compares them with their declaration.
//!
//! Nothing is ever dropped, and an existing database only gets its declared extensions. A comparison that finds the catalogs unchanged costs one
//! query. All records are in the catalogs, so they are replicated, backed up and restored together with the databases.

mod catalog;
mod contents;
mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use muster_core::problem::kind;
use muster_core::promotion::{Directive, Password, Passwords, Settings};
use muster_core::spec::driver::postgres::{alternate_role, extensions_marker};

use self::catalog::Catalog;
use self::repair::Round;
use super::sql::Session;
use super::{Background, Layout};
use crate::replica::probes::Finding;
use crate::task_clock::{self, Instant};

/// The start of the comment on a role, which ends with the revision of its secret.
pub(super) const COMMENT: &str = "Muster has set the password from the secret of revision ";
/// The interval between two comparisons.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval between two inspections of the tables and extensions, which need a connection to each database.
const CONTENTS_INTERVAL: Duration = Duration::from_secs(45);
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);
/// After so many failed rounds, a declaration is unlikely to succeed without an operator.
const LASTING_FAILURES: u32 = 5;
/// A repair is reported for this long.
const REPAIR_REPORT_TIME: Duration = Duration::from_secs(3600);
/// The most findings, because they share a host's report with its other problems.
const MAX_FINDINGS: usize = 8;

/// A declared login role.
#[derive(Clone, PartialEq)]
struct Role {
    name: String,
    database: String,
    /// Whether it owns its database. Otherwise it acts as the owner, which has the database's name.
    is_owner: bool,
    /// `None`: its secret is not one line of text.
    password: Option<Password>,
    /// The declared extensions of its database.
    extensions: BTreeSet<String>,
}

/// The declared roles. Each owner precedes its alternate role.
fn declared_roles(passwords: &Passwords, settings: &Settings) -> Vec<Role> {
    let mut roles = Vec::new();
    for (database, password) in &passwords.databases {
        let owner = settings.owner_of(database);
        let role = |name: String, password: &Option<Password>| Role {
            is_owner: name == owner,
            name,
            database: database.clone(),
            password: password.clone(),
            extensions: settings.extensions.get(database).cloned().unwrap_or_default(),
        };
        roles.push(role(owner.to_owned(), password));
        roles.extend(passwords.alternates.get(database).map(|it| role(alternate_role(database), it)));
    }
    roles
}

#[derive(Default)]
pub(super) struct State {
    /// The declaration that was last applied without a failure.
    applied: Vec<Role>,
    /// The latest finished round.
    last: Round,
    /// The number of consecutive rounds that have failed with the declaration of `last`.
    failures: u32,
    /// When the next comparison is due; `None`: at once.
    due: Option<Instant>,
    /// When the next round is due although the shared catalogs are unchanged.
    contents_due: Option<Instant>,
    /// `CREATE DATABASE` can wait for a checkpoint, and must not delay the directives.
    work: Option<Background<Round>>,
    /// The descriptions of recent repairs, with the time at which each report ends.
    repairs: BTreeMap<String, Instant>,
    /// Whether the first declaration has been applied, or that has failed.
    pub has_attempted: bool,
}

impl State {
    /// Begins a round if the directive's databases or the catalogs have changed. Returns a problem if the declaration could not be
    /// applied.
    pub async fn follow(
        &mut self,
        layout: &Layout,
        session: &mut Session,
        directive: &Directive,
    ) -> Option<String> {
        if let Some(result) = Background::take(&mut self.work).await {
            let failed = |error| Round::failed(self.last.declared.clone(), &error);
            let round = result.unwrap_or_else(failed);
            self.finish(round);
        }

        if self.work.is_none()
            && let Some(passwords) = &directive.passwords
        {
            let declared = declared_roles(passwords, &directive.settings);
            self.has_attempted |= declared == self.last.declared;
            if declared != self.last.declared || self.needs_round(session).await {
                let layout = layout.clone();
                let applied = self.applied.clone();
                let round = async move { Ok(Round::run(&layout, declared, &applied).await) };
                self.work = Some(Background::spawn(round));
            }
        }

        if self.last.declared == self.applied { None } else { self.last.failure.clone() }
    }

    fn finish(&mut self, mut round: Round) {
        let now = task_clock::now();
        self.due = Some(now + if round.failure.is_some() { RETRY_PAUSE } else { INTERVAL });
        // An operator who has corrected a reported difference expects to see that soon.
        self.contents_due = Some(now + if round.findings.is_empty() { CONTENTS_INTERVAL } else { INTERVAL });
        self.repairs.retain(|_, until| now < *until);
        self.repairs.extend(round.repairs.drain(..).map(|repair| (repair, now + REPAIR_REPORT_TIME)));
        if round.failure.is_none() || round.declared != self.last.declared {
            self.failures = 0;
        }
        match round.failure {
            None => self.applied.clone_from(&round.declared),
            Some(_) => self.failures = self.failures.saturating_add(1),
        }
        self.last = round;
    }

    async fn needs_round(&mut self, session: &mut Session) -> bool {
        let now = task_clock::now();
        if self.due.is_some_and(|due| now < due) {
            return false;
        }
        self.due = Some(now + INTERVAL);
        let are_contents_due =
            !self.last.declared.is_empty() && self.contents_due.is_some_and(|due| now >= due);
        if self.last.failure.is_some() || are_contents_due {
            return true;
        }
        let found = Catalog::read(session, &self.last.declared).await;
        !found.is_ok_and(|found| found == self.last.settled)
    }

    /// The names of the roles for which release commands need not wait: they exist with their databases, or that keeps failing.
    pub fn settled_roles(&self) -> BTreeSet<String> {
        // One faulty declaration must not hold up the applications of the other databases.
        let roles = if self.failures >= LASTING_FAILURES { &self.last.declared } else { &self.applied };
        let markers = roles.iter().filter_map(|role| extensions_marker(&role.database, &role.extensions));
        roles.iter().map(|role| role.name.clone()).chain(markers).collect()
    }

    /// The differences that need an operator, and the recent repairs.
    pub fn findings(&self) -> Vec<Finding> {
        let mut findings = self.last.findings.clone();

        // A database that is serving its clients does not become unhealthy because a repair has failed.
        if let Some(cause) = &self.last.failure
            && self.last.declared == self.applied
        {
            findings.push(Finding::new(kind::DATABASE_DIFFERS, cause.clone()));
        }
        let repairs = self.repairs.iter().filter(|(_, until)| task_clock::now() < **until);
        findings.extend(repairs.map(|(repair, _)| Finding::new(kind::DATABASE_REPAIRED, repair.clone())));

        findings.sort_by_key(|finding| finding.kind != kind::DATABASE_MISSING);
        findings.truncate(MAX_FINDINGS);
        findings
    }
}
