//! The trace of a run: every line that Muster logs, with the simulated time and the originating process.

use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::{Mutex, PoisonError};

use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::registry;

/// The output mode of the trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceMode {
    /// No output; only the digest is computed.
    Digest,
    /// Every line is printed to standard output.
    Story,
}

struct TraceState {
    now_ns: u64,
    actor: String,
    digest: u64,
    lines: u64,
    mode: TraceMode,
    voters_changed: u64,
    /// Text that is removed from every line, so that the trace does not depend on the run's directory.
    hidden: String,
}

static TRACE: Mutex<Option<TraceState>> = Mutex::new(None);

fn with(update: impl FnOnce(&mut TraceState)) {
    if let Some(state) = TRACE.lock().unwrap_or_else(PoisonError::into_inner).as_mut() {
        update(state);
    }
}

/// Starts the trace, once per process. `hidden` is removed from every line.
pub fn begin(mode: TraceMode, hidden: &str) {
    let state = TraceState {
        now_ns: 0,
        actor: "world".to_owned(),
        digest: 0xCBF2_9CE4_8422_2325,
        lines: 0,
        mode,
        voters_changed: 0,
        hidden: hidden.to_owned(),
    };
    *TRACE.lock().unwrap_or_else(PoisonError::into_inner) = Some(state);
    let subscriber = registry().with(Lines);
    // A second call in the same process is a caller error, and its lines are lost.
    drop(tracing::subscriber::set_global_default(subscriber));
}

/// Sets the time and the process name for the following lines.
pub fn now(now_ns: u64, actor: &str) {
    with(|state| {
        state.now_ns = now_ns;
        actor.clone_into(&mut state.actor);
    });
}

/// The number of lines so far, and their digest.
#[must_use]
pub fn digest() -> (u64, u64) {
    let mut result = (0, 0);
    with(|state| result = (state.lines, state.digest));
    result
}

/// The number of voter changes that leaders have logged. Faults are most dangerous during such a change.
#[must_use]
pub fn voters_changed() -> u64 {
    let mut result = 0;
    with(|state| result = state.voters_changed);
    result
}

/// Adds a line from the simulation itself.
pub fn line(text: &str) {
    with(|state| state.add(text));
}

impl TraceState {
    fn add(&mut self, text: &str) {
        let text = text.replace(&self.hidden, "");
        let seconds = self.now_ns / 1_000_000_000;
        let micros = self.now_ns / 1_000 % 1_000_000;
        let line = format!("{seconds:>3}.{micros:06} {:<9} {text}\n", self.actor);
        for byte in line.bytes() {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01B3);
        }
        self.lines += 1;
        self.voters_changed += u64::from(line.contains("change=SetVoters"));
        if self.mode == TraceMode::Story {
            // The reader may have closed the pipe.
            drop(std::io::stdout().write_all(line.as_bytes()));
        }
    }
}

struct Lines;

impl<S: Subscriber> Layer<S> for Lines {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let level = if metadata.target().starts_with("muster") { Level::DEBUG } else { Level::WARN };
        *metadata.level() <= level
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut fields = Fields(String::new());
        event.record(&mut fields);
        let metadata = event.metadata();
        line(&format!("{:<5} {}: {}", metadata.level(), metadata.target(), fields.0));
    }
}

struct Fields(String);

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let separator = if self.0.is_empty() { "" } else { " " };
        let written = if field.name() == "message" {
            write!(self.0, "{separator}{value:?}")
        } else {
            write!(self.0, "{separator}{}={value:?}", field.name())
        };
        written.expect("a String takes everything");
    }
}
