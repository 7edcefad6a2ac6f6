//! Tests of reading task logs.

use std::fs;
use std::io::Write;

use futures::StreamExt;
use muster_core::id::ServiceName;

use super::*;

struct Logs {
    dir: tempfile::TempDir,
    path: PathBuf,
}

impl Logs {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let instance = dir.path().join("logs/web/0");
        fs::create_dir_all(&instance).unwrap();
        Self { path: instance.join("server.log"), dir }
    }

    fn write(&self, text: &str) {
        let mut file = fs::OpenOptions::new().create(true).append(true).open(&self.path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    fn rotate(&self) {
        for index in (0..task_log::oldest(&self.path) + 1).rev() {
            fs::rename(task_log::rotated(&self.path, index), task_log::rotated(&self.path, index + 1))
                .unwrap();
        }
    }

    fn query(
        &self,
        tail: Option<usize>,
        follow: Option<CancellationToken>,
    ) -> impl Stream<Item = String> + use<> {
        let service = ServiceName::new("web").unwrap();
        let query = LogQuery {
            service,
            index: None,
            task: None,
            after: BTreeMap::new(),
            tail,
            since_ms: 0,
            follow,
            attempt: None,
        };
        read_logs(self.dir.path(), query, || Past::Of([0].into())).map(|line| line.unwrap().line)
    }

    async fn all(&self, tail: Option<usize>) -> Vec<String> {
        self.query(tail, None).collect().await
    }
}

#[tokio::test]
async fn all_lines_are_read_oldest_first_across_rotations() {
    let logs = Logs::new();
    assert_eq!(logs.all(None).await, Vec::<String>::new());
    logs.write("a\nb\n");
    logs.rotate();
    logs.write("c\n");
    logs.rotate();
    logs.write("d\r\nunfinished");
    assert_eq!(logs.all(None).await, ["a", "b", "c", "d", "unfinished"]);
}

#[tokio::test]
async fn the_tail_reaches_into_rotated_files() {
    let logs = Logs::new();
    logs.write("a\nb\nc\n");
    logs.rotate();
    logs.write("d\ne\n");
    let all = ["a", "b", "c", "d", "e"];
    for lines in 0..all.len() {
        assert_eq!(logs.all(Some(lines)).await, all[all.len() - lines..]);
    }
    assert_eq!(logs.all(Some(5)).await, all);
    assert_eq!(logs.all(Some(100)).await, all);
    logs.rotate();
    logs.write("");
    assert_eq!(logs.all(Some(1)).await, ["e"], "the newest file is empty");
}

#[tokio::test]
async fn the_tail_of_a_large_log_is_found_from_its_end() {
    let logs = Logs::new();
    let all: Vec<String> = (0..40_000).map(|number| number.to_string()).collect();
    logs.write(&(all.join("\n") + "\n"));
    for lines in [1, 20_000, 39_999] {
        assert_eq!(logs.all(Some(lines)).await, all[all.len() - lines..]);
    }
}

#[tokio::test]
async fn logs_are_filtered_by_task_and_empty_for_unknown_services() {
    let logs = Logs::new();
    logs.write("a\n");
    fs::write(logs.path.with_file_name("proxy.log"), "b\n").unwrap();
    let read = |service: &str, task: &str| {
        let (service, task) = (ServiceName::new(service).unwrap(), TaskName::new(task).ok());
        let (index, after, tail) = (None, BTreeMap::new(), None);
        let query = LogQuery { service, index, task, after, tail, since_ms: 0, follow: None, attempt: None };
        read_logs(logs.dir.path(), query, || Past::All).map(|line| line.unwrap().line).collect::<Vec<_>>()
    };
    assert_eq!(
        (read("web", "server").await, read("web", "proxy").await),
        (vec!["a".into()], vec!["b".into()])
    );
    assert_eq!(read("db", "server").await, Vec::<String>::new());
}

/// The guard may rotate in the middle of an unfinished line.
#[tokio::test]
async fn line_split_by_rotation_has_its_position_in_the_second_file() {
    let logs = Logs::new();
    logs.write("a\npar");
    logs.rotate();
    logs.write("tial\nb\n");
    let read = |after: Option<Position>| {
        let after = after.map(|end| ((0, TaskName::new("server").unwrap()), end)).into_iter().collect();
        let (service, index, task) = (ServiceName::new("web").unwrap(), None, None);
        let query =
            LogQuery { service, index, task, after, tail: None, since_ms: 0, follow: None, attempt: None };
        read_logs(logs.dir.path(), query, || Past::All).map(|line| line.unwrap()).collect::<Vec<_>>()
    };
    let lines = read(None).await;
    assert_eq!(lines.iter().map(|line| line.line.as_str()).collect::<Vec<_>>(), ["a", "partial", "b"]);
    let behind = read(Some(lines[1].end)).await;
    assert_eq!(behind.iter().map(|line| line.line.as_str()).collect::<Vec<_>>(), ["b"]);
}

#[tokio::test]
async fn a_follower_sees_each_line_once_across_rotations() {
    let logs = Logs::new();
    logs.write("old\nlast\n");
    let mut lines = Box::pin(logs.query(Some(1), Some(CancellationToken::new())));
    assert_eq!(lines.next().await.unwrap(), "last");
    logs.write("par");
    logs.write("tial\n");
    assert_eq!(lines.next().await.unwrap(), "partial");
    logs.write("before\n");
    logs.rotate();
    logs.write("between\n");
    logs.rotate();
    logs.write("after\n");
    assert_eq!(lines.next().await.unwrap(), "before");
    assert_eq!(lines.next().await.unwrap(), "between");
    assert_eq!(lines.next().await.unwrap(), "after");
}

#[tokio::test]
async fn follower_receives_all_output_before_the_stream_ends() {
    let logs = Logs::new();
    logs.write("first\n");
    let end = CancellationToken::new();
    let mut lines = Box::pin(logs.query(Some(1), Some(end.clone())));
    assert_eq!(lines.next().await.unwrap(), "first");
    let last = "x".repeat(300 * 1024);
    logs.write(&format!("{last}\nunfinished"));
    end.cancel();
    let rest: Vec<String> = lines.collect().await;
    assert_eq!((rest.concat().len(), rest.last().unwrap().as_str()), (last.len() + 10, "unfinished"));
}

#[tokio::test]
async fn follower_continues_after_the_file_is_deleted() {
    let logs = Logs::new();
    logs.write("old\n");
    logs.rotate();
    logs.write("last\n");
    let mut lines = Box::pin(logs.query(Some(1), Some(CancellationToken::new())));
    assert_eq!(lines.next().await.unwrap(), "last");
    fs::remove_file(&logs.path).unwrap();
    logs.write("new\n");
    assert_eq!(lines.next().await.unwrap(), "new", "and not the old ones again");
}

#[tokio::test]
async fn lines_have_timestamps_and_can_be_filtered_by_time() {
    let logs = Logs::new();
    logs.write("2025-12-31T23:59:59.999Z a\nof an older guard\n2026-01-01T00:00:00.000Z b\n");
    let service = ServiceName::new("web").unwrap();
    let read = |since_ms| {
        let (service, after) = (service.clone(), BTreeMap::new());
        let query = LogQuery {
            service,
            index: None,
            task: None,
            after,
            tail: None,
            since_ms,
            follow: None,
            attempt: None,
        };
        let lines = read_logs(logs.dir.path(), query, || Past::All).map(|line| line.unwrap());
        lines.map(|line| (line.time_ms, line.line)).collect::<Vec<_>>()
    };
    let year_ms = 1_767_225_600_000;
    let [a, older, b] = [(Some(year_ms - 1), "a"), (None, "of an older guard"), (Some(year_ms), "b")]
        .map(|(t, l)| (t, l.to_owned()));
    assert_eq!(read(0).await, [a, older.clone(), b.clone()]);
    assert_eq!(read(year_ms).await, [older, b]);
}

#[tokio::test]
async fn overlong_line_is_split() {
    let logs = Logs::new();
    logs.write(&"x".repeat(200 * 1024));
    let lines = logs.all(None).await;
    assert_eq!(lines.len(), 4);
    assert_eq!(lines.iter().map(String::len).sum::<usize>(), 200 * 1024);
}

/// A query that follows a service, starting from its last ten lines.
fn following() -> LogQuery {
    LogQuery {
        attempt: None,
        service: ServiceName::new("web").unwrap(),
        index: None,
        task: None,
        after: BTreeMap::new(),
        tail: Some(10),
        since_ms: 0,
        follow: Some(CancellationToken::new()),
    }
}

#[tokio::test]
async fn follower_sees_output_of_instances_placed_later() {
    let logs = Logs::new();
    logs.write("of a former run\n");
    let query = following();
    let lines = read_logs(logs.dir.path(), query, || Past::Of(BTreeSet::new()));
    let mut lines = Box::pin(lines.map(|line| line.unwrap()));
    let early = tokio::time::timeout(3 * FOLLOW_PACE, lines.next()).await;
    assert!(early.is_err(), "nothing of the past is told");
    logs.write("of this run\n");
    assert_eq!(lines.next().await.unwrap().line, "of this run");
    let second = logs.dir.path().join("logs/web/1");
    fs::create_dir_all(&second).unwrap();
    fs::write(second.join("server.log"), "first line\n").unwrap();
    let line = lines.next().await.unwrap();
    assert_eq!((line.slot.index, line.line.as_str()), (1, "first line"));
}

#[tokio::test]
async fn retained_logs_are_readable_without_a_placement() {
    let logs = Logs::new();
    logs.write("a\n");
    let service = ServiceName::new("web").unwrap();
    let query = |past: Past, index| {
        let (service, after) = (service.clone(), BTreeMap::new());
        let query = LogQuery {
            service,
            index,
            task: None,
            after,
            tail: None,
            since_ms: 0,
            follow: None,
            attempt: None,
        };
        read_logs(logs.dir.path(), query, move || past).map(|line| line.unwrap().line).collect::<Vec<_>>()
    };
    assert_eq!(query(Past::Of(BTreeSet::new()), None).await, Vec::<String>::new());
    assert_eq!(query(Past::All, None).await, ["a"]);
    assert_eq!(query(Past::All, Some(1)).await, Vec::<String>::new());
}

#[tokio::test]
async fn stream_resumes_from_the_position_of_an_interrupted_one() {
    let logs = Logs::new();
    logs.write("a\nb\nc\nunfin");
    let service = ServiceName::new("web").unwrap();
    let key = (0, TaskName::new("server").unwrap());
    let read = |after: Option<Position>| {
        let after = after.into_iter().map(|position| (key.clone(), position)).collect();
        let service = service.clone();
        let query = LogQuery {
            service,
            index: None,
            task: None,
            after,
            tail: Some(2),
            since_ms: 0,
            follow: None,
            attempt: None,
        };
        let lines = read_logs(logs.dir.path(), query, || Past::Of([0].into()));
        lines.map(|line| line.unwrap()).collect::<Vec<_>>()
    };
    let text = |lines: &[LogLine]| lines.iter().map(|line| line.line.clone()).collect::<Vec<_>>();
    let first = read(None).await;
    assert_eq!(text(&first), ["c", "unfin"]);
    let behind_c = Some(first[0].end);
    assert_eq!(text(&read(behind_c).await), ["unfin"]);
    logs.write("ished\n");
    logs.rotate();
    logs.write("longer than all before\n");
    assert_eq!(text(&read(behind_c).await), ["unfinished", "longer than all before"], "across a rotation");
    logs.rotate();
    logs.write("e\n");
    fs::remove_file(task_log::rotated(&logs.path, 2)).unwrap();
    assert_eq!(text(&read(behind_c).await), ["longer than all before", "e"], "it goes on with what is kept");
}

#[tokio::test]
async fn instance_placed_during_the_query_is_followed_from_its_first_line() {
    let logs = Logs::new();
    logs.write("of a former run\n");
    let path = logs.path.clone();
    let query = following();
    // The queried state does not have the placement yet, but its task is already writing.
    let lines = read_logs(logs.dir.path(), query, move || {
        let mut file = fs::OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"first\n").unwrap();
        Past::Of(BTreeSet::new())
    });
    let mut lines = Box::pin(lines.map(|line| line.unwrap()));
    assert_eq!(lines.next().await.unwrap().line, "first");
}

