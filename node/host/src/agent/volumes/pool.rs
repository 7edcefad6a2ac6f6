//! Creates, grows and deletes copies in this host's pool through the guard, and reports on the pool.

use std::sync::Arc;
use std::time::Duration;

use muster_base::{blocking, clock};
use muster_core::state::{State, features};
use muster_core::volume::host::Directive;
use muster_core::volume::report::{MAX_UNKNOWN, Pool};
use muster_core::volume::{CopyId, Endpoint, HostCommand, VolumeCommand};
use muster_runners::volume::protocol::{Provision, Provisioned};
use muster_runners::volume::record::Record;

use super::endpoint::Identity;
use super::{Host, OBSERVATION_INTERVAL, RETRY_PAUSE, message, view};

/// The interval at which the pool is inspected.
const INSPECTION_INTERVAL: Duration = Duration::from_secs(30);
/// The initial interval while a volume waits for space or a missing program.
const WAITING_INTERVAL: Duration = Duration::from_secs(3);
/// The time limit of one run of the program. It divides longer work itself.
const PROVISION_TIME: Duration = Duration::from_secs(300);
/// The free space is reported again when it has changed by one part in this many. Each report is an entry in the log.
const FREE_SPACE_STEPS: u64 = 32;

pub(super) async fn keep(host: &Host) {
    let endpoint = start(host).await;
    let mut state = host.state.clone();
    let mut done = None;
    let mut due = clock::monotonic();
    let mut is_waiting = false;
    let mut interval = INSPECTION_INTERVAL;
    loop {
        let current = Arc::clone(&state.borrow_and_update());
        let (request, is_complete) = request(host, &current, endpoint).await;
        let key = Some(without_details(&request));
        if key != done || clock::monotonic() >= due {
            let result = provision(host, &request, endpoint).await;
            let is_reported = report(host, &result, key != done).await;
            let waits = current.volumes.sets.values().any(|set| set.copies.is_empty())
                || result.copies.iter().any(|copy| copy.error.is_some())
                || result.copies.len() < request.copies.len()
                || result.deleted.len() < request.discarded.len();
            let was_waiting = std::mem::replace(&mut is_waiting, waits || !is_reported) && key == done;
            interval = match is_waiting {
                _ if is_unfinished(&request, &result) => RETRY_PAUSE,
                true if was_waiting => (interval + RETRY_PAUSE).min(INSPECTION_INTERVAL),
                true => WAITING_INTERVAL,
                false => INSPECTION_INTERVAL,
            };
            done = key;
            due = clock::monotonic() + interval;
        }
        let wake = if is_complete { due } else { clock::monotonic() + OBSERVATION_INTERVAL };
        if let Ok(Err(_stopping)) = tokio::time::timeout_at(wake, state.changed()).await {
            return;
        }
    }
}

/// Whether the program has stopped filling a logical volume with zeros, in order to report in between.
fn is_unfinished(request: &Provision, result: &Provisioned) -> bool {
    let mut copies = result.copies.iter().filter(|copy| copy.error.is_none());
    copies.any(|copy| {
        let mut wanted =
            request.copies.iter().filter(|it| it.name == copy.name).flat_map(|it| it.allocated_volumes());
        wanted.any(|wanted| {
            !copy.volumes.iter().any(|it| it.name == wanted.name && it.allocated_bytes >= wanted.wanted_bytes)
        })
    })
}

/// Loads this host's identity, and publishes it once a report has shown that the state is recent.
async fn start(host: &Host) -> Endpoint {
    let node = host.settings.node;
    loop {
        let identity = Identity::load(host).await;
        let state = host.state();
        let pool = match (&identity, state.volumes.pools.get(&node)) {
            (Err(why), _) => failed(host, why),
            // The previous agent's program may be waiting for a disk, and the attached copies must not wait for it.
            (Ok(identity), Some(known)) => Pool { endpoint: Some(identity.endpoint), ..Pool::clone(known) },
            (Ok(identity), None) => {
                let (mut request, _) = request(host, &state, identity.endpoint).await;
                request.retired.extend(request.copies.drain(..).map(|copy| copy.name));
                request.retired.append(&mut request.discarded);
                request.discarded_staging.clear();
                provision(host, &request, identity.endpoint).await.pool.clone()
            }
        };
        let committed = host.commit(VolumeCommand::ReportPool { node, pool: Arc::new(pool) }).await;
        match (identity, committed) {
            (Ok(identity), Ok(())) => {
                let endpoint = identity.endpoint;
                host.identity.send_replace(Some(Arc::new(identity)));
                return endpoint;
            }
            (Ok(_), Err(_)) => tokio::time::sleep(RETRY_PAUSE).await,
            (Err(_), _) => tokio::time::sleep(INSPECTION_INTERVAL).await,
        }
    }
}

