//! The scopes of API tokens, and the changes of images that such tokens may make.

use std::sync::Arc;

use muster_core::command::{Command, UserRole};
use muster_core::id::{Revision, TaskName, UserName};
use muster_core::spec::driver::container::ContainerSpec;
use muster_core::spec::mount::{Device, Mount};
use muster_core::spec::{Driver, HostPath, Mode, ServiceSpec, TaskSpec};
use muster_core::state::bearer::{BearerCommand, BearerGrant, BearerKind, BearerOwner};
use muster_core::state::image::{ImageCommand, repository_of};
use muster_core::state::scope::{ScopeAction, TokenScope};
use muster_core::time::Timestamp;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use crate::world::{World, name, spec};

const REPOSITORY: &str = "registry.example:5000/shop/web";

fn web(tag: &str, change: impl FnOnce(&mut ContainerSpec)) -> ServiceSpec {
    let mut container = ContainerSpec { image: format!("{REPOSITORY}:{tag}"), ..ContainerSpec::default() };
    change(&mut container);
    let task = TaskSpec::new(TaskName::new("app").unwrap(), Driver::Container(Box::new(container)));
    ServiceSpec::with_defaults(name("web"), Mode::Replicated { count: 1 }, vec![task])
}

fn set(image: &str, is_scoped: bool) -> Command {
    let command = ImageCommand::Set { image: image.to_owned(), task: None, is_scoped };
    Command::Image { service: name("web"), command }
}

fn roll_back(to: Option<Revision>) -> Command {
    Command::Image { service: name("web"), command: ImageCommand::RollBack { to } }
}

fn stored(world: &World) -> &ServiceSpec {
    &world.state.services[&name("web")].spec
}

fn refusal(world: &mut World, command: Command) -> String {
    world.apply(command).reply.unwrap_err().to_string()
}

fn token(services: &[&str], action: ScopeAction, max_count: u32) -> Command {
    let services = services.iter().map(|service| name(service)).collect();
    let grant = BearerGrant {
        hash: [1; 32],
        kind: BearerKind::Api,
        owner: BearerOwner::User(UserName::new("ci").unwrap()),
        role: UserRole::Operator,
        scope: Some(Arc::new(TokenScope { services, actions: [action].into(), max_count })),
        description: String::new(),
        not_after: Timestamp(u64::MAX),
    };
    Command::Bearer(BearerCommand::Create { grant, create_user: true })
}

#[test]
fn an_image_changes_only_within_its_repository() {
    let (mut world, digest) = (World::new(1, 1), format!("sha256:{}", "a".repeat(64)));
    world.put(web("1", |_| ())).reply.unwrap();
    let suffixes =
        ["", ":", "2:1", "/sub:1", "/../db:1", ":1/db", ":1/db:2", ":1 x", ":-x", "@x/db:1", "@sha256:a"];
    let others = ["registry.example:5001/shop/web:2", "shop/web:2", "registry.example:5000/shop/Web:2", ""];
    let others =
        others.map(str::to_owned).into_iter().chain([format!("docker://{REPOSITORY}:2"), digest.clone()]);
    for image in suffixes.map(|suffix| format!("{REPOSITORY}{suffix}")).into_iter().chain(others) {
        assert!(refusal(&mut world, set(&image, false)).starts_with("invalid image"), "{image}");
    }
    for image in
        [format!("{REPOSITORY}@{digest}"), format!("{REPOSITORY}:2@{digest}"), format!("{REPOSITORY}:2")]
    {
        assert!(world.apply(set(&image, true)).reply.unwrap().changed);
        assert!(!world.apply(set(&image, true)).reply.unwrap().changed);
        assert_eq!(*stored(&world), web("1", |container| container.image.clone_from(&image)));
    }
    for local in ["docker-archive:app.tar", "oci:5000/app:1", "dir:app", "sha256:0123", "oci:/srv/app:1"] {
        assert_eq!(repository_of(local), None, "{local}");
    }
}

