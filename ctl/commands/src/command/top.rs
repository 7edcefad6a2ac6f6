//! `top`: shows the status and recent events on one screen that refreshes periodically. Machine-readable output has one object per line.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::event::Event;
use muster_view::status::Status;
use serde::Serialize;

use super::{Run, status};
use crate::cli::monitor::TopArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Paint, Printer, Screen, View};
use crate::render;
use keys::Keys;

mod keys;

/// The minimum refresh interval.
const SHORTEST: Duration = Duration::from_millis(100);
/// The number of recent events that are fetched.
const EVENTS: u32 = 10;
/// The default height of a terminal that does not report its size.
const LINES: usize = 24;

/// The keys that quit, in addition to Ctrl-C.
const ENDING: &[u8] = b"qQ";
/// The number of lines reserved for events if not everything fits.
const EVENT_LINES: usize = 5;

/// Refreshes the screen until the user quits.
///
/// # Errors
/// If there is no terminal, or the caller is rejected. An unresponsive cluster is shown on the screen instead.
pub async fn top(run: &mut Run, args: TopArgs) -> Result<Exit, Failure> {
    let interval = args.interval.max(SHORTEST);
    if run.out.is_structured() {
        return print(run, interval).await;
    }
    if !io::stdout().is_terminal() {
        return Err(Failure::Usage(
            "'top' requires a terminal; use -o json for one object per line, or 'musterctl status' to print \
             the status once"
                .to_owned(),
        ));
    }
    let mut keys = Keys::listen();
    let full = FullScreen::enter(run.out)?;
    tokio::select! {
        ended = draw(run, &full, interval) => ended,
        () = keys.wait_for(ENDING) => Ok(Exit::Done),
    }
}

async fn draw(run: &mut Run, full: &FullScreen, interval: Duration) -> Result<Exit, Failure> {
    loop {
        let text = picture(run, height().saturating_sub(1)).await?;
        full.draw(&text)?;
        tokio::time::sleep(interval).await;
    }
}

/// `top`: one refresh.
#[derive(Serialize)]
struct Moment {
    /// The same as the output of `status`; null if no agent responded.
    status: Option<Status>,
    /// The error that prevented a read from the leader, in which case `status` is one agent's local state or null; otherwise null.
    unanswered: Option<String>,
    /// The most recent events, oldest first.
    events: Vec<Event>,
}

impl View for Moment {
    fn table(&self, screen: &Screen) -> String {
        self.status.as_ref().map(|status| status.table(screen)).unwrap_or_default()
    }

    fn names(&self) -> Vec<String> {
        self.status.as_ref().map(View::names).unwrap_or_default()
    }
}

async fn print(run: &mut Run, interval: Duration) -> Result<Exit, Failure> {
    loop {
        let (status, unanswered) = match status::fetch_or_local(run).await {
            Ok((status, unanswered)) => (Some(Status::from(status)), unanswered),
            Err(failure) if failure.is_unanswered() => (None, Some(failure)),
            Err(failure) => return Err(failure),
        };
        let unanswered = unanswered.map(|failure| failure.to_string());
        let events = events(run).await.unwrap_or_default();
        run.out.show_item(&Moment { status, unanswered, events })?;
        tokio::time::sleep(interval).await;
    }
}

/// Renders a screen of `lines` lines: the status, and as many recent events as fit below it.
async fn picture(run: &mut Run, lines: usize) -> Result<String, Failure> {
    let screen = run.out.screen();
    let shown = match status::fetch_or_local(run).await {
        Ok((status, unanswered)) => {
            let status = Status::from(status);
            let why = unanswered.map(|failure| Paint::Bad.on(&failure.to_string(), &screen) + "\n");
            let whole = format!("{}{}", status.table(&screen), why.clone().unwrap_or_default());
            if whole.lines().count() + EVENT_LINES < lines {
                whole
            } else {
                format!("{}{}", render::status::brief(&status, &screen), why.unwrap_or_default())
            }
        }
        Err(failure) if failure.is_unanswered() => Paint::Bad.on(&failure.to_string(), &screen) + "\n",
        Err(failure) => return Err(failure),
    };
    let events = events(run).await.unwrap_or_default();
    let room = lines.saturating_sub(shown.lines().count() + 1);
    let newest = events.iter().skip(events.len().saturating_sub(room));
    let events: String = newest.map(|event| render::event::short(event, &screen)).collect();
    Ok(format!("{shown}\n{events}"))
}

/// The latest events of the agent that responds.
async fn events(run: &mut Run) -> Result<Vec<Event>, Failure> {
    let request = pb::WatchRequest { since_ms: Some(0), limit: EVENTS, ..pb::WatchRequest::default() };
    let mut stream = run.client.watch(request).await?;
    let mut last = Vec::new();
    while let Some(event) = super::events::next(run, &mut stream, false).await? {
        last.push(Event::from(event));
    }
    Ok(last)
}

/// The terminal's alternate screen, without a cursor or line wrapping. Dropping this value restores the previous contents.
struct FullScreen(Printer);

impl FullScreen {
    fn enter(out: Printer) -> Result<Self, Failure> {
        out.put("\x1b[?1049h\x1b[?25l\x1b[?7l")?;
        Ok(Self(out))
    }

    /// Overwrites the screen line by line, to avoid flicker.
    fn draw(&self, text: &str) -> Result<(), Failure> {
        let height = height();
        let lines = text.lines().take(height.saturating_sub(1));
        let drawn: String = lines.map(|line| format!("{line}\x1b[K\r\n")).collect();
        self.0.put(&format!("\x1b[H{drawn}\x1b[J"))
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // The terminal may have been closed; the error cannot be handled.
        let mut out = io::stdout().lock();
        let _restored = out.write_all(b"\x1b[?7h\x1b[?25h\x1b[?1049l").and_then(|()| out.flush());
    }
}

/// The height of the terminal, in lines.
fn height() -> usize {
    terminal_size::terminal_size().map_or(LINES, |(_, height)| height.0.into())
}
