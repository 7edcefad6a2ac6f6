//! The comparison with Docker Compose itself is in `tests/blackbox/test_import_compose.py`.

use std::path::Path;

use muster_core::spec::{Check, Mode, Restart, ServiceSpec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

fn import(text: &str) -> (String, Vec<ServiceSpec>) {
    let printed =
        super::import("compose.yaml", text, Path::new("/nonexistent/shop"), "n1", &Default::default())
            .unwrap()
            .text()
            .unwrap();
    let services =
        muster_commands::file::parse("import.toml", &printed).unwrap_or_else(|e| panic!("{e}\n{printed}"));
    (printed, services.into_iter().map(|service| service.spec).collect())
}

#[test]
fn a_container_with_replicas_becomes_a_service_of_its_own() {
    let (printed, services) = import(
        r#"
services:
  db: {image: "postgres:16", stop_grace_period: 1m, volumes: ["data:/data", "./init:/init:ro"]}
  web:
    build: .
    ports: ["8080:80", {target: 443, published: 8443}]
    depends_on: [db]
    deploy: {replicas: 3, resources: {limits: {cpus: "0.5"}, reservations: {memory: 256M}}}
volumes: {data: {}}
"#,
    );
    let [db, web] = &services[..] else { panic!("{printed}") };
    assert_eq!((db.name.as_str(), db.stop_timeout.as_secs()), ("shop", 60));
    assert_eq!(
        db.containers().next().unwrap().volumes,
        ["shop_data:/data", "/nonexistent/shop/init:/init:ro"]
    );
    let container = web.containers().next().unwrap();
    assert_eq!((container.image.as_str(), container.cpu_max_percent), ("localhost/shop-web", Some(50)));
    assert_eq!((web.mode, web.resources.memory_mib), (Mode::Replicated { count: 3 }, 256));
    assert_eq!((web.placement.after[0].as_str(), &web.ports), ("shop", &[8080, 8443].into()));
    for note in
        ["docker compose -f compose.yaml down", "not converted: build=", "STARTS EMPTY", "several instances"]
    {
        assert!(printed.contains(note), "{note}\n{printed}");
    }
}

#[test]
fn containers_that_need_each_other_stay_together_in_their_order() {
    let (printed, services) = import(
        r#"
services:
  web:
    image: wordpress:6
    depends_on: {db: {condition: service_healthy}, migrate: {condition: service_completed_successfully}}
    secrets: [db_word]
  migrate: {image: "migrate:1", command: up, depends_on: [db], restart: "no"}
  db: {image: "mariadb:11", privileged: true, healthcheck: {test: healthcheck.sh --connect}}
secrets: {db_word: {file: ./word.txt}}
"#,
    );
    let [shop] = &services[..] else { panic!("{printed}") };
    let tasks: Vec<_> = shop.tasks.iter().map(|task| (task.name.as_str(), task.restart)).collect();
    assert_eq!(tasks, [("db", Restart::OnFailure), ("migrate", Restart::Once), ("web", Restart::OnFailure)]);
    let shell = ["/bin/sh", "-c", "healthcheck.sh --connect"].map(str::to_owned).to_vec();
    assert_eq!(shop.tasks[0].health.as_ref().unwrap().check, Check::Exec(shell));
    for note in [
        "# db: not converted: privileged=true",
        "secret create db_word --from-file /nonexistent/shop/word.txt",
    ] {
        assert!(printed.contains(note), "{note}\n{printed}");
    }
}

const KEYS: &str = "image command entrypoint environment ports volumes secrets configs healthcheck test deploy replicas depends_on \
    extends networks links ulimits sysctls devices tmpfs restart mem_limit build type source target << a";

fn yaml() -> impl Strategy<Value = String> {
    let scalar = select(vec![
        "a",
        "1",
        "-1.5",
        "null",
        "true",
        "'a:/b:ro,x'",
        "'1-3:2'",
        "'${X:-é}'",
        "!reset []",
        "bind",
        "''",
    ]);
    scalar.prop_map(str::to_owned).prop_recursive(3, 24, 4, |inner| {
        let keys = select(KEYS.split(' ').collect::<Vec<_>>());
        let table = prop::collection::btree_map(keys, inner.clone(), 0..4);
        let table = table
            .prop_map(|all| all.iter().map(|(key, value)| format!("{key}: {value}, ")).collect::<String>());
        let list = prop::collection::vec(inner, 0..3).prop_map(|all| format!("[{}]", all.join(", ")));
        prop_oneof![3 => table.prop_map(|entries| format!("{{{entries}}}")), 1 => list]
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_project_gives_a_valid_file_or_a_reason(a in yaml(), b in yaml(), volumes in yaml(), is_replicated: bool) {
        let replicate = is_replicated.then(|| "1G".parse().unwrap()).into_iter().collect();
        let options = super::ComposeOptions { replicate, vip: None };
        let text = format!("services: {{a: {a}, b: {b}}}\nvolumes: {volumes}\n");
        if let Ok(imported) = super::import("compose.yaml", &text, Path::new("/nonexistent/shop"), "n1", &options) {
            let printed = imported.text().unwrap();
            let is_valid = muster_commands::file::parse("import.toml", &printed).is_ok();
            prop_assert!(is_valid || printed.contains("will reject"), "{printed}");
        }
    }
}
