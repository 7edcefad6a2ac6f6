//! The event ID of a log line: the position that the stream has reached in the output of each task.
//!
//! The format is `RUN;NODE,INSTANCE,TASK,FILE,OFFSET;...`, with the run 0 for a service. Times cannot replace the positions,
//! because each host sends its own lines, with its own clock.

use std::collections::VecDeque;
use std::fmt::Write;

use muster_proto::v1 as pb;

/// The longest ID. Every line carries one, and it has to fit into a request header. It has room for about 50 tasks.
const MAX_LOG_ID_BYTES: usize = 2048;

/// The positions in the tasks that have written most recently.
#[derive(Debug, Default, PartialEq)]
pub(super) struct LogCursor {
    /// The run of a job, or 0.
    pub run: u64,
    /// The task that wrote last comes first.
    pub positions: VecDeque<pb::LogPosition>,
}

impl LogCursor {
    /// Parses an ID.
    pub fn parse(id: &str) -> Option<Self> {
        let position = |text: &str| {
            let [node, instance, task, file, offset] = text.split(',').collect::<Vec<_>>().try_into().ok()?;
            let [node, instance, task] = [node, instance, task].map(str::to_owned);
            Some(pb::LogPosition {
                node,
                instance,
                task,
                file: file.parse().ok()?,
                offset: offset.parse().ok()?,
            })
        };
        let mut parts = Some(id).filter(|id| id.len() <= MAX_LOG_ID_BYTES)?.split(';');
        Some(Self {
            run: parts.next()?.parse().ok()?,
            positions: parts.map(position).collect::<Option<_>>()?,
        })
    }

    /// Moves past a line, and returns its ID.
    pub fn advance(&mut self, line: &pb::LogLine) -> String {
        // The names come from other agents, and must not end the field or the event.
        let is_plain =
            |name: &str| name.bytes().all(|byte| byte.is_ascii_graphic() && !b",;".contains(&byte));
        let pb::LogLine { node, instance, task, file, offset, .. } = line;
        if is_plain(node) && is_plain(instance) && is_plain(task) {
            self.positions.retain(|at| (&at.node, &at.instance, &at.task) != (node, instance, task));
            let node = node.clone();
            let instance = instance.clone();
            let task = task.clone();
            self.positions.push_front(pb::LogPosition { node, instance, task, file: *file, offset: *offset });
        }
        let mut id = self.run.to_string();
        let mut kept = 0;
        for pb::LogPosition { node, instance, task, file, offset } in &self.positions {
            let length = id.len();
            if write!(id, ";{node},{instance},{task},{file},{offset}").is_err() || id.len() > MAX_LOG_ID_BYTES
            {
                id.truncate(length);
                break;
            }
            kept += 1;
        }
        self.positions.truncate(kept);
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(node: &str, offset: u64) -> pb::LogLine {
        let (node, instance, task) = (node.to_owned(), "web/0".to_owned(), "main".to_owned());
        pb::LogLine { node, instance, task, file: 7, offset, ..Default::default() }
    }

    #[test]
    fn an_id_has_the_latest_position_of_each_task() {
        let mut cursor = LogCursor::default();
        let [.., id] =
            [line("n1", 10), line("n2", 5), line("n1", 20), line("a\nb", 1)].map(|it| cursor.advance(&it));
        assert_eq!(id, "0;n1,web/0,main,7,20;n2,web/0,main,7,5");
        assert_eq!(LogCursor::parse(&id), Some(cursor));
        for invalid in ["x", "0;", "0;n1,web/0,main,7", "0;n1,web/0,main,7,-1"] {
            assert_eq!(LogCursor::parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn a_long_id_omits_the_tasks_that_wrote_least_recently() {
        let mut cursor = LogCursor::default();
        let ids: Vec<String> =
            (0..200).map(|number| cursor.advance(&line(&format!("n{number}"), 1))).collect();
        assert!(ids[199].starts_with("0;n199,") && !ids[199].contains(";n0,"));
        assert_eq!(LogCursor::parse(&ids[199]), Some(cursor));
    }
}
