//! `service logs`: shows the output of a service's tasks.

use std::collections::HashMap;

use futures::future::try_join_all;
use muster_proto::v1 as pb;
use muster_view::event::LogLine;

use super::service::specs;
use super::{Run, each_once};
use crate::client::{Client, LogStream};
use crate::context::nearest_name;
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::output::Printer;
use crate::wait::service::Instance;
use crate::{clock, time_format};

/// Lines are sorted by time in batches of this size, which bounds the memory of a request for all logs.
const MAX_SORTED_BYTES: usize = 64 << 20;

/// The selection of tasks and log lines.
pub struct Wanted {
    /// Each is SERVICE or SERVICE/INSTANCE.
    pub instances: Vec<String>,
    /// Only this task.
    pub task: Option<String>,
    /// Whether to read the requests of routes instead of the output of tasks.
    pub access: bool,
    /// Whether to follow new lines.
    pub follow: bool,
    /// Whether to also query hosts on which the instance ran before.
    pub all_hosts: bool,
    /// The number of last lines. The default is the agents' own, or all lines with `since`.
    pub tail: Option<u32>,
    /// The start time.
    pub since: Option<String>,
}

impl Wanted {
    /// Returns one request for each service or instance.
    ///
    /// # Errors
    /// [`Failure::Usage`] if an instance or the start point is malformed.
    pub fn requests(&self) -> Result<Vec<pb::LogsRequest>, Failure> {
        let since_ms = self.since.as_deref().map(|text| since(text, clock::wall_ms())).transpose()?;
        let request = |text: &String| {
            let Instance { service, index } = Instance::parse(text)?;
            Ok(pb::LogsRequest {
                service,
                index,
                task: self.task.clone().unwrap_or_default(),
                access: self.access,
                follow: self.follow,
                tail: self.tail.unwrap_or_default(),
                since_ms: since_ms.unwrap_or_default(),
                all_hosts: self.all_hosts,
                ..Default::default()
            })
        };
        each_once(&self.instances).iter().map(request).collect()
    }
}

/// Prints the logs of tasks.
///
/// # Errors
/// As for any call.
pub async fn logs(run: &mut Run, wanted: Wanted) -> Result<Exit, Failure> {
    let requests = wanted.requests()?;
    let printed = match requests.as_slice() {
        all if wanted.follow => follow_all(run, all).await?,
        all => {
            let mut merged = Merged::default();
            let read = read(run, all, &mut merged).await;
            merged.print(run.out)?;
            read?
        }
    };
    if printed == 0 {
        if let Some(task) = &wanted.task {
            check_task(run, &wanted.instances, task).await?;
        }
        run.out.note(if wanted.access {
            "no requests are logged yet; successful ones need access_log = true"
        } else {
            "no log output yet"
        });
    }
    Ok(Exit::Done)
}

/// Follows all streams concurrently. Each fails over to another agent independently when its connection is lost.
async fn follow_all(run: &mut Run, requests: &[pb::LogsRequest]) -> Result<usize, Failure> {
    let mut followed = Vec::new();
    for request in requests {
        let mut client = run.client.another();
        followed.push(follow(client.logs(request.clone()).await?, client, run.out));
    }
    Ok(try_join_all(followed).await?.into_iter().sum())
}

async fn follow(mut stream: LogStream, mut client: Client, out: Printer) -> Result<usize, Failure> {
    let mut printed = 0;
    while let Some(line) = stream.next(&mut client).await? {
        out.show_item(&LogLine::from(&line))?;
        printed += 1;
    }
    Ok(printed)
}

/// Reads past lines one stream at a time, because an unread stream blocks others on its connections.
async fn read(run: &mut Run, requests: &[pb::LogsRequest], merged: &mut Merged) -> Result<usize, Failure> {
    let mut count = 0;
    for request in requests {
        let mut stream = run.client.logs(request.clone()).await?;
        while let Some(line) = next(&mut stream, &mut run.client).await? {
            merged.add(line);
            count += 1;
            if merged.bytes > MAX_SORTED_BYTES {
                merged.print(run.out)?;
            }
        }
    }
    Ok(count)
}

