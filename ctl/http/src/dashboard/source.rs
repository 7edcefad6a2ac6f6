//! Reads the data that the feed's snapshot lacks, with the identity of the session that asks first.
//!
//! Results are shared among sessions only if all of them may read them.

use std::time::Duration;

use muster_commands::client::Client;
use muster_commands::command::{history, job};
use muster_commands::failure::{Failure, ObjectKind};
use muster_commands::render::change;
use muster_core::spec::file::ServiceFile;
use muster_core::state::features;
use muster_dashboard::page::history::UsageHistory;
use muster_dashboard::page::risks::{self, Cases, LARGE_CLUSTER_NODES};
use muster_dashboard::page::service::Spec;
use muster_dashboard::page::usage::Sample;
use muster_dashboard::page::versions::Version;
use muster_dashboard::page::what_if::{Loss, Simulation};
use muster_proto::v1 as pb;
use muster_view::audit::Record;
use muster_view::backup::BackupStatus;
use muster_view::change::changes;
use muster_view::data_backup::DataBackups;
use muster_view::endpoint::Endpoint;
use muster_view::event::Event;
use muster_view::job::JobHistory;
use muster_view::node::NodeProbe;
use muster_view::plan::Plan;
use muster_view::recoveries::RecoveryList;
use muster_view::route::RouteList;
use muster_view::state::{NodeState, RecoveryState};
use muster_view::usage::Usage;

use super::cache::{Cache, Shared, Validity};
use crate::Session;
use crate::feed::Snapshot;

/// The number of events, and of audit records, that a page can filter.
const MAX_RECORDS: u32 = 1000;
/// The time limit for a read that a page waits for.
const READ_LIMIT: Duration = Duration::from_secs(3);
/// A read is repeated after this time even at the same revision, because the responding agent may have lagged.
const READ_MAX_AGE: Duration = Duration::from_secs(3);
/// The time limit for one simulation or explanation, or for all simulations of the overview.
const PLAN_LIMIT: Duration = Duration::from_secs(15);
/// The shortest interval between two computations of the same plan.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);
/// The same in a large cluster.
const PLAN_INTERVAL_LARGE: Duration = Duration::from_secs(30);
/// A plan is computed again after this time even at the same revision, because it depends on the time.
const PLAN_MAX_AGE: Duration = Duration::from_secs(60);
/// Refreshing one plan takes at most about a quarter of an agent's time for dry runs.
const PLAN_COST_FACTOR: u32 = 3;
/// The time between the two measurements from which CPU usage is computed.
const USAGE_WINDOW: Duration = Duration::from_millis(500);

/// The agents add a point to the history of a service's usage every 30 s.
const HISTORY_MAX_AGE: Duration = Duration::from_secs(10);

/// The results of recent reads.
#[derive(Default)]
pub(super) struct Caches {
    recoveries: Cache<RecoveryList>,
    events: Cache<Vec<Event>>,
    audit: Cache<Vec<Record>>,
    specs: Cache<Spec>,
    versions: Cache<Vec<Version>>,
    usage: Cache<Vec<Sample>>,
    histories: Cache<UsageHistory>,
    probes: Cache<Vec<NodeProbe>>,
    backups: Cache<BackupStatus>,
    data_backups: Cache<DataBackups>,
    endpoints: Cache<Vec<Endpoint>>,
    routes: Cache<RouteList>,
    jobs: Cache<JobHistory>,
    placements: Cache<Plan>,
    simulations: Cache<Simulation>,
    risks: Cache<(Cases, Vec<Simulation>)>,
}

/// Reads data for one request.
pub(super) struct Source<'a> {
    pub caches: &'a Caches,
    pub session: &'a Session,
    pub snapshot: &'a Snapshot,
}

