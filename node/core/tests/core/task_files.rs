//! Which changes of a task's files restart it, and the rules between services.

use muster_core::command::Command;
use muster_core::id::{NodeId, SecretName};
use muster_core::spec::{FileSpec, Mode, OnFileChange, ServiceSpec};
use muster_core::state::slot::Placement;

use super::late::current;
use super::world::{World, name, slot, spec};

fn with_file(service: &str, content: &str, on_change: OnFileChange, endpoints: &[&str]) -> ServiceSpec {
    let mut spec = spec(service, Mode::Replicated { count: 2 });
    spec.tasks[0].files.push(FileSpec {
        path: "app.conf".to_owned(),
        content: content.into(),
        is_template: true,
        endpoints: endpoints.iter().map(|other| name(other)).collect(),
        on_change,
        ..FileSpec::default()
    });
    spec
}

#[test]
fn only_a_file_that_asks_for_it_causes_a_rollout() {
    for (on_change, restarts) in [(OnFileChange::Restart, true), (OnFileChange::None, false)] {
        let (old, new) = (with_file("web", "1", on_change, &[]), with_file("web", "2", on_change, &[]));
        assert_eq!(old.needs_rollout(&new), restarts);
        let mut moved = old.clone();
        moved.tasks[0].files[0].path = "other.conf".to_owned();
        assert!(old.needs_rollout(&moved), "a running task cannot be given another path");
    }
}

#[test]
fn the_reports_of_all_instances_cause_one_restart() {
    let mut world = World::new(2, 1);
    world.put(with_file("web", "", OnFileChange::Restart, &["db"])).reply.unwrap();
    world.come_to_rest();
    let report = |world: &World, index| {
        let Placement { node, generation, .. } = current(world, &slot("web", index));
        Command::FilesChanged { node, slot: slot("web", index), generation }
    };
    let generation = current(&world, &slot("web", 0)).generation;
    let foreign = Command::FilesChanged { node: NodeId(999), slot: slot("web", 0), generation };
    assert!(world.apply(foreign).reply.is_err());
    let changed = [0, 1].map(|index| world.apply(report(&world, index)).reply.unwrap().changed);
    assert_eq!(changed, [true, false]);
    assert!(world.state.services[&name("web")].is_outdated(&current(&world, &slot("web", 1))));
}

#[test]
fn services_cannot_restart_each_other() {
    let mut world = World::new(1, 1);
    let restarted_by = |service, others: &[&str]| with_file(service, "", OnFileChange::Restart, others);
    assert!(world.put(restarted_by("a", &["a"])).reply.is_err());
    // Two paths to the same service are no cycle.
    for spec in [restarted_by("c", &["d"]), restarted_by("b", &["c", "d"]), restarted_by("a", &["b", "c"])] {
        world.put(spec).reply.unwrap();
    }
    let refusal = world.put(restarted_by("d", &["a"])).reply.unwrap_err().to_string();
    assert!(refusal.contains("its own endpoints"), "{refusal}");
    world.put(with_file("d", "", OnFileChange::None, &["a", "d"])).reply.unwrap();
}

#[test]
fn the_secrets_of_a_file_must_exist() {
    let mut spec = with_file("web", "", OnFileChange::Restart, &[]);
    spec.tasks[0].files[0].secrets.insert(SecretName::new("password").unwrap());
    assert!(World::new(1, 1).put(spec).reply.unwrap_err().to_string().contains("password"));
}

#[test]
fn the_files_of_all_services_have_a_limit() {
    let mut world = World::new(1, 1);
    let content = "x".repeat(512 << 10);
    for index in 0..32 {
        world.put(with_file(&format!("s{index}"), &content, OnFileChange::None, &[])).reply.unwrap();
    }
    assert!(world.put(with_file("one-more", "x", OnFileChange::None, &[])).reply.is_err());
    world.put(with_file("s0", &content.replace('x', "y"), OnFileChange::None, &[])).reply.unwrap();
}

#[test]
fn an_instance_that_waits_for_an_update_keeps_the_last_files_that_it_followed() {
    let mut world = World::new(2, 1);
    world.put(with_file("web", "1", OnFileChange::None, &[])).reply.unwrap();
    world.come_to_rest();
    world.put(with_file("web", "2", OnFileChange::None, &[])).reply.unwrap();
    let mut restarting = with_file("web", "3", OnFileChange::None, &[]);
    restarting.tasks[0].driver.as_exec_mut().unwrap().command.push("new".to_owned());
    world.put(restarting).reply.unwrap();
    let running = world.state.services[&name("web")].declaration_of(&current(&world, &slot("web", 0)));
    assert_eq!(&*running.tasks[0].files[0].content, "2");
}
