//! Explains to an operator why an election has no winner.

use super::CANDIDATE_WAIT;
use crate::promotion::rules::Sound;
use crate::promotion::{Context, Data, MemberId, Phase, ReplicaSet};

impl ReplicaSet {
    /// Why no member is promoted, with the responses that are missing. `None` if there is a primary.
    #[must_use]
    pub fn obstacle(&self, context: &Context) -> Option<String> {
        let Phase::Electing(election) = &self.phase else { return None };
        if !context.is_wanted {
            return Some("the service is stopped".to_owned());
        }
        if !self.is_initialized() {
            return Some(self.bootstrap_obstacle(context));
        }

        if let Some(candidate) = self.candidate::<Sound>(context, election) {
            let name = context.name(candidate.member);
            let seconds = CANDIDATE_WAIT.as_secs();
            return Some(format!("{name} is promoted unless a better instance responds within {seconds} s"));
        }
        if self.has_unrecorded_members() {
            return Some(
                "a promotion could lose acknowledged writes: instances were added after the backup of the cluster was taken, or \
                 a major upgrade was begun, so the current data may be elsewhere; see the runbook 'Only a stale database copy is left'"
                    .to_owned(),
            );
        }

        let responses = self.responses::<Sound>(context);
        let missing = self.shortfall::<Sound>(&responses);
        let cause = if missing == 0 {
            "automatic failover is paused, so only the last primary is promoted".to_owned()
        } else if self.is_asynchronous(context) && !responses.is_empty() && !self.is_paused {
            "every instance that has responded is more than max_lag behind the last primary".to_owned()
        } else {
            let noun = if missing == 1 { "response" } else { "responses" };
            let alternative = match self.last_primary {
                Some(id) => format!(", or the response of the last primary ({})", context.name(id)),
                None => String::new(),
            };
            format!("a promotion could lose acknowledged writes: it needs {missing} more {noun}{alternative}")
        };

        let mut silent = Vec::new();
        for &id in self.members.keys() {
            if self.is_in_quorum(id) && !responses.contains_key(&id) {
                silent.push(format!("{} {}", context.name(id), self.silence(context, id)));
            }
        }
        let is_empty = |id: &MemberId| {
            self.live_data(context, *id) == Some(Data::Empty)
                || context.hosts.get(id).is_none_or(|host| host.is_removed)
        };
        let remedy = if self.members.keys().all(is_empty) {
            ". No instance has data; restore a backup, or to start empty, remove the service and run 'musterctl service delete-data'"
        } else {
            ""
        };
        Some(if silent.is_empty() {
            cause
        } else {
            format!("{cause}. Missing: {}{remedy}", silent.join("; "))
        })
    }

    fn bootstrap_obstacle(&self, context: &Context) -> String {
        if let Some(seed) = self.seed {
            let verb = if context.adopt.is_some() { "adopt" } else { "create" };
            let problem = self.live_report(context, seed).and_then(|report| report.problem.as_ref());
            let problem = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
            return format!("waiting for {} to {verb} the data{problem}", context.name(seed));
        }

        let hosts_with_foreign_data: Vec<&str> = context
            .hosts
            .iter()
            .filter(|(id, _)| self.live_data(context, **id) == Some(Data::Foreign))
            .map(|(_, host)| host.name.as_str())
            .collect();
        match hosts_with_foreign_data.as_slice() {
            [] => {}
            [host] => {
                return format!(
                    "the data directory on {host} is not empty; add adopt = \"{host}\" to start from that data, or move it away"
                );
            }
            hosts => {
                let remedy = match self.former_primary(context).and_then(|id| context.hosts.get(&id)) {
                    Some(host) => {
                        format!("add adopt = \"{0}\", because {0} was the last primary among them", host.name)
                    }
                    None => "set adopt to the node that was the last primary".to_owned(),
                };
                return format!(
                    "the data directories on {} are not empty; {remedy}, or move them away",
                    hosts.join(", ")
                );
            }
        }

        match context.hosts.keys().find(|id| self.live_data(context, **id) != Some(Data::Empty)) {
            Some(id) => {
                format!("waiting for {} to report that its data directory is empty", context.name(*id))
            }
            None => format!(
                "{} instances must be placed before the data is created",
                context.policy.confirmed_by() + 1
            ),
        }
    }

    /// Whether no data can be created until an operator adopts or removes the data that a host has found.
    #[must_use]
    pub fn awaits_adoption(&self, context: &Context) -> bool {
        if self.is_initialized() || self.seed.is_some() {
            return false;
        }

        let mut has_foreign_data = false;
        for &id in context.hosts.keys() {
            match self.live_data(context, id) {
                None | Some(Data::Unknown) => return false,
                Some(Data::Foreign) => has_foreign_data = true,
                Some(Data::Empty | Data::Partial | Data::Present) => {}
            }
        }
        has_foreign_data
    }

    /// The member whose foreign data was the primary of the latest timeline that any of them knows.
    fn former_primary(&self, context: &Context) -> Option<MemberId> {
        if !self.awaits_adoption(context) {
            return None;
        }

        let roles =
            context.hosts.keys().filter_map(|id| Some((*id, self.live_report(context, *id)?.former_role?)));
        let (id, latest) = roles.max_by_key(|(_, role)| (role.timeline, role.was_primary))?;
        latest.was_primary.then_some(id)
    }

    /// Why a member's response is missing or does not count.
    fn silence(&self, context: &Context, id: MemberId) -> String {
        let Some(host) = context.hosts.get(&id) else { return "is not running".to_owned() };
        if host.is_removed {
            return "has left the cluster".to_owned();
        }
        if host.lost_since.is_some() {
            return "is lost".to_owned();
        }
        let report = match self.live_report(context, id) {
            Some(report) if context.is_live(id) => report,
            _ => return host.why_not_running(),
        };

        let has_responded = self.response::<Sound>(context, id).is_some();
        let cause = match report.data {
            Data::Empty => "has no data",
            Data::Partial => "has an unfinished copy of the data",
            Data::Foreign => "has data of another service",
            _ if !self.is_verified(context, id) => "has a position that is not on the recorded history",
            _ if has_responded && self.is_restored() => {
                "has responded, but has not caught up with a primary that the backup records"
            }
            _ if has_responded => {
                "has responded, but has not caught up with a primary since its data was restored, replaced or reloaded"
            }
            Data::Present | Data::Unknown => match &report.problem {
                Some(problem) => return format!("cannot respond: {problem}"),
                None if report.log_bound.is_some() => "is still replaying its log",
                None => "has not responded yet",
            },
        };
        cause.to_owned()
    }
}
