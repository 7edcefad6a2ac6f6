//! `suspend_for`, and the services that cannot be suspended.

use std::sync::Arc;
use std::time::Duration;

use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceFile;
use muster_core::spec::mount::with_holders;
use muster_core::spec::suspension::{DEFAULT_SUSPEND_FOR, MAX_SUSPEND_FOR};

const EXEC: &str = "exec = { command = ['/bin/a'] }";
const VOLUME: &str = "volume = [{ name = 'data', size = '1GiB' }]";
const VOLUME_MOUNT: &str = "{ path = '/srv/data', volume = 'data' }";

fn parse(text: &str) -> Result<ServiceSpec, String> {
    let file: ServiceFile = toml::from_str(text).map_err(|error| error.to_string())?;
    let mut specs = Vec::<ServiceSpec>::try_from(file).map_err(|error| error.to_string())?;
    Ok(specs.remove(0))
}

fn service(keys: &str, task: &str) -> Result<ServiceSpec, String> {
    parse(&format!("[[service]]\nname = 'a'\n{keys}\n[[service.task]]\nname = 't'\n{task}\n"))
}

fn printed(spec: &ServiceSpec) -> String {
    toml::to_string(&[spec].into_iter().collect::<ServiceFile>()).expect("a spec can be printed")
}

#[test]
fn lease_bound_tasks_are_suspended_by_default() {
    for (keys, task) in [
        ("", EXEC),
        ("mode = 'job'", EXEC),
        ("", "unit = { name = 'nginx.service' }"),
        ("", "container = { image = 'x' }"),
        ("", "vip = { address = '10.0.0.50' }"),
        ("", "ocf = { agent = 'heartbeat:redis' }"),
    ] {
        assert_eq!(service(keys, task).unwrap().suspension_limit(), DEFAULT_SUSPEND_FOR, "{keys} {task}");
    }
    for database in [
        include_str!("../../../../deploy/examples/postgres.toml"),
        include_str!("../../../../deploy/examples/redis-replicated.toml"),
    ] {
        assert_eq!(parse(database).unwrap().suspension_limit(), DEFAULT_SUSPEND_FOR);
    }
}

#[test]
fn a_replicated_volume_is_suspended_with_its_holder() {
    let spec = Arc::new(service(VOLUME, &format!("{EXEC}\nmounts = [{VOLUME_MOUNT}]")).unwrap());
    assert_eq!([spec.suspension_limit(), with_holders(&spec).suspension_limit()], [DEFAULT_SUSPEND_FOR; 2]);
}

#[test]
fn an_unset_key_is_not_printed() {
    let spec = service("", EXEC).unwrap();
    assert_eq!(spec.suspend_for, None);
    assert!(!printed(&spec).contains("suspend_for"));
}

#[test]
fn a_set_key_is_printed() {
    for (text, limit) in [("0s", Duration::ZERO), ("60s", DEFAULT_SUSPEND_FOR), ("1h", MAX_SUSPEND_FOR)] {
        let spec = service(&format!("suspend_for = '{text}'"), EXEC).unwrap();
        assert_eq!(spec.suspension_limit(), limit);
        assert_eq!(parse(&printed(&spec)), Ok(spec));
    }
    let refusal = service("suspend_for = '61m'", EXEC).unwrap_err();
    assert!(refusal.contains("suspend_for: 1h1m is longer than 1 hour"), "{refusal}");
}

#[test]
fn services_without_a_lease_refuse_the_key() {
    for keys in ["mode = 'everywhere'", "mode = 'replicated'\non_quorum_loss = 'stop'"] {
        assert_eq!(service(keys, EXEC).unwrap().suspension_limit(), Duration::ZERO);
        let refusal = service(&format!("{keys}\nsuspend_for = '0s'"), EXEC).unwrap_err();
        assert!(refusal.contains("suspend_for: applies only to exclusive"), "{refusal}");
    }
}

#[test]
fn a_service_with_state_outside_its_processes_is_never_suspended() {
    let mounting = |more: &str| format!("{EXEC}\nmounts = [{more}{{ path = '/srv/a', type = 'tmpfs' }}]");
    let (tmpfs, both) = (mounting(""), mounting(&format!("{VOLUME_MOUNT}, ")));
    for (keys, task, cause) in [
        ("fence = 'power'", EXEC, "it sets fence;"),
        ("fenced_by_operator = true", EXEC, "it sets fenced_by_operator"),
        ("enforcement = 'user'", EXEC, "it sets enforcement"),
        (
            "enforcement = 'user'",
            "container = { image = 'x', pid_namespace = 'engine' }",
            "it sets enforcement",
        ),
        (VOLUME, both.as_str(), "task t has mounts other than"),
        ("", tmpfs.as_str(), "task t has mounts"),
        ("", "exec = { command = ['/bin/a'], clean_up = { command = ['/bin/b'] } }", "task t has a clean_up"),
        ("", "claim = { provider = '/bin/provider' }", "task t is a claim"),
        ("", "ocf = { agent = 'acme:unknown' }", "task t has a resource agent"),
    ] {
        for keys in [keys.to_owned(), format!("{keys}\nsuspend_for = '0s'")] {
            assert_eq!(service(&keys, task).unwrap().suspension_limit(), Duration::ZERO, "{cause}");
        }
        let refusal = service(&format!("{keys}\nsuspend_for = '5s'"), task).unwrap_err();
        assert!(refusal.contains(&format!("cannot be suspended, because {cause}")), "{refusal}");
    }
}

#[test]
fn only_another_value_of_the_key_restarts_the_instances() {
    let restarts = |keys| service("", EXEC).unwrap().needs_rollout(&service(keys, EXEC).unwrap());
    assert!(restarts("suspend_for = '0s'") && restarts("suspend_for = '2m'"));
    assert!(!restarts("suspend_for = '60s'"));
    assert!(!restarts("fence = 'power'"), "an older log must have the same effect when it is replayed");
}
