//! The pages of a cluster that has problems.

use muster_dashboard::assets;
use muster_dashboard::page::risks;
use muster_dashboard::page::what_if::{Loss, Simulation};
use muster_dashboard::text::finish;
use muster_proto::v1 as pb;

use super::{Cluster, FAILED_AT_MS, PAGES, bad_states, cluster, render};

/// A healthy cluster of three voters, in which the service s0000 has just recovered.
fn recovered(change: impl FnOnce(&mut pb::ClusterStatus)) -> Cluster {
    let node = |index: usize| pb::NodeStatus {
        name: format!("n{index:04}"),
        role: "voter".to_owned(),
        state: "alive".to_owned(),
        session: Some(1),
        agent: "up".to_owned(),
        ..Default::default()
    };
    let mut status = pb::ClusterStatus {
        leader: "n0000".to_owned(),
        voters: 3,
        voters_alive: 3,
        margin: 1,
        nodes: (0..3).map(node).collect(),
        services: vec![service("s0000", "running")],
        ..Default::default()
    };
    change(&mut status);
    Cluster { status: status.into(), ..cluster(3, 1, "a") }
}

fn service(name: &str, state: &str) -> pb::ServiceStatus {
    let healthy = u32::from(state == "running");
    let (name, state, reason) = (name.to_owned(), state.to_owned(), "the reason".to_owned());
    pb::ServiceStatus { name, state, reason, wanted: 1, running: healthy, healthy, ..Default::default() }
}

fn first_card(cluster: &Cluster) -> String {
    let html = render(cluster, "/", true);
    html.split("data-section=\"").nth(1).and_then(|rest| rest.split('"').next()).expect("a card").to_owned()
}

#[test]
fn the_overview_leads_with_the_worst_finding_and_lists_all() {
    for (name, status) in bad_states::all() {
        let cluster = Cluster { status: status.into(), now_ms: bad_states::NOW_MS, ..cluster(3, 1, "a") };
        let heading = match name {
            "quorum_lost" | "paused_without_quorum" => Some("The quorum is lost"),
            "crash_loop" => Some("Service front is crashing"),
            "unplaced" => Some("Service reports is unplaced"),
            "no_primary" => Some("Service db has no primary"),
            "standbys_down" => Some("Commits of service db are blocked"),
            "disk_hung" => Some("n2 completes no writes to /var/lib/muster"),
            "fence_pending" => Some("front/0 waits for the fence of n3"),
            "volume_unavailable" => Some("Service git waits for its volumes"),
            _ => None,
        };
        let html = render(&cluster, "/", true);
        assert_eq!(first_card(&cluster), heading.map_or("problems", |_| "outage"), "{name}");
        assert!(heading.is_none_or(|text| html.contains(&format!("<h2>{text}</h2>"))), "{name}: {html}");
        let (effects, causes): (Vec<_>, Vec<_>) =
            cluster.status.cluster.health.iter().partition(|finding| finding.caused_by.is_some());
        assert_eq!(html.matches("data-severity=").count(), causes.len(), "{name}");
        assert_eq!(html.matches("data-effect=").count(), effects.len(), "{name}");
        for path in causes.iter().filter_map(|finding| finding.runbook.as_deref()) {
            assert!(html.contains(&format!("href=\"/assets/{path}\"")), "{name}: {html}");
            assert!(assets::runbooks().any(|asset| asset.name == path), "{path}");
        }
    }
}

#[test]
fn a_warning_precedes_a_successful_failover() {
    let cluster = recovered(|status| status.warnings.push("a certificate expires".to_owned()));
    assert_eq!(first_card(&cluster), "problems");
    assert!(render(&cluster, "/", true).contains("data-section=\"failover\""));
}

#[test]
fn a_lost_quorum_is_the_first_card_and_is_named_on_every_page() {
    let cluster = recovered(|status| {
        (status.voters_alive, status.margin, status.leader) = (1, -1, String::new());
        status.nodes[1..].iter_mut().for_each(|node| "lost".clone_into(&mut node.state));
        status.services = vec![service("s0000", "down")];
    });
    assert_eq!(first_card(&cluster), "outage");
    let html = render(&cluster, "/", true);
    for text in ["<h2>The quorum is lost</h2>", "n0001, n0002", "affected services: s0000", "lost-quorum.md"]
    {
        assert!(html.contains(text), "{text}: {html}");
    }
    assert!(!html.contains("data-section=\"failover\""), "{html}");
    for address in PAGES.iter().filter(|address| !address.starts_with("/part/")) {
        assert!(render(&cluster, address, true).contains("data-outage=\"The quorum is lost\""), "{address}");
    }
}

#[test]
fn the_page_of_a_node_shows_its_suspensions() {
    let cluster = recovered(|status| {
        status.nodes[0].suspended_ms = Some(2500);
        status.nodes[0].last_suspension = Some(pb::SuspensionStatus { ended_ms: 1, duration_ms: 1200 });
    });
    let (suspended, other) = (render(&cluster, "/nodes/n0000", true), render(&cluster, "/nodes/n0001", true));
    for text in ["Suspended for", "Last suspension"] {
        assert!(suspended.contains(text) && !other.contains(text), "{text}: {suspended}");
    }
}

