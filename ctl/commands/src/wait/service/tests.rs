use super::*;

fn instance(id: &str, node: &str, state: &str, generation: u64) -> pb::InstanceStatus {
    pb::InstanceStatus {
        id: id.into(),
        node: node.into(),
        state: state.into(),
        generation,
        ..Default::default()
    }
}

fn status(state: &str, wanted: u32, rollout: u64, instances: Vec<pb::InstanceStatus>) -> pb::ClusterStatus {
    let running = instances.iter().filter(|i| i.state == "running").count();
    let service = pb::ServiceStatus {
        name: "web".into(),
        state: state.into(),
        wanted,
        running: u32::try_from(running).unwrap(),
        rollout,
        instances,
        ..Default::default()
    };
    pb::ClusterStatus { services: vec![service], ..Default::default() }
}

fn waits_for(verdict: Verdict) -> Vec<String> {
    match verdict {
        Verdict::Waiting(pending) => pending,
        Verdict::Done => vec!["done".to_owned()],
        Verdict::Over(failure) => vec![failure.to_string()],
    }
}

#[test]
fn instance_of_a_previous_spec_does_not_count() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let old = status("running", 1, 10, vec![instance("web/0", "n1", "running", 5)]);
    assert_eq!(waits_for(running.evaluate(&old, Instant::now())), ["web/0 on n1 to be replaced (running)"]);
    let new = status("running", 1, 10, vec![instance("web/0", "n1", "running", 12)]);
    assert_eq!(waits_for(running.evaluate(&new, Instant::now())), ["done"]);
}

#[test]
fn instance_started_before_the_operation_does_not_count() {
    let mut running = Running::new(vec!["web".to_owned()]).since(12);
    let look = |generation| status("running", 1, 0, vec![instance("web/0", "n1", "running", generation)]);
    assert_eq!(
        waits_for(running.evaluate(&look(11), Instant::now())),
        ["web/0 on n1 to be replaced (running)"]
    );
    assert_eq!(waits_for(running.evaluate(&look(12), Instant::now())), ["done"]);
}

#[test]
fn tasks_that_exited_cleanly_are_not_waited_for() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let mut job = status("degraded", 2, 0, vec![instance("web/0", "n1", "stopped", 5)]);
    assert_eq!(waits_for(running.evaluate(&job, Instant::now())), ["web (degraded, 0 of 2 running)"]);
    job.services[0].instances.push(instance("web/1", "n2", "running", 5));
    job.services[0].running = 1;
    assert_eq!(waits_for(running.evaluate(&job, Instant::now())), ["done"]);
    // A stopped instance does not satisfy a caller that waits for the service to run.
    let mut running = running.patient();
    assert_eq!(waits_for(running.evaluate(&job, Instant::now())), ["web/0 on n1, which is stopped"]);
    job.services[0].instances[0].outdated = true;
    let mut running = Running::new(vec!["web".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&job, Instant::now())), ["web/0 on n1 to be replaced (stopped)"]);
}

#[test]
fn settling_instance_is_awaited_until_it_stays_up() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let mut new = status("running", 1, 0, vec![instance("web/0", "n1", "running", 5)]);
    new.services[0].instances[0].settling = true;
    assert_eq!(waits_for(running.evaluate(&new, Instant::now())), ["web/0 on n1 to stay up"]);
}

#[test]
fn running_is_not_healthy() {
    let mut seen = status("running", 1, 0, vec![instance("web/0", "n1", "running", 5)]);
    seen.services[0].healthy = 0;
    let mut running = Running::new(vec!["web".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&seen, Instant::now())), ["done"]);
    let mut healthy = running.healthy();
    assert_eq!(waits_for(healthy.evaluate(&seen, Instant::now())), ["web (running, 1 of 1 running)"]);
    seen.services[0].healthy = 1;
    assert_eq!(waits_for(healthy.evaluate(&seen, Instant::now())), ["done"]);
}

