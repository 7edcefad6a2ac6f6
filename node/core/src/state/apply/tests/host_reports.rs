use std::sync::Arc;

use super::*;
use crate::probe::{self, MAX_PROBES, Probe};
use crate::problem::{HostReport, MAX_MESSAGE_BYTES, MAX_PROBLEMS, Problem, kind, suspension};
use crate::state::rules::Rules;
use crate::state::session::Session;

fn report(node: NodeId, messages: impl IntoIterator<Item = String>) -> Command {
    let problems = messages.into_iter().map(|message| Problem::new(kind::DISK_LOW, message)).collect();
    Command::ReportHost { node, report: Arc::new(HostReport { problems, ..HostReport::default() }) }
}

#[test]
fn each_new_and_each_resolved_problem_is_one_event() {
    let mut cluster = Cluster::new(1);
    let node = cluster.nodes[0];
    let mut events = |messages: &[&str]| {
        let outcome = cluster.must(report(node, messages.iter().map(ToString::to_string)));
        Vec::from_iter(
            outcome.events.iter().map(|event| format!("{} {}", event.kind.as_str(), event.message)),
        )
    };
    assert_eq!(events(&["a"]), ["ProblemFound disk_low: a"]);
    assert_eq!(events(&["a"]), [""; 0]);
    assert_eq!(events(&["b"]), ["ProblemResolved resolved: disk_low: a", "ProblemFound disk_low: b"]);
    let too_many = report(node, (0..=MAX_PROBLEMS).map(|number| number.to_string()));
    assert!(matches!(cluster.refuses(too_many), Refusal::Limit { .. }));
    assert_eq!(cluster.state.nodes[&node].report.problems.len(), 1);
}

fn report_probes(node: NodeId, probes: impl IntoIterator<Item = (Probe, probe::Outcome)>) -> Command {
    let report = HostReport { probes: probes.into_iter().collect(), ..HostReport::default() };
    Command::ReportHost { node, report: Arc::new(report) }
}

#[test]
fn probes_are_stored_and_limited_only_from_their_feature_level() {
    let level = Rules::V0_4.level();
    let connection =
        |peer| (Probe::of_host(probe::kind::REPLICATION).to(NodeId(peer)), probe::Outcome::Passed);
    let connections = |node, count| report_probes(node, (0..).take(count).map(connection));
    let mut old = Cluster::at_level(1, level - 1);
    let node = old.nodes[0];
    assert!(!old.changes(connections(node, MAX_PROBES + 1)));
    assert!(old.state.nodes[&node].report.probes.is_empty());

    let mut new = Cluster::at_level(1, level);
    let node = new.nodes[0];
    assert!(new.changes(connections(node, MAX_PROBES)));
    assert!(!new.changes(connections(node, MAX_PROBES)));
    assert!(matches!(new.refuses(connections(node, MAX_PROBES + 1)), Refusal::Limit { .. }));
    let (ingress, long) = (Probe::of_host(probe::kind::INGRESS), "é".repeat(MAX_MESSAGE_BYTES));
    let too_long = report_probes(node, [(ingress.clone(), probe::Outcome::Failed(long.clone()))]);
    assert!(matches!(new.refuses(too_long), Refusal::Limit { .. }));
    assert!(new.changes(report_probes(node, [(ingress, probe::Outcome::failed(long))])));
}

