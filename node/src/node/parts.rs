//! Starts the components of an agent whose storage and Raft are open.

use std::sync::Arc;

use muster_api::handles::Handles;
use muster_auth::authorizer::Authorizer;
use muster_auth::notice::VerifiedNotice;
use muster_auth::recorder::Recorder;
use muster_auth::store::Store;
use muster_base::notify;
use muster_base::problems::Problems;
use muster_cluster::address_book::AddressBook;
use muster_cluster::follow;
use muster_cluster::followers::Followers;
use muster_cluster::leader_view::LeaderView;
use muster_cluster::lease_voter::LeaseVoter;
use muster_cluster::peers::{Peers, sender};
use muster_cluster::proposer::Proposer;
use muster_cluster::raft::{RaftHandle, RaftService};
use muster_cluster::renewal::Renewal;
use muster_cluster::replica::{NodeReplica, Published};
use muster_cluster::routers::PeerRouters;
use muster_cluster::secrets::Keyring;
use muster_cluster::secrets::fetch::Fetcher;
use muster_cluster::secrets::keeper::Keeper;
use muster_cluster::session_health::Healths;
use muster_config::ConfigError;
use muster_controller::planner::Planner;
use muster_core::id::SessionId;
use muster_core::problem::{HostReport, Problem};
use muster_core::state::features;
use muster_core::time::Timestamp;
use muster_host::agent;
use muster_host::guard_link::door::GuardConnector;
use muster_storage::directory::DataDirectory;
use muster_storage::history::History;
use muster_storage::seed;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::boots::Boots;
use super::node_io::{NodeIo, ServeHeartbeats};
use super::voter::Supervisor;
use super::{NodeError, Origin, RunOptions, last_contact, registration};
use crate::local::{self, Monitor};
use crate::{leader, notices, web};

/// The component that answers heartbeats.
pub(super) enum Voting {
    Supervised(Box<Supervisor>),
    Custom(ServeHeartbeats),
}

pub(super) struct Parts {
    pub(super) options: RunOptions,
    pub(super) origin: Origin,
    pub(super) directory: DataDirectory,
    pub(super) boots: Boots,
    pub(super) lease_voter: LeaseVoter,
    pub(super) fenced: mpsc::Sender<SessionId>,
    pub(super) history: History,
    pub(super) raft: RaftHandle,
    pub(super) published: Published,
    pub(super) address_book: AddressBook,
    pub(super) store: Store,
    pub(super) keyring: Keyring,
    pub(super) last_contact: watch::Sender<Option<Timestamp>>,
    pub(super) superseded: watch::Sender<Option<VerifiedNotice>>,
}

pub(super) struct Started {
    pub(super) agent: agent::AgentHandle,
    pub(super) heartbeats: Box<dyn Send>,
    pub(super) recorder: Recorder,
    pub(super) proposer: Proposer,
}

impl Voting {
    /// Returns a handle that stops the component when it is dropped. A voter process keeps running.
    fn start(self, handles: &Handles) -> Result<Box<dyn Send>, NodeError> {
        match self {
            Self::Supervised(supervisor) => {
                Ok(Box::new(AbortOnDropHandle::new(tokio::spawn(supervisor.run(handles.clone())))))
            }
            Self::Custom(serve) => {
                serve(handles.lease_voter.clone(), handles.fenced.clone()).map_err(NodeError::Thread)
            }
        }
    }
}

