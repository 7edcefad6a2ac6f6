//! Major upgrades with `pg_upgrade` (P15). The data is copied or cloned into the directory of the new version, never linked, so
//! the old directory stays usable.

mod check;
mod convert;
mod directories;
mod pg_upgrade;
mod references;
mod rehearsal;
mod subscriptions;
mod trial;

use std::path::PathBuf;
use std::time::Duration;

use muster_core::promotion::upgrade::{UpgradeOrder, UpgradeReport, UpgradeResult, UpgradeTask};
use muster_core::promotion::{Activity, Data, Directive, Report};
use muster_core::spec::driver::postgres::PgBackRest;

use super::config::{self, Role};
use super::tools::ControlData;
use super::{Background, Layout, Postgres};
use crate::replica::backend::{Backend, Error, Progress};
use crate::replica::{data_dir, log_line, process};
use crate::task_clock::{self, Instant};

/// The time limit of `pgbackrest stanza-upgrade`.
const STANZA_TIME: Duration = Duration::from_secs(300);
/// The pause before a failed deletion of the old data is attempted again.
const DELETE_PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct State {
    /// The report for the latest order.
    report: Option<UpgradeReport>,
    /// The work in progress, which yields warnings. It is never cancelled, so that it removes its files and stops its servers.
    work: Option<Background<Vec<String>>>,
    /// Whether that work belongs to an earlier order.
    is_superseded: bool,
    /// When the latest work has failed.
    failed_at: Option<Instant>,
    stanza_upgrade: Option<Background<()>>,
}

/// The files of the installation that this instance does not run.
fn other_layout(own: &Layout, order: &UpgradeOrder) -> Layout {
    let data = PathBuf::from(&order.other.data);
    let state = data_dir::state_dir(&data);
    Layout {
        spec: order.other.applied_to(&own.spec),
        data,
        socket_dir: config::socket_dir(&state),
        state,
        ..own.clone()
    }
}

/// The next transaction ID, with its epoch, of a server that was shut down cleanly.
async fn next_transaction(layout: &Layout) -> Result<u64, Error> {
    const LABEL: &str = "Latest checkpoint's NextXID";
    let control = ControlData::read(layout).await?;
    if control.state() != "shut down" {
        return Err(Error::Failed(
            "PostgreSQL has not shut down cleanly; raise stop_timeout, and try again".to_owned(),
        ));
    }
    let number = |text: &str| text.parse::<u32>().ok().map(u64::from);
    let parts = control.text(LABEL).split_once(':').and_then(|(epoch, id)| number(epoch).zip(number(id)));
    parts
        .map(|(epoch, id)| (epoch << 32) | id)
        .ok_or_else(|| Error::Failed(format!("pg_controldata does not print {LABEL:?}")))
}

