//! Jobs and their history as text.

use muster_view::job::{JobHistory, JobList, JobRun, JobStatus, RequestedRun};
use muster_view::state::RunState;

use crate::output::plain::one_line;
use crate::output::table::Cell;
use crate::output::{Paint, Painted, Screen, Table, View};
use crate::time_format;

/// The schedule of a batch job.
const ON_REQUEST: &str = "on request";

/// An ISO 8601 time without its fraction.
fn seconds(iso: &str) -> String {
    iso.split_once('.').map_or_else(|| iso.to_owned(), |(whole, _)| format!("{whole}Z"))
}

fn next_tick(job: &JobStatus, screen: &Screen) -> Cell {
    match (&job.schedule_error, job.next_tick_ms) {
        (Some(_), _) => Cell::painted("unknown", Paint::Bad),
        (None, next) => next.map(|at| due(at, screen)).unwrap_or_default().into(),
    }
}

/// The time of the next run, as `in 5 min` or `overdue by 17 s`.
fn due(at_ms: u64, screen: &Screen) -> String {
    let late_ms = screen.now_ms.saturating_sub(at_ms);
    if late_ms >= 1000 {
        format!("overdue by {}", time_format::span(late_ms))
    } else {
        time_format::relative(at_ms, screen.now_ms)
    }
}

fn last_result(run: &JobRun, screen: &Screen) -> Cell {
    let text = format!("{} {}", run.state, time_format::relative(run.since_ms, screen.now_ms));
    Cell::painted(text, run.state.paint())
}

fn duration(ms: Option<u64>) -> Cell {
    ms.map(time_format::limit).unwrap_or_default().into()
}

/// The next tick of a job, for a list of services.
pub(super) fn outlook(job: &JobStatus, screen: &Screen) -> String {
    job.next_tick_ms.map(|at| format!("next run {}", due(at, screen))).unwrap_or_default()
}

/// Adds the rows of a job to the properties of a service.
pub(super) fn add_summary(head: &mut Table, job: &JobStatus, screen: &Screen) {
    head.row(["schedule".into(), job.schedule_text().unwrap_or_else(|| ON_REQUEST.to_owned()).into()]);
    if let Some(error) = &job.schedule_error {
        head.row(["next tick".into(), Cell::painted(format!("unknown: {error}"), Paint::Bad)]);
    }
    if let Some((time, at)) = job.next_tick.as_ref().zip(job.next_tick_ms) {
        let text = format!("{} ({})", seconds(time), due(at, screen));
        head.row(["next tick".into(), text.into()]);
    }

    for (label, run) in [("current run", &job.current), ("last run", &job.last)] {
        let Some(run) = run else { continue };
        let on = match run.node() {
            Some(node) if run.state != RunState::Queued => format!(" on {node}"),
            _ => String::new(),
        };
        let when = time_format::relative(run.since_ms, screen.now_ms);
        let cause = run.message.as_ref().map(|message| format!(": {message}")).unwrap_or_default();
        let text = format!("{}, {}{on} ({when}){cause}", run.id, run.state);
        head.row([label.into(), Cell::painted(text, run.state.paint())]);
    }

    if job.queued > 0 {
        head.row(["queued runs".into(), job.queued.to_string().into()]);
    }
}

impl View for JobList {
    fn table(&self, screen: &Screen) -> String {
        if self.jobs.is_empty() {
            return "no jobs yet; try: musterctl service init job backup > backup.toml\n".to_owned();
        }
        let mut table = Table::new()
            .shrinks("JOB")
            .fixed("STATE")
            .shrinks("SCHEDULE")
            .fixed("NEXT")
            .fixed("LAST RUN")
            .wide("DURATION")
            .wide("QUEUED")
            .wide("LAST SUCCESS")
            .wide("REASON");
        for job in &self.jobs {
            let status = &job.status;
            let last = job.status.last.as_ref();
            table.row([
                job.name.as_str().into(),
                Cell::state(&job.state),
                status.schedule_text().unwrap_or_else(|| ON_REQUEST.to_owned()).into(),
                next_tick(status, screen),
                last.map(|run| last_result(run, screen)).unwrap_or_default(),
                duration(last.and_then(|run| run.duration_ms)),
                status.queued.to_string().into(),
                status.last_success.as_deref().map(seconds).unwrap_or_default().into(),
                job.reason.clone().or_else(|| status.schedule_error.clone()).unwrap_or_default().into(),
            ]);
        }
        table.draw(screen)
    }

