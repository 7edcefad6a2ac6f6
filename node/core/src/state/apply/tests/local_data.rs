//! Tests of which services can move away from their data.

use super::*;
use crate::problem::local_data::LocalData;
use crate::spec::file::ServiceFile;
use crate::state::rules::Rules;

fn service(keys: &str, task: &str) -> Result<ServiceSpec, crate::spec::validate::SpecError> {
    let text = format!("[[service]]\nname = 'db'\n{keys}\n[[service.task]]\nname = 'main'\n{task}");
    let entry = toml::from_str::<ServiceFile>(&text).expect("a service file").service.remove(0);
    entry.try_into()
}

fn volume(volume: &str) -> String {
    format!("container = {{ image = 'db:1', volumes = ['{volume}'] }}")
}

#[test]
fn only_writable_data_of_the_host_is_local() {
    let mounted =
        |mount: &str| format!("mounts = [{{ path = '/srv/db', {mount} }}]\n{}", volume("/srv/db/a:/a"));
    for (keys, task, expected) in [
        ("", volume("data:/data"), Some("data")),
        ("mode = 'replicated'", volume("/srv/db:/data:z"), Some("/srv/db")),
        ("", mounted("device = '/dev/sdb', type = 'ext4', local = true"), Some("/srv/db")),
        ("", mounted("device = '/opt/db', type = 'bind'"), Some("/srv/db")),
        ("", volume("/srv/db:/data:ro,z"), None),
        ("", volume("/run/db:/run/db"), None),
        ("mode = 'everywhere'", volume("data:/data"), None),
        ("placement = { portable_data = ['data'] }", volume("data:/data"), None),
        ("", mounted("type = 'tmpfs'"), None),
        ("enforcement = 'user'", mounted("device = 'nas:/db', type = 'nfs4', options = 'sync'"), None),
    ] {
        assert_eq!(service(keys, &task).unwrap().local_data().next(), expected, "{keys} {task}");
    }
    assert!(service("placement = { portable_data = ['date'] }", &volume("data:/data")).is_err());
}

#[test]
fn before_instances_are_bound_a_service_is_pinned_only_if_no_other_node_could_ever_take_it() {
    let mut cluster = Cluster::new(3);
    cluster.state.features = Rules::V0_6.level();
    cluster.lose(cluster.nodes[2]);
    for (require, pinned_to) in [("node == n2", Some("n2")), ("node != n1", None)] {
        let spec =
            service(&format!("placement = {{ require = ['{require}'] }}"), &volume("data:/data")).unwrap();
        let data = LocalData::of(&cluster.state, &spec).unwrap();
        assert_eq!(data.pinned_to.map(|node| node.name.as_str()), pinned_to);
    }
}
