//! The dashboard of `musterctl ui` and `muster dev`: a loopback server that calls the agents with the operator's credentials.

pub mod agents;
mod logins;
mod read_only;
mod requests;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use muster_commands::context::Endpoint;
use muster_commands::failure::Failure;
use muster_core::command::UserRole;
use muster_core::time::Timestamp;
use muster_tls::{ReloadableCredentials, Subject};
use muster_view::ui::DashboardLink;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::agents::Agents;
pub use self::logins::CODE_LIFETIME;
use self::logins::Logins;
pub use self::requests::LinkRequests;
use super::browser::login::{self, Login, LoginOptions};
use super::browser::{self, Origins, refusal};
use super::dashboard::{self, DashboardOptions};
use super::error::ApiFailure;
use super::feed::Feed;
use super::{Connection, Session, Transport};
use muster_commands::{clock, time_format};

const NEW_LINK_HINT: &str = "press Enter in the terminal of 'musterctl ui' or 'muster dev' to get a new link";

/// The settings of a local dashboard.
pub struct LocalOptions {
    /// A loopback address. Port 0 chooses a free port.
    pub listen: SocketAddr,
    /// The agents, at least one.
    pub endpoints: Vec<Endpoint>,
    /// The operator's certificate, for agents on other hosts.
    pub credentials: Option<ReloadableCredentials>,
    /// Whether to limit all requests to the viewer role.
    pub read_only: bool,
    /// The `/demo` routes of `muster dev`. They require a login.
    pub demo: Option<Router>,
}

struct Shared {
    connection: Connection,
    user: String,
    role: UserRole,
    expires: Option<Timestamp>,
    read_only: bool,
    logins: Mutex<Logins>,
}

impl Shared {
    fn logins(&self) -> MutexGuard<'_, Logins> {
        self.logins.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A running server. Dropping it closes all connections and ends all logins.
pub struct LocalDashboard {
    address: SocketAddr,
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

impl LocalDashboard {
    /// Starts the server.
    ///
    /// # Errors
    /// If the address is not a loopback address or cannot be bound.
    pub async fn start(options: LocalOptions) -> Result<Self, Failure> {
        let LocalOptions { listen, endpoints, credentials, read_only, demo } = options;
        let (listener, address) = bind(listen).await?;
        let (user, role, expires) = identity(&endpoints, credentials.as_ref());
        let mut agents = Agents::new(endpoints, credentials.clone());
        agents.refresh().await;
        let filter: fn(Transport) -> Transport = read_only::filter;
        let connection = Connection::Agents {
            endpoints: agents.subscribe(),
            credentials,
            filter: read_only.then_some(filter),
        };
        let role = if read_only { UserRole::Viewer } else { role };
        let shared =
            Arc::new(Shared { connection, user, role, expires, read_only, logins: Mutex::default() });
        let origins = Origins { own: vec![format!("http://{address}")], peers: Vec::new() };
        let mut tasks = JoinSet::new();
        tasks.spawn(browser::server::serve(listener, None, browser::protect(router(&shared, demo), origins)));
        tasks.spawn(agents.run());
        Ok(Self { address, shared, _tasks: tasks })
    }

    /// Creates a link that can be used once, within one minute.
    ///
    /// # Errors
    /// If the system's random number generator fails.
    pub fn link(&self) -> Result<DashboardLink, Failure> {
        let code = login::random_secret()?;
        self.shared.logins().add_code(&code, Instant::now());
        Ok(DashboardLink {
            url: format!("http://{}/#code={code}", self.address),
            expires: time_format::iso(clock::wall_ms() + time_format::as_ms(CODE_LIFETIME)),
            user: self.shared.user.clone(),
            role: self.shared.role.as_str(),
        })
    }
}

async fn bind(listen: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
    if !listen.ip().is_loopback() {
        return Err(Failure::Usage(format!(
            "cannot listen on {listen}: this server is not encrypted, so it needs a loopback address; for other \
             hosts, use an SSH tunnel or set ui.listen on an agent"
        )));
    }
    let bound = TcpListener::bind(listen).await.and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (address, listener) = bound.map_err(|error| Failure::Ended {
        message: format!("cannot listen on {listen}: {error}"),
        hint: Some("choose another port with --listen, or omit it to use a free one".to_owned()),
    })?;
    Ok((listener, address))
}

/// Returns the operator's name and role, and the expiry of the certificate. An agent's socket grants every permission.
fn identity(
    endpoints: &[Endpoint],
    credentials: Option<&ReloadableCredentials>,
) -> (String, UserRole, Option<Timestamp>) {
    let uses_certificate = endpoints.iter().any(Endpoint::needs_certificate);
    if uses_certificate && let Some(live) = credentials {
        let identity = live.credentials().identity().clone();
        match identity.subject {
            Subject::User { name, role } => (name.to_string(), role, Some(identity.ends)),
            Subject::Node(id) => (format!("node #{id}"), UserRole::Viewer, Some(identity.ends)),
        }
    } else {
        (format!("operator uid {}", nix::unistd::geteuid()), UserRole::Admin, None)
    }
}

fn router(shared: &Arc<Shared>, demo: Option<Router>) -> Router {
    let options = LoginOptions { oidc: false, demo: demo.is_some(), peers: Vec::new() };
    let feed = Feed::new(shared.connection.clone());
    let pages = dashboard::router(feed.clone(), DashboardOptions { demo: options.demo });
    let private = super::api_router(feed)
        .merge(pages.clone())
        .merge(demo.unwrap_or_default())
        .layer(middleware::from_fn_with_state(Arc::clone(shared), authenticate));
    let public = Router::new()
        .route("/login", get(move || std::future::ready(Json(options.clone()))).post(log_in))
        .route("/logout", post(log_out))
        .with_state(Arc::clone(shared));
    browser::combine(public, pages, private)
}

async fn authenticate(State(shared): State<Arc<Shared>>, mut request: Request, next: Next) -> Response {
    let Some(ended) = login::bearer_token(request.headers()).and_then(|token| shared.logins().find(token))
    else {
        let refused =
            refusal(StatusCode::UNAUTHORIZED, "MU2042", "the request has no valid login", NEW_LINK_HINT);
        return ([(header::WWW_AUTHENTICATE, "Bearer")], refused).into_response();
    };
    // The connection's filter also refuses the reads that need a higher role.
    if shared.read_only && !request.method().is_safe() {
        return refusal(StatusCode::FORBIDDEN, read_only::CODE, read_only::MESSAGE, read_only::HINT);
    }
    let connection = shared.connection.clone();
    let user = shared.user.clone();
    request.extensions_mut().insert(Session {
        connection,
        user,
        role: shared.role,
        expires: shared.expires,
        ended,
        stopping: tokio_util::sync::CancellationToken::new(),
    });
    next.run(request).await
}

async fn log_in(State(shared): State<Arc<Shared>>, body: Body) -> Result<Json<Login>, ApiFailure> {
    let code = login::read_code(body).await?;
    let token = login::random_secret()?;
    if !shared.logins().redeem(&code, &token, Instant::now()) {
        return Err(login::invalid_code(NEW_LINK_HINT));
    }
    Ok(Json(Login::new(token, &shared.user, shared.role, shared.expires)))
}

async fn log_out(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> StatusCode {
    if let Some(token) = login::bearer_token(&headers) {
        shared.logins().remove(token);
    }
    StatusCode::NO_CONTENT
}
