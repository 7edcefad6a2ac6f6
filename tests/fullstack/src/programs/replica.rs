//! The runner of a database, as in `runners/src/replica/supervisor.rs`, around the production [`Instance`].

use std::time::Duration;

use futures::StreamExt;
use muster_core::promotion::instance::{Instance, Step};
use muster_core::promotion::{Data, Directive, Report};
use muster_runners::replica::channel::Connection;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::database::Database;
use crate::guard::Setting;
use crate::network::Incoming;

/// The interval between two measurements.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// An unchanged report is repeated this often.
const HEARTBEAT: Duration = Duration::from_secs(1);

fn duration_of(step: Step) -> Duration {
    match step {
        Step::Copy => Duration::from_secs(4),
        Step::Create | Step::Adopt | Step::Start | Step::Rewind => Duration::from_secs(1),
        Step::Detach | Step::Follow | Step::Promote | Step::Barrier | Step::Upgrade | Step::Exit => {
            Duration::from_millis(20)
        }
    }
}

/// Stops a host's server together with its runner.
struct ServerProcess {
    database: Database,
    host: usize,
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        self.database.stop_server(self.host);
    }
}

/// Runs until the task must exit, and returns its status.
pub(super) async fn run(setting: Setting, pid: i32, is_broken: bool) -> i32 {
    let Ok(incoming) = setting.network.listen(setting.place.runner(pid)) else { return 1 };
    let instance = Instance::new(setting.database.unique(), 0, Data::Unknown);
    let directives = watch::Sender::new(None);
    let reports = watch::Sender::new(instance.report.clone());
    let server = ServerProcess { database: setting.database, host: setting.place.index() };

    tokio::select! {
        biased;
        () = serve_agent(incoming, &directives, reports.subscribe()) => {}
        () = supervise(instance, &server, is_broken, directives.subscribe(), &reports) => {}
    }
    1
}

/// Takes the steps towards the latest directive.
async fn supervise(
    mut instance: Instance,
    server: &ServerProcess,
    is_broken: bool,
    mut directives: watch::Receiver<Option<Directive>>,
    reports: &watch::Sender<Report>,
) {
    let ServerProcess { database, host } = server;
    let publish = |report: &Report| {
        reports.send_if_modified(|known| std::mem::replace(known, report.clone()) != *report);
    };
    loop {
        if let Some(directive) = directives.borrow_and_update().clone() {
            let (copy, data) = database.examine(*host, &directive.set);
            instance.set_data(copy, data);
            instance.direct(directive);
        }
        let Some(step) = instance.next() else {
            instance.observe(database.sample(*host));
            publish(&instance.report);
            let _is_new = tokio::time::timeout(SAMPLE_INTERVAL, directives.changed()).await;
            continue;
        };

        let directive = instance.directive().clone();
        if step == Step::Copy && directive.reinit != 0 {
            database.note_planned_stop(*host);
        }
        if matches!(step, Step::Copy | Step::Rewind) {
            database.stop_server(*host);
        }
        instance.begin(step);
        publish(&instance.report);
        sleep(duration_of(step)).await;

        if step == Step::Exit || is_broken {
            return;
        }
        if database.perform(*host, step, &directive) {
            instance.finish(step, &directive, database.sample(*host).position);
        }
    }
}

/// Exchanges directives and reports with the agent that connected last.
async fn serve_agent(
    mut incoming: Incoming,
    directives: &watch::Sender<Option<Directive>>,
    mut reports: watch::Receiver<Report>,
) {
    let mut agent: Option<Connection> = None;
    loop {
        let received = async {
            match &mut agent {
                Some(connection) => connection.receive::<Directive>().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            Some(Ok(stream)) = incoming.next() => agent = Some(Connection::new(stream)),
            directive = received => {
                match directive {
                    Ok(directive) => drop(directives.send_replace(Some(directive))),
                    Err(_) => agent = None,
                }
                continue;
            }
            _ = tokio::time::timeout(HEARTBEAT, reports.changed()) => {}
        }

        let report = reports.borrow_and_update().clone();
        if let Some(connection) = &mut agent
            && connection.send(&report).await.is_err()
        {
            agent = None;
        }
    }
}
