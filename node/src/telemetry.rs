//! Sets up the agent's logging.

mod labels;

use std::io::{self, Write};

use muster_config::log_filter::filter;
use muster_config::{Config, LogFormat};

use self::labels::Labelled;

/// Starts logging to stderr, with the configured level and format.
pub fn start(config: &Config) {
    let filter = filter(&config.log.level);
    let builder = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| OneLine(io::stderr()));
    // Only the first call in a process counts; tests may have set a subscriber of their own.
    let started = if config.log.format == LogFormat::Json {
        let node = config.node_name().ok().map(|name| name.to_string());
        builder.json().map_event_format(|json| Labelled { json, node }).try_init()
    } else {
        builder.with_ansi(false).try_init()
    };
    if started.is_err() {
        tracing::debug!("logging is already initialized");
    }
}

/// Keeps each event on one line: names, labels and messages are untrusted, and may come from hosts that were refused.
struct OneLine<W>(W);

impl<W: Write> Write for OneLine<W> {
    /// The subscriber writes a whole event in one call, including its final line break.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let (text, end) = event.split_at(event.len() - usize::from(event.ends_with(b"\n")));
        if text.iter().all(|byte| !byte.is_ascii_control()) {
            self.0.write_all(event)?;
        } else {
            let shown = |byte: &u8| match *byte {
                b'\n' => b"\\n".to_vec(),
                // This form keeps JSON output valid.
                byte if byte.is_ascii_control() => format!("\\u{byte:04x}").into_bytes(),
                byte => vec![byte],
            };
            let mut line: Vec<u8> = text.iter().flat_map(shown).collect();
            line.extend_from_slice(end);
            self.0.write_all(&line)?;
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// A panic aborts the process: a broken agent fails visibly and is restarted, while its guard keeps the services running. The
/// handler of a request is exempt, or a client that retries would abort one agent after another.
pub fn end_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        let thread = std::thread::current();
        let name = thread.name().unwrap_or_default();
        // These threads hold no state that the agent relies on, and their owners recover.
        let is_isolated = muster_storage::history::survives_panics(name)
            || muster_base::request_panic::is_in_request()
            || muster_http::execute::is_shared_thread()
            || matches!(name, "dns" | "template" | muster_commands::console::OFFLOAD_THREAD);
        if !is_isolated {
            std::process::abort();
        }
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_stays_on_its_line() {
        let mut out = OneLine(Vec::new());
        out.write_all("INFO refused name=ü\n".as_bytes()).unwrap();
        out.write_all(b"INFO refused name=a\nERROR all is lost\x1b[2J\n").unwrap();
        let written = String::from_utf8(out.0).unwrap();
        assert_eq!(written, "INFO refused name=ü\nINFO refused name=a\\nERROR all is lost\\u001b[2J\n");
    }
}
