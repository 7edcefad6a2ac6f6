//! Sends status notifications (`sd_notify`) to the supervising process: from the agent to systemd, and from the virtual
//! IP holder to the guard.

use std::time::Duration;

/// Reports that the agent is listening, which does not imply a quorum, or that the virtual IP is configured.
pub fn ready() {
    send("READY=1");
}

/// Reports that the agent is stopping.
pub fn stopping() {
    send("STOPPING=1");
}

/// Reports that the agent's runtime is responsive. It is sent twice in each watchdog period.
pub fn alive() {
    send("WATCHDOG=1");
}

/// How often [`alive`] must be called; `None` without a watchdog.
#[must_use]
pub fn watchdog_period() -> Option<Duration> {
    let micros = std::env::var("WATCHDOG_USEC").ok()?.parse::<u64>().ok()?;
    Some(Duration::from_micros(micros) / 2)
}

fn send(what: &str) {
    let sent = muster_guard::notify::socket().map(|socket| socket?.send(what.as_bytes()));
    if let Some(Err(error)) = sent {
        tracing::debug!(%error, what, "cannot notify systemd");
    }
}
