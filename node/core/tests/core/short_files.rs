//! The values that `apply` derives for the short forms of a service file.

use std::collections::BTreeSet;

use muster_core::command::Command;
use muster_core::spec::file::ServiceFile;
use muster_core::spec::shorthand::variables::Format;
use muster_core::spec::{Mode, ServiceSpec};
use muster_core::state::completion::Generated;
use muster_core::state::secret::Secret;

use super::world::{World, name, slot};

const SHORT: &str = r#"
[[service]]
name = "db"
task = [{ postgres.databases.site = {} }]

[[service]]
name = "cache"
task = [{ redis = {} }]

[[service]]
name = "web"
task = [{ container = { image = "site:1", env = { A = { url = "db/site" }, B = { url = "cache" } } } }]
"#;

fn read(text: &str) -> Result<Vec<ServiceSpec>, String> {
    let file: ServiceFile = toml::from_str(text).map_err(|error| error.to_string())?;
    Vec::try_from(file).map_err(|error| error.to_string())
}

/// Returns the complete specs, and the names of the secrets that were generated.
fn apply(world: &mut World, text: &str, installed: u32) -> (Vec<ServiceSpec>, Vec<String>) {
    let mut specs = read(text).unwrap();
    let generated = world.state.complete(&mut specs, &[15, installed].into()).unwrap();
    for secret in specs.iter().flat_map(ServiceSpec::secrets) {
        world
            .state
            .secrets
            .insert(secret.clone(), Secret::placeholder(world.state.revision, world.now).into());
    }
    world.must(Command::PutServices { services: specs.clone(), if_revision: None });
    (specs, generated.keys().map(ToString::to_string).collect())
}

fn count(spec: &ServiceSpec) -> u32 {
    let Mode::Promotable(replication) = spec.mode else { panic!("{:?}", spec.mode) };
    replication.count
}

#[test]
fn the_first_apply_fixes_the_derived_values() {
    let mut world = World::new(4, 1);
    let (first, generated) = apply(&mut world, SHORT, 15);
    assert_eq!(generated, ["cache-password", "db-replication", "db-site-password"]);
    let postgres = first[0].postgres().unwrap();
    assert_eq!((postgres.programs.version, postgres.data.as_str()), (Some(15), "/var/lib/postgresql/db"));
    assert_eq!([count(&first[0]), count(&first[1])], [3, 3]);

    let web = &first[2];
    assert_eq!(web.placement.after, [name("db"), name("cache")]);
    assert_eq!(web.tasks[0].formatted("A", "a/b"), "postgresql://site:a%2Fb@host.muster.internal:15432/site");
    assert_eq!(web.tasks[0].formatted("B", "c"), "redis://:c@host.muster.internal:16379/0");

    assert_eq!(apply(&mut world, SHORT, 18), (first.clone(), Vec::new()));
    let exported = toml::to_string(&first.iter().collect::<ServiceFile>()).unwrap();
    assert_eq!(apply(&mut world, &exported, 18).0, first);
}

#[test]
fn further_databases_get_free_ports_and_one_host_gets_one_instance() {
    let mut world = World::new(1, 1);
    apply(&mut world, SHORT, 15);
    let (specs, _) = apply(
        &mut world,
        &SHORT
            .replace("db", "blog")
            .replace("cache", "db2")
            .replace("redis", "postgres")
            .replace("url = \"db2\"", "secret = \"odd\""),
        15,
    );
    let ports =
        |spec: &ServiceSpec| (spec.postgres().unwrap().port, spec.named_ports[0].publish, spec.ports.clone());
    assert_eq!(ports(&specs[0]), (5433, Some(15433), BTreeSet::from([5433])));
    assert_eq!(ports(&specs[1]), (5434, Some(15434), BTreeSet::from([5434])));
    assert_eq!(count(&specs[0]), 1);
}

