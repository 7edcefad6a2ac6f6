//! Reads the requests of one service from the log of the ingress. Each such line starts with its backend, `SERVICE:PORT`
//! (INGRESS.md I23).

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

use futures::Stream;
use muster_core::id::{SlotId, TaskName};

use super::task_log::TaskLog;
use super::{LogLine, LogQuery, Round, stream, time};

/// Reads the log at `path`. The lines are attributed to the task `access` of the instance 0.
pub(crate) fn read(path: PathBuf, query: LogQuery) -> impl Stream<Item = io::Result<LogLine>> + Send {
    let follow = query.follow.clone();
    let mut reader = Reader { path, query, log: None, lines: VecDeque::new() };
    stream(follow, move |to_the_end| reader.read(to_the_end))
}

struct Reader {
    path: PathBuf,
    /// Its `tail` is cleared once the past lines have been read.
    query: LogQuery,
    log: Option<TaskLog>,
    /// The lines that have not been returned yet.
    lines: VecDeque<LogLine>,
}

impl Reader {
    fn read(&mut self, to_the_end: bool) -> Round {
        let Self { path, query, log, lines } = self;
        let log = match (log, query.after.values().next()) {
            (Some(log), _) => log,
            (log, Some(position)) => {
                query.tail = None;
                log.insert(TaskLog::resume(path.clone(), *position)?)
            }
            // The last lines of this service may be anywhere.
            (log, None) => log.insert(TaskLog::open(path.clone(), None)?),
        };
        let prefix = format!("{}:", query.service);
        let task = TaskName::new("access").expect("a valid name");
        let has_more = log.read(to_the_end, |line, end| {
            let (time_ms, line) = time::split(line);
            if line.starts_with(prefix.as_bytes()) && time_ms.is_none_or(|time_ms| time_ms >= query.since_ms)
            {
                let slot = SlotId { service: query.service.clone(), index: 0 };
                let line = String::from_utf8_lossy(line).into_owned();
                lines.push_back(LogLine { slot, task: task.clone(), time_ms, line, end });
            }
        })?;
        if let Some(tail) = query.tail {
            lines.drain(..lines.len().saturating_sub(tail));
            if has_more {
                return Ok((Vec::new(), true));
            }
            query.tail = None;
        }
        Ok((std::mem::take(lines).into(), has_more))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use futures::TryStreamExt;
    use muster_core::id::ServiceName;

    use super::*;

    #[tokio::test]
    async fn the_tail_and_a_position_count_only_the_lines_of_the_service() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ingress.log");
        std::fs::write(path.with_extension("log.1"), "web:http 1\nweb:http 2\n").unwrap();
        std::fs::write(&path, "web-2:http 3\nweb:admin 4\napi:http web:http\n").unwrap();
        let query = |tail, after| LogQuery {
            service: ServiceName::new("web").unwrap(),
            index: None,
            task: None,
            after,
            tail: Some(tail),
            since_ms: 0,
            follow: None,
            attempt: None,
        };
        let texts = |lines: &[LogLine]| lines.iter().map(|it| it.line.clone()).collect::<Vec<_>>();
        let last: Vec<LogLine> = read(path.clone(), query(2, BTreeMap::new())).try_collect().await.unwrap();
        assert_eq!(texts(&last), ["web:http 2", "web:admin 4"]);
        let after = BTreeMap::from([((0, last[0].task.clone()), last[0].end)]);
        let rest: Vec<LogLine> = read(path, query(0, after)).try_collect().await.unwrap();
        assert_eq!(texts(&rest), ["web:admin 4"]);
    }
}