#[test]
fn probes_are_read_by_service_and_are_unknown_without_an_agent() {
    let mut cluster = Cluster::at_level(2, Rules::V0_4.level());
    let (node, peer, db) = (cluster.nodes[0], cluster.nodes[1], name("db"));
    let failed = |cause: &str| probe::Outcome::failed(cause.to_owned());
    let archive = Probe::of(probe::kind::ARCHIVE, &db);
    let probes = [
        (Probe::of_host(probe::kind::INGRESS), failed("host")),
        (Probe::of(probe::kind::WRITE, &name("app")), failed("earlier service")),
        (archive.clone(), probe::Outcome::Passed),
        (Probe::of(probe::kind::REPLICATION, &db).to(peer), failed("refused")),
        (Probe::of(probe::kind::WRITE, &db), failed("read-only")),
        (Probe::of(probe::kind::ARCHIVE, &name("db2")), failed("later service")),
    ];
    cluster.must(report_probes(node, probes));
    let causes =
        |state: &State| state.failed_probes(node, &db).map(|(_, cause)| cause).collect::<Vec<_>>().join(", ");
    assert_eq!(causes(&cluster.state), "refused, read-only");
    assert_eq!(cluster.state.probe(node, &archive), Some(&probe::Outcome::Passed));
    assert_eq!(cluster.state.probe(peer, &archive), None);

    let (session, mut without_agent) = (cluster.session(node).unwrap(), cluster.state.clone());
    let gone = Session { agent_gone: Some(without_agent.now), ..without_agent.sessions[&session].clone() };
    without_agent.sessions.insert(session, gone);
    cluster.lose(node);
    for state in [&without_agent, &cluster.state] {
        assert_eq!((state.probe(node, &archive), causes(state)), (None, String::new()));
    }
}

#[test]
fn setting_the_time_back_restarts_timers_and_revives_no_token() {
    let mut cluster = Cluster::new(2);
    let (right, minute) = (cluster.state.now, Duration::from_secs(60));
    let grant = |id: &str, expires| {
        Command::CreateToken(TokenGrant {
            id: id.to_owned(),
            hash: [9; 32],
            role: Role::Auto,
            expires,
            uses: 1,
        })
    };
    let ahead = right.plus(minute * 1000);
    cluster.must(grant("valid", ahead.plus(minute)));
    cluster.must(grant("expired", right.plus(minute)));
    cluster.wait(60_000);
    let lost = cluster.nodes[1];
    cluster.lose(lost);
    assert_eq!(cluster.state.now, ahead);
    assert!(!cluster.changes(Command::CorrectClock { to: ahead.plus(minute) }));
    assert!(cluster.changes(Command::CorrectClock { to: right }));
    let state = &cluster.state;
    assert_eq!((state.now, state.clock_corrected), (right, state.revision));
    assert_eq!(state.nodes[&lost].lost.unwrap().since, right);
    assert_eq!(state.tokens["valid"].expires, right.plus(minute));
    assert!(!state.tokens.contains_key("expired"));
}

#[test]
fn a_renewal_while_the_clocks_are_behind_does_not_shorten_a_certificate() {
    let mut cluster = Cluster::new(1);
    let (node, behind) = (cluster.nodes[0], cluster.state.now);
    let renew = Command::IssueCertificate(crate::command::NewCertificate::Node { node, token_hash: None });
    cluster.wait(100 * 86_400);
    cluster.must(renew.clone());
    let ends = cluster.state.nodes[&node].certificates.ends;
    cluster.must(Command::CorrectClock { to: behind });
    let at = cluster.next();
    let proposal =
        Proposal { stamp: behind, request: RequestId::default(), actor: "n1".into(), command: renew };
    assert!(cluster.state.apply(at, &proposal).reply.is_ok());
    assert_eq!((cluster.state.now, cluster.state.nodes[&node].certificates.ends), (behind, ends));
}

#[test]
fn a_restart_is_advised_only_if_it_makes_the_instance_suspendable() {
    for (level, count) in [(features::HIGHEST, 1), (features::PREVIOUS, 1)] {
        let mut cluster = Cluster::at_level(2, level);
        let (node, other) = (cluster.nodes[0], cluster.nodes[1]);
        for (name, suspend_for, on) in [
            ("old", None, node),
            ("new", None, node),
            ("never", Some(Duration::ZERO), node),
            ("moved", None, other),
        ] {
            cluster.put(ServiceSpec { suspend_for, ..spec(name, Mode::Exclusive) });
            cluster.place(&slot(name, 0), on);
        }
        let reported = ["never", "moved", "removed", "old"].map(|name| slot(name, 0));
        let advice = suspension::problems(&cluster.state, node, &reported);
        assert_eq!(advice.len(), count, "{advice:?}");
        assert!(advice.iter().all(|it| it.is_advisory() && it.message.contains("service restart old'")));
    }
}
