//! Starts the management of this host's copies of replicated volumes.

use std::sync::Arc;

use muster_api::handles::Handles;
use muster_config::Config;
use muster_host::agent::volumes::Settings;

pub(super) fn run(config: &Config, handles: &Handles) -> impl Future<Output = ()> + use<> {
    let settings =
        Settings { node: handles.me, pool: config.volumes.pool.clone(), address: config.volumes.address };
    handles.agent.clone().keep_volumes(
        settings,
        handles.published.state.clone(),
        Arc::new(handles.proposer.clone()),
        handles.problems.probes.clone(),
    )
}
