//! `ui`: serves the dashboard on loopback, or prints a link to the dashboard of an agent.

use std::pin::pin;

use muster_proto::v1 as pb;
use tokio::signal::unix::{SignalKind, signal};

use super::Run;
use crate::cli::ui::UiArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::http::local::open::{self, RedirectFile};
use crate::http::local::{CODE_LIFETIME, LinkRequests, LocalDashboard, LocalOptions};

/// Runs `ui`.
///
/// # Errors
/// If no agent accepts the context, or the address cannot be bound.
pub async fn ui(run: &mut Run, args: UiArgs) -> Result<Exit, Failure> {
    let (endpoints, credentials) = run.client.agents();
    // Report a wrong context here instead of in the browser. A stale read also works without a quorum.
    run.client.get_raft(pb::GetRaftRequest { stale: true }).await?;
    let has_one_agent = credentials.is_none() && endpoints.len() == 1;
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
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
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