impl Parts {
    pub(super) fn start(
        &self,
        node_io: NodeIo,
        service: RaftService,
        follower: NodeReplica,
        (voting, fenced): (Voting, mpsc::Receiver<SessionId>),
        running: &CancellationToken,
        tasks: &TaskTracker,
    ) -> Result<Started, NodeError> {
        let me = self.origin.me;
        let state = self.published.state.clone();
        let peers = Peers::new(self.address_book.clone(), node_io.agent_dialer);
        let rejections = node_io.rejections;
        let recorder = Recorder::default();
        let name = self.origin.identity.node_name.as_str();
        let leader_view = LeaderView::new(me, self.raft.clone(), state.clone());
        let proposer =
            Proposer::new(me, name, self.raft.clone(), leader_view.clone(), peers.clone(), state.clone());

        let (healths, healths_rx) = watch::channel(Healths::default());
        let (agent, problems) = self.start_agent(self.agent_options(node_io.guard, &peers), &proposer);
        let followers = Followers::default();
        let controller =
            self.controller_options(&proposer, &peers, &followers, fenced, healths, node_io.planner);
        let stalled = controller.stalled.subscribe();
        tasks.spawn(muster_controller::run(controller, running.clone()));

        let report = watch::Sender::default();
        let (is_in_touch, in_touch) = watch::channel(false);
        let handles = Handles {
            me,
            name: name.into(),
            data_dir: self.directory.path().to_owned(),
            dashboard_urls: self.options.config.dashboard_urls().into(),
            balancer_addresses: self.options.config.balancer.listen.as_slice().into(),
            published: self.published.clone(),
            is_in_touch: in_touch,
            followers,
            proposer: proposer.clone(),
            leader_view: leader_view.clone(),
            raft: self.raft.clone(),
            peers: peers.clone(),
            lease_voter: self.lease_voter.clone(),
            history: self.history.clone(),
            healths: healths_rx,
            stalled,
            report: report.subscribe(),
            fenced: self.fenced.clone(),
            agent: agent.clone(),
            warnings: self.warnings().into(),
            authorizer: Authorizer::new(me, state.clone(), rejections.clone(), recorder.clone()),
            joins: muster_auth::join_rate::JoinRate::default(),
            live: node_io.live,
            keyring: self.keyring.clone(),
            supplied: Default::default(),
            traces: watch::Sender::default(),
            autoscaler: watch::Sender::default(),
            balancer: watch::Sender::default(),
            ingress: watch::Sender::default(),
            usage_records: Default::default(),
            dns: muster_api::dns_status::DnsStatus::default(),
            problems,
            rejections,
            recorder: recorder.clone(),
            superseded: self.superseded.clone(),
        };

        let heartbeats = voting.start(&handles)?;
        self.start_recorder_and_renewal(&handles, running, tasks);

        let incoming = (node_io.incoming)(self.published.state.clone(), running);
        let api = muster_api::Api::new(handles.clone(), running.clone());
        let router =
            node_io.is_real_host.then(|| self.start_host_tasks(report, &api, &handles, running, tasks));
        let api = api.serve(incoming, node_io.unix, service, router);
        tasks.spawn_on(api, &node_io.raft_runtime);
        let details = self.options.config.http.details;
        tasks.spawn(muster_api::http::serve(handles, node_io.http, details, running.clone()));

        tasks.spawn(self.follower(follower, peers.clone(), leader_view, is_in_touch).run(running.clone()));
        self.start_background_tasks(&proposer, peers, running, tasks)?;

        notify::ready();
        tracing::info!(node = name, id = %me, "the agent is listening");
        Ok(Started { agent, heartbeats, recorder, proposer })
    }

    /// Starts the reconciler of this host's instances. The agent's other components share its list of problems.
    fn start_agent(&self, options: agent::Options, proposer: &Proposer) -> (agent::AgentHandle, Problems) {
        let problems = options.problems.clone();
        let agent =
            agent::start(options, self.published.structural_changes.clone(), Arc::new(proposer.clone()));
        if let Some((device, timeout_s)) = self.options.config.guard.watchdog_settings() {
            agent.use_watchdog(agent::WatchdogConfig { device, timeout_s });
        }
        (agent, problems)
    }

    /// Starts the audit recorder, and the renewal of this node's certificate if its credentials can be reloaded.
    fn start_recorder_and_renewal(
        &self,
        handles: &Handles,
        running: &CancellationToken,
        tasks: &TaskTracker,
    ) {
        let submit = Arc::new(handles.proposer.clone());
        tasks.spawn(handles.recorder.clone().run(handles.me, submit, running.clone()));

        if let Some(live) = &handles.live {
            tasks.spawn(self.renewal(live.clone(), handles).run(running.clone()));
        }
    }

    /// Starts the tasks that need a real disk, network and process table. Returns the routes of the HTTP API.
    fn start_host_tasks(
        &self,
        report: watch::Sender<Arc<HostReport>>,
        api: &muster_api::Api,
        handles: &Handles,
        running: &CancellationToken,
        tasks: &TaskTracker,
    ) -> axum::Router {
        let config = &self.options.config;
        let web = web::start(config, api, handles, running);
        local::start(config, self.monitor(report, web.problems, handles), handles, tasks, running);
        leader::start(config, handles, tasks, running);
        let notifying = notices::notify_old_hosts(
            handles.me,
            self.raft.clone(),
            self.published.structural_changes.clone(),
        );
        tasks.spawn(running.clone().run_until_cancelled_owned(notifying));
        let recording =
            last_contact::keep(self.directory.raft(), self.raft.clone(), self.last_contact.clone());
        tasks.spawn(running.clone().run_until_cancelled_owned(recording));
        web.router
    }

    fn renewal(&self, live: muster_tls::ReloadableCredentials, handles: &Handles) -> Renewal {
        Renewal {
            me: handles.me,
            live,
            store: self.store.clone(),
            state: handles.published.state.clone(),
            proposer: handles.proposer.clone(),
            peers: handles.peers.clone(),
        }
    }

    fn monitor(
        &self,
        report: watch::Sender<Arc<HostReport>>,
        dashboard: watch::Receiver<Vec<Problem>>,
        handles: &Handles,
    ) -> Monitor {
        Monitor {
            me: handles.me,
            name: self.origin.name.clone(),
            raft_dir: self.directory.raft(),
            traces: handles.traces.subscribe(),
            ingress: handles.ingress.subscribe(),
            state: handles.published.state.clone(),
            proposer: handles.proposer.clone(),
            raft: handles.raft.clone(),
            peers: handles.peers.clone(),
            agent: handles.agent.clone(),
            rejections: handles.rejections.clone(),
            dashboard,
            components: handles.problems.clone(),
            report,
        }
    }

