//! Write throughput. Each client makes one change, waits for the acknowledgement, and repeats. Muster and etcd take turns with
//! the same hosts, network, disk and load generator, and the raw disk is measured first. etcd is measured both with TLS, like
//! Muster, and without it, which is its default.

mod disk;
mod encrypted;
mod etcd;
mod load;
mod target;

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use muster_proto::v1;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::report::{Rate, Report, Writes};
use super::{Interrupt, print_progress, scene};
use etcd::Wire;
use load::{Load, Transport, Turn};
use muster_harness::{Cluster, HarnessError};
use target::{Call, Muster};

/// The numbers of concurrent clients.
const CLIENTS: [usize; 4] = [1, 16, 64, 256];
/// The number of turns for each contender. They alternate because the speed of a shared machine varies within a minute.
const TURNS: usize = 4;
/// The size of a value.
const VALUE_BYTES: usize = 256;
/// The duration of the raw disk measurement.
const DISK_TIME: Duration = Duration::from_secs(3);

/// Runs the benchmark.
///
/// # Errors
/// If a cluster does not start.
pub fn measure(stop: &Interrupt, report: &mut Report) -> Result<(), HarnessError> {
    let mut contenders = muster(report)?;
    if etcd::is_installed() {
        contenders.extend([etcd(Wire::Encrypted)?, etcd(Wire::Plain)?]);
    } else {
        print_progress("  etcd is not installed (Debian: etcd-server); no comparison");
    }
    for clients in CLIENTS {
        let mut turns: Vec<Vec<Turn>> = contenders.iter().map(|_| Vec::new()).collect();
        for _ in 0..TURNS {
            for (contender, turns) in contenders.iter().zip(&mut turns) {
                stop.check()?;
                turns.push(contender(clients)?);
            }
        }
        let rates: Vec<Rate> = turns.iter().map(|turns| load::rate(turns)).collect();
        let each: Vec<String> =
            rates.iter().map(|rate| format!("{:.0} ({} failed)", rate.per_s, rate.failed)).collect();
        print_progress(&format!("  {clients} clients, writes/s: {}", each.join(", ")));
        let (muster, peers) = rates.split_at(Call::ALL.len());
        let (etcd, etcd_plain) = (peers.first().copied(), peers.get(1).copied());
        let rows = Call::ALL.iter().zip(muster);
        report.writes.extend(rows.map(|(call, &muster)| Writes {
            call: call.name(),
            clients,
            muster,
            etcd,
            etcd_plain,
        }));
    }
    Ok(())
}

/// Runs one turn with the given number of clients. It owns its servers.
type Contender = Box<dyn Fn(usize) -> Result<Turn, HarnessError>>;

/// Starts one cluster and returns a contender for each call.
fn muster(report: &mut Report) -> Result<Vec<Contender>, HarnessError> {
    let cluster = Cluster::start(scene::HOSTS)?;
    real_disk(&cluster.dir())?;
    let syncs_per_s = disk::syncs_per_s(&cluster.dir(), VALUE_BYTES, DISK_TIME)?;
    print_progress(&format!("  disk: {syncs_per_s:.0} fdatasync of {VALUE_BYTES} bytes a second"));
    report.syncs_per_s = Some(syncs_per_s);
    let most = CLIENTS[CLIENTS.len() - 1];
    cluster.api().apply(&(0..most).map(target::service_file).collect::<String>())?;
    for client in 0..most {
        let (name, value) = (target::name(client), target::value(0).into());
        let request = v1::PutSecretRequest { request: None, name, value, create: true };
        cluster.api().ask("secret create", |mut agent| {
            let request = request.clone();
            async move { agent.put_secret(request).await }
        })?;
    }
    let load = Load::new(&cluster.network().switch(), Transport::Operator(cluster.operator().clone()))?;
    let shared = Rc::new((load, cluster));
    let contender = |call| -> Contender {
        let shared = Rc::clone(&shared);
        Box::new(move |clients| {
            let (load, cluster) = &*shared;
            let leader = cluster.api().leader()?;
            let leader = cluster.hosts().iter().find(|host| host.name() == leader);
            let leader = leader.ok_or_else(|| HarnessError::broken("an unknown host leads"))?.endpoint();
            load.drive(&leader, clients, Muster::factory(call)?)
        })
    };
    Ok(Call::ALL.map(contender).into())
}

fn etcd(wire: Wire) -> Result<Contender, HarnessError> {
    // Only the hosts and their network: no agent is started.
    let cluster = Cluster::prepare(scene::HOSTS)?;
    let transport = if wire == Wire::Encrypted { Transport::Encrypted } else { Transport::Plain };
    let load = Load::new(&cluster.network().switch(), transport)?;
    let servers = (etcd::Etcd::start(&cluster, wire)?, cluster);
    Ok(Box::new(move |clients| {
        let (etcd, _hosts) = &servers;
        load.drive(&etcd.leader(&load)?, clients, etcd::Put::new)
    }))
}

/// Rejects an in-memory file system, on which the results would be meaningless.
fn real_disk(dir: &Path) -> Result<(), HarnessError> {
    let kind = statfs(dir).map_err(HarnessError::errno(format!("{}", dir.display())))?.filesystem_type();
    if kind == TMPFS_MAGIC {
        let dir = dir.display();
        return Err(HarnessError::broken(format!("{dir} is in memory; set TMPDIR to a directory on a disk")));
    }
    Ok(())
}
