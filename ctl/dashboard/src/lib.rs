//! The web dashboard: its static files, and functions that render the types of `muster-view` as HTML.
//!
//! The browser loads a shell without data ([`assets`]), requests the fragment for the current [`route::Route`], and updates the
//! elements that changed. The handlers that gather the data are in `ctl/http/src/dashboard.rs`.
//!
//! **Architecture invariant:** this crate does no I/O and reads no clock. Its markup has no scripts and no `style` attributes,
//! and every fragment is sent through [`text::finish`].
//!
//! # Where to make a change
//!
//! - A page: its markup in `page/`, its address in `route.rs`; styles and scripts are in `assets/`.

#![forbid(unsafe_code)]

use muster_view::node::Node;
use muster_view::service::Service;
use muster_view::status::Status;

pub mod assets;
mod chart;
mod list;
pub mod page;
pub mod route;
mod state;
pub mod text;
mod widget;

/// The inputs that all pages share.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// The requested page and its parameters.
    pub route: &'a route::Route,
    /// The cluster status.
    pub status: &'a Status,
    /// Returns a node's recent lease headroom in milliseconds, oldest first; `None` where it was unknown.
    pub headroom: &'a dyn Fn(&str) -> Vec<Option<i64>>,
    /// The time at which the status was read, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Whether the user has at least the operator role. Agents enforce roles; this only hides buttons.
    pub is_operator: bool,
    /// Whether the cluster belongs to `muster dev`, which can crash and restart nodes.
    pub is_demo: bool,
}

impl<'a> Context<'a> {
    /// Finds a service by name.
    pub fn service(&self, name: &str) -> Option<&'a Service> {
        let services = &self.status.services;
        services.get(services.binary_search_by(|service| service.name.as_str().cmp(name)).ok()?)
    }

    /// Finds a node by name.
    pub fn node(&self, name: &str) -> Option<&'a Node> {
        let nodes = &self.status.nodes;
        nodes.get(nodes.binary_search_by(|node| node.name.as_str().cmp(name)).ok()?)
    }
}

/// The reason why data could not be read.
#[derive(Clone, Debug)]
pub struct LoadError {
    /// The cause.
    pub message: String,
    /// The remedy, if one is known.
    pub hint: Option<String>,
}

/// Data that is read separately from the status. If the read fails, only its section shows an error.
pub type Loaded<'a, T> = Result<&'a T, &'a LoadError>;