    fn follower(
        &self,
        replica: NodeReplica,
        peers: Peers,
        leader_view: LeaderView,
        is_in_touch: watch::Sender<bool>,
    ) -> follow::Follower {
        let me = self.origin.me;
        let state = self.published.structural_changes.clone();
        let mut own_sender = sender(&state.borrow(), me);
        own_sender.cluster_id = self.origin.cluster.0.to_be_bytes().to_vec().into();
        own_sender.incarnation = self.origin.incarnation.0;
        let seeds = self.origin.seed.peers.clone();
        let configured_peers = self.options.config.node.peers.iter().map(ToString::to_string).collect();
        follow::Follower {
            me,
            sender: own_sender,
            peers,
            address_book: self.address_book.clone(),
            seeds,
            configured_peers,
            raft: self.raft.clone(),
            leader_view,
            replica,
            state,
            is_in_touch,
        }
    }

    fn start_background_tasks(
        &self,
        proposer: &Proposer,
        peers: Peers,
        running: &CancellationToken,
        tasks: &TaskTracker,
    ) -> Result<(), NodeError> {
        let me = self.origin.me;
        let state = self.published.structural_changes.clone();
        let keeper = Keeper {
            me,
            keyring: self.keyring.clone(),
            state: state.clone(),
            raft: self.raft.clone(),
            proposer: proposer.clone(),
            peers,
        };
        tasks.spawn(keeper.run(running.clone()));
        let data_dir = self.directory.path().to_owned();
        let undone = self.origin.seed.bootstrap.clone();
        tasks.spawn(seed::keep(data_dir, me, undone, state.clone(), running.clone()));
        tasks.spawn(registration::announce_voter(
            self.lease_voter.clone(),
            self.boots.clone(),
            state.clone(),
            proposer.clone(),
            running.clone(),
        ));
        let config = self.options.config.clone();
        tasks.spawn(registration::compare_timing(config, state.clone(), running.clone()));
        let host = self.host()?;
        tasks.spawn(host.clone().describe(me, state, proposer.clone(), running.clone()));
        if let Some(token) = self.origin.seed.bootstrap.clone() {
            let bootstrap = registration::Bootstrapping {
                identity: self.origin.identity.clone(),
                cluster: self.origin.cluster,
                timing: self.origin.seed.timing,
                host,
                token,
                store: self.store.clone(),
            };
            let raft = self.raft.clone();
            let proposer = proposer.clone();
            let state = self.published.state.clone();
            tasks.spawn(registration::bootstrap(bootstrap, raft, proposer, state, running.clone()));
        } else {
            // The start that created the cluster may have been interrupted.
            let store = self.store.clone();
            let proposer = proposer.clone();
            let stop = running.clone();
            let state = self.published.state.clone();
            tasks.spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    _done = registration::hand_over_authority(&store, &proposer, state) => {}
                }
            });
        }
        Ok(())
    }

    fn controller_options(
        &self,
        proposer: &Proposer,
        peers: &Peers,
        followers: &Followers,
        fenced: mpsc::Receiver<SessionId>,
        healths: watch::Sender<Healths>,
        planner: Arc<dyn Planner>,
    ) -> muster_controller::Options {
        muster_controller::Options {
            me: self.origin.me,
            raft: self.raft.clone(),
            proposer: proposer.clone(),
            peers: peers.clone(),
            followers: followers.clone(),
            lease_voter: self.lease_voter.clone(),
            state: self.published.state.clone(),
            to_control: self.published.to_control.clone(),
            fenced,
            healths,
            stalled: watch::Sender::default(),
            last_contact: self.last_contact.subscribe(),
            planner,
        }
    }

    fn agent_options(&self, guard: Arc<dyn GuardConnector>, peers: &Peers) -> agent::Options {
        let secrets = Fetcher {
            me: self.origin.me,
            keyring: self.keyring.clone(),
            state: self.published.state.clone(),
            peers: peers.clone(),
        };
        agent::Options {
            node: self.origin.me,
            node_name: self.origin.name.clone(),
            cluster: self.origin.cluster,
            incarnation: self.origin.incarnation,
            data_dir: self.directory.path().to_owned(),
            journal: self.options.config.log.tasks_in_journal,
            dns: agent::ClusterDns::new(&self.options.config.dns.listen, &self.options.config.dns.domain),
            guard,
            secrets: Arc::new(secrets),
            routers: Arc::new(PeerRouters::new(self.origin.me, self.published.state.clone(), peers.clone())),
            problems: Problems::default(),
        }
    }

    fn host(&self) -> Result<registration::Host, ConfigError> {
        let config = &self.options.config;
        let description = muster_core::command::NodeDescription {
            addresses: Vec::new(),
            labels: config.labels(),
            capacity: config.capacity(),
            version: muster_guard::version::get().to_owned(),
            features: (features::LOWEST, features::HIGHEST),
            service_addresses: config.node.service_address.clone(),
        };
        Ok(registration::Host { addresses: config.own_addresses()?, description })
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        let torn = self.raft.status().torn_tail_bytes;
        if torn > 0 {
            warnings.push(format!(
                "{torn} bytes at the end of the log were partially written and were truncated at \
                 startup; no acknowledged write was lost"
            ));
        }
        warnings
    }
}
