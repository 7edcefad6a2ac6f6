//! Access control: users with roles, revocations, and the replacement of the CA under a running service.

use libtest_mimic::Trial;
use muster_harness::tool::{self, Finished};
use muster_harness::{Cluster, HarnessError, stamps, wait};
use muster_test_support::PATIENCE;

use crate::expect::{comes_to_say, first_response, says};
use crate::members::catches_up;
use crate::mistakes::unknown_token;
use crate::stage::{Played, Stage};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("trust::users_and_their_roles", users),
        stage.own("trust::the_ca_is_replaced_under_a_running_service", 3, replaced_ca),
    ]
}

/// Runs `musterctl` with a user's own context, against the first host.
fn as_user(cluster: &Cluster, context: &str, args: &[&str]) -> Result<Finished, HarnessError> {
    let endpoint = cluster.hosts()[0].endpoint();
    let mut line = vec!["--context", context, "--endpoint", &endpoint];
    line.extend_from_slice(args);
    tool::run_inside(&cluster.network().switch(), &cluster.binaries().musterctl, &line)
}

fn users(cluster: &mut Cluster) -> Played {
    let context = cluster.dir().join("viewer.toml").display().to_string();
    let create = |role: &str| {
        cluster.musterctl(&["--yes", "user", "create", "eve", "--role", role, "--out", &context])
    };
    says(&create("viewer")?, 0, &["viewer.toml"])?;
    says(&as_user(cluster, &context, &["status"])?, 0, &["quorum"])?;
    says(&as_user(cluster, &context, &["node", "cordon", "n1"])?, 77, &["operator", "hint"])?;
    says(&as_user(cluster, &context, &["token", "create"])?, 77, &["admin"])?;
    says(&create("operator")?, 0, &["viewer.toml"])?;
    says(&as_user(cluster, &context, &["node", "label", "n1", "eve=here"])?, 0, &[])?;
    says(&as_user(cluster, &context, &["token", "create"])?, 77, &["admin"])?;
    says(&cluster.musterctl(&["user", "list"])?, 0, &["user/eve", "operator"])?;
    says(&cluster.musterctl(&["--yes", "cert", "revoke", "user/eve"])?, 0, &["revoked"])?;
    // An agent admits users according to its own copy of the state.
    catches_up(cluster, "n1")?;
    // The agent may close the connection before it has sent the refusal.
    says(&first_response(|| as_user(cluster, &context, &["status"]))?, 77, &["revoked"])?;
    says(&cluster.musterctl(&["user", "remove", "eve"])?, 0, &["removed"])?;
    catches_up(cluster, "n1")?;
    says(&first_response(|| as_user(cluster, &context, &["status"]))?, 77, &["the user no longer exists"])?;
    says(&cluster.musterctl(&["node", "label", "n1", "eve-"])?, 0, &[])?;
    // A client without a certificate gets no information.
    let endpoint = cluster.hosts()[0].endpoint();
    let line = ["--endpoint", &endpoint, "status"];
    let naked = tool::run_inside(&cluster.network().switch(), &cluster.binaries().musterctl, &line)?;
    says(&naked, 77, &["certificate", "user create"])
}

fn replaced_ca(cluster: &mut Cluster) -> Played {
    cluster.form()?;
    let file = stamps::service(&cluster.binaries().muster, cluster.stamps().directory(), "steady", "");
    cluster.api().apply(&file)?;
    let run = cluster.stamps().running("steady", PATIENCE)?;
    let old_token = cluster.token().to_owned();
    let context = cluster.context().display().to_string();
    // The operator's own certificate is from the old CA, which therefore cannot be retired yet.
    says(&cluster.musterctl(&["cert", "rotate-ca"])?, 0, &["user operator", "cert renew"])?;
    says(&cluster.musterctl(&["cert", "rotate-ca"])?, 107, &["being replaced"])?;
    cluster.whole()?;
    says(&cluster.musterctl(&["cert", "renew", "--out", &context, "--yes"])?, 0, &["operator.toml"])?;
    says(&cluster.musterctl(&["cert", "rotate-ca", "--finish"])?, 0, &["no longer trusted"])?;
    comes_to_say(PATIENCE, &["quorum 3/3"], || cluster.musterctl(&["status"]))?;
    let shown = cluster.musterctl(&["cert", "show", "-o", "json"])?.success()?.text();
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
    wait::unless_wrong(PATIENCE, "the old CA to be shown no longer", || {
        let refused = host.muster("join", &["--token", &stale, &first])?;
        if refused.status == 77 && refused.text().contains("not known here") {
            return Ok(Err(refused.text()));
        }
        says(&refused, 69, &["older than its CA"]).map(Ok)
    })?;
    let token = cluster.musterctl(&["-q", "token", "create"])?.success()?.text();
    says(&cluster.host(&new)?.muster("join", &["--token", token.trim(), &first])?, 0, &["joined"])?;
    // Every agent restarts with its stored credentials.
    for name in ["n1", "n2", "n3"] {
        let host = cluster.host(name)?;
        host.stop_agent()?;
        host.start()?;
        // With two agents down at once, the cluster would have no leader.
        wait::until(PATIENCE, &format!("the agent of {name} to be ready"), || host.ready())?;
    }
    let status = || cluster.musterctl(&["wait", "cluster", "--for", "quorum", "--timeout", "20s"]);
    says(&status()?, 0, &[])?;
    cluster.stamps().untouched("steady", &run)
}
