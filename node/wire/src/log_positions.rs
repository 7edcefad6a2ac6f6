//! The position that a log stream has reached in each task's output, tracked by both ends of the stream.

use std::collections::BTreeMap;

use muster_proto::v1;

/// The default number of last lines that are sent for each task. It also applies when a stream resumes, to a task with no lines
/// sent yet, which may have started meanwhile and written more lines than the original request asked for.
pub const TAIL_LINES: u32 = 100;

/// The end of the last line that was sent for each task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPositions(BTreeMap<Task, Position>);

/// Node, instance and task.
type Task = (String, String, String);
/// The file's number on that host, and the byte offset in it.
type Position = (u64, u64);

impl LogPositions {
    /// Records that a line was sent.
    pub fn record(&mut self, line: &v1::LogLine) {
        let task = (line.node.clone(), line.instance.clone(), line.task.clone());
        self.0.insert(task, (line.file, line.offset));
    }

    /// All positions, as a request to resume the stream lists them.
    #[must_use]
    pub fn to_proto(&self) -> Vec<v1::LogPosition> {
        self.0.iter().map(position).collect()
    }

    /// The positions of one host's tasks.
    #[must_use]
    pub fn of_node(&self, node: &str) -> Vec<v1::LogPosition> {
        self.0.iter().filter(|((host, ..), _)| host == node).map(position).collect()
    }
}

fn position(((node, instance, task), (file, offset)): (&Task, &Position)) -> v1::LogPosition {
    let node = node.clone();
    let instance = instance.clone();
    let task = task.clone();
    v1::LogPosition { node, instance, task, file: *file, offset: *offset }
}

impl From<&[v1::LogPosition]> for LogPositions {
    fn from(named: &[v1::LogPosition]) -> Self {
        let known = |at: &v1::LogPosition| {
            ((at.node.clone(), at.instance.clone(), at.task.clone()), (at.file, at.offset))
        };
        Self(named.iter().map(known).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(node: &str, offset: u64) -> v1::LogLine {
        let (node, instance, task) = (node.to_owned(), "web/0".to_owned(), "main".to_owned());
        v1::LogLine { node, instance, task, line: Vec::new().into(), file: 7, offset, time_ms: 0 }
    }

    #[test]
    fn a_stream_resumes_after_the_last_line_of_each_task() {
        let mut positions = LogPositions::default();
        for line in [line("n1", 10), line("n2", 5), line("n1", 20)] {
            positions.record(&line);
        }
        let ends = |named: Vec<v1::LogPosition>| named.iter().map(|at| at.offset).collect::<Vec<_>>();
        assert_eq!(ends(positions.to_proto()), [20, 5]);
        assert_eq!(ends(positions.of_node("n1")), [20]);
        assert_eq!(LogPositions::from(positions.to_proto().as_slice()), positions);
    }
}