#[test]
fn a_finished_failover_is_hidden_in_an_outage_and_for_a_removed_or_crashing_service() {
    assert_eq!(first_card(&recovered(|_| {})), "failover");
    let partly_crashing = pb::ServiceStatus { wanted: 2, healthy: 1, ..service("s0000", "crashing") };
    for services in
        [vec![], vec![partly_crashing], vec![service("s0000", "running"), service("web", "unplaced")]]
    {
        let html = render(&recovered(|status| status.services = services), "/", true);
        assert!(!html.contains("data-section=\"failover\""), "{html}");
    }
}

#[test]
fn a_database_shows_its_primary_its_promotion_and_a_standby_that_is_down() {
    let replica = |index: usize, role: &str, state: &str| pb::ReplicaStatus {
        instance: format!("s0000/{index}"),
        role: role.to_owned(),
        state: state.to_owned(),
        in_sync: state != "down",
        ..Default::default()
    };
    let cluster = recovered(|status| {
        let instances = vec![replica(0, "standby", "down"), replica(1, "primary", "primary")];
        let (id, node) = ("s0000/1".to_owned(), "n0000".to_owned());
        status.services[0].instances = vec![pb::InstanceStatus { id, node, ..Default::default() }];
        status.services[0].replication = Some(pb::ReplicationStatus { instances, ..Default::default() });
    });
    let overview = render(&cluster, "/", true);
    assert_eq!(overview.matches("<span class=\"role\">primary</span>").count(), 2, "{overview}");
    assert!(overview.contains(">s0000 primary</a>") && overview.contains("promoted on"), "{overview}");
    let page = render(&cluster, "/services/s0000", true);
    assert_eq!(page.matches("<td class=\"wide\">yes</td>").count(), 1, "{page}");
}

#[test]
fn a_failure_that_a_database_survives_is_no_warning() {
    let case = |(node, action): (&str, &str)| {
        let item = pb::PlanItem {
            service: "db".to_owned(),
            instance: "db/0".to_owned(),
            action: action.to_owned(),
            ..Default::default()
        };
        let plan = pb::PlanReply { items: vec![item], ..Default::default() }.into();
        (Loss { nodes: vec![node.to_owned()], zones: Vec::new() }, Simulation { plan, quorum_lost: false })
    };
    let (simulated, results) =
        [("n1", "stop"), ("n2", "keep"), ("n3", "failover")].map(case).into_iter().unzip();
    let loaded = (risks::Cases { simulated, ..Default::default() }, results);
    let with_replication = |replication| {
        let db = pb::ServiceStatus { replication, ..service("db", "running") };
        finish(risks::fragment(&recovered(|status| status.services = vec![db]).status, Ok(&loaded)))
    };

    let html = with_replication(Some(pb::ReplicationStatus::default()));
    let rows: Vec<&str> = html.split("data-verdict=").skip(1).collect();
    assert!(rows.iter().all(|row| row.starts_with("\"ok\"")), "{html}");
    assert!(rows[0].contains("a standby becomes the primary of db"), "{html}");

    let held = with_replication(None);
    assert!(held.contains("\"warn\"") && held.contains("Unavailable until the node returns: db/0"), "{held}");
}

#[test]
fn the_pages_of_a_service_and_a_node_show_the_copies_of_volumes() {
    let (_, status) = bad_states::all().into_iter().find(|(name, _)| *name == "volume_degraded").unwrap();
    let cluster = Cluster { status: status.into(), now_ms: bad_states::NOW_MS, ..cluster(3, 1, "a") };
    let service = render(&cluster, "/services/git", false);
    for text in ["data-volume=\"data\"", "93 %", "40 %, 2 min left", "no redundancy"] {
        assert!(service.contains(text), "{text}: {service}");
    }
    let node = render(&cluster, "/nodes/n2", false);
    assert!(
        node.contains("data-volume-copy=\"n2\" data-state=\"copying\"") && node.contains("80 GiB"),
        "{node}"
    );
    assert!(!render(&cluster, "/services/web", false).contains("data-section=\"volumes\""));
}

#[test]
fn a_job_shows_a_failed_run_and_an_overdue_tick() {
    let cluster = recovered(|status| {
        let last = Some(pb::RunStatus { state: "failed".to_owned(), ..Default::default() });
        let job = pb::JobStatus { last, next_tick_ms: Some(FAILED_AT_MS - 44_000), ..Default::default() };
        status.services = vec![pb::ServiceStatus { job: Some(Box::new(job)), ..service("dump", "idle") }];
    });
    let html = render(&cluster, "/jobs", true);
    assert!(html.contains("last run failed") && html.contains("overdue by 46 s"), "{html}");
}
