//! Backups through the role commands `dump` and `load` (B7). A dump waits in a file for its upload.

use std::io::ErrorKind;
use std::path::Path;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use muster_base::clock;
use muster_base::subprocess::{Keep, Leftovers, Process};
use muster_core::repository::{DataSource, JobOrder, JobOutcome, TakenBackup, Work};
use muster_core::spec::RoleSpec;
use muster_core::time::Timestamp;
use tokio::process::Command;

use super::fallback::restore_first;
use super::restic::{Meter, Restic, Uploaded, supervise};
use crate::replica::backend::{Error, Progress};
use crate::replica::external::External;
use crate::replica::parked::{self, Staging};
use crate::replica::{log_line, process};
use crate::task_clock;

/// The only file of a snapshot. Its name is a stored format.
const FILE: &str = "/dump";
/// The time limit of each command, as for a full copy. A pipe that stalls ends restic much earlier.
const COMMAND_TIME: Duration = Duration::from_secs(24 * 3600);
/// How long one end of a pipe may run after the other has failed. Its error may be the cause.
const FAILURE_GRACE: Duration = Duration::from_secs(2);
/// The end of a failed command's error output that is logged.
const MAX_LOGGED_BYTES: usize = 16 * 1024;

/// Carries out the order of a job.
pub(crate) async fn run(order: &JobOrder, progress: &Progress) -> Result<JobOutcome, Error> {
    let DataSource::Role { role, secret_variables } = &order.data else {
        return Err(Error::Failed(format!("service {} has no role commands", order.service)));
    };

    let secrets = secret_variables.iter().filter_map(|name| std::env::var(name).ok()).collect();
    let job =
        Job { role, data: Path::new(&role.data), secrets, restic: Restic::new(&order.access)?, progress };

    match &order.work {
        Work::Backup { keep, tested, is_independent, .. } => {
            job.restic.prepare(*is_independent).await?;
            job.back_up(*keep, tested.as_deref()).await
        }
        Work::Test(backup) => job.test(backup).await,
        Work::Restore { data, to, accept_loss, .. } => job.restore(data, *to, *accept_loss).await,
    }
}

struct Job<'a> {
    role: &'a RoleSpec,
    /// The data directory of the service's instance.
    data: &'a Path,
    /// The values of the task's secrets.
    secrets: Vec<String>,
    restic: Restic,
    progress: &'a Progress,
}