#[test]
fn unreadable_log_is_an_error_and_not_absent() {
    let logs = Logs::new();
    assert!(
        task_log::open_if_there(&logs.path).unwrap().is_none() && names_in(&logs.path).unwrap().is_empty()
    );
    std::os::unix::fs::symlink(&logs.path, &logs.path).unwrap();
    assert!(task_log::open_if_there(&logs.path).is_err() && names_in(&logs.path).is_err());
}

/// Three attempts of a job. The first has a rotated file, and ends within a line.
fn attempts_of_a_job() -> Logs {
    let logs = Logs::new();
    for (name, text) in [("@9.log.1", "a\n"), ("@9.log", "b"), ("@10.log", "c\nd\n"), ("@11.log", "e\n")] {
        fs::write(logs.path.with_file_name(format!("server{name}")), text).unwrap();
    }
    logs
}

async fn read_attempt(logs: &Logs, generation: Option<u64>, after: Option<&LogLine>) -> Vec<LogLine> {
    let after = after.map(|line| ((0, line.task.clone()), line.end)).into_iter().collect();
    let query =
        LogQuery { attempt: generation.map(Generation), after, tail: None, follow: None, ..following() };
    read_logs(logs.dir.path(), query, || Past::All).map(Result::unwrap).collect().await
}

