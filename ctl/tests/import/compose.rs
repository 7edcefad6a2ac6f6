//! The placement of an imported Compose project.

use serde_json::{Value, json};

use crate::Sources;

fn project(volume: &str) -> Sources {
    let nfs = "{driver_opts: {type: nfs, o: addr=192.0.2.7, device: ':/e'}}";
    let text =
        format!("services: {{db: {{image: d, volumes: [{volume}]}}}}\nvolumes: {{data: , nas: {nfs}}}\n");
    Sources::new(&[("compose.yaml", text)])
}

#[test]
fn a_project_stays_on_the_node_that_has_its_data() {
    for volume in ["'data:/data'", "'/srv/db:/data'", "'/srv/www:/www:ro'", "/anonymous"] {
        let imported = project(volume).import(&["n3=compose.yaml"]);
        assert_eq!(imported.service("db")["placement"]["require"], json!(["node == n3"]), "{volume}");
        imported.assert_comments(&["pinned to node n3", "portable_data", "-f compose.yaml down"]);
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
