//! The placement of an imported Compose project.

use serde_json::{Value, json};

use crate::Sources;

fn project(volume: &str) -> Sources {
    let nfs = "{driver_opts: {type: nfs, o: addr=192.0.2.7, device: ':/e'}}";
    let text = format!(
        "name: db\nservices: {{db: {{image: d, volumes: [{volume}]}}}}\nvolumes: {{data: , nas: {nfs}}}\n"
    );
    Sources::new(&[("compose.yaml", text)])
}

#[test]
fn a_project_stays_on_the_node_that_has_its_data() {
    for volume in ["'data:/data'", "'/srv/db:/data'", "'/srv/www:/www:ro'", "/anonymous"] {
        let imported = project(volume).import(&["n3=compose.yaml"]);
        assert_eq!(imported.service("db")["placement"]["require"], json!(["node == n3"]), "{volume}");
        imported.assert_comments(&[
            "pinned to node n3",
            "--replicate SIZE",
            "portable_data",
            "-f compose.yaml down",
        ]);
    }
    let local = project("'data:/data'").import(&["compose.yaml", "--endpoint", "unix:absent.sock"]);
    local.assert_comments(&["pinned to node"]);
}

#[test]
fn a_project_without_data_on_its_host_can_run_anywhere() {
    for volume in ["", "'nas:/data'", "'/etc/localtime:/etc/localtime:ro'", "{type: tmpfs, target: /t}"] {
        let imported = project(volume).import(&["n3=compose.yaml"]);
        assert_eq!(imported.service("db")["placement"]["require"], Value::Null, "{volume}");
    }
}

const SHOP: &str = "
name: shop
services:
  db: {image: d, volumes: ['db:/data', './logs:/logs', './init:/init:ro', /scratch]}
  web:
    image: w
    ports: ['80:8080', '20080:1', '53:53/udp', '127.0.0.1:9000:9000']
    volumes: ['./files:/data', {type: volume, source: db, target: /socket, volume: {subpath: run}}]
  worker: {image: w, deploy: {replicas: 2}, volumes: ['./files:/in:ro', './files/out:/out']}
  edge: {image: e, deploy: {replicas: 2}, ports: ['443:443']}
volumes: {db: }
";

fn shop() -> Sources {
    Sources::new(&[("compose.yaml", SHOP), ("files/out/a", ""), ("logs/a", ""), ("init/a", "")])
}

#[test]
fn the_data_of_a_project_moves_to_replicated_volumes() {
    let sources = shop();
    let folder = sources.0.path().canonicalize().expect("a directory").display().to_string();
    let imported =
        sources.import(&["n3=compose.yaml", "--replicate=1G", "--replicate=db=5G", "--replicate=./logs=no"]);
    let shop = imported.service("shop");
    let volumes = json!([{"name": "files", "size": "1G"}, {"name": "db", "size": "5G"}, {"name": "db_scratch", "size": "1G"}]);
    assert_eq!((&shop["volume"], &shop["enforcement"]), (&volumes, &Value::Null));
    assert_eq!(shop["placement"], json!({"portable_data": [format!("{folder}/logs")]}));
    let task =
        |name| &shop["task"][crate::names(&shop["task"]).iter().position(|it| *it == name).expect("a task")];
    assert_eq!(
        task("db")["mounts"],
        json!([{"volume": "db", "path": "/data"}, {"volume": "db_scratch", "path": "/scratch"}])
    );
    assert_eq!(
        task("web")["container"]["volumes"],
        json!(["/mnt/muster/db:/mnt/muster/db:ro", "/mnt/muster/db/run:/socket"])
    );
    let volumes =
        json!(["/in:/in:ro", "/mnt/muster/files:/mnt/muster/files:ro", "/mnt/muster/files/out:/out"]);
    assert_eq!(task("worker")["container"]["volumes"], volumes);
    imported.assert_comments(&[
        "run before 'apply': musterctl volume import shop/db --node n3 --from shop_db",
        &format!("run before 'apply': musterctl volume import shop/files --node n3 --from {folder}/files"),
        "volume db_scratch STARTS EMPTY",
        "worker: changed: it has one instance",
        "/init does not fail over",
    ]);
    for outdated in ["pinned", "only on the host", "files must exist", "data-root", "engine ="] {
        assert!(!imported.text.contains(outdated), "{outdated}\n{}", imported.text);
    }
}

#[test]
fn a_replicated_project_has_published_ports_or_a_virtual_ip() {
    let published = shop().import(&["n3=compose.yaml", "--replicate=1G"]);
    let ports = json!([
        {"name": "tcp-80", "port": "auto", "container_port": 8080, "task": "web", "publish": 80},
        {"name": "tcp-20080", "port": "auto", "container_port": 1, "task": "web", "publish": 20080},
    ]);
    assert_eq!(published.service("shop")["port"], ports);
    assert!(!published.text.contains("80:8080"));
    published.assert_comments(&[
        "port 53:53/udp does not fail over",
        "port 127.0.0.1:9000:9000 does not fail over",
    ]);
    let with_vip = shop().import(&["n3=compose.yaml", "--replicate=1G", "--vip=10.0.0.50"]);
    let shop = with_vip.service("shop");
    assert_eq!((&shop["port"], &shop["task"][3]["vip"]), (&Value::Null, &json!({"address": "10.0.0.50"})));
    assert_eq!(with_vip.service("shop-edge")["port"][0]["publish"], 443);
    assert!(!with_vip.text.contains("udp does not fail over"));
}

#[test]
fn data_that_cannot_be_replicated_is_an_error() {
    let many: Vec<String> = (0..9).map(|number| format!("'/srv/{number}:/{number}'")).collect();
    for (volumes, option, expected) in [
        ("'./compose.yaml:/conf'", "./compose.yaml=1G", "is not a data directory"),
        ("'data:/data'", "date=1G", "no volume or directory 'date'; use one of: "),
        ("'data:/data', '/srv/a:/a'", "data=1G", "/srv/a has no size"),
        ("'data:/srv', '/srv/conf:/conf:ro'", "1G", "would be taken for a part of the volume at /srv"),
        (&many.join(", "), "1G", "needs 9 volumes"),
    ] {
        let result = project(volumes).try_import(&["n3=compose.yaml", "--replicate", option]);
        let message = result.map(|imported| imported.text).expect_err("an error");
        assert!(message.contains(expected), "{message}");
    }
}
