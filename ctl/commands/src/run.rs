//! The context of every subcommand: the cluster client, the printer and the timeout.

use std::io::BufRead;
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::outcome::{Outcome, Outcomes};
use muster_view::plan::Plan;

use crate::client::Client;
use crate::context::nearest_name;
use crate::failure::{Failure, ObjectKind};
use crate::output::{self, Printer};

/// The default timeout of a command, including retries and waiting.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The context of a subcommand.
pub struct Run {
    pub client: Client,
    pub out: Printer,
    /// The certificate that is presented; none on the agent's own host.
    pub own: Option<OwnCertificate>,
    /// Whether reads may be served from one agent's own copy of the state.
    pub stale: bool,
    /// The timeout that the operator has specified.
    pub timeout: Option<Duration>,
    /// Whether the operator has confirmed dangerous operations in advance.
    pub yes: bool,
}

/// The user's own certificate.
pub struct OwnCertificate {
    /// The context file that contains it, if the file has only this context.
    pub file: Option<std::path::PathBuf>,
    pub identity: muster_tls::Identity,
}

impl Run {
    /// Warns in advance that the certificate will expire.
    pub fn note_expiry(&self) {
        let Some(own) = &self.own else { return };
        let now = crate::clock::wall_ms();
        let ends = own.identity.ends.0;
        if own.identity.half_life().0 + (ends - own.identity.half_life().0) / 2 <= now {
            let verb = if ends <= now { "expired" } else { "expires" };
            let ends = crate::time_format::relative(ends, now);
            self.out.warn(&format!("your certificate {verb} {ends}; renew it with 'musterctl cert renew'"));
        }
    }

    /// The status of the cluster.
    pub async fn status(&mut self) -> Result<pb::ClusterStatus, Failure> {
        self.client.get_status(self.stale).await
    }

    /// Sets another default timeout. A timeout specified by the operator takes precedence.
    pub fn wait_at_most(&mut self, limit: Duration) {
        self.client.set_limit(self.timeout.unwrap_or(limit));
    }

    /// Restarts the default timeout after one of many instances has completed. A timeout specified by the operator is not
    /// restarted.
    pub fn has_progressed(&mut self) {
        if self.timeout.is_none() && self.client.has_acted() {
            self.client.set_limit(self.client.limit());
        }
    }

    /// Whether a command returns without waiting for its effect: on request, or because a dry run has none.
    pub fn returns_at_once(&self, detach: bool) -> bool {
        detach || self.client.is_dry_run()
    }

    /// Prints the outcome of an operation.
    pub fn acted(&self, reply: pb::ActReply, subject: &str, message: &str) -> Result<(), Failure> {
        self.print_outcomes(vec![Outcome::new(reply, subject, message)])
    }

    /// Prints the outcomes for one or several objects. Only several are printed as a list.
    pub fn print_outcomes(&self, outcomes: Vec<Outcome>) -> Result<(), Failure> {
        outcomes.iter().flat_map(|outcome| &outcome.warnings).for_each(|warning| self.out.warn(warning));
        if self.client.is_dry_run() {
            let warnings = outcomes.into_iter().flat_map(|outcome| outcome.warnings).collect();
            let mut plan = Plan { warnings, ..Plan::default() };
            self.client.plans().iter().for_each(|more| plan.add(more.clone().into()));
            return self.out.show(&plan);
        }
        match <[Outcome; 1]>::try_from(outcomes) {
            Ok([only]) => self.out.show_outcome(&only),
            Err(all) => self.out.show_outcome(&Outcomes(all)),
        }
    }

    /// Fails unless the operator confirms, with `--yes` or at the terminal.
    pub fn confirm(&self, act: String) -> Result<(), Failure> {
        if self.yes || self.client.is_dry_run() {
            return Ok(());
        }
        if !self.out.can_ask() {
            return Err(Failure::Unconfirmed { act });
        }
        if Self::ask(&format!("{act}. Continue?"))? { Ok(()) } else { Err(Failure::Declined) }
    }

    /// Whether an operator is at the terminal, and has not ruled out questions.
    pub(crate) fn is_interactive(&self) -> bool {
        !self.yes && !self.client.is_dry_run() && self.out.can_ask()
    }

    /// Returns whether the operator has answered yes.
    pub(crate) fn ask(question: &str) -> Result<bool, Failure> {
        output::write_stderr(&format!("{question} [y/N] "));
        let mut answer = String::new();
        let read = std::io::stdin().lock().read_line(&mut answer);
        read.map_err(|source| Failure::Io { doing: "reading the answer", source })?;
        Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
    }
}

/// The item of that name; `kind` is its kind in the error.
///
/// # Errors
/// [`Failure::NoSuch`] with the nearest name.
pub fn find_named<'a, T>(
    kind: ObjectKind,
    name: &str,
    items: &'a [T],
    name_of: fn(&T) -> &str,
) -> Result<&'a T, Failure> {
    items.iter().find(|item| name_of(item) == name).ok_or_else(|| Failure::NoSuch {
        kind,
        name: name.to_owned(),
        nearest: nearest_name(name, items.iter().map(name_of)),
    })
}

/// The node of that name.
///
/// # Errors
/// As [`find_named`].
pub fn find_node<'a>(status: &'a pb::ClusterStatus, name: &str) -> Result<&'a pb::NodeStatus, Failure> {
    find_named(ObjectKind::Node, name, &status.nodes, |node| &node.name)
}

/// The service of that name.
///
/// # Errors
/// As [`find_named`].
pub fn find_service<'a>(status: &'a pb::ClusterStatus, name: &str) -> Result<&'a pb::ServiceStatus, Failure> {
    find_named(ObjectKind::Service, name, &status.services, |service| &service.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;

    #[test]
    fn unknown_name_suggests_the_nearest() {
        let node = pb::NodeStatus { name: "node1".to_owned(), ..Default::default() };
        let status = pb::ClusterStatus { nodes: vec![node], ..Default::default() };
        let failure = find_node(&status, "nod1").unwrap_err();
        assert_eq!(failure.to_string(), "there is no node nod1; did you mean node1?");
        assert_eq!((failure.exit(), failure.code()), (Exit::NotFound, "MU1003"));
    }
}
