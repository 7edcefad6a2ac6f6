//! Images from a real registry, which each host finds at its own address.

use std::path::Path;

use muster_tests::harness::engines::{self, Brand, IMAGE, REGISTRY};
use muster_tests::harness::{Cluster, stamping, wait};

use crate::expect::comes_to_say;
use crate::scene::START_TIMEOUT;
use crate::stage::Played;

pub const PROGRAM: &str = "/usr/bin/docker-registry";

/// Every host fetches the image when it is declared, so a failover needs no registry. One that is not there is named.
pub fn is_asked_beforehand(cluster: &mut Cluster, brand: Brand) -> Played {
    let service = &format!("fetched-{}", brand.name());
    let (name, store) = (format!("{REGISTRY}/{service}"), cluster.dir().join("registry"));
    let config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {store:?}}}}}\nhttp: {{addr: {REGISTRY:?}}}\n"
    );
    let mut registries = Vec::new();
    for host in cluster.hosts() {
        let config = host.write("registry.yaml", &config)?.display().to_string();
        let log = host.dir().join("registry.log");
        registries.push(host.machine().spawn(Path::new(PROGRAM), &["serve", &config], &log)?);
        comes_to_say(START_TIMEOUT, &["{}"], || {
            host.machine().run(
                Path::new("curl"),
                &["-s", "--retry", "5", "--retry-connrefused", &format!("http://{REGISTRY}/v2/")],
            )
        })?;
    }
    for (method, path) in [
        ("POST", format!("{IMAGE}/tag?repo={name}&tag=1")),
        ("POST", format!("{name}/push?tag=1")),
        ("DELETE", format!("{name}:1")),
    ] {
        // Docker wants to be told who asks, even if that is nobody: '{}'.
        let line = ["-X", method, "-H", "X-Registry-Auth: e30=", &format!("http://engine/images/{path}")];
        engines::ask(&cluster.hosts()[0], brand, &line)?;
    }
    let table = stamping::container(brand, cluster).replace("pull = \"never\"\n", "");
    let file = |tag: &str| {
        let table = table.replace(IMAGE, &format!("{name}:{tag}"));
        format!(
            "[[service]]\nname = {service:?}\n[[service.task]]\nname = \"main\"\n[service.task.container]\n{table}"
        )
    };
    cluster.api().apply(&file("mistyped"))?;
    comes_to_say(START_TIMEOUT, &["manifest unknown"], || {
        cluster.musterctl(&["--output", "json", "service", "explain", service])
    })?;
    cluster.api().apply(&file("1"))?;
    let old = cluster.stamps().running(service, START_TIMEOUT)?;
    for host in cluster.hosts() {
        wait::until(START_TIMEOUT, &format!("{} to have the image", host.name()), || {
            engines::ask(host, brand, &[&format!("http://engine/images/{name}:1/json")])
                .map_err(|error| error.to_string())
        })?;
    }
    registries.iter_mut().try_for_each(|registry| registry.kill())?;
    cluster.network().cut(&old.node)?;
    cluster.stamps().next_run(service, &old, START_TIMEOUT)?;
    cluster.network().heal(&old.node)?;
    cluster.whole()?;
    cluster.api().remove_service(service)
}
