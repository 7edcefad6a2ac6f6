//! Creates, grows and deletes copies in this host's pool through the guard, and reports on the pool.

use std::sync::Arc;
use std::time::Duration;

use muster_base::{blocking, clock};
use muster_core::id::ServiceName;
use muster_core::state::State;
use muster_core::volume::host::Directive;
use muster_core::volume::report::{MAX_UNKNOWN, Pool};
use muster_core::volume::{CopyId, Endpoint, HostCommand, VolumeCommand};
use muster_runners::volume::protocol::{Allocation, CopyName, Provision, Provisioned, Volume};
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
    let mut last_request = None;
    let mut due = clock::monotonic();
    let mut was_waiting = false;
    let mut interval = INSPECTION_INTERVAL;

    loop {
        let current = Arc::clone(&state.borrow_and_update());
        let (request, is_complete) = request(host, &current, endpoint).await;
        let key = without_details(&request);
        let has_changed = last_request.as_ref() != Some(&key);

        if has_changed || clock::monotonic() >= due {
            let result = provision(host, &request, endpoint).await;
            let is_reported = report(host, &result, has_changed).await;

            let is_waiting = has_open_work(&current, &request, &result) || !is_reported;
            interval = if is_unfinished(&request, &result) {
                RETRY_PAUSE
            } else if !is_waiting {
                INSPECTION_INTERVAL
            } else if was_waiting && !has_changed {
                (interval + RETRY_PAUSE).min(INSPECTION_INTERVAL)
            } else {
                WAITING_INTERVAL
            };

            was_waiting = is_waiting;
            last_request = Some(key);
            due = clock::monotonic() + interval;
        }

        // No change of the state announces that a discarded copy has been detached.
        let wake = if is_complete { due } else { clock::monotonic() + OBSERVATION_INTERVAL };
        if let Ok(Err(_stopping)) = tokio::time::timeout_at(wake, state.changed()).await {
            return;
        }
    }
}

/// Whether a set still has no copies, or the program could not create or delete one.
fn has_open_work(state: &State, request: &Provision, result: &Provisioned) -> bool {
    state.volumes.sets.values().any(|set| set.copies.is_empty())
        || result.copies.iter().any(|copy| copy.error.is_some())
        || result.copies.len() < request.copies.len()
        || result.deleted.len() < request.discarded.len()
}

/// Whether the program has stopped filling a logical volume with zeros, in order to report in between.
fn is_unfinished(request: &Provision, result: &Provisioned) -> bool {
    for allocation in result.copies.iter().filter(|allocation| allocation.error.is_none()) {
        let requested = request.copies.iter().filter(|copy| copy.name == allocation.name);
        let mut wanted = requested.flat_map(|copy| copy.allocated_volumes());
        if wanted.any(|volume| !has_full_size(allocation, volume)) {
            return true;
        }
    }
    false
}

fn has_full_size(allocation: &Allocation, wanted: &Volume) -> bool {
    allocation
        .volumes
        .iter()
        .any(|volume| volume.name == wanted.name && volume.allocated_bytes >= wanted.wanted_bytes)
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
                // The state may be old, so the pool is only inspected: retired copies are left as they are.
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
    let own_name = |service: &ServiceName, copy: &CopyId| {
        (copy.node == host.settings.node).then(|| view::copy_name(state, service, copy.number))
    };

    let mut retired = Vec::new();
    for (service, set) in &state.volumes.sets {
        retired.extend(set.retired.iter().filter_map(|copy| own_name(service, copy)));
    }
    for (service, set) in &state.volumes.parked {
        retired.extend(set.all_copies().filter_map(|copy| own_name(service, copy)));
    }

    // The agents of `muster dev` share one pool, in which the local copies of the others are not unknown.
    for (service, set) in
        state.volumes.sets.iter().chain(&state.volumes.parked).filter(|(_, set)| set.is_local)
    {
        let others = set.all_copies().filter(|copy| copy.node != host.settings.node);
        retired.extend(others.map(|copy| view::copy_name(state, service, copy.number)));
    }

    let mut discarded: Vec<CopyName> =
        state.volumes.discarded.iter().filter_map(|(service, copy)| own_name(service, copy)).collect();
    let mut is_complete = true;
    if !discarded.is_empty() {
        let records = blocking::run(Record::all).await.ok().and_then(Result::ok);
        // If the records cannot be read, every copy counts as attached.
        let is_attached = |name: &mut CopyName| {
            records.as_ref().is_none_or(|records| {
                records.iter().any(|record| record.name == *name && !record.is_of_other_agent(&host.run_dir))
            })
        };
        let attached: Vec<CopyName> = discarded.extract_if(.., is_attached).collect();
        is_complete = attached.is_empty();
        retired.extend(attached);
    }

    let copies = view::resources(state, &host.settings, endpoint).into_values().collect();
    let mut discarded_staging = host.provisioned.borrow().staged.clone();
    discarded_staging.retain(|name| !state.needs_staged_files(name));

    let request =
        Provision { pool: host.settings.pool.clone(), copies, retired, discarded, discarded_staging };
    (request, is_complete)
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

    if host.state().is_upgrading() {
        result.pool = result.pool.at_level_19();
    }
    fit_for_state(&mut result.pool);
    result.pool.endpoint = Some(endpoint);

    let result = Arc::new(result);
    host.provisioned.send_replace(Arc::clone(&result));
    host.observe_now.notify_one();
    result
}

/// Limits the size of a program's report, and cleans its texts.
fn fit_for_state(pool: &mut Pool) {
    pool.unknown.truncate(MAX_UNKNOWN);
    for text in pool.unknown.iter_mut().chain(&mut pool.error).chain(&mut pool.undeleted) {
        *text = message(text);
    }
    pool.location = message(&pool.location);
    pool.histories.retain(|history| pool.unknown.contains(&history.name));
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

    let mut commands = Vec::new();
    if !is_known {
        commands.push(VolumeCommand::ReportPool { node, pool: Arc::new(pool.clone()) });
    }
    for name in &result.deleted {
        let copy = CopyId { node, number: name.number };
        commands.push(Host::command(copy, &name.service, HostCommand::Deleted));
    }

    for command in commands {
        if host.commit(command).await.is_err() {
            return false;
        }
    }
    true
}