fn failed(host: &Host, why: &str) -> Pool {
    Pool { location: message(&host.settings.pool), error: Some(message(why)), ..Pool::default() }
}

/// Returns the request, and whether it has all discarded copies. Those that are still attached follow later.
async fn request(host: &Host, state: &State, endpoint: Endpoint) -> (Provision, bool) {
    let own = |service, copy: &CopyId| {
        (copy.node == host.settings.node).then(|| view::copy_name(state, service, copy.number))
    };
    let sets = state.volumes.sets.iter();
    let retired =
        sets.flat_map(|(service, set)| set.retired.iter().filter_map(move |copy| own(service, copy)));
    let parked = state.volumes.parked.iter();
    let parked =
        parked.flat_map(|(service, set)| set.all_copies().filter_map(move |copy| own(service, copy)));
    let mut retired: Vec<_> = retired.chain(parked).collect();
    let mut discarded: Vec<_> =
        state.volumes.discarded.iter().filter_map(|(service, copy)| own(service, copy)).collect();
    let count = discarded.len();
    if count > 0 {
        let records = blocking::run(Record::all).await.ok().and_then(Result::ok);
        let is_attached =
            |name: &mut _| records.as_ref().is_none_or(|all| all.iter().any(|it| it.name == *name));
        retired.extend(discarded.extract_if(.., is_attached));
    }
    let is_complete = discarded.len() == count;
    let copies = view::resources(state, &host.settings, endpoint).into_values().collect();
    let mut discarded_staging = host.provisioned.borrow().staged.clone();
    discarded_staging.retain(|name| !state.needs_staged_files(name));
    (
        Provision { pool: host.settings.pool.clone(), copies, retired, discarded, discarded_staging },
        is_complete,
    )
}

/// Removes the fields that do not concern the pool, so that a failover does not start a program.
fn without_details(request: &Provision) -> Provision {
    let mut request = request.clone();
    for copy in &mut request.copies {
        copy.directive = Directive::default();
        copy.mark = 0;
        for volume in &mut copy.volumes {
            volume.is_formatted = false;
            volume.agreed_bytes = 0;
            volume.import = None;
        }
    }
    request
}

async fn provision(host: &Host, request: &Provision, endpoint: Endpoint) -> Arc<Provisioned> {
    let answer = host.run("volume pool", "/", PROVISION_TIME, request).await;
    let mut result: Provisioned =
        answer.unwrap_or_else(|why| Provisioned { pool: failed(host, &why), ..Provisioned::default() });
    if !host.state().has_features(features::LEVEL_15_VOLUME_CHECKS) {
        result.pool = result.pool.at_level_14();
    }
    let pool = &mut result.pool;
    pool.unknown.truncate(MAX_UNKNOWN);
    for text in
        pool.unknown.iter_mut().chain(&mut pool.error).chain(&mut pool.undeleted).chain([&mut pool.location])
    {
        *text = message(text);
    }
    pool.histories.retain(|history| pool.unknown.contains(&history.name));
    pool.endpoint = Some(endpoint);
    let result = Arc::new(result);
    host.provisioned.send_replace(Arc::clone(&result));
    host.observe_now.notify_one();
    result
}

/// Returns whether the cluster has all results.
async fn report(host: &Host, result: &Provisioned, has_changed_copies: bool) -> bool {
    let node = host.settings.node;
    let pool = &result.pool;
    let is_known = host.state().volumes.pools.get(&node).is_some_and(|known| {
        let tolerance = if has_changed_copies { 0 } else { known.free_bytes / FREE_SPACE_STEPS };
        known.free_bytes.abs_diff(pool.free_bytes) <= tolerance
            && *pool == Pool { free_bytes: pool.free_bytes, ..Pool::clone(known) }
    });
    let pool = (!is_known).then(|| VolumeCommand::ReportPool { node, pool: Arc::new(pool.clone()) });
    let deleted = result
        .deleted
        .iter()
        .map(|name| Host::command(CopyId { node, number: name.number }, &name.service, HostCommand::Deleted));
    for command in pool.into_iter().chain(deleted).collect::<Vec<_>>() {
        if host.commit(command).await.is_err() {
            return false;
        }
    }
    true
}