#[test]
fn unplaced_slot_is_reported_with_its_reason() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let mut failed = status("degraded", 1, 10, vec![instance("web/0", "", "failed", 0)]);
    failed.services[0].instances[0].message = "command not found".to_owned();
    let missing = ["a node for web/0: command not found"];
    assert_eq!(waits_for(running.evaluate(&failed, Instant::now())), missing);
    assert_eq!(waits_for(moved(&failed, &Instance::parse("web").unwrap(), None, 10)), missing);
}

#[test]
fn lost_and_replaced_instance_is_not_waited_for() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let lost = instance("web/0", "n3", "lost", 5);
    let lost = pb::InstanceStatus { superseded: true, ..lost };
    let seen = status("running", 1, 0, vec![lost, instance("web/0", "n1", "running", 12)]);
    assert_eq!(waits_for(running.evaluate(&seen, Instant::now())), ["done"]);
}

#[test]
fn too_few_instances_are_not_enough() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let few = status("degraded", 2, 0, vec![instance("web/0", "n1", "running", 5)]);
    assert_eq!(waits_for(running.evaluate(&few, Instant::now())), ["web (degraded, 1 of 2 running)"]);
    // The reported state may be older than the desired count.
    let few = status("running", 2, 0, vec![instance("web/0", "n1", "running", 5)]);
    assert_eq!(waits_for(running.evaluate(&few, Instant::now())), ["web (running, 1 of 2 running)"]);
}

#[test]
fn a_start_that_takes_long_is_not_given_up() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let mut slow = status("starting", 1, 0, Vec::new());
    slow.services[0].reason = "its secrets are not to be had yet".to_owned();
    let now = Instant::now();
    for look in [now, now + 10 * UNPLACED_FOR] {
        assert!(matches!(running.evaluate(&slow, look), Verdict::Waiting(_)));
    }
}

#[test]
fn wait_for_an_unplaceable_service_fails_after_a_grace_period() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let mut none = status("unplaced", 1, 0, Vec::new());
    none.services[0].reason = "no node has disk == ssd".to_owned();
    let now = Instant::now();
    assert!(matches!(running.evaluate(&none, now), Verdict::Waiting(_)));
    assert_eq!(
        waits_for(running.evaluate(&none, now + UNPLACED_FOR)),
        ["service web cannot be placed on any node: no node has disk == ssd"]
    );
    let mut running = running.patient();
    assert_eq!(
        waits_for(running.evaluate(&none, now + 10 * UNPLACED_FOR)),
        ["web (unplaced, 0 of 1 running: no node has disk == ssd)"]
    );
}

#[test]
fn a_service_is_waited_for_while_its_image_is_pulled() {
    let mut running = Running::new(vec!["web".to_owned()]);
    let mut pulling = status("unplaced", 1, 0, Vec::new());
    pulling.services[0].reason = "n1 fetches the image app:1, 40% so far".to_owned();
    pulling.services[0].waits_for_hosts = Some(true);
    let now = Instant::now();
    for at in [now, now + 10 * UNPLACED_FOR] {
        assert!(matches!(running.evaluate(&pulling, at), Verdict::Waiting(_)));
    }
}

#[test]
fn a_stopped_service_may_stay_stopped_when_only_its_declaration_changed() {
    let stopped = status("stopped", 0, 0, Vec::new());
    let mut running = Running::new(vec!["web".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&stopped, Instant::now())), ["web (stopped, 0 of 0 running)"]);
    let mut running = running.or_stopped();
    assert_eq!(waits_for(running.evaluate(&stopped, Instant::now())), ["done"]);
}

#[test]
fn move_ends_on_its_target_or_reports_the_actual_node() {
    let web = Instance::parse("web").unwrap();
    let look = |state: &str, node: &str, generation| {
        let status = status("running", 1, 0, vec![instance("web/0", node, state, generation)]);
        waits_for(moved(&status, &web, Some("n2"), 10))
    };
    assert_eq!(look("stopping", "n1", 5), ["web/0, which is stopping on n1"]);
    assert_eq!(look("starting", "n2", 11), ["web/0 to run on n2 (it is starting on n2)"]);
    assert_eq!(look("running", "n2", 11), ["done"]);
    assert_eq!(look("running", "n3", 11), ["web/0 runs on n3, not on n2: "]);
}

