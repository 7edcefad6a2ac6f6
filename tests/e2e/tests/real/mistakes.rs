//! Bad input: one clear message with the remedy, the right exit status, and nothing lost.

use std::time::Duration;

use libtest_mimic::Trial;
use muster_harness::{Cluster, HarnessError, network, wait};
use muster_test_support::PATIENCE;

use crate::expect::{check_captured, check_output, until_timeout};
use crate::stage::{Stage, TestResult};

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.own("mistakes::before_a_cluster_exists", 1, before_a_cluster),
        stage.own("mistakes::data_directories", 1, data_directories),
        stage.own("mistakes::without_a_quorum", 3, without_a_quorum),
        stage.shared("mistakes::joining", joining),
        stage.shared("mistakes::of_operators", operators),
        stage.shared("mistakes::services_that_cannot_run", services),
    ]
}

fn before_a_cluster(cluster: &mut Cluster) -> TestResult {
    let host = cluster.host("n1")?;
    let wrong = host.write("wrong.toml", "[node]\nname = \"n1\"\nlistne = [\"10.77.0.1:7420\"]\n")?;
    let wrong = wrong.display().to_string();
    let muster = |args: &[&str]| host.muster_plain(args);
    check_output(&muster(&["agent", "--config", &wrong])?, 78, &["wrong.toml:3", "listne", "listen"])?;
    check_output(&muster(&["agent", "--config", "/nowhere/agent.toml"])?, 78, &["/nowhere/agent.toml"])?;
    check_output(&muster(&["agnet"])?, 64, &["agnet"])?;
    check_output(&host.muster("agent", &[])?, 78, &["muster init", "muster join"])?;
    let hasty = host.write("hasty.toml", "[node]\nname = \"n1\"\n[timing]\nlease_ttl_ms = 300\n")?;
    let hasty = hasty.display().to_string();
    check_output(&muster(&["agent", "--config", &hasty])?, 78, &["hasty.toml:3: timing"])?;
    let words = ["10.77.0.1:7420", "refused"];
    let status = |timeout: &str| cluster.musterctl(&["status", "--timeout", timeout]);
    check_output(&until_timeout(|response| check_output(response, 69, &words).is_ok(), status)?, 69, &words)
}

fn data_directories(cluster: &mut Cluster) -> TestResult {
    let host = cluster.host("n1")?;
    host.init()?;
    check_output(&host.muster("init", &[])?, 108, &["already belongs to node 'n1'", "move it away"])?;
    let identity = host.data_dir().join("identity.json");
    let good = std::fs::read_to_string(&identity).map_err(HarnessError::io("identity.json"))?;
    let edit = |path: &std::path::Path, text: &str| {
        std::fs::write(path, text).map_err(HarnessError::io(format!("{}", path.display())))
    };
    let agent = |host: &mut muster_harness::Host| -> Result<(i32, String), HarnessError> {
        host.start()?;
        host.agent_ends(PATIENCE)
    };

    edit(&identity, &with_machine_id(&good, "0123456789abcdef0123456789abcdef"))?;
    let (status, text) = agent(host)?;
    check_captured(
        "muster agent on a clone",
        status,
        &text,
        107,
        &["0123456789abcdef", "copy of a disk image"],
    )?;
    edit(&identity, "{ damaged")?;
    let (status, text) = agent(host)?;
    check_captured(
        "muster agent with a damaged identity",
        status,
        &text,
        78,
        &["identity.json is damaged", "restore"],
    )?;
    edit(&identity, &good)?;

    let format = host.data_dir().join("FORMAT");
    let old = std::fs::read_to_string(&format).map_err(HarnessError::io("FORMAT"))?;
    edit(&format, "999\n")?;
    let (status, text) = agent(host)?;
    check_captured(
        "muster agent on a newer format",
        status,
        &text,
        78,
        &["format 999", "start the version that"],
    )?;
    edit(&format, &old)?;

    port_in_use(host)?;
    // None of these errors has lost any data.
    host.start()?;
    cluster.make_operator()?;
    cluster.wait_until_healthy()?;
    let host = cluster.host("n1")?;
    check_output(&host.muster("agent", &[])?, 107, &["another agent is using"])?;
    cluster.ctl(&["node", "remove", "n1", "--yes"]).exits(107, &["n1", "hint"])?;
    twin(cluster.host("n1")?)
}