/// Lines of several tasks, which arrive task by task or interleaved. They can be sorted only once all have arrived.
#[derive(Default)]
struct Merged {
    lines: Vec<(u64, pb::LogLine)>,
    /// The approximate memory that `lines` takes.
    bytes: usize,
    /// The latest time of each node's, instance's and task's lines so far.
    latest: HashMap<(String, String, String), u64>,
}

impl Merged {
    /// A line without a timestamp, or from a clock that was set back, stays after the preceding lines.
    fn add(&mut self, line: pb::LogLine) {
        let task = (line.node.clone(), line.instance.clone(), line.task.clone());
        let latest = self.latest.entry(task).or_default();
        *latest = line.time_ms.max(*latest);
        self.bytes += size_of::<pb::LogLine>() + line.line.len();
        self.lines.push((*latest, line));
    }

    /// Prints and discards the lines.
    fn print(&mut self, out: Printer) -> Result<(), Failure> {
        std::mem::take(self).in_order().iter().try_for_each(|line| out.show_item(&LogLine::from(line)))
    }

    fn in_order(mut self) -> Vec<pb::LogLine> {
        self.lines.sort_by_key(|(time_ms, _)| *time_ms);
        self.lines.into_iter().map(|(_, line)| line).collect()
    }
}

/// Checks that one of the services has this task. The logs of a task that is no longer in the spec are still shown.
pub(super) async fn check_task(run: &mut Run, instances: &[String], task: &str) -> Result<(), Failure> {
    let names = instances.iter().map(|text| Instance::parse(text).map(|instance| instance.service));
    let names = each_once(&names.collect::<Result<Vec<_>, _>>()?);
    let (views, _) = specs::fetch_all(run, &names).await?;
    let specs = views.iter().filter_map(|view| view.spec.as_ref());
    let tasks: Vec<&str> = specs.flat_map(|spec| &spec.tasks).map(|task| task.name.as_str()).collect();
    if tasks.is_empty() || tasks.contains(&task) {
        return Ok(());
    }
    let nearest = nearest_name(task, tasks.into_iter());
    Err(Failure::NoSuch { kind: ObjectKind::Task, name: task.to_owned(), nearest })
}

/// Returns the next past line, with a timeout.
pub(super) async fn next(
    stream: &mut LogStream,
    client: &mut Client,
) -> Result<Option<pb::LogLine>, Failure> {
    let limit = client.limit();
    let deadline = client.deadline();
    let late = |_| Failure::TimedOut { limit, waiting_for: vec!["the output".to_owned()], goes_on: false };
    tokio::time::timeout_at(deadline, stream.next(client)).await.map_err(late)?
}

/// Parses a timestamp, or a duration before now.
fn since(text: &str, now_ms: u64) -> Result<u64, Failure> {
    let ago =
        || time_format::parse_duration(text).ok().map(|ago| now_ms.saturating_sub(time_format::as_ms(ago)));
    time_format::parse_iso(text).or_else(ago).ok_or_else(|| {
        Failure::Usage(format!(
            "--since: '{text}' is neither a duration (1h) nor a time (2026-01-01T12:00:00Z)"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_sorts_by_time_and_keeps_the_order_within_each_task() {
        let mut merged = Merged::default();
        for (task, time_ms, text) in [
            ("a", 3000, "a1"),
            ("b", 1000, "b1"),
            ("a", 0, "a2"),
            ("b", 0, "b2"),
            ("a", 2000, "a3 after the clock was set back"),
            ("b", 4000, "b3"),
            ("a", 3500, "a4"),
        ] {
            let (task, line) = (task.to_owned(), text.as_bytes().to_vec().into());
            merged.add(pb::LogLine { task, time_ms, line, ..Default::default() });
        }
        let lines = merged.in_order();
        let texts: Vec<&str> = lines.iter().map(|line| std::str::from_utf8(&line.line).unwrap()).collect();
        assert_eq!(texts, ["b1", "b2", "a1", "a2", "a3 after the clock was set back", "a4", "b3"]);
    }
}
