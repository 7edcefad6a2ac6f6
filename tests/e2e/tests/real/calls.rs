//! Operator calls to running instances, through any agent.

use libtest_mimic::Trial;
use muster_harness::{Cluster, HarnessError, Host, wait};
use muster_test_support::PATIENCE;

use crate::expect::check_output;
use crate::stage::{Stage, TestResult};

/// Two instances on different hosts, so that at least one is remote to the contacted agent. Each logs the signals that it
/// receives.
const REACHED: &str = "[[service]]\nname = \"reached\"\nmode = \"replicated\"\ncount = 2\n\
                       [service.placement]\nspread = \"zone\"\n[[service.task]]\nname = \"main\"\n[service.task.exec]\n\
                       command = [\"/bin/sh\", \"-c\", \"trap 'echo heard it' HUP; echo is up; while :; do sleep 0.05; done\"]\n";

pub fn trials(stage: &Stage) -> Vec<Trial> {
    vec![
        stage.shared("calls::signal_reload_and_exec_reach_running_tasks", reached),
        stage.shared("calls::default_to_the_users_task_and_report_failed_reloads", with_virtual_ip),
    ]
}

fn reached(cluster: &mut Cluster) -> TestResult {
    cluster.api().apply(&format!("{REACHED}reload = \"HUP\"\n"))?;
    both_run(cluster, "reached")?;
    let hosts = check_reported_processes(cluster)?;

    cluster.ctl(&["service", "signal", "reached", "HUP"]).prints(&["reached/0", "reached/1"])?;
    written(cluster, "reached", "heard it", 2)?;
    cluster.ctl(&["service", "reload", "reached/1"]).prints(&["reached/1"])?;
    written(cluster, "reached", "heard it", 3)?;

    let beside =
        |target: &str, script: &str| cluster.ctl(&["service", "exec", target, "--", "/bin/sh", "-c", script]);
    beside("reached", "echo beside $MUSTER_SERVICE; exit 3")
        .exits(3, &["using reached/", "beside reached"])?;
    for index in ["0", "1"] {
        beside(&format!("reached/{index}"), "echo beside $MUSTER_INSTANCE; cat; exit 3")
            .exits(3, &[&format!("beside {index}")])?;
    }
    cluster
        .ctl(&["service", "exec", "reached/0", "--", "no-such-command"])
        .exits(127, &["no-such-command"])?;

    // The agent that has recorded these calls must write them to the audit trail before it stops.
    cluster.host("n1")?.stop_agent()?;
    cluster.host("n1")?.start()?;
    cluster.wait_until_healthy()?;

    // The task keeps running, but cannot be reached without its agent.
    cluster.host(&hosts[1])?.stop_agent()?;
    let response = cluster.ctl(&["service", "signal", "reached", "HUP"]).once().response()?;
    cluster.host(&hosts[1])?.start()?;
    cluster.wait_until_healthy()?;
    check_output(&response, 1, &["reached/0", "signal sent", "reached/1", "could not be reached"])?;

    failing_reload(cluster)?;
    cluster.api().remove_service("reached")?;
    cluster.ctl(&["service", "signal", "reached", "HUP"]).exits(105, &["reached"])?;
    // Audit entries are written with a delay.
    for verb in ["service signal", "service reload", "service exec"] {
        wait::try_until_with_backoff(PATIENCE, &format!("'{verb}' in the audit trail"), || {
            let trail = cluster.musterctl(&["audit"])?;
            // A narrow table wraps its lines.
            let normalized = trail.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            Ok(if normalized.contains(verb) { Ok(()) } else { Err(trail.text()) })
        })?;
    }
    Ok(())
}

