//! The services of a pair's cluster, and their first backup.

use std::time::Duration;

use muster_cluster::secrets::{self, Keyring};
use muster_core::command::{Command, Proposal, PutSecret, SecretWrite};
use muster_core::id::{RequestId, SecretName};
use muster_core::repository::{Keys, Location, RepositoryCommand};
use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceFile;
use muster_proto::v1;
use muster_proto::v1::node_link_client::NodeLinkClient;
use tokio::time::sleep;

use super::operator::{Operator, POLL_INTERVAL, service};
use crate::network::node;
use crate::operators::auditor::read_state;
use crate::operators::{timed, within};
use crate::programs::{BROKEN_VARIABLE, MIGRATE};

pub(super) const DATABASE: &str = "db";
pub(super) const SITE: &str = "site";
/// The time limit of each step.
const STEP_TIME: Duration = Duration::from_secs(30);

/// The keys of the database's file that operations change. All others have their defaults.
#[derive(Clone, Copy, Default)]
pub(super) struct DatabaseFile {
    pub count: u32,
    pub version: u32,
    pub is_broken: bool,
}

impl Operator {
    /// Starts the database with so many instances, and takes a backup.
    pub async fn set_up(&self, count: u32) -> Result<(), &'static str> {
        let has_all_hosts = |status: &v1::ClusterStatus| status.voters_alive as usize == self.places.len();
        self.wait_for(STEP_TIME, has_all_hosts).await.then_some(()).ok_or("the hosts do not join")?;

        self.notes().file.count = count;
        self.apply_database().await.ok_or("the database is refused")?;
        self.enable_backups().await.ok_or("backups cannot be enabled")?;
        let is_up = |status: &v1::ClusterStatus| has_instances_in_sync(status, count);
        self.wait_for(STEP_TIME, is_up).await.then_some(()).ok_or("the database does not start")?;

        self.back_up().await.ok_or("the backup fails")
    }

    pub async fn apply_database(&self) -> Option<()> {
        let DatabaseFile { count, version, is_broken } = self.notes().file;
        let variable = if is_broken { BROKEN_VARIABLE } else { "VERSION" };
        let commands = ["status", "position", "promote", "follow", "dump", "load"];
        let role: String = commands.map(|key| format!("role.{key} = ['/bin/{key}']\n")).concat();
        self.apply(&format!(
            "[[service]]\nname = '{DATABASE}'\nmode = 'promotable'\ncount = {count}\n\
             [[service.task]]\nname = 'server'\nexec.command = ['/bin/serve']\nexec.env.{variable} = '{version}'\n\
             role.data = '/srv/db'\n{role}"
        ))
        .await
    }

    /// Applies the next version of the site, which has a release command.
    pub async fn apply_site(&self) -> Option<()> {
        self.notes().site_version += 1;
        let version = self.notes().site_version;
        self.apply(&format!(
            "[[service]]\nname = '{SITE}'\nmode = 'replicated'\ncount = 2\nplacement.after = ['{DATABASE}']\n\
             placement.prefer = [{{ label = 'node == n2', weight = 50 }}]\n\
             [[service.task]]\nname = 'main'\nrelease = ['{MIGRATE}']\n\
             exec.command = ['/bin/serve']\nexec.env.VERSION = '{version}'\n"
        ))
        .await
    }

    async fn apply(&self, text: &str) -> Option<()> {
        let file: ServiceFile = toml::from_str(text).expect("the file is well-formed");
        let specs: Vec<ServiceSpec> = file.try_into().expect("the services are valid");
        let services = specs.iter().map(muster_wire::spec_to_proto).collect();
        let request = &v1::ApplyRequest { services, ..Default::default() };
        self.call("apply", |mut api| async move { api.apply(timed(request.clone())).await }).await.map(drop)
    }

    /// Proposes the two commands of `backup enable`. The operation itself would first test the store with real programs.
    async fn enable_backups(&self) -> Option<()> {
        // The first secret creates the key with which the repository's keys are sealed.
        let first =
            &v1::PutSecretRequest { name: "first".into(), value: "x".into(), create: true, request: None };
        self.call("secret create", |mut api| async move { api.put_secret(timed(first.clone())).await })
            .await?;
        sleep(POLL_INTERVAL).await;

        let members = self.connect(node(1));
        let (state, _) = read_state(&self.cluster, &members, 0).await?;
        let key = state.sealing_key()?.id;
        let sealing = Keyring::open(&self.places[0].data_dir).ok()?.get(key)?;
        let name = SecretName::repository();
        let keys = serde_json::to_vec(&Keys::default()).ok()?;
        let sealed = secrets::seal(&state, (key, &sealing), &name, &keys).ok()?;

        let location = Location { url: "/mnt/backups".to_owned(), ..Location::default() };
        let enable = RepositoryCommand::Enable { location, recipient: "age1".to_owned() };
        let put = PutSecret { name, key, sealed, how: SecretWrite::Create };

        let leader = self.status().await?.leader;
        let leader = self.places.iter().position(|place| place.name == leader)?;
        let mut link = NodeLinkClient::new(members.channel(leader));
        for command in [Command::PutSecret(put), Command::Repository(Box::new(enable))] {
            let proposal =
                Proposal { stamp: state.now, request: RequestId::default(), actor: "test".into(), command };
            let sender = v1::Sender { cluster_id: self.cluster.clone().into(), incarnation: 1, node: 1 };
            let request = v1::ForwardRequest {
                sender: Some(sender),
                proposal: muster_wire::encode_proposal(&proposal),
            };
            within(link.forward(timed(request))).await.ok()?;
        }
        Some(())
    }

    async fn back_up(&self) -> Option<()> {
        let job = format!("muster-backup-{DATABASE}");
        let act = Some(v1::act_on_job_request::Act::Run(true));
        let request = &v1::ActOnJobRequest { job: job.clone(), act, request: None };
        // The job may already have a run.
        self.call("job run", |mut api| async move { api.act_on_job(timed(request.clone())).await }).await;

        let has_ended = |status: &v1::ClusterStatus| {
            service(status, &job).and_then(|it| it.job.as_ref()).is_some_and(|job| job.current.is_none())
        };
        self.wait_for(STEP_TIME, has_ended).await.then_some(())
    }
}

/// Whether the database serves, and has so many instances that are all in sync.
pub(super) fn has_instances_in_sync(status: &v1::ClusterStatus, count: u32) -> bool {
    let Some(replication) = service(status, DATABASE).and_then(|it| it.replication.as_ref()) else {
        return false;
    };
    let is_ready =
        |it: &v1::ReplicaStatus| it.in_sync && matches!(it.state.as_str(), "primary" | "streaming");
    replication.state == "serving"
        && !replication.quorum_changing
        && replication.instances.len() == count as usize
        && replication.instances.iter().all(is_ready)
}
