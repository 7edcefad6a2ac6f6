//! The programs of the tasks that do more than run: the runner of a database, backup jobs and release commands.

mod replica;

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use muster_core::repository::{JobOrder, JobOutcome, JobReport, TakenBackup, Work};
use muster_core::time::Timestamp;
use muster_guard::protocol::{ExitHow, StartTask};
use muster_runners::backup::ORDER_VARIABLE;
use muster_runners::backup::job::Receipt;
use muster_runners::replica::channel::Connection;
use tokio::time::sleep;

use crate::guard::Setting;
use crate::kernel::world_ns;

/// The command of a release command's task.
pub const MIGRATE: &str = "/bin/migrate";
/// A database with this variable exits before its server has started.
pub const BROKEN_VARIABLE: &str = "BROKEN";
/// A program notices within this time that its task has been killed.
const TICK: Duration = Duration::from_millis(10);
const BACKUP_JOB_TIME: Duration = Duration::from_secs(3);
const MIGRATION_TIME: Duration = Duration::from_secs(10);

/// Runs the program of a task that the guard has started, if it has one. The program's result is the task's exit status.
pub fn start(setting: &Setting, order: &StartTask, pid: i32) {
    let setting = setting.clone();
    let tasks = setting.tasks.clone();
    let arguments: Vec<&str> = order.spec.argv.iter().map(String::as_str).collect();

    let program = match arguments[..] {
        [_, "run-replica"] => {
            replica::run(setting, pid, order.spec.env.contains_key(BROKEN_VARIABLE)).boxed()
        }
        [_, "run-backup", ..] => {
            let order = serde_json::from_str(order.spec.env[ORDER_VARIABLE].as_str());
            backup_job(setting, pid, order.expect("the order of a job")).boxed()
        }
        [MIGRATE] => migration(setting).boxed(),
        _ => return,
    };

    let number = pid.unsigned_abs().into();
    tokio::spawn(async move {
        let killed = async {
            while tasks.is_running(number) {
                sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            () = killed => {}
            status = program => tasks.end(number, world_ns(), ExitHow::Code(status)),
        }
    });
}

async fn backup_job(setting: Setting, pid: i32, order: JobOrder) -> i32 {
    let Ok(mut incoming) = setting.network.listen(setting.place.runner(pid)) else { return 1 };
    let host = setting.place.index();
    let time = Timestamp(setting.place.skew.read(world_ns()).wall_ns / 1_000_000);
    sleep(BACKUP_JOB_TIME).await;

    let outcome = match order.work {
        Work::Backup { .. } => {
            setting.database.back_up(host);
            let backup = TakenBackup { label: "backup".to_owned(), time, ..TakenBackup::default() };
            JobOutcome::BackedUp { backup, oldest: time, problem: None }
        }
        Work::Test(backup) => JobOutcome::Tested { label: backup.label, duration_ms: 1 },
        Work::Restore { data, .. } => {
            setting.database.restore(host, &data);
            JobOutcome::Restored { point: time }
        }
    };

    let report = JobReport::Ended(outcome);
    while let Some(Ok(stream)) = incoming.next().await {
        let mut agent = Connection::new(stream);
        if agent.send(&report).await.is_ok()
            && let Ok(receipt) = agent.receive::<Receipt>().await
        {
            return receipt.is_err().into();
        }
    }
    1
}

/// One long statement, which fails if the primary changes.
async fn migration(setting: Setting) -> i32 {
    let statement = setting.database.begin_statement(setting.place.index());
    let primary = setting.database.primary();
    sleep(MIGRATION_TIME).await;

    let has_succeeded = primary.is_some() && setting.database.primary() == primary;
    statement.finish(has_succeeded);
    (!has_succeeded).into()
}
