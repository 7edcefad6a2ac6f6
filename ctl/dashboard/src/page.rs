//! One module for each page. Fragments that the browser loads separately are in the module of their page.

use maud::{Markup, html};

use crate::{Context, LoadError, widget};

pub mod action;
pub mod audit;
mod autoscaling;
pub mod backups;
mod data_backups;
mod endpoints;
pub mod events;
mod failover;
pub mod history;
mod job;
pub mod jobs;
pub mod node;
pub mod nodes;
pub mod overview;
pub mod placement;
pub mod recoveries;
mod replication;
pub mod risks;
pub mod routes;
pub mod search;
pub mod service;
pub mod services;
mod sites;
mod tasks;
pub mod usage;
pub mod versions;
mod volumes;
pub mod what_if;
mod zones;

/// The page for an address that does not exist.
pub fn unknown() -> Markup {
    let error = LoadError {
        message: "This page does not exist".to_owned(),
        hint: Some("Choose a page from the navigation, or press / to search.".to_owned()),
    };
    html! { .body data-page="error" data-title="Not found" { .card { (widget::error(&error)) } } }
}

/// The page for a service, node or recovery that does not exist.
fn not_found(context: &Context<'_>, message: String, hint: &str) -> Markup {
    let error = LoadError { message, hint: Some(hint.to_owned()) };
    widget::page(context, "error", "Not found", &html! { .card { (widget::error(&error)) } })
}