impl Job<'_> {
    async fn back_up(&self, keep: Duration, tested: Option<&str>) -> Result<JobOutcome, Error> {
        let mut time = next_second().await;
        let uploaded = match self.upload_through_file().await {
            Err(Error::Full(cause)) => {
                log_line(format_args!("uploading the dump while it is written, because {cause}"));
                // An interrupted upload has left its lock.
                self.restic.prepare(false).await?;
                time = next_second().await;
                self.upload_through_pipe().await?
            }
            result => result?,
        };

        if uploaded.bytes == 0 {
            return Err(Error::Failed(
                "role.dump has printed nothing; write the dump to standard output".to_owned(),
            ));
        }
        self.restic.complete(uploaded, time, keep, tested).await
    }

    /// The server need not wait for the store, which could exceed its timeouts. [`Error::Full`] means too little space.
    async fn upload_through_file(&self) -> Result<Uploaded, Error> {
        let staging = Staging::begin(self.data, parked::DUMP, External::default()).await?;
        let path = staging.work().join("dump");
        let work = async {
            if staging.lack_of_space(1).is_some() {
                return Err(no_space());
            }
            self.write_dump(&path).await?;
            let file = std::fs::File::open(&path).map_err(Error::io("open", &path))?;
            self.upload(file.into()).await
        };

        // The database keeps writing during the upload, which can take hours.
        let result = staging.watch_space(work).await;
        staging.discard().await;

        match result {
            Err(Error::Full(_)) => Err(no_space()),
            result => result,
        }
    }

    async fn write_dump(&self, path: &Path) -> Result<(), Error> {
        self.progress.send_replace(Some("writing the dump to the local disk".to_owned()));
        let mut file = tokio::fs::File::create(path).await.map_err(Error::io("create", path))?;
        let mut dump = spawn(&self.role.dump, self.data, Stdio::null())?;
        let mut output =
            dump.0.stdout.take().ok_or_else(|| Error::Failed("role.dump has no output".to_owned()))?;

        let copy = async {
            tokio::io::copy(&mut output, &mut file).await.map(drop).map_err(|error| match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => no_space(),
                _ => Error::io("write", path)(error),
            })
        };
        tokio::try_join!(copy, self.finish("role.dump", dump)).map(drop)
    }

    async fn upload_through_pipe(&self) -> Result<Uploaded, Error> {
        let mut dump = spawn(&self.role.dump, self.data, Stdio::null())?;
        let pipe = take_output(&mut dump)?;
        // restic takes any end of its input for a success.
        both(self.upload(pipe), self.finish("role.dump", dump)).await
    }

    async fn upload(&self, input: Stdio) -> Result<Uploaded, Error> {
        let source = |command: &mut Command| {
            command.args(["--stdin", "--stdin-filename", FILE]).stdin(input);
        };
        self.restic.upload(source, self.progress).await
    }

    async fn test(&self, backup: &TakenBackup) -> Result<JobOutcome, Error> {
        let started = task_clock::now();
        let staging = match self.stage(parked::TEST, backup).await {
            Err(Error::Full(cause)) => return Ok(JobOutcome::Untested(cause)),
            result => result?,
        };

        let duration_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        staging.discard().await;
        Ok(JobOutcome::Tested { label: backup.label.clone(), duration_ms })
    }

    async fn restore(
        &self,
        set: &str,
        to: Option<Timestamp>,
        accept_loss: bool,
    ) -> Result<JobOutcome, Error> {
        let candidates = self.restic.select(to, accept_loss).await?;
        let stage = |backup: TakenBackup| async move { Ok((self.stage(set, &backup).await?, backup.time)) };
        let (staging, point) = restore_first(candidates, accept_loss, stage).await?;
        staging.complete(point).await?;
        Ok(JobOutcome::Restored { point })
    }

    /// Loads a backup beside the data directory. A failure leaves nothing; [`Error::Full`] means too little space.
    async fn stage(&self, set: &str, backup: &TakenBackup) -> Result<Staging, Error> {
        let staging = Staging::begin(self.data, set, External::default()).await?;
        let result = match staging.lack_of_space(backup.bytes) {
            Some(cause) => Err(Error::Full(cause)),
            // With its indexes, the data can be much larger than its dump.
            None => staging.watch_space(self.load(backup, &staging.data())).await,
        };
        if let Err(error) = result {
            staging.discard().await;
            return Err(error);
        }
        Ok(staging)
    }

    async fn load(&self, backup: &TakenBackup, target: &Path) -> Result<(), Error> {
        let mut reader = process::spawn(self.restic.reader("dump").arg(&backup.label).arg(FILE))?;
        let load = spawn(&self.role.load, target, take_output(&mut reader)?)?;
        let download = supervise(reader, Meter::Written("loading", backup.bytes, self.progress));
        both(download, self.finish("role.load", load)).await?;

        // The server would initialise an empty directory.
        if std::fs::read_dir(target).map_err(Error::io("read", target))?.next().is_none() {
            return Err(Error::Failed(
                "role.load has created no file; write the data to MUSTER_DATA".to_owned(),
            ));
        }
        Ok(())
    }

    /// Waits for a role command, and kills any server that it has left running.
    async fn finish(&self, name: &str, command: Process) -> Result<(), Error> {
        let ended = command
            .finish(&[], Keep::Last(MAX_LOGGED_BYTES), Leftovers::Kill, task_clock::sleep(COMMAND_TIME))
            .await;
        let ended = ended.map_err(|error| Error::Failed(format!("cannot wait for {name}: {error}")))?;
        let Some(status) = ended.status else {
            return Err(Error::Failed(format!("{name} did not finish within {} s", COMMAND_TIME.as_secs())));
        };
        if status.success() {
            return Ok(());
        }

        let text = muster_template::redact(
            &String::from_utf8_lossy(&ended.stderr),
            self.secrets.iter().map(String::as_str),
        );
        // A line that was cut may begin with the end of a secret.
        let cut_lines = usize::from(ended.stderr.len() == MAX_LOGGED_BYTES);
        for line in text.lines().skip(cut_lines) {
            log_line(line);
        }

        let cause = text.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or("no message");
        Err(Error::Failed(format!("{name} failed ({status}): {cause}")))
    }
}

fn no_space() -> Error {
    Error::Full("the disk has no space for it".to_owned())
}

/// Waits for a whole second, so that the time which is printed for a backup also selects it.
async fn next_second() -> Timestamp {
    let now = clock::wall_now();
    let next = Timestamp(now.0.next_multiple_of(1000));
    task_clock::sleep(next.since(now)).await;
    next
}

fn spawn(argv: &[String], data: &Path, input: Stdio) -> Result<Process, Error> {
    let missing = || Error::Failed("the task lacks role.dump or role.load; add both commands".to_owned());
    let (program, arguments) = argv.split_first().ok_or_else(missing)?;
    process::spawn(process::command(program).args(arguments).env("MUSTER_DATA", data).stdin(input))
}

fn take_output(process: &mut Process) -> Result<Stdio, Error> {
    let pipe = process.0.stdout.take().ok_or_else(|| std::io::Error::from(std::io::ErrorKind::BrokenPipe));
    pipe.and_then(TryInto::try_into)
        .map_err(|error| Error::Failed(format!("cannot connect a pipe to restic: {error}")))
}

/// Waits for the two ends of a pipe, which must both succeed. Their errors are reported in the order of their occurrence.
async fn both<T>(
    restic: impl Future<Output = Result<T, Error>>,
    command: impl Future<Output = Result<(), Error>>,
) -> Result<T, Error> {
    let mut restic = pin!(restic);
    let mut command = pin!(command);
    tokio::select! {
        result = &mut restic => match result {
            Ok(value) => command.await.map(|()| value),
            Err(error) => Err(with_error_of(command, error).await),
        },
        result = &mut command => match result {
            Ok(()) => restic.await,
            Err(error) => Err(with_error_of(restic, error).await),
        },
    }
}

async fn with_error_of<T>(other: impl Future<Output = Result<T, Error>>, first: Error) -> Error {
    match task_clock::timeout(FAILURE_GRACE, other).await {
        Ok(Err(second)) => Error::Failed(format!("{first}; {second}")),
        Ok(Ok(_)) | Err(_) => first,
    }
}
