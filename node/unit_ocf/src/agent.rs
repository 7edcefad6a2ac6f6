//! OCF resource agents, as Pacemaker runs them: scripts that start, monitor and stop a resource, and describe their parameters
//! in their meta-data.

use std::path::PathBuf;
use std::time::Duration;

use roxmltree::{Document, Node, ParsingOptions};

use crate::unit::values;

/// The OCF root directory, below which each provider has a directory of agents.
pub const ROOT: &str = "/usr/lib/ocf";

/// Parameters that the agents' shell library reads, and that no agent lists in its meta-data.
const TRACING: [&str; 2] = ["trace_ra", "trace_dir"];

/// The script of `PROVIDER:AGENT`.
#[must_use]
pub fn path_of(agent: &str) -> PathBuf {
    let (provider, kind) = agent.split_once(':').unwrap_or(("heartbeat", agent));
    PathBuf::from(ROOT).join("resource.d").join(provider).join(kind)
}

/// The meta-data of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaData {
    pub parameters: Vec<Parameter>,
    pub actions: Vec<Action>,
}

/// A parameter of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parameter {
    pub name: String,
    pub is_required: bool,
}

/// An action of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub name: String,
    /// The advised timeout.
    pub timeout: Option<Duration>,
    /// The advised interval.
    pub interval: Option<Duration>,
}

/// An error in meta-data, or in the parameters for an agent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetaDataError {
    /// The meta-data is not valid XML.
    #[error("cannot read its meta-data: {0}")]
    Unreadable(String),
    /// There is no such parameter.
    #[error("it has no parameter '{name}'; its parameters are: {known}")]
    Unknown {
        name: String,
        /// The parameters that the agent has.
        known: String,
    },
    /// A required parameter is missing.
    #[error("it requires the parameter '{0}'")]
    Missing(String),
}

impl MetaData {
    /// Parses the output of an agent's `meta-data` action.
    ///
    /// # Errors
    /// [`MetaDataError::Unreadable`].
    pub fn parse(text: &str) -> Result<Self, MetaDataError> {
        let options = ParsingOptions { allow_dtd: true, ..ParsingOptions::default() };
        // Some agents print other text around the XML.
        let text = text.get(text.find('<').unwrap_or_default()..).unwrap_or_default();
        let text = text.rfind('>').and_then(|end| text.get(..=end)).unwrap_or_default();
        let document = Document::parse_with_options(text, options);
        let document = document.map_err(|error| MetaDataError::Unreadable(error.to_string()))?;
        let named = |kind: &'static str| {
            let nodes = document.descendants().filter(move |node| node.has_tag_name(kind));
            nodes.filter_map(|node| Some((node.attribute("name")?.to_owned(), node)))
        };
        let time = |node: Node<'_, '_>, key| node.attribute(key).and_then(values::time);
        let is_required = |node: Node<'_, '_>| node.attribute("required").is_some_and(values::truth);
        let parameters =
            named("parameter").map(|(name, node)| Parameter { name, is_required: is_required(node) });
        let actions = named("action").map(|(name, node)| {
            let timeout = time(node, "timeout");
            let interval = time(node, "interval");
            Action { name, timeout, interval }
        });
        Ok(Self { parameters: parameters.collect(), actions: actions.collect() })
    }

    /// Checks that the agent accepts these parameters.
    ///
    /// # Errors
    /// The first parameter that is unknown, or required and missing.
    pub fn check<'a>(&self, given: impl IntoIterator<Item = &'a str>) -> Result<(), MetaDataError> {
        let given: Vec<&str> = given.into_iter().collect();
        let is_known =
            |name: &str| TRACING.contains(&name) || self.parameters.iter().any(|known| known.name == name);
        if let Some(name) = given.iter().find(|name| !is_known(name)) {
            let known: Vec<&str> = self.parameters.iter().map(|parameter| parameter.name.as_str()).collect();
            return Err(MetaDataError::Unknown { name: (*name).to_owned(), known: known.join(", ") });
        }
        let mut needed = self.parameters.iter().filter(|parameter| parameter.is_required);
        match needed.find(|parameter| !given.contains(&parameter.name.as_str())) {
            Some(parameter) => Err(MetaDataError::Missing(parameter.name.clone())),
            None => Ok(()),
        }
    }

    /// The action with this name. Of several, as for different roles, the first is returned.
    #[must_use]
    pub fn action(&self, name: &str) -> Option<&Action> {
        self.actions.iter().find(|action| action.name == name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WEB: &str = r#"
<?xml version="1.0"?>
<!DOCTYPE resource-agent SYSTEM "ra-api-1.dtd">
<resource-agent name="web"><parameters>
<parameter name="config" required="1"><content type="string" /></parameter>
<parameter name="port" unique="0"><longdesc>a &amp; b</longdesc></parameter>
</parameters><actions>
<action name="start" timeout="40s" /><action name="stop" timeout="60" />
<action name="monitor" timeout="30s" interval="10s" depth="0" />
</actions></resource-agent>"#;

    #[test]
    fn meta_data_lists_parameters_and_actions() {
        let web = MetaData::parse(WEB).unwrap();
        let seconds = |seconds| Some(Duration::from_secs(seconds));
        let monitor = web.action("monitor").unwrap();
        assert_eq!((monitor.timeout, monitor.interval), (seconds(30), seconds(10)));
        assert_eq!((web.action("stop").unwrap().timeout, web.action("reload")), (seconds(60), None));
        assert_eq!(web.check(["config", "port"]), Ok(()));
        assert_eq!(web.check(["config", "trace_ra", "trace_dir"]), Ok(()));
        assert_eq!(web.check(["port"]), Err(MetaDataError::Missing("config".to_owned())));
        let refused = web.check(["config", "prot"]).unwrap_err().to_string();
        assert_eq!(refused, "it has no parameter 'prot'; its parameters are: config, port");
        assert!(MetaData::parse("usage: web start").is_err());
    }

    #[test]
    fn an_agent_is_found_by_its_name() {
        let path = path_of("heartbeat:redis");
        assert_eq!(path.to_str(), Some("/usr/lib/ocf/resource.d/heartbeat/redis"));
    }

    proptest! {
        /// Damaged meta-data is read or refused.
        #[test]
        fn damaged_meta_data_is_read_or_refused(at in 0..WEB.len(), put in "\\PC{0,6}") {
            let text = format!("{}{put}{}", &WEB[..at], &WEB[(at + 3).min(WEB.len())..]);
            if let Ok(read) = MetaData::parse(&text) {
                let _judged = read.check(["config"]);
            }
        }
    }
}
