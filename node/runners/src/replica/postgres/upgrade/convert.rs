//! Converts the data of a stopped primary into the first copy of the new version.

use std::fs;
use std::time::Duration;

use muster_core::promotion::Directive;
use muster_core::promotion::upgrade::{UpgradeOrder, UpgradeReport, UpgradeResult};
use tokio::sync::watch;

use super::check::{self, Source};
use super::pg_upgrade::{self, UPGRADE_TIME};
use super::trial::Trial;
use super::{directories, next_transaction};
use crate::replica::backend::{Backend, Error, Progress};
use crate::replica::data_dir::{DataDir, remove};
use crate::replica::postgres::{Layout, Postgres, remove_file, tools, unlogged};
use crate::replica::{external, log_line, process};
use crate::task_clock::sleep;

/// The pause between two measurements of the new directory.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The most parallel jobs. Each needs a connection.
const MAX_JOBS: usize = 8;

pub(super) async fn run(
    (old, source): (&Layout, &Source),
    target: &Layout,
    (directive, order): (&Directive, &UpgradeOrder),
    progress: &Progress,
) -> Result<UpgradeReport, Error> {
    let report = |text: &str| drop(progress.send_replace(Some(text.to_owned())));
    report("creating the new data directory");
    let version = check::new_version(old, target).await?;
    log_line(format_args!("converting the data for PostgreSQL {version}, into {}", target.data.display()));
    directories::reserve(target, &directive.set, version)?;
    let work = target.state.join("upgrade");
    external::create(&work)?;
    let mut trial = Trial::new(old, target, target.data.clone(), work.clone(), version);
    trial.release_socket().await;
    trial.create(old, source, directive).await?;
    let jobs =
        format!("--jobs={}", std::thread::available_parallelism().map_or(1, usize::from).min(MAX_JOBS));
    let mut options = vec![jobs.clone()];
    options.extend(can_clone(old, &trial).await.then(|| "--clone".to_owned()));
    let (step, steps) = watch::channel(String::new());
    tokio::select! {
        result = pg_upgrade::run(old, &trial, &options, |name| drop(step.send_replace(name.to_owned()))) => result?,
        () = show_progress(old, target, steps, report) => {}
    }
    report("collecting statistics for the planner");
    trial.start().await?;
    source.subscriptions.restore(&trial.layout).await?;
    let warning = analyze(&trial, &jobs).await;
    trial.stop().await?;
    report("writing the data to disk");
    // Autovacuum would analyze the restored catalogs, which would count as the first write.
    let counters = target.data.join("pg_stat");
    fs::read_dir(&counters)
        .map_err(Error::io("read", &counters))?
        .flatten()
        .try_for_each(|file| remove_file(&file.path()))?;
    remove(&target.data.join("pg_upgrade_output.d")).await?;
    remove(&work).await?;
    unlogged::hide(target)?;
    let baseline = next_transaction(target).await?;
    process::run(process::command("sync").arg("--file-system").arg(&target.data), UPGRADE_TIME)
        .await?
        .success("sync")?;
    let identity = Postgres::with_layout(target.clone(), Duration::ZERO).identity().await;
    let mut dir = DataDir::open(&target.data, Postgres::ANCHOR, &order.other_set, identity.as_deref(), None)?;
    dir.claim(identity, false)?;
    log_line("the data is converted");
    let text = warning.unwrap_or_default();
    Ok(UpgradeReport {
        result: UpgradeResult::Done,
        text,
        copy: dir.state().0,
        baseline,
        ..UpgradeReport::default()
    })
}

/// Whether the file system can share the blocks of both directories. Tablespaces may be on other file systems.
async fn can_clone(old: &Layout, trial: &Trial) -> bool {
    let mut command = process::command("cp");
    command.arg("--reflink=always").arg(old.data.join("PG_VERSION")).arg(&trial.layout.state);
    old.external.tablespaces.is_empty()
        && process::run(&mut command, UPGRADE_TIME).await.is_ok_and(|output| output.status.success())
}

/// Reports the step of `pg_upgrade` and the size of its result. It never returns.
async fn show_progress(
    old: &Layout,
    target: &Layout,
    mut steps: watch::Receiver<String>,
    report: impl Fn(&str),
) {
    let total = check::size_of(&old.data).await.unwrap_or_default() >> 20;
    let mut done = 0;
    loop {
        tokio::select! {
            Ok(()) = steps.changed() => {}
            () = sleep(PROGRESS_INTERVAL) => done = check::size_of(&target.data).await.unwrap_or_default() >> 20,
        }
        report(&format!("{} ({} of {total} MiB)", steps.borrow().to_lowercase(), done.min(total)));
    }
}

/// Collects the statistics that `pg_upgrade` has not carried over. A failure is returned as a warning.
async fn analyze(trial: &Trial, jobs: &str) -> Option<String> {
    let layout = &trial.layout;
    let mut command = tools::tool(layout, "vacuumdb");
    command.args(["--all", "--analyze-only", "--no-password", jobs, "--username", &layout.user]);
    command.args((trial.version >= 18).then_some("--missing-stats-only"));
    command.arg(format!("--port={}", layout.spec.port)).arg("--host").arg(&layout.socket_dir);
    command.env(
        "PGOPTIONS",
        "-c statement_timeout=0 -c default_transaction_read_only=off -c vacuum_cost_delay=0",
    );
    let result = process::run(&mut command, UPGRADE_TIME).await.and_then(|output| output.success("vacuumdb"));
    result.err().map(|error| format!("some tables have no statistics, so run ANALYZE: {error}"))
}
