//! Events and log lines.

use std::collections::BTreeMap;

use muster_proto::v1 as pb;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::change::Change;
use crate::{iso, some, time};

/// The kind of the notice that an agent sends in place of events that its history lacks.
pub const EVENTS_MISSING: &str = "EventsMissing";

/// `events`, `service history`: one event.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Event {
    /// The log entry that caused the event.
    pub revision: u64,
    /// REVISION.SEQ: the position of the event, for `events --after`.
    pub cursor: String,
    /// Time of the event.
    pub time: String,
    /// The event kind.
    pub kind: String,
    /// The affected node.
    pub node: Option<String>,
    /// The affected service.
    pub service: Option<String>,
    /// A one-sentence description.
    pub message: String,
    /// Details for programs. The names depend on the kind; see [Events](events.md#fields).
    pub fields: BTreeMap<String, String>,
    /// `seq`: position among the events of the same revision; `instance`: SERVICE/INDEX of the affected instance, if any;
    /// `changes` (`service history` only): the changed keys of the service spec, each with `key`, `before` and `after`.
    pub detail: Map<String, Value>,
    /// The changed keys of the service spec, if known.
    #[serde(skip)]
    pub changes: Vec<Change>,
}

impl From<pb::Event> for Event {
    fn from(wire: pb::Event) -> Self {
        let mut detail = Map::new();
        if let Some(instance) = some(&wire.instance) {
            detail.insert("instance".to_owned(), Value::String(instance));
        }
        detail.insert("seq".to_owned(), Value::from(wire.seq));
        Self {
            revision: wire.revision,
            cursor: format!("{}.{}", wire.revision, wire.seq),
            time: iso(wire.time_ms),
            kind: wire.kind,
            node: some(&wire.node),
            service: some(&wire.service),
            message: wire.message,
            fields: wire.fields.into_iter().collect(),
            detail,
            changes: Vec::new(),
        }
    }
}

impl Event {
    /// Adds the changed keys of the service spec.
    pub fn with_changes(mut self, changes: Vec<Change>) -> Self {
        if !changes.is_empty()
            && let Ok(value) = serde_json::to_value(&changes)
        {
            self.detail.insert("changes".to_owned(), value);
        }
        self.changes = changes;
        self
    }
}

/// `service logs`: one log line.
#[derive(Debug, Serialize, JsonSchema)]
pub struct LogLine {
    /// The node on which the task ran.
    pub node: String,
    /// SERVICE/INDEX; in an access log, SERVICE.
    pub instance: String,
    /// The task's name, or `access`.
    pub task: String,
    /// Time at which the line was written; null if unknown.
    pub time: Option<String>,
    /// The line, without the line break.
    pub line: String,
}

/// Replaces bytes that are not UTF-8.
impl From<&pb::LogLine> for LogLine {
    fn from(wire: &pb::LogLine) -> Self {
        Self {
            node: wire.node.clone(),
            instance: wire.instance.clone(),
            task: wire.task.clone(),
            // Agents and guards of earlier versions know no time.
            time: time(wire.time_ms),
            line: String::from_utf8_lossy(&wire.line).trim_end_matches(['\n', '\r']).to_owned(),
        }
    }
}
