//! Gathers the data of a page and renders it, once per snapshot for all viewers with the same rights.

use std::time::Duration;

use axum::body::Bytes;
use muster_commands::failure::Failure;
use muster_core::command::UserRole;
use muster_dashboard::page::overview::History;
use muster_dashboard::page::service::Content;
use muster_dashboard::page::what_if::Loss;
use muster_dashboard::route::{Action, Page, Route, Tab};
use muster_dashboard::text::finish;
use muster_dashboard::{Context, Loaded, page};

use super::DashboardOptions;
use super::cache::{Cache, Shared, Validity};
use super::source::{Caches, Source};
use crate::Session;
use crate::feed::Feed;

/// A page is rendered again after this time even from the same snapshot, so that failed reads are repeated.
const PAGE_MAX_AGE: Duration = Duration::from_secs(2);

/// The state that all requests of one server share.
pub(super) struct Dashboard {
    pub feed: Feed,
    options: DashboardOptions,
    caches: Caches,
    pages: Cache<Bytes>,
}

impl Dashboard {
    pub fn new(feed: Feed, options: DashboardOptions) -> Self {
        Self { feed, options, caches: Caches::default(), pages: Cache::default() }
    }

    /// Renders a route, or the page for an unknown address. The future is not `Send`.
    pub async fn render(&self, session: &Session, route: Option<Route>) -> Result<Bytes, Failure> {
        let Some(route) = route else { return Ok(finish(page::unknown()).into()) };
        let is_operator = session.role >= UserRole::Operator;
        if let Page::Action(action) = route.page {
            let is_demo_action = matches!(action, Action::Crash | Action::RestartNode);
            if !is_operator || (is_demo_action && !self.options.demo) {
                return Ok(finish(page::action::unavailable(is_operator)).into());
            }
            if is_demo_action {
                return Ok(finish(page::action::demo(action, route.get("name").unwrap_or_default())).into());
            }
        }
        let snapshot = self.feed.current().await?;
        let headroom = |node: &str| snapshot.headroom(node).to_vec();
        let context = Context {
            route: &route,
            status: &snapshot.status,
            headroom: &headroom,
            now_ms: snapshot.time_ms,
            is_operator,
            is_demo: self.options.demo,
        };
        let source = Source { caches: &self.caches, session, snapshot: &snapshot };
        let owner = if route.page == Page::Audit { session.user.as_str() } else { "" };
        let key = format!("{} {} {owner}", session.role.as_str(), route.address());
        let validity = Validity::exact(snapshot.time_ms.wrapping_add(snapshot.version), PAGE_MAX_AGE);
        let rendering = async { Ok(Bytes::from(Box::pin(fragment(&context, &source)).await)) };
        match &*self.pages.get(key, validity, rendering).await {
            Ok(html) => Ok(html.clone()),
            Err(error) => Err(Failure::Ended { message: error.message.clone(), hint: error.hint.clone() }),
        }
    }
}

fn loaded<T>(shared: &Shared<T>) -> Loaded<'_, T> {
    Result::as_ref(shared)
}

fn slice<T>(shared: &Shared<Vec<T>>) -> Loaded<'_, [T]> {
    loaded(shared).map(Vec::as_slice)
}

async fn fragment(context: &Context<'_>, source: &Source<'_>) -> String {
    let route = context.route;
    let snapshot = source.snapshot;
    let markup = match &route.page {
        Page::Overview => {
            let events = snapshot.events.as_slice();
            let recoveries = &*snapshot.recoveries;
            page::overview::render(
                context,
                History { events, recoveries, is_current: snapshot.history_is_current },
            )
        }
        Page::Services => page::services::render(context, &snapshot.recoveries),
        Page::Service(name, tab) => return service(context, source, name, *tab).await,
        Page::Jobs => page::jobs::render(context),
        Page::Routes => page::routes::render(context, loaded(&source.routes().await)),
        Page::Nodes => page::nodes::render(context),
        Page::Node(name) => {
            let (events, probes) =
                tokio::join!(source.events(None, Some(name.as_str())), source.probes(name));
            page::node::render(context, name, slice(&events), slice(&probes).unwrap_or_default())
        }
        Page::Recoveries => page::recoveries::render(context, loaded(&source.recoveries().await)),
        Page::Recovery(revision) => {
            page::recoveries::render_one(context, *revision, loaded(&source.recoveries().await))
        }
        Page::WhatIf => page::what_if::render(context),
        Page::Events => page::events::render(context, slice(&source.events(None, route.get("node")).await)),
        // The agent would refuse a viewer, and record a refusal for every refresh.
        Page::Audit if !context.is_operator => page::audit::render(context, Ok(&[])),
        Page::Audit => page::audit::render(context, slice(&source.audit().await)),
        Page::Backups if source.session.role < UserRole::Admin => {
            page::backups::render(context, loaded(&source.data_backups(None).await), None)
        }
        Page::Backups => {
            let status = source.backups().await;
            page::backups::render(context, loaded(&status).map(|status| &status.data), Some(loaded(&status)))
        }
        Page::Usage => page::usage::fragment(
            context,
            slice(&source.usage(route.get("service"), route.get("node")).await),
        ),
        Page::History(name) => {
            page::history::fragment(context, name, loaded(&source.usage_history(name).await))
        }
        Page::Risks => page::risks::fragment(context.status, loaded(&source.risks().await)),
        Page::Simulation => {
            let loss = Loss::of(route);
            page::what_if::fragment(context.status, &loss, loaded(&source.simulation(&loss).await))
        }
        Page::Placement(name) => {
            let index = route.get("index").and_then(|index| index.parse().ok());
            page::placement::fragment(name, loaded(&source.placement(name, index).await))
        }
        Page::Search => page::search::fragment(context),
        Page::Action(action) => match route.get("name") {
            Some(name) if *action == Action::Apply => {
                page::action::form(context, *action, Some(loaded(&source.spec(name).await)))
            }
            _ => page::action::form(context, *action, None),
        },
    };
    finish(markup)
}

async fn service(context: &Context<'_>, source: &Source<'_>, name: &str, tab: Tab) -> String {
    let render = |content: Content<'_>| finish(page::service::render(context, name, content));
    let is_job = context.service(name).is_some_and(|service| service.job.is_some());
    match tab {
        Tab::Summary if is_job => render(Content::Runs(loaded(&source.job(name).await))),
        Tab::Logs if is_job => render(Content::Run(loaded(&source.job(name).await))),
        Tab::Summary if context.service(name).is_some_and(|service| !service.ports.is_empty()) => {
            let (recoveries, endpoints, spec, backups) = tokio::join!(
                source.recoveries(),
                source.endpoints(name),
                source.spec(name),
                source.data_backups(Some(name))
            );
            render(Content::Summary(loaded(&recoveries), slice(&endpoints), loaded(&spec), loaded(&backups)))
        }
        Tab::Summary => {
            let (recoveries, spec, backups) =
                tokio::join!(source.recoveries(), source.spec(name), source.data_backups(Some(name)));
            render(Content::Summary(loaded(&recoveries), Ok(&[]), loaded(&spec), loaded(&backups)))
        }
        Tab::Logs => render(Content::Logs),
        Tab::Events => render(Content::Events(slice(&source.events(Some(name), None).await))),
        Tab::Versions => render(Content::Versions(slice(&source.versions(name).await))),
        Tab::Spec => render(Content::Spec(loaded(&source.spec(name).await))),
    }
}