impl Source<'_> {
    fn client(&self, limit: Duration) -> Client {
        Client::with_connection(&self.session.connection, limit)
    }

    /// Whether the leader is unavailable, so that reads must use an agent's local state.
    fn is_stale(&self) -> bool {
        self.snapshot.status.cluster.stale
    }

    fn read_validity(&self) -> Validity {
        Validity::exact(self.snapshot.status.cluster.revision, READ_MAX_AGE)
    }

    fn plan_validity(&self) -> Validity {
        let is_large = self.snapshot.status.nodes.len() > LARGE_CLUSTER_NODES;
        Validity {
            version: self.snapshot.status.cluster.revision,
            max_age: PLAN_MAX_AGE,
            min_age: if is_large { PLAN_INTERVAL_LARGE } else { PLAN_INTERVAL },
            cost_factor: PLAN_COST_FACTOR,
        }
    }

    /// All recoveries that the cluster keeps.
    pub async fn recoveries(&self) -> Shared<RecoveryList> {
        let is_open = self
            .snapshot
            .recoveries
            .recoveries
            .iter()
            .any(|recovery| recovery.state == RecoveryState::InProgress);
        // The duration of a recovery in progress grows without a new revision.
        let validity =
            if is_open { Validity::exact(self.snapshot.time_ms, READ_MAX_AGE) } else { self.read_validity() };
        let read = async {
            let request = pb::ListRecoveriesRequest { stale: self.is_stale(), ..Default::default() };
            Ok(RecoveryList::from(self.client(READ_LIMIT).list_recoveries(request).await?))
        };
        self.caches.recoveries.get(String::new(), validity, read).await
    }

    /// The newest events, oldest first.
    pub async fn events(&self, service: Option<&str>, node: Option<&str>) -> Shared<Vec<Event>> {
        let request = pb::WatchRequest {
            since_ms: Some(0),
            limit: MAX_RECORDS,
            service: service.map(str::to_owned),
            node: node.map(str::to_owned),
            ..Default::default()
        };
        let read = async {
            let mut client = self.client(READ_LIMIT);
            let mut events = Vec::new();
            let mut stream = client.watch(request).await?;
            while let Some(event) = stream.next(&mut client).await? {
                events.push(Event::from(event));
            }
            Ok(events)
        };
        let waiting_for = vec!["the events".to_owned()];
        let late = |_| Failure::TimedOut { limit: READ_LIMIT, waiting_for, goes_on: false };
        let bounded = async { tokio::time::timeout(READ_LIMIT, read).await.map_err(late)? };
        self.caches.events.get(format!("{service:?} {node:?}"), self.read_validity(), bounded).await
    }

    /// The newest audit records, oldest first. They are not shared among users.
    pub async fn audit(&self) -> Shared<Vec<Record>> {
        let request = pb::ReadAuditRequest {
            latest: true,
            limit: MAX_RECORDS,
            stale: self.is_stale(),
            ..Default::default()
        };
        let read = async {
            Ok(self
                .client(READ_LIMIT)
                .read_audit(request)
                .await?
                .records
                .into_iter()
                .map(Record::from)
                .collect())
        };
        self.caches.audit.get(self.session.user.clone(), self.read_validity(), read).await
    }

    /// The spec of a service.
    pub async fn spec(&self, name: &str) -> Shared<Spec> {
        let read = async {
            let names = vec![name.to_owned()];
            let request = pb::ListServicesRequest { names, stale: self.is_stale(), ..Default::default() };
            to_spec(name, self.client(READ_LIMIT).list_services(request).await?)
        };
        self.caches.specs.get(name.to_owned(), self.read_validity(), read).await
    }

    /// The versions of a service's spec, newest first.
    pub async fn versions(&self, name: &str) -> Shared<Vec<Version>> {
        let read = async {
            let kept = history::versions(&mut self.client(READ_LIMIT), name, self.is_stale()).await?;
            let preceding = std::iter::once(None).chain(kept.iter().map(|version| Some(&version.spec)));
            let versions = kept.iter().zip(preceding).map(|(version, before)| Version {
                revision: version.made,
                applied: version.applied.clone(),
                diff: before
                    .map(|before| changes(before, &version.spec).iter().flat_map(change::lines).collect()),
            });
            let mut versions: Vec<Version> = versions.collect();
            versions.reverse();
            Ok(versions)
        };
        self.caches.versions.get(name.to_owned(), self.read_validity(), read).await
    }

    /// The measured usage of a service's instances, or of a node and its instances.
    pub async fn usage(&self, service: Option<&str>, node: Option<&str>) -> Shared<Vec<Sample>> {
        let request = pb::ListProcessesRequest {
            service: service.unwrap_or_default().to_owned(),
            node: node.unwrap_or_default().to_owned(),
            measure: true,
            ..Default::default()
        };
        let read = async {
            let first = self.client(READ_LIMIT).list_processes(request.clone()).await?.usage;
            if first.is_empty() {
                return Ok(Vec::new());
            }
            tokio::time::sleep(USAGE_WINDOW).await;
            let second = self.client(READ_LIMIT).list_processes(request).await?.usage;
            Ok(second.into_iter().map(|latest| to_sample(&first, latest)).collect())
        };
        let validity = Validity { max_age: READ_MAX_AGE, ..self.plan_validity() };
        self.caches.usage.get(format!("{service:?} {node:?}"), validity, read).await
    }

    /// The usage of a service in the last hour.
    pub async fn usage_history(&self, service: &str) -> Shared<UsageHistory> {
        let request =
            pb::ListProcessesRequest { service: service.to_owned(), history: true, ..Default::default() };
        let read = async {
            let reply = self.client(READ_LIMIT).list_processes(request).await?;
            Ok(UsageHistory { points: reply.history, missing_nodes: reply.unheard })
        };
        let min_age = self.plan_validity().min_age;
        let validity = Validity { min_age, ..Validity::exact(0, HISTORY_MAX_AGE) };
        self.caches.histories.get(service.to_owned(), validity, read).await
    }

    /// The recent probes of a node, failures first. A node that is not alive is not asked, so that its page does not wait.
    pub async fn probes(&self, name: &str) -> Shared<Vec<NodeProbe>> {
        let read = async {
            let mut nodes = self.snapshot.status.nodes.iter();
            if !nodes.any(|node| node.name == name && node.state == NodeState::Alive) {
                return Ok(Vec::new());
            }
            let request = pb::ListProcessesRequest { node: name.to_owned(), ..Default::default() };
            let reply = self.client(READ_LIMIT).list_processes(request).await?;
            Ok(NodeProbe::of_node(&reply).unwrap_or_default())
        };
        let validity = Validity { max_age: READ_MAX_AGE, ..self.plan_validity() };
        self.caches.probes.get(name.to_owned(), validity, read).await
    }

    /// The state of backups. The caller must have checked that the session has the admin role.
    pub async fn backups(&self) -> Shared<BackupStatus> {
        let read = async {
            let request = pb::GetBackupsRequest { stale: self.is_stale() };
            Ok(BackupStatus::from(self.client(READ_LIMIT).get_backups(request).await?))
        };
        self.caches.backups.get(String::new(), self.read_validity(), read).await
    }

    /// The repository, with the backups and restores of one service or of all.
    pub async fn data_backups(&self, service: Option<&str>) -> Shared<DataBackups> {
        let service = service.unwrap_or_default();
        let read = async {
            let request = pb::GetDataBackupsRequest { stale: self.is_stale(), service: service.to_owned() };
            Ok(DataBackups::from(self.client(READ_LIMIT).get_data_backups(request).await?))
        };
        self.caches.data_backups.get(service.to_owned(), self.read_validity(), read).await
    }

    /// The endpoints of a service, ready or not.
    pub async fn endpoints(&self, name: &str) -> Shared<Vec<Endpoint>> {
        let read = async {
            let request = pb::ListEndpointsRequest { service: name.to_owned(), stale: self.is_stale() };
            let reply = self.client(READ_LIMIT).list_endpoints(request).await?;
            Ok(reply.services.into_iter().flat_map(|service| service.endpoints).map(Endpoint::from).collect())
        };
        self.caches.endpoints.get(name.to_owned(), self.read_validity(), read).await
    }

    /// All routes, and the ingress nodes.
    pub async fn routes(&self) -> Shared<RouteList> {
        let read = async {
            let request =
                pb::ListRoutesRequest { stale: self.is_stale(), traffic: true, ..Default::default() };
            Ok(RouteList::from(self.client(READ_LIMIT).list_routes(request).await?))
        };
        self.caches.routes.get(String::new(), self.read_validity(), read).await
    }

    /// The history of a job.
    pub async fn job(&self, name: &str) -> Shared<JobHistory> {
        let read = async { job::history(&mut self.client(READ_LIMIT), name, None, self.is_stale()).await };
        self.caches.jobs.get(name.to_owned(), self.read_validity(), read).await
    }

    /// The scheduler's verdicts for one instance.
    pub async fn placement(&self, service: &str, index: Option<u64>) -> Shared<Plan> {
        let request = pb::ExplainRequest { service: service.to_owned(), index, stale: self.is_stale() };
        let read = async { Ok(Plan::from(self.client(PLAN_LIMIT).explain(request).await?)) };
        let validity = Validity { min_age: PLAN_INTERVAL, ..self.plan_validity() };
        self.caches.placements.get(format!("{service} {index:?}"), validity, read).await
    }

    /// The effect of one loss.
    pub async fn simulation(&self, loss: &Loss) -> Shared<Simulation> {
        let read = async { self.simulate(&mut self.client(PLAN_LIMIT), loss).await };
        self.caches.simulations.get(format!("{loss:?}"), self.plan_validity(), read).await
    }

    /// The single failures of the cluster, and the results for those that were simulated in time.
    pub async fn risks(&self) -> Shared<(Cases, Vec<Simulation>)> {
        let status = &self.snapshot.status;
        let read = async {
            let cases = risks::cases(status);
            let mut results = Vec::new();
            let mut client = self.client(PLAN_LIMIT);
            if !status.has_quorum() {
                return Ok((cases, results));
            }

            for loss in &cases.simulated {
                match self.simulate(&mut client, loss).await {
                    Ok(simulation) => results.push(simulation),
                    Err(failure) if results.is_empty() => return Err(failure),
                    Err(_) => break,
                }
            }
            Ok((cases, results))
        };

        // The loss of a voter, or of any node in a small cluster, invalidates the result however recent it is.
        let alive = status.nodes.iter().filter(|node| node.session.is_some()).count();
        let key = format!("{} {}", status.cluster.quorum.margin, alive.min(LARGE_CLUSTER_NODES));
        self.caches.risks.get(key, self.plan_validity(), read).await
    }

    async fn simulate(&self, client: &mut Client, loss: &Loss) -> Result<Simulation, Failure> {
        let Loss { nodes: lose_nodes, zones: lose_zones } = loss.clone();
        let request = pb::SimulateRequest { lose_nodes, lose_zones, survive: 0, stale: self.is_stale() };
        let reply = client.simulate(request).await?;
        Ok(Simulation { quorum_lost: reply.quorum_lost, plan: reply.into() })
    }
}