#[tokio::test]
async fn the_output_of_a_job_is_that_of_its_attempts_in_order() {
    let logs = attempts_of_a_job();
    assert_eq!(logs.all(None).await, ["a", "b", "c", "d", "e"]);
    assert_eq!(logs.all(Some(2)).await, ["d", "e"]);
    let mut followed = std::pin::pin!(logs.query(Some(1), Some(CancellationToken::new())));
    assert_eq!(followed.next().await.unwrap(), "e");
    fs::write(logs.path.with_file_name("server@12.log"), "f\n").unwrap();
    assert_eq!(followed.next().await.unwrap(), "f");
}

#[tokio::test]
async fn a_position_in_one_attempt_skips_the_earlier_ones_and_not_the_later_ones() {
    let logs = attempts_of_a_job();
    let all = read_attempt(&logs, None, None).await;
    for (generation, after, expected) in
        [(9, None, "ab"), (9, Some(2), ""), (10, Some(2), "d"), (11, Some(2), "e")]
    {
        let lines = read_attempt(&logs, Some(generation), after.map(|index: usize| &all[index])).await;
        assert_eq!(lines.into_iter().map(|line| line.line).collect::<String>(), expected, "{generation}");
    }
}

#[test]
fn deleted_and_rotated_output_of_an_attempt_is_described() {
    let logs = attempts_of_a_job();
    fs::write(logs.path.with_file_name(format!("server@11.log.{LOG_FILES_KEPT}")), "").unwrap();
    fs::write(logs.path.with_file_name("deleted"), "8").unwrap();
    let of = |generation| {
        let query = LogQuery { attempt: Some(Generation(generation)), tail: None, ..following() };
        missing(logs.dir.path(), &query).concat()
    };
    assert!(of(8).contains("has been deleted") && of(9).is_empty() && of(11).contains("rotated away"));
}