#[test]
fn a_reference_adds_no_path_to_its_repository() {
    let mut runner =
        TestRunner::new_with_rng(Config::default(), TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let result = runner.run(&"(a|b1|5000|é|[:/@. -]|@sha256:[0-9a-f]{64}){1,6}", |reference| {
        if let Some(repository) = repository_of(&reference) {
            let version = reference.strip_prefix(repository).unwrap();
            prop_assert!(version.is_empty() || version.starts_with([':', '@']));
            prop_assert!(!version.contains(['/', ' ']) && !repository.contains('@'));
            let retagged = format!("{repository}:2");
            prop_assert_eq!(repository_of(&retagged), Some(repository));
        }
        Ok(())
    });
    result.unwrap();
}

#[test]
fn a_scoped_token_sets_no_image_that_could_control_its_host() {
    let privileges: [fn(&mut ContainerSpec); 6] = [
        |container| container.network = Some("slirp4netns:allow_host_loopback=true".to_owned()),
        |container| container.network = Some("host".to_owned()),
        |container| container.network = Some("ns:/proc/1/ns/net".to_owned()),
        |container| container.options.cap_add.extend(["SYS_ADMIN".to_owned()]),
        |container| container.options.devices.push("/dev/sda".to_owned()),
        |container| container.volumes.push("/run/docker.sock:/docker.sock:ro".to_owned()),
    ];
    let (mut world, image) = (World::new(1, 1), format!("{REPOSITORY}:2"));
    for privilege in privileges {
        world.put(web("1", privilege)).reply.unwrap();
        assert!(refusal(&mut world, set(&image, true)).contains("could control its host"));
        world.must(set(&image, false));
    }
    let ordinary = web("1", |container| {
        container.options.cap_add.insert("NET_BIND_SERVICE".to_owned());
        container.volumes.push("cache:/cache".to_owned());
    });
    world.put(ordinary).reply.unwrap();
    world.must(set(&image, true));
}

#[test]
fn a_scoped_token_sets_an_image_only_if_its_mounts_hold_no_file_of_the_host() {
    let of_host = |path: &str| Device::OfHost(HostPath::Exists(path.to_owned()));
    let mounts = [
        (of_host("/srv/shared"), "bind", false),
        (of_host("/dev/sda1"), "ext4", false),
        (Device::Other("overlay".to_owned()), "overlay", false),
        (Device::Other("filer:/export".to_owned()), "nfs4", true),
    ];
    for (device, kind, is_allowed) in mounts {
        let (mut world, mut spec) = (World::new(1, 1), web("1", |_| ()));
        let (path, kind, is_local) = ("/mnt".to_owned(), kind.to_owned(), !is_allowed);
        spec.tasks[0].mounts.push(Mount { device, path, kind, options: String::new(), is_local });
        world.put(spec.clone()).reply.unwrap();
        let reply = world.apply(set(&format!("{REPOSITORY}:2"), true)).reply;
        assert_eq!(reply.is_ok(), is_allowed, "{:?}", spec.tasks[0].mounts);
    }
}

#[test]
fn a_scoped_rollback_restores_only_images() {
    let mut world = World::new(1, 1);
    let privileged = web("1", |container| container.volumes.push("/:/host".to_owned()));
    let privileged = world.put(privileged).reply.unwrap().revision;
    world.put(web("1", |_| ())).reply.unwrap();
    let newest = world.apply(set(&format!("{REPOSITORY}:2"), true)).reply.unwrap().revision;
    world.must(Command::ScaleService { service: name("web"), count: 3 });
    world.must(roll_back(None));
    assert_eq!(*stored(&world), web("1", |_| ()));
    for to in [None, Some(privileged)] {
        assert!(refusal(&mut world, roll_back(to)).contains("changes more than the tags"));
    }
    world.must(roll_back(Some(newest)));
    assert!(stored(&world).containers().all(|container| container.image.ends_with(":2")));
}

#[test]
fn a_scoped_token_cannot_make_the_update_of_an_operator_revert() {
    let mut world = World::new(1, 1);
    world.put(spec("web", Mode::Replicated { count: 1 })).reply.unwrap();
    world.come_to_rest();
    world.put(web("1", |_| ())).reply.unwrap();
    assert!(refusal(&mut world, set(&format!("{REPOSITORY}:2"), true)).contains("is unfinished"));
}

#[test]
fn a_scope_does_not_include_a_later_service_of_the_same_name() {
    let mut world = World::new(1, 1);
    let put = |world: &mut World, service| world.put(spec(service, Mode::Exclusive)).reply.unwrap();
    put(&mut world, "web");
    assert_eq!(refusal(&mut world, token(&["web", "db"], ScopeAction::Restart, 0)), "there is no service db");
    put(&mut world, "db");
    world.must(token(&["web", "db"], ScopeAction::Restart, 0));
    for (service, is_valid) in [("web", true), ("db", false)] {
        world.must(Command::RemoveService { service: name(service) });
        put(&mut world, service);
        let token = world.state.bearer_with_hash(&[1; 32]).unwrap();
        assert!(!token.grant.scope.as_ref().unwrap().includes(service));
        assert_eq!(world.state.check_bearer(token, world.now).is_ok(), is_valid);
    }
}

#[test]
fn a_scope_needs_a_service_a_limit_for_scaling_and_agents_that_know_it() {
    let mut world = World::new(1, 1);
    world.put(web("1", |_| ())).reply.unwrap();
    assert!(refusal(&mut world, token(&[], ScopeAction::Restart, 0)).contains("1 to 64 services"));
    for (action, max_count) in
        [(ScopeAction::Scale, 0), (ScopeAction::Scale, 1001), (ScopeAction::Restart, 2)]
    {
        assert!(refusal(&mut world, token(&["web"], action, max_count)).contains("--max-count"));
    }
    let mut old = World::with_features(1, 1, 13);
    old.put(web("1", |_| ())).reply.unwrap();
    let conditional = Command::IfUnchanged { since: old.next(), command: Box::new(roll_back(None)) };
    for command in
        [conditional, token(&["web"], ScopeAction::Restart, 0), set(&format!("{REPOSITORY}:2"), false)]
    {
        assert!(refusal(&mut old, command).contains("14 is needed"));
    }
}