    fn names(&self) -> Vec<String> {
        self.jobs.iter().map(|job| job.name.clone()).collect()
    }
}

impl View for RequestedRun {
    fn table(&self, _screen: &Screen) -> String {
        format!("{}\n", one_line(&self.message))
    }

    fn names(&self) -> Vec<String> {
        vec![self.id.to_string()]
    }
}

impl View for JobHistory {
    fn table(&self, screen: &Screen) -> String {
        let mut head = Table::new().fixed("").wraps("");
        head.row(["job".into(), Cell::painted(self.job.name.as_str(), Paint::Bold)]);
        head.row(["state".into(), Cell::state(&self.job.state)]);
        add_summary(&mut head, &JobStatus { current: None, last: None, ..self.job.status.clone() }, screen);
        if self.history.is_empty() {
            return format!("{}\nno runs yet\n", head.draw(screen));
        }
        let mut table = Table::new()
            .fixed("RUN")
            .fixed("TIME")
            .fixed("STATE")
            .shrinks("NODE")
            .right("TOOK")
            .wraps("DETAILS");
        for entry in self.by_time() {
            let mut gap = |time: &str, state: &str, details: String| {
                let [run, node, took] = ["-", "", ""].map(Cell::from);
                table.row([
                    run,
                    seconds(time).into(),
                    Cell::painted(state, Paint::Warn),
                    node,
                    took,
                    details.into(),
                ]);
            };
            if let Some(ticks) = &entry.skipped {
                let until = format!("{} ticks until {}: ", ticks.count, seconds(&ticks.last));
                let until = if ticks.count > 1 { until.as_str() } else { "" };
                gap(&ticks.first, "skipped", format!("{until}{}", ticks.message));
            }
            if let Some(period) = &entry.unknown {
                let details =
                    format!("until {}: lost in a disaster recovery; ticks may have run", seconds(&period.to));
                gap(&period.from, "unknown", details);
            }
            if let Some(run) = &entry.run {
                add_run(&mut table, run);
            }
        }
        format!("{}\n{}", head.draw(screen), table.draw(screen))
    }

    fn names(&self) -> Vec<String> {
        self.runs().map(|run| run.id.to_string()).collect()
    }
}

/// Adds a run, and below it its attempts unless they add no information.
fn add_run(table: &mut Table, run: &JobRun) {
    let is_single =
        matches!(run.attempts.as_slice(), [only] if only.state == run.state || only.ended.is_none());
    let origin = run.tick.is_none().then_some(ON_REQUEST);
    let details: Vec<&str> = origin.into_iter().chain(run.message.as_deref()).collect();
    let node = if is_single { run.node() } else { None };
    table.row([
        run.id.to_string().into(),
        seconds(run.tick.as_ref().unwrap_or(&run.queued)).into(),
        Cell::state(&run.state),
        node.unwrap_or_default().into(),
        duration(run.duration_ms),
        details.join("; ").into(),
    ]);
    if is_single {
        return;
    }

    for attempt in &run.attempts {
        table.row([
            Cell::painted(format!(" #{}", attempt.number), Paint::Dim),
            Cell::painted(seconds(&attempt.started), Paint::Dim),
            Cell::state(&attempt.state),
            attempt.node.as_str().into(),
            duration(attempt.duration_ms),
            attempt.message.clone().unwrap_or_default().into(),
        ]);
    }
}