#[test]
fn stopped_and_gone_wait_for_the_last_instance() {
    let stopping = status("stopped", 0, 0, vec![instance("web/0", "n1", "stopping", 5)]);
    assert_eq!(waits_for(stopped(&stopping, "web")), ["web/0 on n1 (stopping)"]);
    assert_eq!(waits_for(gone(&stopping, "web")), ["web/0 on n1 (stopping)"]);
    let none = status("stopped", 0, 0, Vec::new());
    assert_eq!(waits_for(stopped(&none, "web")), ["done"]);
    assert_eq!(waits_for(gone(&none, "web")), ["web to be removed"]);
    assert_eq!(waits_for(gone(&pb::ClusterStatus::default(), "web")), ["done"]);
}

#[test]
fn instances_are_read_as_typed() {
    assert_eq!(Instance::parse("web/2").unwrap(), Instance { service: "web".into(), index: Some(2) });
    assert_eq!(Instance::parse("web").unwrap().to_string(), "web");
    assert!(matches!(Instance::parse("web/x"), Err(Failure::Usage(_))));
}

#[test]
fn every_move_of_a_rebalance_is_waited_for() {
    let moves = [("web/0", "n1"), ("web/1", "n2")];
    let moves = moves.map(|(id, to)| (Instance::parse(id).unwrap(), to.to_owned()));
    let half = [instance("web/0", "n1", "running", 12), instance("web/1", "n3", "running", 5)];
    let seen = status("running", 2, 0, half.to_vec());
    assert_eq!(waits_for(all_moved(&seen, &moves, 10)), ["web/1, which is running on n3"]);
    let both = [instance("web/0", "n1", "running", 12), instance("web/1", "n2", "running", 13)];
    assert_eq!(waits_for(all_moved(&status("running", 2, 0, both.to_vec()), &moves, 10)), ["done"]);
    let elsewhere = [instance("web/0", "n2", "running", 12), instance("web/1", "n2", "running", 13)];
    let over = waits_for(all_moved(&status("running", 2, 0, elsewhere.to_vec()), &moves, 10));
    assert!(over[0].contains("web/0 runs on n2, not on n1"), "{over:?}");
}

#[test]
fn surplus_instances_are_awaited_only_when_scaling() {
    let surplus = pb::InstanceStatus { unwanted: true, ..instance("web/1", "n2", "stopping", 5) };
    let seen = status("running", 1, 0, vec![instance("web/0", "n1", "running", 5), surplus.clone()]);
    let mut running = Running::new(vec!["web".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&seen, Instant::now())), ["done"]);
    assert_eq!(waits_for(running.alone().evaluate(&seen, Instant::now())), ["web/1 on n2 to stop"]);
    // A service that is being stopped has only such instances.
    let stopping = status("degraded", 0, 0, vec![surplus]);
    let mut applied = Running::new(vec!["web".to_owned()]).or_stopped();
    assert_eq!(waits_for(applied.evaluate(&stopping, Instant::now())), ["done"]);
}

#[test]
fn a_rollout_is_waited_for_until_it_is_settled_or_needs_an_operator() {
    let web = || Running::new(vec!["web".to_owned()]);
    let replaced = "web/0 on n1 to be replaced (running)";
    for (state, generation, mut running, expected) in [
        ("done", 10, web(), "done"),
        ("running", 10, web(), "the new instances of web to stay up"),
        ("running", 9, web(), replaced),
        ("canary", 9, web(), "done"),
        ("canary", 9, web().patient(), replaced),
        ("paused", 9, web(), "the rollout of web is paused: it failed"),
        ("paused", 9, web().patient(), replaced),
        ("reverted", 10, web().declared(9), "web was reverted to its previous spec: it failed"),
        ("reverted", 10, web().declared(10), "done"),
        ("reverted", 10, web(), "done"),
    ] {
        let mut look = status("running", 1, 10, vec![instance("web/0", "n1", "running", generation)]);
        let rollout =
            pb::RolloutStatus { state: state.into(), message: "it failed".into(), ..Default::default() };
        (look.services[0].revision, look.services[0].rollout_status) = (10, Some(rollout));
        assert_eq!(waits_for(running.evaluate(&look, Instant::now())), [expected], "{state}");
    }
}

