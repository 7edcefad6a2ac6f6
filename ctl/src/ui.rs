//! `ui`: serves the dashboard on loopback, or prints a link to the dashboard of an agent.

mod open;

use std::pin::pin;

use muster_commands::cli::ui::UiArgs;
use muster_commands::client::Client;
use muster_commands::context::Endpoint;
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::run::Run;
use muster_commands::time_format;
use muster_core::id::Revision;
use muster_http::local::{CODE_LIFETIME, LinkRequests, LocalDashboard, LocalOptions, agents};
use muster_proto::v1 as pb;
use muster_tls::ReloadableCredentials;
use muster_tls::bearer::Secret;
use muster_view::ui::DashboardLink;
use tokio::signal::unix::{SignalKind, signal};

use self::open::RedirectFile;

/// The error code of an agent without `ui.listen`.
const NO_DASHBOARD: &str = "MU2050";

/// Runs `ui`.
///
/// # Errors
/// If no agent accepts the context, or the address cannot be bound.
pub async fn ui(run: &mut Run, args: UiArgs) -> Result<Exit, Failure> {
    let (endpoints, credentials) = run.client.agents();
    if args.link {
        let link = agent_link(run, endpoints, credentials, args.read_only).await?;
        run.out.show(&link)?;
        run.out.note("The link can be used once, within one minute. The login lasts up to eight hours.");
        return Ok(Exit::Done);
    }
    // Report a wrong context here instead of in the browser. A stale read also works without a quorum.
    run.client.get_raft(pb::GetRaftRequest { stale: true }).await?;
    let has_one_agent = credentials.is_none() && matches!(endpoints[..], [Endpoint::Unix(_)]);
    let options =
        LocalOptions { listen: args.listen, endpoints, credentials, read_only: args.read_only, demo: None };
    let dashboard = LocalDashboard::start(options).await?;
    if has_one_agent {
        run.out.note("Without a context, the dashboard can use only this host's agent.");
    }
    serve(run, &dashboard, !args.no_open && !run.out.is_structured()).await
}

async fn serve(run: &Run, dashboard: &LocalDashboard, opens_browser: bool) -> Result<Exit, Failure> {
    let listen =
        |kind| signal(kind).map_err(|source| Failure::Io { doing: "installing a signal handler", source });
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut requests = LinkRequests::listen()?;
    run.out.show_item(&dashboard.link()?)?;
    run.out.note(&format!("{}\nPress Ctrl-C to stop the dashboard.", requests.instructions()));
    let mut redirect = if opens_browser { open_browser(run, dashboard)? } else { None };
    let mut expired = pin!(tokio::time::sleep(CODE_LIFETIME));
    loop {
        tokio::select! {
            _ = interrupt.recv() => return Ok(Exit::Done),
            _ = terminate.recv() => return Ok(Exit::Done),
            () = requests.next() => run.out.show_item(&dashboard.link()?)?,
            () = &mut expired, if redirect.is_some() => redirect = None,
        }
    }
}

/// Opens a link of its own, so that the printed one remains usable.
fn open_browser(run: &Run, dashboard: &LocalDashboard) -> Result<Option<RedirectFile>, Failure> {
    let Some(browser) = open::browser() else { return Ok(None) };
    let opened = open::open(&browser, &dashboard.link()?.url);
    Ok(opened
        .inspect_err(|error| run.out.warn(&format!("cannot run {browser}: {error}; open the link yourself")))
        .ok())
}

/// Asks the context's agents for a link, and then the other control plane members, until one has a dashboard.
async fn agent_link(
    run: &mut Run,
    mut endpoints: Vec<Endpoint>,
    credentials: Option<ReloadableCredentials>,
    read_only: bool,
) -> Result<DashboardLink, Failure> {
    let no_dashboard = match request_link(&mut run.client, read_only).await {
        Err(failure) if failure.code() == NO_DASHBOARD => failure,
        result => return result,
    };
    if agents::can_use_addresses(&endpoints, credentials.as_ref()) {
        let members =
            agents::member_addresses(&run.client.get_raft(pb::GetRaftRequest { stale: true }).await?);
        endpoints.retain(|endpoint| !members.contains(endpoint));
        endpoints.extend(members);
    }
    for endpoint in endpoints {
        let connection = agents::connection_to(endpoint, credentials.clone());
        match request_link(&mut Client::with_connection(&connection, run.client.limit()), read_only).await {
            Err(failure) if failure.code() == NO_DASHBOARD => {}
            Err(failure) if matches!(failure.exit(), Exit::NoAgent | Exit::Denied) => {}
            result => return result,
        }
    }
    Err(no_dashboard)
}

async fn request_link(client: &mut Client, read_only: bool) -> Result<DashboardLink, Failure> {
    let secret = Secret::generate().map_err(|error| Failure::Io {
        doing: "generating a login code",
        source: std::io::Error::other(error),
    })?;
    let request = pb::CreateLoginRequest { request: None, hash: secret.hash().to_vec().into(), read_only };
    let reply = client.create_login(request).await?;

    let no_link = || Failure::Unreadable("it contains no link".to_owned());
    let url = reply.urls.first().ok_or_else(no_link)?;
    let code = reply.token.ok_or_else(no_link)?;
    let role = muster_wire::user_role_from_proto(code.role)
        .map_err(|error| Failure::Unreadable(error.to_string()))?;
    Ok(DashboardLink {
        url: format!("{url}/#code={}", secret.token(Revision(reply.revision))),
        expires: time_format::iso(code.expires_ms),
        user: code.user,
        role: role.as_str(),
    })
}