#[test]
fn a_shortened_file_keeps_the_data_the_ports_and_the_passwords() {
    const LONG: &str = r#"
        [[service]]
        name = "db"
        mode = "promotable"
        count = 5
        port = [{ name = "pg", port = 6000, publish = 7000 }]
        [[service.task]]
        name = "server"
        postgres = { version = 14, data = "/srv/pg/a", port = 6000, password.secret = "a", hba = ["host all all ::1/128 md5"], databases.site.password.secret = "b" }

        [[service]]
        name = "cache"
        mode = "promotable"
        port = [{ name = "redis", port = 6001, publish = 7001 }]
        [[service.task]]
        name = "server"
        exec = { command = ["/bin/role", "server", "--port", "6001"], env.REDIS_PASSWORD.secret = "c" }
        role = { data = "/srv/redis/a", status = ["/a"], position = ["/a"], promote = ["/a"], follow = ["/a"] }
    "#;
    let mut world = World::new(3, 1);
    let (long, _) = apply(&mut world, LONG, 15);
    let (short, generated) = apply(&mut world, SHORT, 18);
    assert!(generated.is_empty(), "{generated:?}");

    let identity = |spec: &ServiceSpec| {
        let task = spec.replicated_task().unwrap();
        let data = spec.postgres().map(|it| it.data.clone()).or(task.role.as_ref().map(|it| it.data.clone()));
        let programs = spec.postgres().map(|it| it.programs.clone());
        (
            data,
            programs,
            task.server_port(),
            spec.named_ports.clone(),
            count(spec),
            spec.secrets().cloned().collect::<Vec<_>>(),
        )
    };
    for (long, short) in long.iter().zip(&short) {
        assert_eq!(identity(long), identity(short));
    }
    assert_eq!(long[0].postgres(), short[0].postgres());
    assert!(
        short[1].tasks[0].driver.as_exec().unwrap().env.is_empty(),
        "it keeps listening on all addresses"
    );
    assert!(short[1].tasks[0].role.as_ref().unwrap().keep_old_data > Some(100));
    assert_eq!(short[2].tasks[0].formatted("A", "b"), "postgresql://site:b@host.muster.internal:7000/site");
}

#[test]
fn a_server_keeps_the_port_that_its_named_ports_refer_to() {
    let named = |ports: &str, driver: &str| {
        format!("[[service]]\nname = 'a'\nport = [{ports}]\ntask = [{{ {driver} }}]")
    };
    let (one, two) =
        ("{ name = 'a', port = 6001 }", "{ name = 'a', port = 6001 }, { name = 'b', port = 6002 }");
    let mut world = World::new(1, 1);
    for ports in [one, two, ""] {
        let (specs, _) = apply(&mut world, &named(ports, "redis = {}"), 15);
        assert_eq!(specs[0].tasks[0].server_port(), Some(6001), "{ports}");
    }
}

#[test]
fn mariadb_keeps_a_stated_address_and_restores_with_its_option_file() {
    let options = "['--defaults-file=/a.cnf', '--bind-address=10.0.0.1']";
    let specs =
        read(&format!("service = [{{ name = 'a', task = [{{ mariadb.options = {options} }}] }}]")).unwrap();
    let task = &specs[0].tasks[0];
    assert!(!task.driver.as_exec().unwrap().command.contains(&"--bind-address=*".to_owned()));
    assert_eq!(task.role.as_ref().unwrap().load[1..], ["load", "--defaults-file=/a.cnf"]);
}

#[test]
fn an_untouched_draft_with_urls_restates_its_spec() {
    let (specs, _) = apply(&mut World::new(1, 1), SHORT, 15);
    let draft = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
    assert!(read(&draft).unwrap()[2].restates(&specs[2]));
    assert!(!read(&draft.replace("site:1", "site:2")).unwrap()[2].restates(&specs[2]));
}

#[test]
fn the_derived_hba_admits_only_the_declared_roles_from_the_current_nodes() {
    let mut world = World::new(2, 1);
    apply(&mut world, SHORT, 15);
    world.schedule();
    let settings = world.state.directive(&slot("db", 0)).unwrap().settings;
    assert_eq!(settings.parameters["listen_addresses"], "${MUSTER_ADDRESS}");
    let addresses = world.state.nodes.values().map(|node| node.service_addresses()[0].to_string());
    let expected = addresses
        .chain(["127.0.0.1".to_owned()])
        .map(|ip| format!("host samerole \"site\" {ip}/32 scram-sha-256"));
    assert_eq!(BTreeSet::from_iter(settings.hba), expected.collect());
}

#[test]
fn an_apply_warns_if_clients_could_not_log_in() {
    let mut world = World::new(2, 1);
    let (specs, _) = apply(&mut world, SHORT, 15);
    let node = world.state.nodes.values().next().unwrap().service_addresses()[0];
    let warnings = |keys: &str, hba: &str| {
        let task = format!("postgres = {{ databases.site = {{}}, hba = [{hba}] }}");
        let mut specs = read(&format!("[[service]]\nname = 'db'\n{keys}\ntask = [{{ {task} }}]")).unwrap();
        world.state.complete(&mut specs, &[].into()).unwrap();
        world.state.access_warnings(&specs).join("\n")
    };

    assert!(world.state.access_warnings(&specs).is_empty());
    for address in [format!("{node}/8"), "0.0.0.0/0".to_owned(), "samenet".to_owned()] {
        assert_eq!(warnings("", &format!("'host all all {address} md5'")), "");
    }
    assert!(
        warnings("", "'host all all 198.51.100.0/24 md5', 'host all all ::/0 md5'")
            .contains("no line of hba")
    );
    assert!(
        warnings("port = [{ name = 'sql', port = 5432, publish = 1 }]", "")
            .starts_with("service web still has")
    );
}

