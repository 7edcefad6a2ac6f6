//! The keys of promotable services.

use super::*;

const POSTGRES: &str = r#"
[[service]]
name = "db"
mode = "promotable"
count = 3
when_alone = "go-on"

[[service.task]]
name = "server"
[service.task.postgres]
version = 15
data = "/var/lib/postgresql/15/main"
password = { secret = "replication" }
adopt = "db1"
hba = ["host all all 10.0.0.0/24 scram-sha-256"]
parameters = { max_connections = 300, jit = false, random_page_cost = 1.1 }
tls = { certificate = "/etc/db.crt", key = "/etc/db.key" }

[[service.task]]
name = "address"
only = "primary"
[service.task.vip]
address = "10.0.0.50"
"#;

const ROLE: &str = r#"
[[service]]
name = "cache"
mode = "promotable"
confirmed_by = 0
max_lag = "16MiB"

[[service.task]]
name = "server"
[service.task.exec]
command = ["/opt/role", "run"]
[service.task.role]
data = "/var/lib/cache/${MUSTER_NODE}"
status = ["/opt/role", "status"]
position = ["/opt/role", "position"]
promote = ["/opt/role", "promote"]
follow = ["/opt/role", "follow"]
resync_after_restart = true
"#;

#[test]
fn promotable_services_are_read_and_printed() {
    for file in [POSTGRES, ROLE] {
        let specs = read(file).unwrap();
        assert!(matches!(specs[0].mode, Mode::Promotable(replication) if replication.count == 3));
        assert_eq!(read(&toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap()), Ok(specs));
    }
    let specs = read(POSTGRES).unwrap();
    let parameters = &specs[0].tasks[0].driver.as_postgres().unwrap().settings.parameters;
    assert_eq!(parameters.values().collect::<Vec<_>>(), ["off", "300", "1.1"]);
}

#[test]
fn the_probe_command_is_printed() {
    let specs = read(&format!("{ROLE}probe = ['/opt/role', 'probe']")).unwrap();
    assert_eq!(read(&toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap()), Ok(specs));
}

