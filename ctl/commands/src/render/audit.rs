//! Audit log records as text.

use muster_view::audit::Record;

use crate::output::plain::one_line;
use crate::output::{Paint, Screen, View};

/// Formats the actor and the operation as one sentence.
fn sentence(record: &Record, wide: bool) -> String {
    let local = super::local_user(&record.actor);
    let from = if local.is_none() { record.from.clone() } else { None };
    let mut text = local.unwrap_or_else(|| record.actor.clone());

    let mut add = |word: &str, part: &Option<String>| {
        if let Some(part) = part {
            text.push_str(&format!(" {word} {part}"));
        }
    };
    add("from", &from);
    if wide {
        add("via", &record.via);
        text.push_str(&format!(
            " ({}, revision {} on {})",
            record.role, record.revision, record.revision_before
        ));
    }

    text.push_str(&format!(": {}", record.verb));
    for part in record.target.iter().chain(&record.code) {
        text.push_str(&format!(" {part}"));
    }
    if record.count > 1 {
        text.push_str(&format!(" ({} times)", record.count));
    }
    match &record.message {
        Some(message) => format!("{text}: {message}"),
        None => text,
    }
}

impl View for Record {
    fn table(&self, screen: &Screen) -> String {
        let paint = match self.outcome {
            "refused" => Paint::Bad,
            "unchanged" => Paint::Dim,
            _ => Paint::Plain,
        };
        let head_columns = self.time.chars().count() + 2 + 9 + 2;
        let time = Paint::Dim.on(&self.time, screen);
        let head = format!("{time}  {}", paint.on(&format!("{:<9}", self.outcome), screen));
        let sentence = sentence(self, screen.wide);
        if screen.wide {
            return format!("{head}  {}\n", one_line(&sentence));
        }
        let mut out = String::new();
        for (at, line) in screen.wrap(&sentence, head_columns).iter().enumerate() {
            let before = if at == 0 { format!("{head}  ") } else { " ".repeat(head_columns) };
            out.push_str(&format!("{before}{line}\n"));
        }
        out
    }

    fn names(&self) -> Vec<String> {
        vec![self.revision.to_string()]
    }
}