#[test]
fn a_line_of_hba_for_another_role_is_a_problem() {
    let problems = |line: &str| {
        let mut world = World::new(1, 1);
        apply(
            &mut world,
            &SHORT.replace(
                "postgres.databases.site = {}",
                &format!("postgres = {{ databases.site = {{}}, hba = ['{line}'] }}"),
            ),
            15,
        );
        world.state.hba_problems().count()
    };
    assert_eq!(problems("host site app 0.0.0.0/0 md5"), 1);
    assert_eq!(problems("host shop all 0.0.0.0/0 md5"), 1);
    for admitting in
        ["auto", "host sameuser all 0.0.0.0/0 md5", "host all +site 0.0.0.0/0 md5", "local site site md5"]
    {
        assert_eq!(problems(admitting), 0, "{admitting}");
    }
}

#[test]
fn one_key_requires_tls_of_clients_and_generates_the_key_of_a_ca() {
    let file = SHORT.replace(
        "postgres.databases.site = {}",
        "postgres = { tls = true, databases.site.extensions = ['vector'] }",
    );
    let mut world = World::new(1, 1);
    let generated = world.state.complete(&mut read(&file).unwrap(), &[15].into()).unwrap();
    let keys = generated.iter().filter(|(_, content)| **content == Generated::PrivateKey);
    assert_eq!(keys.map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["db-tls"]);

    let (specs, _) = apply(&mut world, &file, 15);
    world.schedule();
    assert!(specs[2].tasks[0].formatted("A", "a").ends_with("/site?sslmode=require"));
    let settings = world.state.directive(&slot("db", 0)).unwrap().settings;
    assert!(settings.hba.iter().all(|line| line.starts_with("hostssl ")), "{:?}", settings.hba);
    assert_eq!(settings.extensions["site"], ["vector".to_owned()].into());

    let exported = toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap();
    assert_eq!(apply(&mut world, &exported, 15), (specs, Vec::new()));
}

#[test]
fn a_heartbeat_is_advised_for_a_site_until_a_scheduled_one_exists() {
    let site = "[[service]]\nname = 'web'\nport = [{ name = 'http', port = 8080, host = 'a.example' }]";
    let job = "[[service]]\nname = 'heartbeat'\nmode = 'job'";
    let mut world = World::new(1, 1);
    let mut is_advised = |service: &str| {
        apply(&mut world, &format!("{service}\ntask = [{{ exec.command = ['/a'] }}]"), 15);
        world.state.monitoring_advice().is_some()
    };
    assert!(!is_advised(job));
    assert!(is_advised(site));
    assert!(!is_advised(&format!("{job}\nschedule = '* * * * *'")));
}

#[test]
fn mistakes_in_short_forms_name_their_key() {
    for (task, expected) in [
        (r#"exec = { command = ["a"], env.A = { generate = true } }"#, "env.A.secret: is missing"),
        (r#"exec = { command = ["a"], env.A = { secret = "s", format = "{}{}" } }"#, "exactly once"),
        (r#"exec = { command = ["a"], env.A = { url = "db/a", secret = "s" } }"#, "further keys"),
        (r#"exec = { command = ["a"], env.A = { url = "web" } }"#, "its own service"),
        (r#"redis = {}, exec.command = ["a"]"#, "already provides"),
        (r#"redis.options = ["--port", "1"]"#, "use the key port"),
        (r#"postgres.databases.a.extensions = ["a;b"]"#, "is not the name of an extension"),
        (r#"postgres.tls = {}"#, "write tls = true"),
        (r#"redis = {}, valkey = {}"#, "more than one driver"),
        (r#"postgres.databases."My Shop" = {}"#, "no valid secret name"),
    ] {
        let error = read(&format!("service = [{{ name = \"web\", task = [{{ {task} }}] }}]")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

proptest::proptest! {
    #[test]
    fn no_secret_changes_the_structure_of_a_url(secret in "\\PC{1,40}") {
        let format = Format { before: "mysql://a:".to_owned(), after: String::new() };
        let encoded = format.fill(&secret).split_off(format.before.len());
        proptest::prop_assert!(encoded.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%-._~".contains(&byte)));
    }
}