#[test]
fn an_alternate_role_needs_its_own_secret_and_name_and_a_line_of_hba() {
    let file = |name: &str, secret: &str, more: &str| {
        let entry =
            format!("{{ password = {{ secret = 'a' }}, alternate_password = {{ secret = '{secret}' }} }}");
        POSTGRES.replace("adopt =", &format!("databases.{name} = {entry}\n{more}\nadopt ="))
    };
    let specs = read(&file("shop", "b", "")).unwrap();
    assert!(!specs[0].needs_rollout(&read(&file("shop", "c", "")).unwrap()[0]));
    assert_eq!(read(&toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap()), Ok(specs));
    for (text, expected) in [
        (file("shop", "a", ""), "must differ from password"),
        (file(&"x".repeat(60), "b", ""), "name is too long"),
        (file("pg", "b", ""), "needs the role pg_alt"),
        (file("shop", "b", "databases.shop_alt.password = { secret = 'c' }"), "needs the role shop_alt"),
    ] {
        let error = format!("{:?}", read(&text).unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
    let warns = |line| {
        let specs = read(&file("shop", "b", "").replace("all all", line)).unwrap();
        specs[0].tasks[0].driver.warning("postgres").is_some()
    };
    assert_eq!(["all all", "shop +shop", "samerole shop,shop_alt"].map(warns), [false; 3]);
    assert_eq!(["shop shop", "sameuser all", "other +shop"].map(warns), [true; 3]);
}

#[test]
fn only_settings_that_cannot_be_reloaded_restart_the_instances() {
    let restarts =
        |from, to| read(POSTGRES).unwrap()[0].needs_rollout(&read(&POSTGRES.replace(from, to)).unwrap()[0]);
    let changes = [
        ("300", "400"),
        ("/24", "/16"),
        ("adopt = \"db1\"", ""),
        ("count = 3", "count = 4"),
        ("= 15", "= 16"),
    ];
    assert_eq!(changes.map(|(from, to)| restarts(from, to)), [false, false, false, false, true]);
}

#[test]
fn read_only_standbys_name_distinct_nodes_and_restart_nothing() {
    let with =
        |file: &str, list| read(&file.replace("mode =", &format!("read_only_standby = [{list}]\nmode =")));
    let specs = with(POSTGRES, r#"{ node = "db4" }, { node = "db5", delay = "1h" }"#).unwrap();
    assert_eq!(specs[0].member_count(), 5);
    assert!(!read(POSTGRES).unwrap()[0].needs_rollout(&specs[0]));
    let warnings = muster_core::spec::lint::warnings(&specs[0]);
    assert!(warnings.iter().any(|text| text.contains("db5 needs the WAL of the last 1h")), "{warnings:?}");
    assert_eq!(read(&toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap()), Ok(specs));
    let five = r#"{ node = "a" }, { node = "b" }, { node = "c" }, { node = "d" }, { node = "e" }"#;
    for (file, list, message) in [
        (POSTGRES, r#"{ delay = "1h" }"#, "node: is missing"),
        (POSTGRES, r#"{ node = "a" }, { node = "a" }"#, "a is named twice"),
        (POSTGRES, r#"{ node = "a", delay = "577h" }"#, "delay: is too long"),
        (POSTGRES, r#"{ node = "db1" }"#, "db1 has the data to adopt"),
        (POSTGRES, five, "has 5 entries"),
        (ROLE, r#"{ node = "a" }"#, "only to services with a postgres task"),
    ] {
        let error = with(file, list).unwrap_err().to_string();
        assert!(error.contains(message), "{list}: {error}");
    }
}

#[test]
fn an_rpo_for_the_archive_alone_needs_a_later_feature_level() {
    let with = |rpo: &str, delay: &str| {
        let keys =
            format!("rpo = '{rpo}'\nread_only_standby = [{{ node = 'db4', delay = '{delay}' }}]\nmode =");
        read(&POSTGRES.replace("mode =", &keys))
    };
    let specs = with("5s", "0s").unwrap();
    assert_eq!(read(&toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap()), Ok(specs));
    let error = with("500ms", "0s").unwrap_err().to_string();
    assert!(error.contains("rpo: is too short"), "{error}");
}

#[test]
fn an_unusable_promotable_service_is_refused_with_the_key() {
    let after_vip =
        "address = \"10.0.0.50\"\n[[service.task]]\nname = \"late\"\nexec = { command = [\"/bin/true\"] }";
    for (file, from, to, message) in [
        (POSTGRES, "count = 3", "count = 10", "count: 10 is out of range"),
        (POSTGRES, "count = 3", "count = 2\nconfirmed_by = 2", "confirmed_by: is 2"),
        (POSTGRES, "\"promotable\"", "\"replicated\"", "when_alone: applies only to promotable services"),
        (POSTGRES, "only = \"primary\"", "", "task.address"),
        (POSTGRES, "address = \"10.0.0.50\"", after_vip, "task.late: comes after a task with only"),
        (POSTGRES, "= 15", "= 12", "version: 12 is not supported"),
        (POSTGRES, "15/main", "15/../main", "data: "),
        (POSTGRES, "jit = false", "Synchronous_Standby_Names = ''", "is set by Muster"),
        (POSTGRES, "jit = false", "jit = \"off\\nfsync = off\"", "contains a control character"),
        (POSTGRES, "adopt = \"db1\"", "archive_command = \"true\"", "only one of archive_command"),
        (ROLE, "follow = [\"/opt/role\", \"follow\"]", "", "role.follow: is missing"),
        (ROLE, "name = \"server\"", "name = \"server\"\nrestart = \"never\"", "must always run"),
    ] {
        assert!(file.contains(from), "{from}");
        let error = read(&file.replace(from, to)).unwrap_err().to_string();
        assert!(error.contains(message), "{to}: {error}");
    }
}

#[test]
fn the_backup_key_round_trips_and_has_limits() {
    let without_archive = POSTGRES.lines().filter(|line| !line.contains("_command")).collect::<Vec<_>>();
    let with =
        |value| read(&without_archive.join("\n").replace("mode =", &format!("backup = {value}\nmode =")));
    for value in ["false", "{ schedule = '0 */6 * * *', keep = '30d' }"] {
        let specs = with(value).unwrap();
        assert_eq!(read(&toml::to_string(&specs.iter().collect::<ServiceFile>()).unwrap()), Ok(specs));
    }
    assert_eq!(with("true").unwrap()[0].backup, Default::default());
    let error = with("{ keep = '6m' }").unwrap_err().to_string();
    assert!(error.contains("backup.keep: is out of range"), "{error}");
}