fn to_sample(earlier: &[pb::MeasuredUsage], latest: pb::MeasuredUsage) -> Sample {
    let usage = Usage::from(&latest);
    let earlier =
        earlier.iter().find(|it| it.instance == latest.instance && it.generation == latest.generation);
    let cpu_millis = earlier.and_then(|earlier| usage.cpu_millis_since(&earlier.into()));
    Sample { instance: latest.instance, generation: latest.generation, cpu_millis, usage }
}

/// Converts a spec to TOML. Fails if it has keys that this version would drop, because the text can be applied again.
fn to_spec(name: &str, mut reply: pb::ListServicesReply) -> Result<Spec, Failure> {
    let missing = || Failure::NoSuch { kind: ObjectKind::Service, name: name.to_owned(), nearest: None };
    let view = reply.services.pop().ok_or_else(missing)?;
    if view.feature_level > features::HIGHEST {
        return Err(Failure::Unreadable(format!(
            "service {name} has keys that this version does not support; upgrade the program that serves the dashboard"
        )));
    }
    let spec = muster_wire::spec_from_proto(view.spec.ok_or_else(missing)?);
    let spec = spec.map_err(|error| Failure::Unreadable(error.to_string()))?;
    let toml = toml::to_string(&ServiceFile::from_iter([&spec]));
    let toml = toml.map_err(|error| Failure::Unreadable(error.to_string()))?;
    let annotations = view.annotations.into_iter().collect();
    Ok(Spec { toml, revision: reply.revision, annotations, tasks: spec.tasks })
}
