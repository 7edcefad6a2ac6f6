//! Page addresses. The page `#/services/web?q=x` is rendered by `GET /ui/services/web?q=x`.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
/// The maximum number of query parameters that are read; further ones are ignored.
pub const MAX_PARAMETERS: usize = 32;

/// A page, or a fragment that the browser loads separately.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Page {
    /// The start page.
    Overview,
    /// The list of services.
    Services,
    /// One tab of a service.
    Service(String, Tab),
    /// The list of jobs. Each job has the page of a service.
    Jobs,
    /// The HTTP routes of services.
    Routes,
    /// The list of nodes.
    Nodes,
    /// One node.
    Node(String),
    /// The list of recoveries.
    Recoveries,
    /// The recoveries that began at this revision.
    Recovery(u64),
    /// The selection of nodes and zones for a simulation.
    WhatIf,
    /// The list of events.
    Events,
    /// The audit trail.
    Audit,
    /// The state of backups.
    Backups,
    /// Fragment: the measured usage of the object in the parameter `service` or `node`.
    Usage,
    /// Fragment: the usage of a service in the last hour.
    History(String),
    /// Fragment: the effect of one further failure.
    Risks,
    /// Fragment: the result of a simulation.
    Simulation,
    /// Fragment: the placement reasons of a service's instance.
    Placement(String),
    /// Fragment: the results of "Go to".
    Search,
    /// Fragment: the form of an action on the object in the parameter `name`.
    Action(Action),
}

/// A tab of the service page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tab {
    /// Instances, placement and recoveries.
    Summary,
    /// Live logs.
    Logs,
    /// The service's events.
    Events,
    /// The service spec.
    Spec,
    /// The versions of the spec.
    Versions,
}

/// An operation that the dashboard offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// `node drain`.
    Drain,
    /// `node undrain`.
    Undrain,
    /// `move`.
    Move,
    /// `service switchover`.
    Switchover,
    /// `service scale`.
    Scale,
    /// `service scale --auto`.
    Autoscale,
    /// `service restart`.
    Restart,
    /// `service stop`.
    Stop,
    /// `service start`.
    Start,
    /// `service rollback`, to the revision in the parameter `to`.
    Rollback,
    /// `service apply`.
    Apply,
    /// `job run`.
    Run,
    /// `job cancel`, for the run in the parameter `run`.
    Cancel,
    /// Kills a node of `muster dev`.
    Crash,
    /// Starts a node of `muster dev` again.
    RestartNode,
}

impl Action {
    /// All actions.
    pub const ALL: [Self; 15] = [
        Self::Drain,
        Self::Undrain,
        Self::Move,
        Self::Switchover,
        Self::Scale,
        Self::Autoscale,
        Self::Restart,
        Self::Stop,
        Self::Start,
        Self::Rollback,
        Self::Apply,
        Self::Run,
        Self::Cancel,
        Self::Crash,
        Self::RestartNode,
    ];

    /// The name in addresses and in the attribute `data-action`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Drain => "drain",
            Self::Undrain => "undrain",
            Self::Move => "move",
            Self::Switchover => "switchover",
            Self::Scale => "scale",
            Self::Autoscale => "autoscale",
            Self::Restart => "restart",
            Self::Stop => "stop",
            Self::Start => "start",
            Self::Rollback => "rollback",
            Self::Apply => "apply",
            Self::Run => "run",
            Self::Cancel => "cancel",
            Self::Crash => "crash",
            Self::RestartNode => "restart-node",
        }
    }
}

/// A page and its query parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The page.
    pub page: Page,
    parameters: Vec<(String, String)>,
}

impl From<Page> for Route {
    fn from(page: Page) -> Self {
        Self { page, parameters: Vec::new() }
    }
}