/// A unit behind a virtual IP, called through every agent.
fn with_virtual_ip(cluster: &mut Cluster) -> TestResult {
    let (unit, broken) = (cluster.dir().join("front.service"), cluster.dir().join("front.broken"));
    let write = |path, text: &str| std::fs::write(path, text).map_err(HarnessError::io("writing a file"));
    let text = format!(
        "[Service]\nExecStart=/bin/sh -c \"trap 'echo rotated' USR1; echo is up; while :; do sleep 0.05; done\"\n\
         ExecReload=/bin/sh -c '! cat {} 2>/dev/null'\n",
        broken.display()
    );
    write(&unit, &text)?;
    cluster.api().apply(&format!(
        "[[service]]\nname = 'front'\n\
         [[service.task]]\nname = 'prepare'\nonce = true\nexec = {{ command = ['/bin/true'] }}\n\
         [[service.task]]\nname = 'server'\nunit = {{ name = {unit:?} }}\n\
         [[service.task]]\nname = 'address'\nvip = {{ address = '10.77.0.61' }}\n"
    ))?;
    written(cluster, "front", "is up", 1)?;
    cluster.ctl(&["service", "show", "front"]).eventually_prints(&["1 healthy"])?;
    let call = |host: &Host, words: &[&str], status| {
        let response = host.ctl(&[&["-o", "json", "service"], words].concat()).response()?;
        check_output(&response, status, &[])?;
        let reply: serde_json::Value = serde_json::from_str(&response.stdout)
            .map_err(|error| HarnessError::broken(error.to_string()))?;
        let tasks = reply["tasks"].as_array().into_iter().flatten();
        let tasks: Vec<_> = tasks.map(|task| format!("{} {}", task["task"], task["problem"])).collect();
        Ok::<_, HarnessError>(tasks.join(", ") + &response.stderr)
    };
    let expect = |got: String, wanted: &str| {
        if got == wanted { Ok(()) } else { Err(HarnessError::broken(format!("{got} instead of {wanted}"))) }
    };
    for (earlier, host) in cluster.hosts().iter().enumerate() {
        expect(call(host, &["signal", "front", "USR1"], 0)?, r#""server" null"#)?;
        written(cluster, "front", "rotated", earlier + 1)?;
        expect(call(host, &["reload", "front"], 0)?, r#""server" null"#)?;
        host.ctl(&["service", "exec", "front", "--", "/bin/echo", "inside"]).prints(&["inside"])?;
    }
    write(&broken, "line 3 is wrong\n")?;
    for host in cluster.hosts() {
        let failed = r#""server" "reload failed: ExecReload: /bin/sh exited with status 1: line 3 is wrong""#;
        expect(call(host, &["reload", "front"], 1)?, failed)?;
        expect(call(host, &["signal", "front", "CONT", "--task", "address"], 0)?, r#""address" null"#)?;
    }
    cluster.api().remove_service("front")
}

/// The error must include the command's output, which the operator needs for the fix.
fn failing_reload(cluster: &Cluster) -> TestResult {
    let command = "reload = [\"/bin/sh\", \"-c\", \"echo line 3 is wrong >&2; exit 1\"]\n";
    cluster.api().apply(&format!("{}{command}", REACHED.replace("reached", "faulty")))?;
    both_run(cluster, "faulty")?;
    cluster
        .ctl(&["service", "reload", "faulty", "-o", "json"])
        .exits(1, &["reload failed: the command exited with status 1: line 3 is wrong"])?;
    cluster.api().remove_service("faulty")
}

/// Waits until both instances have set their signal handlers, and the cluster knows that they run.
fn both_run(cluster: &Cluster, service: &str) -> TestResult {
    written(cluster, service, "is up", 2)?;
    cluster.ctl(&["service", "show", service]).eventually_prints(&["2 healthy"])
}

/// Waits until the instances have logged this line `times` times.
fn written(cluster: &Cluster, service: &str, line: &str, times: usize) -> TestResult {
    wait::try_until_with_backoff(PATIENCE, &format!("'{line}' {times} times"), || {
        let logs = cluster.musterctl(&["service", "logs", service])?;
        Ok(if logs.stdout.matches(line).count() >= times { Ok(()) } else { Err(logs.text()) })
    })
}

/// Checks the PIDs that `service show` reports, and returns the hosts of the instances.
fn check_reported_processes(cluster: &Cluster) -> Result<[String; 2], HarnessError> {
    // The agent omits the processes of a host that takes more than a second to respond.
    wait::try_until_with_backoff(PATIENCE, "both hosts to report their processes", || {
        let response = cluster.ctl(&["service", "show", "reached", "-o", "json"]).output()?;
        let shown: serde_json::Value = serde_json::from_str(&response.stdout)
            .map_err(|error| HarnessError::broken(error.to_string()))?;
        Ok(verified_hosts(cluster, &shown)?.ok_or_else(|| shown.to_string()))
    })
}

/// Checks every reported PID. Returns the hosts of the instances if both have a process.
fn verified_hosts(cluster: &Cluster, shown: &serde_json::Value) -> Result<Option<[String; 2]>, HarnessError> {
    let mut is_complete = true;
    let host = |index: usize| shown["instances"][index]["node"].as_str().unwrap_or_default().to_owned();
    for index in 0..2 {
        // The PID refers to the host's own PID namespace.
        let process = &shown["instances"][index]["processes"][0];
        if process.is_null() {
            is_complete = false;
            continue;
        }
        let number = process["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
        let found = cluster.hosts().iter().find(|known| known.name() == host(index));
        let pid = found.and_then(|found| found.machine().process(number));
        let line = pid.map(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default());
        let line = line.unwrap_or_default();
        if process["task"] != "main" || !line.contains("heard it") {
            return Err(HarnessError::broken(format!("{process} is '{line}': {shown}")));
        }
    }
    Ok(is_complete.then(|| [host(0), host(1)]))
}
