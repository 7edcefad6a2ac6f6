//! Serves the dashboard on `ui.listen`.
//!
//! The dashboard is optional, so a failure here never stops the agent. It is reported as a problem of the node, and the
//! failed step is retried.

mod certificate;
mod logins;
mod oidc;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::routing::get;
use axum::{Json, Router};
use futures::future::{OptionFuture, join_all};
use muster_api::handles::Handles;
use muster_auth::admission::may_be_member;
use muster_auth::principal::ListenerKind;
use muster_config::ui::{UiSection, WebOrigin};
use muster_core::problem::{Problem, kind};
use muster_http::browser::login::LoginOptions;
use muster_http::browser::{self, Origins};
use muster_http::dashboard::{self, DashboardOptions};
use muster_tls::BrowserAcceptor;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::logins::Logins;
use self::oidc::Oidc;
use super::http_api::HttpApi;

/// The interval at which a failed step is retried, and at which the certificate is checked for changes.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The largest certificate, key or secret file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Starts the dashboard if `ui.listen` is set, and returns its current problems.
pub fn start(
    config: &UiSection,
    handles: &Handles,
    api: &HttpApi,
    stop: &CancellationToken,
) -> watch::Receiver<Vec<Problem>> {
    let problems =
        Problems { node: handles.name.clone(), by_part: Arc::default(), list: watch::Sender::default() };
    let receiver = problems.list.subscribe();
    if let Some(url) = config.origins().into_iter().next() {
        let logins = Logins::new(handles.clone());
        let oidc =
            config.oidc.clone().map(|oidc| Arc::new(Oidc::new(oidc, url, logins.clone(), problems.clone())));
        let router = router(config, api, logins, oidc.clone());
        let running = run(config.clone(), handles.clone(), router, oidc, problems);
        tokio::spawn(stop.clone().run_until_cancelled_owned(running));
    }
    receiver
}

fn router(config: &UiSection, api: &HttpApi, logins: Logins, oidc: Option<Arc<Oidc>>) -> Router {
    let texts = |origins: Vec<WebOrigin>| origins.iter().map(ToString::to_string).collect::<Vec<_>>();
    let origins = Origins { own: texts(config.origins()), peers: texts(config.other_dashboards()) };
    let options = LoginOptions { oidc: oidc.is_some(), demo: false, peers: origins.peers.clone() };
    let public = Router::new()
        .route("/login", get(move || std::future::ready(Json(options.clone()))))
        .merge(logins.router())
        .merge(oidc.map(Oidc::router).unwrap_or_default());
    let pages = dashboard::router(api.feed.clone(), DashboardOptions { demo: false });
    let private = muster_http::api_router(api.feed.clone()).merge(pages.clone());
    browser::protect(
        browser::combine(public, pages, api.sessions.protect(private, ListenerKind::Users)),
        origins,
    )
}

async fn run(
    config: UiSection,
    handles: Handles,
    router: Router,
    oidc: Option<Arc<Oidc>>,
    problems: Problems,
) {
    let tls = BrowserAcceptor::default();
    let mut reloader =
        config.listen.iter().any(|address| config.uses_tls(address.ip())).then(|| {
            certificate::Reloader::new(&config, handles.live.clone(), tls.clone(), problems.clone())
        });
    // Load the certificate before the first connection arrives.
    OptionFuture::from(reloader.as_mut().map(certificate::Reloader::refresh)).await;
    let listeners = config.listen.iter().map(|address| {
        listen(*address, config.uses_tls(address.ip()).then(|| tls.clone()), router.clone(), &problems)
    });
    let listeners = join_all(listeners.collect::<Vec<_>>());
    let serving = async {
        tokio::join!(
            listeners,
            OptionFuture::from(reloader.map(certificate::Reloader::run)),
            OptionFuture::from(oidc.as_deref().map(Oidc::watch_provider)),
        )
    };
    tokio::select! {
        _ = serving => {}
        () = until_worker(&handles) => {
            let reason = "is off, because a worker cannot create logins; move ui.listen to another node";
            problems.set("role", Some(reason.to_owned()));
        }
    }
}

/// Returns if this node is a worker. A join token can make it one, whatever its configuration says.
async fn until_worker(handles: &Handles) {
    let is_worker = || !may_be_member(&handles.published.state.borrow(), handles.me);
    while !is_worker() {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn listen(address: SocketAddr, tls: Option<BrowserAcceptor>, router: Router, problems: &Problems) {
    let part = address.to_string();
    let listener = loop {
        match TcpListener::bind(address).await {
            Ok(listener) => break listener,
            Err(error) => problems.set(
                &part,
                Some(format!("cannot listen on {address}: {error}; free the address, or change ui.listen")),
            ),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    problems.set(&part, None);
    tracing::info!(%address, tls = tls.is_some(), "the dashboard is listening");
    browser::server::serve(listener, tls, router).await;
}

/// The dashboard's current problems, at most one for each of its parts.
#[derive(Clone)]
struct Problems {
    node: Arc<str>,
    by_part: Arc<Mutex<BTreeMap<String, Problem>>>,
    list: watch::Sender<Vec<Problem>>,
}

impl Problems {
    /// Sets or clears the problem of `part`. `reason` continues the sentence "the dashboard of NODE".
    fn set(&self, part: &str, reason: Option<String>) {
        let mut by_part = self.by_part.lock().unwrap_or_else(PoisonError::into_inner);
        match reason {
            Some(reason) => {
                let message = format!("the dashboard of {} {reason}", self.node);
                by_part.insert(part.to_owned(), Problem::new(kind::DASHBOARD, message))
            }
            None => by_part.remove(part),
        };
        self.list.send_replace(by_part.values().cloned().collect());
    }
}

/// Reads the file that the configuration key `key` names.
async fn read_file(key: &str, path: &Path) -> Result<String, String> {
    let mut text = String::new();
    let reading =
        async { tokio::fs::File::open(path).await?.take(MAX_FILE_BYTES + 1).read_to_string(&mut text).await };
    let reason = match reading.await {
        Ok(size) if u64::try_from(size).is_ok_and(|size| size <= MAX_FILE_BYTES) => return Ok(text),
        Ok(_) => format!("it is larger than {MAX_FILE_BYTES} bytes"),
        Err(error) => error.to_string(),
    };
    Err(format!("cannot read {key} {}: {reason}", path.display()))
}
