//! How `apply`, `restart` and `service rollout` handle a failing update.

use muster_proto::v1 as pb;

use crate::fake::Fake;

/// The service `web` in the middle of an update.
fn rollout(fake: &Fake, state: &str, message: &str) {
    let mut scene = fake.scene();
    let web = scene.status.services.iter_mut().find(|service| service.name == "web").unwrap();
    web.instances[1].outdated = true;
    web.rollout_status = Some(pb::RolloutStatus {
        state: state.into(),
        message: message.into(),
        updated: 1,
        outdated: 1,
        ..Default::default()
    });
}

const WHY: &str = "web/0 on n1: exited with 1";

#[test]
fn paused_rollout_ends_the_wait_with_its_reason_and_a_hint() {
    let fake = Fake::start();
    rollout(&fake, "paused", WHY);
    let ended = fake.ctl(&["service", "restart", "web"]).expect(1);
    assert!(
        ended.stderr.contains("the rollout of web is paused: web/0 on n1: exited with 1"),
        "{}",
        ended.stderr
    );
    assert!(ended.stderr.contains("musterctl service rollout revert web"), "{}", ended.stderr);
    let ended = fake.ctl(&["service", "rollout", "status", "web"]).expect(2);
    assert!(ended.stdout.contains(WHY) && ended.stdout.contains("rollout resume web"), "{}", ended.stdout);
    // An operator may decide on the rollout while a command is waiting.
    let waits = ["wait", "service/web", "--for", "running", "--timeout", "1s"];
    assert!(fake.ctl(&waits).expect(124).stderr.contains("web/1 on n2 to be replaced"));
}

#[test]
fn earlier_revert_does_not_fail_the_next_operation() {
    let fake = Fake::start();
    rollout(&fake, "reverted", WHY);
    fake.scene().status.services[1].instances[1].outdated = false;
    fake.ctl(&["service", "scale", "web", "2"]).expect(0);
    fake.scene().status.services[1].revision = 1000;
    let ended = fake.ctl(&["service", "scale", "web", "2"]).expect(1);
    assert!(ended.stderr.contains("web was reverted to its previous spec: web/0 on n1"), "{}", ended.stderr);
}

#[test]
fn wait_lasts_until_a_rollout_ends_or_reaches_its_canary_stage() {
    let fake = Fake::start();
    rollout(&fake, "running", "");
    fake.scene().status.services[1].instances[1].outdated = false;
    let mut looks = 0;
    fake.scene().step = Some(Box::new(move |status| {
        looks += 1;
        if looks == 3 {
            status.services[1].rollout_status = None;
        }
    }));
    fake.ctl(&["service", "scale", "web", "2"]).expect(0);
    assert_eq!(fake.scene().looks, 3);
    rollout(&fake, "canary", "");
    fake.ctl(&["service", "scale", "web", "2"]).expect(0);
    let json = fake.ctl(&["service", "rollout", "status", "web", "-o", "json"]).expect(2).json();
    assert_eq!(
        (&json["state"], &json["updated"], &json["outdated"]),
        (&"canary".into(), &1.into(), &1.into())
    );
}

#[test]
fn a_decision_reaches_the_cluster() {
    let fake = Fake::start();
    for (verb, decision) in [("resume", pb::RolloutDecision::Resume), ("revert", pb::RolloutDecision::Revert)]
    {
        fake.ctl(&["service", "rollout", verb, "web"]).expect(0);
        assert_eq!(fake.scene().decisions.pop(), Some(decision));
    }
}
