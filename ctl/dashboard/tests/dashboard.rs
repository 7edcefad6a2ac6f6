//! Renders pages from constructed views. The browser tests in `tests/blackbox/` cover the scripts.

#[path = "../../../tests/fixtures/bad_states.rs"]
mod bad_states;
#[path = "dashboard/outage.rs"]
mod outage;
#[path = "dashboard/routes.rs"]
mod routes;
#[path = "dashboard/sites.rs"]
mod sites;

use std::collections::BTreeMap;
use std::time::Duration;

use muster_core::id::TaskName;
use muster_core::spec::{Check, Driver, ExecSpec, HealthSpec, TaskSpec};
use muster_dashboard::page::overview::History;
use muster_dashboard::page::service::{Content, Spec};
use muster_dashboard::page::usage::Sample;
use muster_dashboard::page::versions::Version;
use muster_dashboard::page::{self, risks};
use muster_dashboard::route::{Action, Page, Route, Tab};
use muster_dashboard::text::finish;
use muster_dashboard::{Context, assets};
use muster_proto::v1 as pb;
use muster_view::backup::BackupStatus;
use muster_view::endpoint::Endpoint;
use muster_view::event::Event;
use muster_view::job::JobHistory;
use muster_view::node::NodeProbe;
use muster_view::recoveries::RecoveryList;
use muster_view::site::Authorship;
use muster_view::status::Status;
use muster_view::usage::Usage;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const FAILED_AT_MS: u64 = 1_767_225_600_000;
const HOSTILE: &str = "<script>\"'&\u{202e}\x1b[2J\n";

struct Cluster {
    status: Status,
    events: Vec<Event>,
    recoveries: RecoveryList,
    endpoints: Vec<Endpoint>,
    history: JobHistory,
    routes: muster_view::route::RouteList,
    now_ms: u64,
}

/// A cluster whose last node is lost and whose last service has failed over. `text` is in every free-form field.
fn cluster(nodes: usize, services: usize, text: &str) -> Cluster {
    let node = |index: usize| pb::NodeStatus {
        name: format!("n{index:04}"),
        role: if index < 3 { "voter" } else { "worker" }.to_owned(),
        state: if index + 1 == nodes { "lost" } else { "alive" }.to_owned(),
        session: (index + 1 < nodes).then_some(1),
        agent: "up".to_owned(),
        version: text.to_owned(),
        labels: [("zone".to_owned(), format!("{text}{}", index % 10))].into_iter().collect(),
        ..Default::default()
    };
    let service = |index: usize| pb::ServiceStatus {
        name: format!("s{index:04}"),
        mode: "exclusive".to_owned(),
        state: if index + 1 == services { "degraded" } else { "running" }.to_owned(),
        reason: text.to_owned(),
        instances: vec![pb::InstanceStatus {
            id: format!("s{index:04}/0"),
            node: "n0000".to_owned(),
            state: "running".to_owned(),
            message: text.to_owned(),
            ..Default::default()
        }],
        job: (index % 10 == 1).then(|| Box::new(job(text))),
        ..autoscaled(text)
    };
    let recovery = pb::Recovery {
        revision: 7,
        service: format!("s{:04}", services - 1),
        instance: format!("s{:04}/0", services - 1),
        cause: "host-lost".to_owned(),
        from: format!("n{:04}", nodes - 1),
        to: "n0000".to_owned(),
        state: "recovered".to_owned(),
        last_heartbeat_ms: Some(FAILED_AT_MS),
        detected_ms: FAILED_AT_MS + 1000,
        placed_ms: Some(FAILED_AT_MS + 1000),
        started_ms: Some(FAILED_AT_MS + 1100),
        healthy_ms: Some(FAILED_AT_MS + 1500),
        total_ms: Some(1500),
        rto_ms: Some(1200),
        rto_missed: true,
        ..Default::default()
    };
    let status = pb::ClusterStatus {
        name: text.to_owned(),
        leader: "n0000".to_owned(),
        voters: 3,
        voters_alive: 2,
        warnings: vec![text.to_owned()],
        nodes: (0..nodes).map(node).collect(),
        services: (0..services).map(service).collect(),
        volume_sets: (0..services.min(256)).map(|index| volume_set(index, text)).collect(),
        volume_pools: vec![pool(text)],
        sites: vec![sites::site(text)],
        ..Default::default()
    };
    Cluster {
        status: status.into(),
        events: vec![pb::Event { message: text.to_owned(), ..Default::default() }.into()],
        recoveries: pb::ListRecoveriesReply { recoveries: vec![recovery], ..Default::default() }.into(),
        endpoints: (0..nodes).map(|index| endpoint(index, index + 1 < nodes, text)).collect(),
        history: history(text),
        routes: routes::list(services, text),
        now_ms: FAILED_AT_MS + 2000,
    }
}