/// The cluster has recorded a boot of this voter that its data directory does not contain.
fn twin(host: &mut muster_harness::Host) -> TestResult {
    host.stop_agent()?;
    // The next agent would otherwise attach to the voter process, whose boot is its own.
    host.crash()?;
    let boots = host.data_dir().join("boots.json");
    std::fs::write(boots, r#"{"seen":[1,7],"announced":[]}"#).map_err(HarnessError::io("boots.json"))?;
    host.start()?;
    let (status, text) = host.agent_ends(PATIENCE)?;
    check_captured("muster agent with a twin", status, &text, 1, &["another agent has started as node n1"])
}

fn with_machine_id(identity: &str, id: &str) -> String {
    let lines = identity.lines().map(|line| match line.split_once("\"machine_id\":") {
        Some((before, _)) => format!("{before}\"machine_id\": {id:?}"),
        None => line.to_owned(),
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn port_in_use(host: &mut muster_harness::Host) -> TestResult {
    let (namespace, endpoint) = (host.namespace().to_owned(), host.endpoint());
    let bound = std::thread::spawn(move || -> Result<std::net::TcpListener, HarnessError> {
        network::enter(&namespace)?;
        std::net::TcpListener::bind(endpoint).map_err(HarnessError::io("taking the port"))
    });
    let listener = bound.join().map_err(|_| HarnessError::broken("the thread panicked"))??;
    host.start()?;
    let (status, text) = host.agent_ends(PATIENCE)?;
    drop(listener);
    check_captured("muster agent without its port", status, &text, 1, &["10.77.0.1:7420", "another program"])
}

/// With two of three voters down, nothing changes, every command reports the reason, and the cluster recovers when they return.
fn without_a_quorum(cluster: &mut Cluster) -> TestResult {
    cluster.form()?;
    let leader = cluster.api().leader()?;
    for host in cluster.others(&[&leader]) {
        cluster.host(&host)?.crash()?;
    }
    let name = cluster.outsider()?;
    let (left, token) = (cluster.host(&leader)?.endpoint(), cluster.token().to_owned());
    let joined = cluster.outside(&name)?.muster("join", &["--token", &token, &left])?;
    if ![75, 106].contains(&joined.status) {
        return Err(HarnessError::broken(format!("joining without a quorum ended with {joined:?}")));
    }
    check_output(&joined, joined.status, &["hint"])?;
    reports_lost_quorum(cluster, &["cordon", "n1"], &["quorum", "hint"])?;
    reports_lost_quorum(cluster, &["node", "cordon", "n1"], &["quorum", "hint"])?;
    reports_lost_quorum(cluster, &["status"], &["quorum", "--stale"])?;
    reports_lost_quorum(cluster, &["status", "--stale"], &["n1", "n2", "n3", "the local state of"])?;
    for host in cluster.others(&[&leader]) {
        cluster.host(&host)?.start()?;
    }
    cluster.wait_until_healthy()?;
    check_output(&cluster.outside(&name)?.muster("join", &["--token", &token, &left])?, 0, &["joined"])
}

fn reports_lost_quorum(cluster: &Cluster, command: &[&str], words: &[&str]) -> TestResult {
    let run = |timeout: &str| cluster.musterctl(&[command, &["--timeout", timeout]].concat());
    check_output(&until_timeout(|response| check_output(response, 106, words).is_ok(), run)?, 106, words)
}

fn joining(cluster: &mut Cluster) -> TestResult {
    let name = cluster.outsider()?;
    // It must outlast all attempts below, some of which wait for a timeout.
    let once = cluster.api().create_token(Duration::from_secs(600), 1)?;
    let expiring = cluster.api().create_token(Duration::from_millis(1), 1)?;
    wait::pass(Duration::from_millis(50));
    let first = cluster.hosts()[0].endpoint();
    let unknown = unknown_token(cluster.token());
    let host = cluster.outside(&name)?;
    let join = |token: &str, to: &str| host.muster("join", &["--token", token, to]);
    check_output(&host.muster("join", &[&first])?, 64, &["no token was given", "standard input"])?;
    check_output(&join("nonsense", &first)?, 78, &["muster1.ID.SECRET", "token create"])?;
    check_output(&join(&once, "10.77.0.250:7420")?, 69, &["10.77.0.250:7420", "no agent responded"])?;
    check_output(&join(&once, &first.replace("7420", "7421"))?, 69, &["10.77.0.1:7421", "port 7420"])?;
    check_output(&join(&unknown, &first)?, 77, &["not known here", "token create"])?;
    let foreign = foreign_token(cluster.token());
    check_output(&join(&foreign, &first)?, 69, &["another cluster"])?;
    check_output(&join(&expiring, &first)?, 77, &["expired", "token create"])?;
    check_output(&host.muster_with_stdin("join", &[&first], &once)?, 0, &["joined"])?;
    // The host now belongs to a cluster, regardless of the token.
    check_output(&join(&once, &first)?, 108, &["already belongs to node", "move it away"])?;
    host.forget()?;
    check_output(&join(&once, &first)?, 77, &["used up", "token create"])?;
    let fresh = cluster.api().create_token(Duration::from_secs(60), 1)?;
    let host = cluster.outside(&name)?;
    check_output(&host.muster("join", &["--token", &fresh, &first])?, 108, &["in the cluster already"])?;
    // The node never started, so it can be removed like any absent node.
    cluster.ctl(&["node", "remove", &name, "--yes"]).succeeds()
}

/// A token of the same cluster with another secret.
pub fn unknown_token(real: &str) -> String {
    let turn = |part: &str| part.chars().map(|c| if c == 'a' { 'b' } else { 'a' }).collect::<String>();
    let parts = real.split('.').enumerate();
    parts.map(|(at, part)| if at == 2 { turn(part) } else { part.to_owned() }).collect::<Vec<_>>().join(".")
}

/// A token as another cluster would issue it, with a pin that does not match this cluster's CA.
fn foreign_token(real: &str) -> String {
    let own = real.rsplit_once('.').map_or("", |(_, pin)| pin);
    real.replace(own, &"0123456789abcdef".repeat(2))
}

fn operators(cluster: &mut Cluster) -> TestResult {
    cluster.ctl(&["frobnicate"]).exits(64, &["frobnicate"])?;
    cluster.ctl(&["drain"]).exits(64, &["NODE"])?;
    cluster.ctl(&["drain", "n9"]).exits(105, &["n9", "node list"])?;
    cluster.ctl(&["service", "show", "nothing"]).exits(105, &["nothing", "service list"])?;
    cluster.ctl(&["move", "nothing", "--to", "n1"]).exits(105, &["nothing"])?;
    cluster.ctl(&["token", "revoke", "nothing"]).exits(105, &["nothing", "token list"])?;
    cluster.ctl(&["node", "remove", "n1", "--yes"]).exits(107, &["n1", "alive", "muster leave"])?;
    cluster.ctl(&["wait", "cluster", "--for", "quorum"]).succeeds()?;
    let waited = until_timeout(
        |response| check_output(response, 124, &["n1"]).is_ok(),
        |timeout| cluster.musterctl(&["wait", "node/n1", "--for", "drained", "--timeout", timeout]),
    )?;
    check_output(&waited, 124, &["n1"])?;
    cluster
        .ctl(&["drain", "n9", "-o", "json"])
        .exits(105, &["\"error\"", "\"code\"", "MU1003", "\"hint\""])?;
    let dir = cluster.dir();
    let file = |name: &str, text: &str| -> Result<String, HarnessError> {
        let path = dir.join(name);
        std::fs::write(&path, text).map_err(HarnessError::io(name))?;
        Ok(path.display().to_string())
    };
    let body = "[[service.task]]\nname = \"t\"\n[service.task.exec]\ncommand = [\"/bin/sleep\", \"9\"]\n";
    let unknown_key = file("key.toml", &format!("[[service]]\nname = \"a\"\nmdoe = \"exclusive\"\n{body}"))?;
    cluster.ctl(&["service", "apply", "-f", &unknown_key]).exits(78, &["key.toml:3", "mdoe", "mode"])?;
    let wrong_type = file("type.toml", &format!("[[service]]\nname = \"a\"\npriority = \"high\"\n{body}"))?;
    cluster.ctl(&["service", "apply", "-f", &wrong_type]).exits(78, &["type.toml:3", "priority"])?;
    let twice = format!("[[service]]\nname = \"a\"\n{body}");
    let twice = file("twice.toml", &format!("{twice}{twice}"))?;
    cluster.ctl(&["service", "apply", "-f", &twice]).exits(78, &["a", "twice"])?;
    cluster.ctl(&["service", "apply", "-f", "/nowhere.toml"]).exits(78, &["/nowhere.toml"])?;
    cluster.ctl(&["service", "list", "-o", "name"]).succeeds()
}

/// These services are accepted but cannot run. Muster must report that, with the reason.
fn services(cluster: &mut Cluster) -> TestResult {
    let declare = |name: &str, placement: &str, exec: &str| {
        cluster.api().apply(&format!(
            "[[service]]\nname = {name:?}\n{placement}\n[service.restart]\nattempts = 1\nbackoff = \"100ms..100ms\"\n\
             [[service.task]]\nname = \"t\"\n[service.task.exec]\n{exec}\n"
        ))
    };
    let sleep = "command = [\"/bin/sleep\", \"600\"]";
    declare("label", "[service.placement]\nrequire = [\"disk == ssd\"]", sleep)?;
    declare("command", "", "command = [\"/nowhere/program\"]")?;
    declare("user", "", &format!("{sleep}\nuser = \"nobody-of-that-name\""))?;
    let shows = |name: &str, words: &[&str]| cluster.ctl(&["service", "show", name]).eventually_prints(words);
    let judged = shows("command", &["/nowhere/program: no such file"])
        .and_then(|()| shows("user", &["user nobody-of-that-name does not exist"]))
        .and_then(|()| {
            cluster.ctl(&["service", "explain", "label"]).eventually_prints(&["disk", "n1", "n2", "n3"])
        })
        .and_then(|()| cluster.ctl(&["status", "--check"]).exits(2, &["label"]));
    for name in ["label", "command", "user"] {
        cluster.api().remove_service(name)?;
    }
    judged
}
