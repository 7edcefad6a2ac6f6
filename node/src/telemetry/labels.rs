//! Adds the keys `node`, `service` and `instance` to the top level of each JSON log line.

use std::fmt;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Wraps a formatter that writes one JSON object and a line break.
pub(super) struct Labelled<F> {
    pub(super) json: F,
    /// The node whose agent writes the log.
    pub(super) node: Option<String>,
}

impl<S, N, F> FormatEvent<S, N> for Labelled<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.json.format_event(context, Writer::new(&mut line), event)?;
        let Some(members) = line.trim_end().strip_suffix('}') else { return writer.write_str(&line) };
        writer.write_str(members)?;
        let mut subject = Subject::default();
        event.record(&mut subject);
        let labels = [
            ("node", self.node.as_deref()),
            ("service", subject.service()),
            ("instance", subject.instance.as_deref()),
        ];
        for (key, value) in labels {
            if let Some(value) = value {
                write!(writer, ",\"{key}\":{}", Value::from(value))?;
            }
        }
        writeln!(writer, "}}")
    }
}

/// The fields `service` and `instance` of a log statement. An instance, `SERVICE/INDEX`, implies its service.
#[derive(Default)]
struct Subject {
    service: Option<String>,
    instance: Option<String>,
}

impl Subject {
    fn service(&self) -> Option<&str> {
        self.service.as_deref().or_else(|| Some(self.instance.as_deref()?.split_once('/')?.0))
    }
}

impl Visit for Subject {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "service" => self.service = Some(format!("{value:?}")),
            "instance" => self.instance = Some(format!("{value:?}")),
            _ => {}
        }
    }
}
