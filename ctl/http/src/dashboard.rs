//! Serves the dashboard: its static files, which need no session, and the fragments under `/ui`, which `muster-dashboard`
//! renders.

mod cache;
mod render;
mod source;

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{StatusCode, Uri};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use muster_commands::failure::Failure;
use muster_commands::time_format;
use muster_dashboard::assets;
use muster_dashboard::route::Route;
use serde_json::json;

use self::render::Dashboard;
use super::error::ApiFailure;
use super::feed::Feed;
use super::{Session, execute};

/// The settings of a dashboard.
#[derive(Clone, Copy, Debug, Default)]
pub struct DashboardOptions {
    /// Whether the server has the `/demo` routes of `muster dev`, so that pages offer to crash and restart nodes.
    pub demo: bool,
}

/// Returns the routes `/`, `/assets/*` and `/ui/*`.
pub fn router(feed: Feed, options: DashboardOptions) -> Router {
    let mut router = Router::new()
        .route("/", get(|| async { Html(assets::SHELL) }))
        .route("/ui/session", get(session))
        .route("/ui/tick", get(tick))
        .route("/ui/{*page}", get(fragment));
    for asset in assets::ALL.iter().copied().chain(assets::runbooks()) {
        let serve = move || async move { ([(CONTENT_TYPE, asset.content_type)], asset.body) };
        router = router.route(&format!("/assets/{}", asset.name), get(serve));
    }
    router.with_state(Arc::new(Dashboard::new(feed, options)))
}

fn require(session: Option<Extension<Session>>) -> Result<Session, ApiFailure> {
    let session = session.map(|Extension(session)| session);
    session.filter(|session| !session.ended.is_cancelled()).ok_or_else(|| ApiFailure {
        status: StatusCode::UNAUTHORIZED,
        code: "MU2042".to_owned(),
        message: "the dashboard requires a login".to_owned(),
        hint: Some("open the link that 'musterctl ui' prints".to_owned()),
        outcome: None,
    })
}

async fn session(session: Option<Extension<Session>>) -> Result<Response, ApiFailure> {
    let Session { user, role, expires, .. } = require(session)?;
    let expires = expires.map(|time| time_format::iso(time.0));
    Ok(Json(json!({ "user": user, "role": role.as_str(), "expires": expires })).into_response())
}

/// One tick of `/v1/watch`, for a tab whose only stream is a log.
async fn tick(
    State(dashboard): State<Arc<Dashboard>>,
    session: Option<Extension<Session>>,
) -> Result<Response, ApiFailure> {
    require(session)?;
    Ok(Json(dashboard.feed.current().await?.tick()).into_response())
}

async fn fragment(
    State(dashboard): State<Arc<Dashboard>>,
    session: Option<Extension<Session>>,
    uri: Uri,
) -> Result<Response, ApiFailure> {
    let session = require(session)?;
    let route =
        Route::parse(uri.path().strip_prefix("/ui").unwrap_or_default(), uri.query().unwrap_or_default());
    let rendering = execute::spawn(move || async move { dashboard.render(&session, route).await });
    let html = rendering
        .await
        .map_err(|error| Failure::Io { doing: "rendering the page", source: error.into() })??;
    Ok(Html(html).into_response())
}