fn volume_set(index: usize, text: &str) -> pb::VolumeSetStatus {
    let pending_import = Some(pb::VolumeImportStatus { node: "n0000".to_owned(), source: text.to_owned() });
    pb::VolumeSetStatus {
        service: format!("s{index:04}"),
        volumes: vec![pb::VolumeStatus { pending_import, ..Default::default() }],
        copies: vec![pb::VolumeCopyStatus {
            node: "n0000".to_owned(),
            error: text.to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn pool(text: &str) -> pb::VolumePoolStatus {
    let (location, error, unknown) = (text.to_owned(), text.to_owned(), vec![text.to_owned()]);
    pb::VolumePoolStatus { node: "n0000".to_owned(), location, error, unknown, ..Default::default() }
}

fn run(id: u64, state: &str, text: &str) -> pb::RunStatus {
    let attempt = pb::AttemptStatus { number: 1, message: text.to_owned(), ..Default::default() };
    pb::RunStatus {
        id,
        state: state.to_owned(),
        message: text.to_owned(),
        attempts: vec![attempt],
        ..Default::default()
    }
}

fn job(text: &str) -> pb::JobStatus {
    pb::JobStatus {
        schedule: Some(pb::JobSchedule { cron: text.to_owned(), zone: text.to_owned(), missed: 0 }),
        schedule_error: text.to_owned(),
        current: Some(run(100, "running", text)),
        last: Some(run(99, "succeeded", text)),
        ..Default::default()
    }
}

/// A full history, with a skipped tick and an unknown period as its newest entries.
fn history(text: &str) -> JobHistory {
    use pb::job_history_entry::{Entry, Skipped, Unknown};
    let runs = (1..=100).map(|id| Entry::Run(run(id, if id < 100 { "succeeded" } else { "running" }, text)));
    let skipped = Entry::Skipped(Skipped { count: 2, message: text.to_owned(), ..Default::default() });
    let entries = runs.chain([skipped, Entry::Unknown(Unknown::default())]);
    let history = entries.map(|entry| pb::JobHistoryEntry { entry: Some(entry) }).collect();
    JobHistory::new("s0001", pb::GetJobReply { status: Some(job(text)), history, ..Default::default() })
}

fn endpoint(index: usize, ready: bool, text: &str) -> Endpoint {
    Endpoint::from(pb::Endpoint {
        instance: format!("s0000/{index}"),
        addresses: vec!["fd00::1".to_owned()],
        ports: [(text.to_owned(), 8080)].into_iter().collect(),
        ready,
        state: if ready { "ready" } else { "lost" }.to_owned(),
        ..Default::default()
    })
}

/// A service with a published port, whose autoscaling is paused.
fn autoscaled(text: &str) -> pb::ServiceStatus {
    let route =
        Some(pb::RouteSpec { hosts: vec![text.to_owned()], path: "/api".to_owned(), ..Default::default() });
    let port =
        pb::NamedPort { name: text.to_owned(), port: 8080, publish: Some(80), route, ..Default::default() };
    let autoscaling = pb::AutoscalingStatus { paused: true, message: text.to_owned(), ..Default::default() };
    pb::ServiceStatus { ports: vec![port], autoscaling: Some(autoscaling), ..Default::default() }
}

fn spec(text: &str) -> Spec {
    let (check, second) =
        (Check::Exec(vec!["/bin/check".to_owned(), text.to_owned()]), Duration::from_secs(1));
    let health = HealthSpec {
        check,
        interval: 2 * second,
        timeout: second,
        failures: 3,
        start_timeout: None,
        restart_after: None,
    };
    let task = TaskSpec::new(TaskName::new("main").expect("a valid name"), Driver::Exec(ExecSpec::default()));
    let tasks = vec![TaskSpec { health: Some(health), ..task }];
    Spec { toml: text.to_owned(), revision: 1, annotations: BTreeMap::new(), tasks }
}

fn versions(text: &str) -> [Version; 2] {
    [
        Version {
            revision: 9,
            applied: Authorship { author: Some(text.to_owned()), ..Default::default() },
            diff: Some(vec![format!("+ key = {text}")]),
        },
        Version { revision: 4, applied: Authorship::default(), diff: None },
    ]
}

fn probe(text: &str) -> NodeProbe {
    let (kind, result, cause) = (text.to_owned(), "failed".to_owned(), Some(text.to_owned()));
    NodeProbe { kind, service: None, peer: None, result, cause }
}

/// Only the first service was measured.
fn samples(text: &str) -> [Sample; 1] {
    let usage = Usage { memory_bytes: Some(64 << 20), problem: Some(text.to_owned()), ..Usage::default() };
    [Sample { instance: "s0000/0".to_owned(), generation: 0, cpu_millis: Some(1050), usage }]
}

fn backups(text: &str) -> BackupStatus {
    let command = vec![text.to_owned(), "--password=hunter2".to_owned()];
    let service = pb::ServiceBackupView {
        condition: "gap".to_owned(),
        reason: text.to_owned(),
        gaps: vec![pb::PeriodView::default(); 5],
        last_test: Some(pb::RestoreTestView {
            duration_ms: 4200,
            node: text.to_owned(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let data = pb::DataBackupsView {
        repository: Some(pb::RepositoryView { failure: text.to_owned(), ..Default::default() }),
        services: vec![service],
        restores: vec![pb::DataRestoreView { progress: text.to_owned(), ..Default::default() }],
        ..Default::default()
    };
    BackupStatus::from(pb::BackupsView {
        data: Some(data),
        state: "failing".to_owned(),
        schedule: Some(pb::BackupSchedule { command, ..Default::default() }),
        last_good: Some(pb::SavedBackup { location: text.to_owned(), ..Default::default() }),
        last_failure: Some(pb::FailedBackup { message: text.to_owned(), ..Default::default() }),
        ..Default::default()
    })
}

const PAGES: [&str; 23] = [
    "/",
    "/services",
    "/services/s0000",
    "/services/s0000/logs",
    "/services/s0000/events",
    "/services/s0000/spec",
    "/services/s0000/versions",
    "/part/usage?service=s0000",
    "/part/usage?node=n0000",
    "/part/history/s0000",
    "/backups",
    "/jobs",
    "/routes",
    "/jobs/s0001",
    "/services/s0001/logs",
    "/nodes",
    "/nodes/n0000",
    "/recoveries",
    "/recoveries/7",
    "/what-if",
    "/events",
    "/audit",
    "/part/search?q=0",
];

fn render(cluster: &Cluster, address: &str, is_operator: bool) -> String {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let route = Route::parse(path, query).expect("a known page");
    let Cluster { status, events, recoveries, endpoints, history, routes, now_ms } = cluster;
    let headroom = |_: &str| vec![Some(900), Some(-5), None, Some(800)];
    let context =
        &Context { route: &route, status, headroom: &headroom, now_ms: *now_ms, is_operator, is_demo: true };
    let text = &status.cluster.name;
    let (spec, backups) = (spec(text), backups(text));
    finish(match &route.page {
        Page::Overview => page::overview::render(context, History { events, recoveries, is_current: true }),
        Page::Services => page::services::render(context, recoveries),
        Page::Jobs => page::jobs::render(context),
        Page::Routes => page::routes::render(context, Ok(routes)),
        Page::Service(name, tab) if *name == history.job.name => {
            let content =
                if *tab == Tab::Logs { Content::Run(Ok(history)) } else { Content::Runs(Ok(history)) };
            page::service::render(context, name, content)
        }
        Page::Service(name, Tab::Summary) => page::service::render(
            context,
            name,
            Content::Summary(Ok(recoveries), Ok(endpoints), Ok(&spec), Ok(&backups.data)),
        ),
        Page::Service(name, Tab::Logs) => page::service::render(context, name, Content::Logs),
        Page::Service(name, Tab::Events) => page::service::render(context, name, Content::Events(Ok(events))),
        Page::Service(name, Tab::Spec) => page::service::render(context, name, Content::Spec(Ok(&spec))),
        Page::Service(name, Tab::Versions) => {
            page::service::render(context, name, Content::Versions(Ok(&versions(text))))
        }
        Page::Usage => page::usage::fragment(context, Ok(&samples(text))),
        Page::History(name) => page::history::fragment(context, name, Ok(&sites::usage_history(text))),
        Page::Backups => {
            page::backups::render(context, Ok(&backups.data), is_operator.then_some(Ok(&backups)))
        }
        Page::Nodes => page::nodes::render(context),
        Page::Node(name) => page::node::render(context, name, Ok(events), &[probe(text)]),
        Page::Recoveries => page::recoveries::render(context, Ok(recoveries)),
        Page::Recovery(revision) => page::recoveries::render_one(context, *revision, Ok(recoveries)),
        Page::WhatIf => page::what_if::render(context),
        Page::Events => page::events::render(context, Ok(events)),
        Page::Audit => page::audit::render(context, Ok(&[])),
        _ => page::search::fragment(context),
    })
}

#[test]
fn text_from_the_cluster_stays_text() {
    let cluster = cluster(4, 3, HOSTILE);
    for address in PAGES {
        let html = render(&cluster, address, true);
        assert!(!html.contains("<script") && !html.contains(" style="), "{address}: {html}");
        assert!(!html.contains(['\u{202e}', '\x1b', '\n']), "{address}: {html}");
    }
    assert!(render(&cluster, "/events", true).contains(r"&lt;script&gt;&quot;'&amp;\u{202e}\u{1b}[2J\n"));
}

#[test]
fn a_viewer_gets_no_actions_and_no_log() {
    let cluster = cluster(4, 3, "a");
    let has =
        |is_operator, text: &str| PAGES.iter().any(|page| render(&cluster, page, is_operator).contains(text));
    assert!(has(true, "data-action=") && has(true, "data-log="));
    assert!(!has(false, "data-action=") && !has(false, "data-log="));
    assert!(render(&cluster, "/audit", false).contains("data-notice=\"forbidden\""));
}

#[test]
fn pages_of_a_large_cluster_are_small_and_show_problems_first() {
    let cluster = cluster(1000, 5000, "a");
    for address in PAGES {
        let size = render(&cluster, address, true).len();
        assert!(size < 64 << 10, "{address} has {size} bytes");
    }
    let overview = render(&cluster, "/", true);
    assert!(overview.contains("data-node=\"n0999\"") && overview.contains("data-service=\"s4999\""));
    assert!(render(&cluster, "/services?page=999", true).contains("4,951–5,000 of 5,000"));
    assert_eq!(render(&cluster, "/services?q=S012+running", true).matches("data-service=").count(), 10);
}

#[test]
fn the_service_page_shows_endpoints_with_problems_first_and_offers_to_resume_autoscaling() {
    let html = render(&cluster(1000, 3, "a"), "/services/s0000", true);
    for text in ["999 of 1,000 ready", "[fd00::1]:8080", "its node is lost", "data-action=\"autoscale\""] {
        assert!(html.contains(text), "{text}: {html}");
    }
}

#[test]
fn tasks_versions_usage_and_backups_are_shown() {
    let cluster = cluster(4, 3, "a b");
    for (address, text) in [
        ("/services/s0000", "took 4.2 s on a b"),
        ("/backups", "2 earlier gaps"),
        ("/services/s0000", "/bin/check 'a b'"),
        ("/services/s0000", "every 2 s, timeout 1 s, unhealthy after 3 failures"),
        ("/services/s0000/versions", "+ key = a b"),
        ("/services/s0000/versions", "rollback?name=s0000&amp;to=4"),
        ("/part/usage?service=s0000", r#">1.05</td><td class="r">64 MiB<"#),
        ("/part/usage?service=s0002", ">unknown<"),
        ("/part/usage?node=n0003", r#"Whole host</b></td><td class="r dim">unknown<"#),
        ("/backups", "The latest scheduled snapshot failed."),
    ] {
        let html = render(&cluster, address, true);
        assert!(html.contains(text), "{text}: {html}");
    }
    assert!(!render(&cluster, "/services/s0000/versions", true).contains("to=9"));
    assert!(!render(&cluster, "/backups", true).contains("hunter2"));
    assert!(render(&cluster, "/backups", false).contains("require the admin role"));
}

#[test]
fn the_output_is_shown_only_for_a_service_that_is_failing() {
    let mut cluster = cluster(4, 3, "a");
    let has_output = |cluster: &Cluster, address| render(cluster, address, true).contains("data-log=");
    assert!(!has_output(&cluster, "/services/s0002"));
    for service in &mut cluster.status.services {
        service.instances[0].restarts = 2;
    }
    assert!(has_output(&cluster, "/services/s0002") && !has_output(&cluster, "/services/s0000"));
}

#[test]
fn the_page_of_a_job_shows_every_kind_of_entry_and_the_selected_run() {
    let cluster = cluster(4, 3, "a");
    let html = render(&cluster, "/jobs/s0001", true);
    for text in
        ["2 ticks until", "lost in a disaster recovery", "cancel?name=s0001&amp;run=100", "1–50 of 102"]
    {
        assert!(html.contains(text), "{text}: {html}");
    }
    let log = |query: &str| render(&cluster, &format!("/services/s0001/logs{query}"), true);
    assert!(log("").contains("/v1/jobs/s0001/logs?run=100&") && log("?run=7").contains("logs?run=7&"));
    assert!(log("?run=101").contains("No such run"));
}

#[test]
fn a_failover_stays_on_the_overview_for_an_hour() {
    let mut cluster = cluster(4, 3, "a");
    cluster.now_ms = FAILED_AT_MS + 1500 + 3_600_000;
    let html = render(&cluster, "/", true);
    assert!(html.contains("n0003 was lost. 1 instance recovered in 1.5 s."), "{html}");
    assert!(html.contains("1.5 s, missed · target 1.2 s"), "{html}");
    assert!(html.contains(r#"class="seg health" x="55.00%" y="16%" width="20.00%""#), "{html}");
    cluster.now_ms += 1;
    assert!(!render(&cluster, "/", true).contains("data-section=\"failover\""));
}

#[test]
fn the_number_of_simulations_is_bounded_and_every_case_is_counted() {
    for (nodes, zones, simulated) in [(6, 0, 2), (41, 10, risks::MAX_CASES), (1000, 10, 2)] {
        let mut status = cluster(nodes, 1, "a").status;
        status.cluster.quorum.margin = 0;
        let cases = risks::cases(&status);
        assert_eq!((cases.fatal.len(), cases.simulated.len()), (3, simulated), "{nodes} nodes");
        assert_eq!(cases.fatal.len() + cases.simulated.len() + cases.skipped, nodes - 1 + zones);
    }
}

#[test]
fn every_referenced_file_is_embedded() {
    let files = assets::ALL.iter().map(|asset| asset.body).chain([assets::SHELL]);
    let references =
        files.flat_map(|body| body.split("\"/assets/").skip(1).chain(body.split("from \"./").skip(1)));
    let names: Vec<&str> = references.filter_map(|rest| rest.split('"').next()).collect();
    for name in &names {
        assert!(assets::ALL.iter().any(|asset| asset.name == *name), "{name} is not embedded");
    }
    assert!(assets::ALL.iter().all(|asset| names.contains(&asset.name)));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Default::default() })]

    #[test]
    fn every_name_survives_its_link(name in "(?s).{1,12}", value in "(?s).{1,12}") {
        for page in [Page::Service(name.clone(), Tab::Logs), Page::Node(name.clone()), Page::Action(Action::Move)] {
            let route = page.with("q", &value);
            let address = route.address();
            prop_assert!(address.chars().all(|c| c.is_ascii_alphanumeric() || "/?=%-_.".contains(c)), "{}", address);
            let (path, query) = address.split_once('?').expect("a query");
            prop_assert_eq!(Route::parse(path, query), Some(route));
        }
    }

    #[test]
    fn any_query_renders(query in "((page|q|instance|node|zone)=[-0-9a-z%+<]{0,22}&){0,4}", page in 0..PAGES.len()) {
        let html = render(&cluster(4, 3, "a"), &format!("{}?{query}", PAGES[page]), true);
        prop_assert_eq!(html.matches('<').count(), html.matches('>').count());
    }
}
