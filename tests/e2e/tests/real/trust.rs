//! Access control: users with roles, revocations, and the replacement of the CA under a running service.

use libtest_mimic::Trial;
use muster_harness::{Cluster, Ctl, HarnessError, stamps, tool, wait};
use muster_test_support::PATIENCE;

use crate::expect::check_output;
use crate::members::catches_up;
use crate::mistakes::unknown_token;
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("trust::users_and_their_roles", users),
        stage.own("trust::the_ca_is_replaced_under_a_running_service", 3, replaced_ca),
    ]
}

/// A `musterctl` command with a user's own context, against the first host.
fn as_user<'a>(cluster: &'a Cluster, context: &str, args: &[&str]) -> Ctl<'a> {
    let endpoint = cluster.hosts()[0].endpoint();
    let mut line = vec!["--context", context, "--endpoint", &endpoint];
    line.extend_from_slice(args);
    Ctl::new(&line, move |line| {
        tool::run_inside(&cluster.network().switch(), &cluster.binaries().musterctl, line)
    })
}

fn users(cluster: &mut Cluster) -> TestResult {
    let context = cluster.dir().join("viewer.toml").display().to_string();
    let create =
        |role: &str| cluster.ctl(&["--yes", "user", "create", "eve", "--role", role, "--out", &context]);
    create("viewer").prints(&["viewer.toml"])?;
    as_user(cluster, &context, &["status"]).prints(&["quorum"])?;
    as_user(cluster, &context, &["node", "cordon", "n1"]).exits(77, &["operator", "hint"])?;
    as_user(cluster, &context, &["token", "create"]).exits(77, &["admin"])?;
    create("operator").prints(&["viewer.toml"])?;
    as_user(cluster, &context, &["node", "label", "n1", "eve=here"]).succeeds()?;
    as_user(cluster, &context, &["token", "create"]).exits(77, &["admin"])?;
    cluster.ctl(&["user", "list"]).prints(&["user/eve", "operator"])?;
    cluster.ctl(&["--yes", "cert", "revoke", "user/eve"]).prints(&["revoked"])?;
    // An agent admits users according to its own copy of the state.
    catches_up(cluster, "n1")?;
    // The agent may close the connection before it has sent the refusal.
    as_user(cluster, &context, &["status"]).exits(77, &["revoked"])?;
    cluster.ctl(&["user", "remove", "eve"]).prints(&["removed"])?;
    catches_up(cluster, "n1")?;
    as_user(cluster, &context, &["status"]).exits(77, &["the user no longer exists"])?;
    cluster.ctl(&["node", "label", "n1", "eve-"]).succeeds()?;
    // A client without a certificate gets no information.
    let endpoint = cluster.hosts()[0].endpoint();
    let line = ["--endpoint", &endpoint, "status"];
    let naked = tool::run_inside(&cluster.network().switch(), &cluster.binaries().musterctl, &line)?;
    check_output(&naked, 77, &["certificate", "user create"])
}

fn replaced_ca(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let file = stamps::service(&cluster.binaries().muster, cluster.stamps().directory(), "steady", "");
    cluster.api().apply(&file)?;
    let run = cluster.stamps().running("steady", PATIENCE)?;
    let old_token = cluster.token().to_owned();
    let context = cluster.context().display().to_string();
    // The operator's own certificate is from the old CA, which therefore cannot be retired yet.
    cluster.ctl(&["cert", "rotate-ca"]).prints(&["user operator", "cert renew"])?;
    cluster.ctl(&["cert", "rotate-ca"]).exits(107, &["being replaced"])?;
    cluster.wait_until_healthy()?;
    cluster.ctl(&["cert", "renew", "--out", &context, "--yes"]).prints(&["operator.toml"])?;
    cluster.ctl(&["cert", "rotate-ca", "--finish"]).prints(&["no longer trusted"])?;
    cluster.ctl(&["status"]).eventually_prints(&["quorum 3/3"])?;
    let shown = cluster.ctl(&["cert", "show", "-o", "json"]).output()?.text();
    let shown: serde_json::Value =
        serde_json::from_str(&shown).map_err(|e| HarnessError::broken(format!("cert show: {e}")))?;
    if shown["authorities"].as_array().is_none_or(|all| all.len() != 1) {
        return Err(HarnessError::broken(format!("there should be one CA: {shown}")));
    }
    // A token from the old CA is rejected, and a new one is accepted.
    let first = cluster.hosts()[0].endpoint();
    let new = cluster.add_host()?;
    // Use a different secret: until the first host presents its new chain, the token is rejected as unknown.
    let stale = unknown_token(&old_token);
    let host = cluster.host(&new)?;
    wait::try_until_with_backoff(PATIENCE, "the old CA to be shown no longer", || {
        let refused = host.muster("join", &["--token", &stale, &first])?;
        if refused.status == 77 && refused.text().contains("not known here") {
            return Ok(Err(refused.text()));
        }
        check_output(&refused, 69, &["older than its CA"]).map(Ok)
    })?;
    let token = cluster.ctl(&["-q", "token", "create"]).output()?.text();
    check_output(&cluster.host(&new)?.muster("join", &["--token", token.trim(), &first])?, 0, &["joined"])?;
    // Every agent restarts with its stored credentials.
    for name in ["n1", "n2", "n3"] {
        let host = cluster.host(name)?;
        host.stop_agent()?;
        host.start()?;
        // With two agents down at once, the cluster would have no leader.
        wait::until_with_backoff(PATIENCE, &format!("the agent of {name} to be ready"), || host.ready())?;
    }
    cluster.ctl(&["wait", "cluster", "--for", "quorum", "--timeout", "20s"]).once().succeeds()?;
    cluster.uninterrupted("steady", &run)
}