#[test]
fn service_counts_as_stopping_only_if_no_instance_is_wanted() {
    for (wanted, unwanted, is_ending) in [(0, true, true), (1, true, false), (0, false, false)] {
        let last = pb::InstanceStatus { unwanted, ..instance("web/0", "n1", "stopping", 5) };
        let mut running = Running::new(vec!["web".to_owned()]).or_stopped();
        let verdict = running.evaluate(&status("degraded", wanted, 0, vec![last]), Instant::now());
        assert_eq!(matches!(verdict, Verdict::Done), is_ending, "{wanted} {unwanted}");
    }
}

#[test]
fn replaced_instances_must_stop_and_finished_ones_need_not_be_healthy() {
    let mut running = Running::new(vec!["web".to_owned()]).healthy();
    let mut look = status("degraded", 1, 0, vec![instance("web/0", "n1", "stopped", 5)]);
    assert_eq!(waits_for(running.evaluate(&look, Instant::now())), ["done"]);
    let old = pb::InstanceStatus { superseded: true, ..instance("web/0", "n2", "stopping", 3) };
    look.services[0].instances.push(old);
    assert_eq!(waits_for(running.evaluate(&look, Instant::now())), ["the old instances of web to stop"]);
}

#[test]
fn a_replaced_instance_is_awaited_while_it_drains() {
    let old = pb::InstanceStatus {
        superseded: true,
        message: "draining connections".into(),
        ..instance("web/0", "n1", "stopping", 5)
    };
    let others = [instance("web/0", "n3", "running", 12), instance("web/1", "n2", "running", 6)];
    let mut status = status("running", 2, 10, std::iter::once(old).chain(others).collect());
    status.services[0].ports.push(pb::NamedPort { drain_ms: Some(10_000), ..Default::default() });
    assert_eq!(
        waits_for(Running::new(vec!["web".to_owned()]).evaluate(&status, Instant::now())),
        ["web/0 on n1 to stop: draining connections", "web/1 on n2 to be replaced (running)"]
    );
}

#[test]
fn a_crash_loop_is_no_success_and_ends_the_wait_if_it_lasts() {
    let look = |service: &str, state: &str| {
        let looping = pb::InstanceStatus { crash_loop: true, ..instance("web/0", "n1", state, 5) };
        let mut status = status(service, 1, 0, vec![looping]);
        status.services[0].reason = "it exited".to_owned();
        status
    };
    let (up, down, now) = (look("running", "running"), look("crashing", "failed"), Instant::now());
    let mut running = Running::new(vec!["web".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&down, now)), ["web/0 on n1, which is failed"]);
    let later = now + CRASHING_FOR;
    assert_eq!(waits_for(running.evaluate(&up, later)), ["web/0 on n1 to stay up after its crashes"]);
    assert_eq!(waits_for(running.evaluate(&down, later)), ["service web is crashing: it exited"]);

    let mut following = down;
    let release = pb::ReleaseStatus { awaited_updates: vec!["api".to_owned()], ..Default::default() };
    following.services[0].release = Some(release);
    assert_eq!(waits_for(running.evaluate(&following, later)), ["the update of api"]);
}

#[test]
fn min_healthy_is_awaited_on_request() {
    let young = pb::InstanceStatus { below_min_healthy: true, ..instance("web/0", "n1", "running", 5) };
    let (seen, now) = (status("running", 1, 0, vec![young]), Instant::now());
    let mut running = Running::new(vec!["web".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&seen, now)), ["done"]);
    running = running.for_min_healthy(["other".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&seen, now)), ["done"]);
    running = running.for_min_healthy(["web".to_owned()]);
    assert_eq!(waits_for(running.evaluate(&seen, now)), ["web/0 on n1 to stay up"]);
}