impl Route {
    /// Parses the percent-encoded path below `/ui`, and the query. Returns `None` if there is no such page.
    pub fn parse(path: &str, query: &str) -> Option<Self> {
        let segments: Vec<String> = path.split('/').filter(|part| !part.is_empty()).map(decode).collect();
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        let page = match segments[..] {
            [] | ["overview"] => Page::Overview,
            ["services"] => Page::Services,
            ["jobs"] => Page::Jobs,
            ["routes"] => Page::Routes,
            ["services" | "jobs", name] => Page::Service(name.to_owned(), Tab::Summary),
            ["services", name, "logs"] => Page::Service(name.to_owned(), Tab::Logs),
            ["services", name, "events"] => Page::Service(name.to_owned(), Tab::Events),
            ["services", name, "spec"] => Page::Service(name.to_owned(), Tab::Spec),
            ["services", name, "versions"] => Page::Service(name.to_owned(), Tab::Versions),
            ["nodes"] => Page::Nodes,
            ["nodes", name] => Page::Node(name.to_owned()),
            ["recoveries"] => Page::Recoveries,
            ["recoveries", revision] => Page::Recovery(revision.parse().ok()?),
            ["what-if"] => Page::WhatIf,
            ["events"] => Page::Events,
            ["audit"] => Page::Audit,
            ["backups"] => Page::Backups,
            ["part", "usage"] => Page::Usage,
            ["part", "history", name] => Page::History(name.to_owned()),
            ["part", "risks"] => Page::Risks,
            ["part", "simulation"] => Page::Simulation,
            ["part", "placement", name] => Page::Placement(name.to_owned()),
            ["part", "search"] => Page::Search,
            ["part", "action", name] => Page::Action(Action::ALL.into_iter().find(|a| a.name() == name)?),
            _ => return None,
        };
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let parameters = pairs.map(|(key, value)| (decode(key), decode(&value.replace('+', " "))));
        let parameters = parameters.filter(|(_, value)| !value.is_empty()).take(MAX_PARAMETERS).collect();
        Some(Self { page, parameters })
    }

    /// Returns the first value of a parameter.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.all(key).first().copied()
    }

    /// Returns all values of a parameter.
    pub fn all(&self, key: &str) -> Vec<&str> {
        self.parameters.iter().filter(|(name, _)| name == key).map(|(_, value)| value.as_str()).collect()
    }

    /// Replaces a parameter; an empty value removes it.
    pub fn with(mut self, key: &str, value: &str) -> Self {
        self.parameters.retain(|(name, _)| name != key);
        if value.is_empty() { self } else { self.toggle(key, value) }
    }

    /// Adds one value of a parameter, or removes it if it is present.
    pub fn toggle(mut self, key: &str, value: &str) -> Self {
        match self.parameters.iter().position(|(name, present)| name == key && present == value) {
            Some(position) => drop(self.parameters.remove(position)),
            None => self.parameters.push((key.to_owned(), value.to_owned())),
        }
        self
    }

    /// The percent-encoded path and query.
    pub fn address(&self) -> String {
        let path = self.page.path();
        if self.parameters.is_empty() {
            return path;
        }
        let pairs = self.parameters.iter().map(|(key, value)| format!("{}={}", encode(key), encode(value)));
        format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
    }

    /// The target of a link to this route.
    pub fn href(&self) -> String {
        format!("#{}", self.address())
    }
}

impl Page {
    /// The target of a link to this page.
    pub fn href(&self) -> String {
        format!("#{}", self.path())
    }

    /// The route with one parameter.
    pub fn with(self, key: &str, value: &str) -> Route {
        Route::from(self).with(key, value)
    }

    fn path(&self) -> String {
        match self {
            Self::Overview => "/".to_owned(),
            Self::Services => "/services".to_owned(),
            Self::Service(name, Tab::Summary) => format!("/services/{}", encode(name)),
            Self::Service(name, Tab::Logs) => format!("/services/{}/logs", encode(name)),
            Self::Service(name, Tab::Events) => format!("/services/{}/events", encode(name)),
            Self::Service(name, Tab::Spec) => format!("/services/{}/spec", encode(name)),
            Self::Service(name, Tab::Versions) => format!("/services/{}/versions", encode(name)),
            Self::Jobs => "/jobs".to_owned(),
            Self::Routes => "/routes".to_owned(),
            Self::Nodes => "/nodes".to_owned(),
            Self::Node(name) => format!("/nodes/{}", encode(name)),
            Self::Recoveries => "/recoveries".to_owned(),
            Self::Recovery(revision) => format!("/recoveries/{revision}"),
            Self::WhatIf => "/what-if".to_owned(),
            Self::Events => "/events".to_owned(),
            Self::Audit => "/audit".to_owned(),
            Self::Backups => "/backups".to_owned(),
            Self::Usage => "/part/usage".to_owned(),
            Self::History(name) => format!("/part/history/{}", encode(name)),
            Self::Risks => "/part/risks".to_owned(),
            Self::Simulation => "/part/simulation".to_owned(),
            Self::Placement(name) => format!("/part/placement/{}", encode(name)),
            Self::Search => "/part/search".to_owned(),
            Self::Action(action) => format!("/part/action/{}", action.name()),
        }
    }
}

/// Percent-encodes a path segment or a query value.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

fn decode(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}