impl Postgres {
    /// See [`Backend::serve_upgrade`].
    pub(super) async fn continue_upgrade(
        &mut self,
        directive: &Directive,
        own: &Report,
    ) -> Option<UpgradeReport> {
        let order = directive.upgrade.as_deref()?;
        let layout = self.layout.clone();
        let other = other_layout(&self.layout, order);
        let known = self.upgrade.report.take().filter(|report| report.request == order.request);
        self.upgrade.is_superseded |= known.is_none() && self.upgrade.work.is_some();
        let mut report =
            known.unwrap_or(UpgradeReport { request: order.request, ..UpgradeReport::default() });

        // `--finish` cannot be requested again after the cause is corrected.
        let is_repeated = order.task == UpgradeTask::Delete
            && report.result == UpgradeResult::Failed
            && self.upgrade.failed_at.is_some_and(|at| task_clock::now() >= at + DELETE_PAUSE);
        let is_due = (report.result == UpgradeResult::Running || is_repeated) && self.upgrade.work.is_none();
        let is_replicated =
            own.data == Data::Present && matches!(own.activity, Activity::Primary | Activity::Streaming);

        let mut result = Background::take(&mut self.upgrade.work).await;
        if result.is_some() && self.upgrade.is_superseded {
            // That work was begun for an earlier request.
            self.upgrade.is_superseded = false;
            result = None;
        }

        match order.task {
            UpgradeTask::Check if is_due => {
                let check = check::run(layout, other, directive.clone(), self.role == Role::Primary);
                self.upgrade.work = Some(Background::spawn(check));
            }
            UpgradeTask::Discard if is_due => {
                let set = directive.set.clone();
                let discard = async move { directories::discard(&other, &set).await.map(|()| Vec::new()) };
                self.upgrade.work = Some(Background::spawn(discard));
            }
            UpgradeTask::Delete if is_due && is_replicated => {
                self.upgrade.failed_at = None;
                let set = order.other_set.clone();
                let settings = directive.settings.clone();
                let delete = async move {
                    references::check(&other.data, &layout, &settings, &layout.data)?;
                    directories::delete(&other, &set).await.map(|()| Vec::new())
                };
                self.upgrade.work = Some(Background::spawn(delete));
            }
            // It must precede the promotion: a restored set could otherwise elect the abandoned data.
            UpgradeTask::SetAside if is_due => {
                result = Some(directories::set_aside(&other, order).await.map(|()| Vec::new()))
            }
            UpgradeTask::Watch => {
                report.is_written = report.is_written || self.is_written(order.baseline).await;
                result = Some(directories::check_kept(&other, &order.other_set).map(|()| Vec::new()));
            }
            _ => {}
        }

        match result {
            Some(Ok(warnings)) => {
                report.result = UpgradeResult::Done;
                report.text = warnings.join("\n");
            }
            Some(Err(error)) => {
                // A host that has joined since the upgrade has no old data.
                if order.task != UpgradeTask::Watch && report.text != error.to_string() {
                    log_line(&error);
                }
                self.upgrade.failed_at = Some(task_clock::now());
                report.result = UpgradeResult::Failed;
                report.text = error.to_string();
            }
            None => {}
        }

        if matches!(order.task, UpgradeTask::Watch | UpgradeTask::SetAside)
            && own.activity == Activity::Primary
        {
            self.upgrade_stanza(directive.settings.copy.pgbackrest.as_ref());
        }
        Some(self.upgrade.report.insert(report).clone())
    }

    /// Whether a transaction with an ID has ended on the primary. Only [`UpgradeTask::Verify`] proves the opposite.
    async fn is_written(&mut self, baseline: u64) -> bool {
        const QUERY: &str = "SELECT pg_snapshot_xmax(pg_current_snapshot()) AS next";
        self.role == Role::Primary
            && self.running.is_ready
            && self.session.row(QUERY).await.is_ok_and(|row| row.number("next") > Some(baseline))
    }

    /// pgBackRest refuses the WAL of another system identifier until its stanza is upgraded. It is attempted once in a run; the
    /// failing archive is reported anyway.
    fn upgrade_stanza(&mut self, repository: Option<&PgBackRest>) {
        if self.upgrade.stanza_upgrade.is_some() {
            return;
        }
        let Some(PgBackRest { stanza, config }) = repository else { return };

        let mut command = process::command("pgbackrest");
        command.args(config.iter().map(|path| format!("--config={path}"))).arg(format!("--stanza={stanza}"));
        command.arg(format!("--pg1-path={}", self.layout.data.display()));
        command.args(["--no-online", "--log-level-console=off", "--log-level-stderr=warn", "stanza-upgrade"]);
        self.upgrade.stanza_upgrade = Some(Background::spawn(async move {
            match process::run(&mut command, STANZA_TIME)
                .await
                .and_then(|output| output.success("pgbackrest stanza-upgrade"))
            {
                Ok(_) => log_line("the pgBackRest stanza is up to date"),
                Err(error) => log_line(error),
            }
            Ok(())
        }));
    }

    /// See [`Backend::stop_for_upgrade`].
    pub(super) async fn stop_and_upgrade(
        &mut self,
        directive: &Directive,
        progress: &Progress,
    ) -> Result<UpgradeReport, Error> {
        let order =
            directive.upgrade.as_deref().ok_or_else(|| Error::Failed("no upgrade was ordered".to_owned()))?;
        progress.send_replace(Some("stopping the server".to_owned()));
        if order.task == UpgradeTask::Verify {
            self.stop().await;
            let is_written = next_transaction(&self.layout).await? > order.baseline;
            return Ok(UpgradeReport { result: UpgradeResult::Done, is_written, ..UpgradeReport::default() });
        }
        let source = check::Source::read(&self.layout).await?;
        self.stop().await;
        next_transaction(&self.layout).await?;
        let target = other_layout(&self.layout, order);
        convert::run((&self.layout, &source), &target, (directive, order), progress).await
    }
}
