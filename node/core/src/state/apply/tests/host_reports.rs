use std::sync::Arc;

use super::*;
use crate::problem::{HostReport, MAX_PROBLEMS, Problem, kind};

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
