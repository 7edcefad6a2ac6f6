//! Events and log lines as text.

use muster_view::event::{EVENTS_MISSING, Event, LogLine};

use super::change;
use crate::output::plain::{log_line, one_line};
use crate::output::{Paint, Screen, View};

/// The short form for narrow screens: the time of day and the message, coloured by kind.
pub fn short(event: &Event, screen: &Screen) -> String {
    let day = event.time.split_once('T').map_or(event.time.as_str(), |(_, time)| time);
    let day = day.split('.').next().unwrap_or_default();
    format!("{}  {}\n", Paint::Dim.on(day, screen), paint(event).on(&event.message, screen))
}

fn paint(event: &Event) -> Paint {
    match event.kind.as_str() {
        "NodeLost" | "AgentGone" | "InstanceLost" | "InstanceFailed" | "PlanRefused" => Paint::Bad,
        EVENTS_MISSING | "BackupFailed" | "JobFailed" => Paint::Bad,
        "NodeAlive" | "AgentBack" | "InstanceRunning" | "InstanceRecovered" | "JobSucceeded" => Paint::Good,
        "NodeResumed" => Paint::Warn,
        _ => Paint::Plain,
    }
}

impl View for Event {
    fn table(&self, screen: &Screen) -> String {
        let time = Paint::Dim.on(&self.time, screen);
        let kind = paint(self).on(&format!("{:<17}", self.kind), screen);
        let cursor = if screen.wide { format!("{:<10}  ", self.cursor) } else { String::new() };
        let changes = change::text(&self.changes, screen);
        format!("{cursor}{time}  {kind}  {}\n{changes}", one_line(&self.message))
    }

    fn names(&self) -> Vec<String> {
        vec![self.revision.to_string()]
    }
}

impl View for LogLine {
    fn table(&self, screen: &Screen) -> String {
        let time = self.time.iter().map(|time| format!("{time}  "));
        let from = format!("{}{} {} on {}", time.collect::<String>(), self.instance, self.task, self.node);
        format!("{}  {}\n", Paint::Dim.on(&from, screen), log_line(&self.line))
    }

    fn names(&self) -> Vec<String> {
        vec![self.line.clone()]
    }
}
