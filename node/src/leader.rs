//! Tasks that act for the whole cluster. Every agent starts them, and they work only while it is the leader.

mod autoscaler;
mod backups;
mod certificates;
mod fencer;
mod hooks;
mod jobs;
mod leadership;
mod recoveries;
mod repository;
mod traces;

use muster_api::handles::Handles;
use muster_config::Config;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Starts the tasks, which run until `stop` is cancelled.
pub fn start(config: &Config, handles: &Handles, tasks: &TaskTracker, stop: &CancellationToken) {
    tasks.spawn(traces::run(config.traces.clone(), handles.clone(), stop.clone()));
    tasks.spawn(backups::run(handles.clone(), stop.clone()));
    tasks.spawn(repository::run(handles.clone(), stop.clone()));
    tasks.spawn(fencer::run(handles.clone(), stop.clone()));
    tasks.spawn(hooks::run(handles.clone(), stop.clone()));
    tasks.spawn(autoscaler::run(handles.clone(), stop.clone()));
    tasks.spawn(recoveries::run(handles.clone(), stop.clone()));
    tasks.spawn(jobs::run(handles.clone(), stop.clone()));
    tasks.spawn(certificates::run(handles.clone(), stop.clone()));
}
