//! The check that the CPU and memory limits of a round were reached. A limit that is not reached has tested nothing.

use crate::HarnessError;
use crate::control_group::ControlGroup;

/// The limits of one round, and the faults that can keep a host below its limit.
#[derive(Debug, Default)]
pub struct Limits {
    groups: Vec<(String, ControlGroup)>,
    stopped_agents: Vec<String>,
}

impl Limits {
    /// Records a limit on a host's processes.
    pub fn note_limit(&mut self, host: &str, group: &ControlGroup) {
        self.groups.push((host.to_owned(), group.clone()));
    }

    /// Records that a fault without such a limit has killed or frozen an agent, or its whole host.
    pub fn note_stopped_agent(&mut self, host: &str) {
        self.stopped_agents.push(host.to_owned());
    }

    /// Checks the limits. Call it before the healing, which removes their counters.
    ///
    /// # Errors
    /// If a limit was not reached, and no other fault on the same host explains that.
    pub fn check(self) -> Result<(), HarnessError> {
        let limits: Vec<_> =
            self.groups.iter().map(|(host, group)| (host.as_str(), group.limit_was_hit())).collect();
        match unexplained(&limits, &self.stopped_agents) {
            Some(host) => {
                Err(HarnessError::broken(format!("the resource limit on {host} was never reached")))
            }
            None => Ok(()),
        }
    }
}

/// Returns a host that should have reached a limit. Each limit is given as its host and whether it was reached.
fn unexplained<'a>(limits: &[(&'a str, bool)], stopped_agents: &[String]) -> Option<&'a str> {
    // An agent that has reached one limit is dead or too slow to reach the other.
    let hosts = limits.iter().map(|(host, _)| *host);
    hosts
        .filter(|host| !limits.contains(&(host, true)))
        .find(|host| !stopped_agents.iter().any(|other| other == host))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_on_the_same_host_explains_an_unreached_limit() {
        assert_eq!(unexplained(&[("n1", true)], &[]), None);
        assert_eq!(unexplained(&[("n1", false)], &[]), Some("n1"));
        assert_eq!(unexplained(&[("n1", false)], &["n1".to_owned()]), None);
        assert_eq!(unexplained(&[("n1", false)], &["n2".to_owned()]), Some("n1"));
        assert_eq!(unexplained(&[("n1", false), ("n1", true)], &[]), None);
        assert_eq!(unexplained(&[("n1", false), ("n2", true)], &[]), Some("n1"));
        assert_eq!(unexplained(&[("n1", false), ("n1", false)], &[]), Some("n1"));
    }
}
