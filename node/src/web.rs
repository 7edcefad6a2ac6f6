//! The agent's HTTP front ends: the HTTP API on the API port, and the dashboard on `ui.listen`.

mod http_api;
mod ui;

use axum::Router;
use muster_api::Api;
use muster_api::handles::Handles;
use muster_config::Config;
use muster_core::problem::Problem;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::http_api::HttpApi;

/// The running front ends.
pub struct Web {
    /// The routes of the HTTP API, for [`Api::serve`].
    pub router: Router,
    /// The current problems of the dashboard.
    pub problems: watch::Receiver<Vec<Problem>>,
}

/// Starts the front ends, which run until `stop` is cancelled.
pub fn start(config: &Config, api: &Api, handles: &Handles, stop: &CancellationToken) -> Web {
    let http_api = HttpApi::new(api, handles, stop);
    Web { problems: ui::start(&config.ui, handles, &http_api, stop), router: http_api.router() }
}
