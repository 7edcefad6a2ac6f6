//! Images from a real registry, which each host reaches at a local address.

use std::path::Path;

use muster_harness::engines::{self, Brand, IMAGE, REGISTRY};
use muster_harness::machine::Started;
use muster_harness::{Cluster, HarnessError, Host, stamping, wait};
use muster_test_support::PATIENCE;

use crate::stage::TestResult;

pub const PROGRAM: &str = "/usr/bin/docker-registry";

const DIGEST_CHARS: usize = "sha256:".len() + 64;
const USER: &str = "test";
const PASSWORD: &str = "opens";
/// The same credentials as the registry stores them (bcrypt), and as an engine receives them (JSON in base64).
const HTPASSWD: &str = "test:$2b$04$tohpOgrtUrPuQjVDJjtjcu6NGD9EvQoTqEIWaVzobyGwUWQ2qsfZa\n";
const AUTH_HEADER: &str = "X-Registry-Auth: eyJ1c2VybmFtZSI6InRlc3QiLCJwYXNzd29yZCI6Im9wZW5zIn0=";

fn start(host: &Host, store: &Path, requires_auth: bool) -> Result<Started, HarnessError> {
    let mut config = format!(
        "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {store:?}}}}}\nhttp: {{addr: {REGISTRY:?}}}\n"
    );
    if requires_auth {
        let users = host.write("htpasswd", HTPASSWD)?;
        config += &format!("auth: {{htpasswd: {{realm: test, path: {users:?}}}}}\n");
    }
    let config = host.write("registry.yaml", &config)?.display().to_string();
    let log = host.dir().join("registry.log");
    let registry = host.machine().spawn(Path::new(PROGRAM), &["serve", &config], &log)?;
    let (credentials, url) = (format!("{USER}:{PASSWORD}"), format!("http://{REGISTRY}/v2/"));
    wait::try_until_with_backoff(PATIENCE, "the registry to respond", || {
        let response = host.machine().run(Path::new("curl"), &["-s", "-u", &credentials, &url])?;
        Ok(response.check(0, &["{}"]).map_err(|error| error.to_string()))
    })?;
    Ok(registry)
}

/// The digest that the service's history names.
fn pinned_digest(cluster: &Cluster, service: &str) -> Result<String, HarnessError> {
    wait::until_with_backoff(PATIENCE, "the image to be pinned", || {
        let history = cluster.musterctl(&["--output", "json", "service", "history", service]);
        let history = history.map_err(|error| error.to_string())?.stdout;
        let digest = history.rfind("sha256:").and_then(|at| history.get(at..at + DIGEST_CHARS));
        digest.map(str::to_owned).ok_or_else(|| history.clone())
    })
}

/// Every host pulls the image when the service is applied, so a failover needs no registry. A missing image is reported, and so
/// is a missing login, which only Podman supports.
pub fn is_asked_beforehand(cluster: &mut Cluster, brand: Brand) -> TestResult {
    let service = &format!("fetched-{}", brand.name());
    let (name, store) = (format!("{REGISTRY}/{service}"), cluster.dir().join("registry"));
    let requires_auth = brand == Brand::Podman;
    let registries = cluster.hosts().iter().map(|host| start(host, &store, requires_auth));
    let mut registries = registries.collect::<Result<Vec<_>, _>>()?;
    for (method, path) in [
        ("POST", format!("{IMAGE}/tag?repo={name}&tag=1")),
        ("POST", format!("{name}/push?tag=1")),
        ("DELETE", format!("{name}:1")),
    ] {
        let line = ["-X", method, "-H", AUTH_HEADER, &format!("http://engine/images/{path}")];
        engines::ask(&cluster.hosts()[0], brand, &line)?;
    }
    let table = stamping::container(brand, cluster).replace("pull = \"never\"\n", "");
    let file = |tag: &str| {
        let table = table.replace(IMAGE, &format!("{name}:{tag}"));
        format!(
            "[[service]]\nname = {service:?}\n[[service.task]]\nname = \"main\"\n[service.task.container]\n{table}"
        )
    };
    let is_refused = |tag: &str, why: &str| {
        cluster.api().apply(&file(tag))?;
        cluster.ctl(&["--output", "json", "service", "explain", service]).eventually_prints(&[why])
    };
    if requires_auth {
        is_refused("private", "authentication required")?;
        cluster.hosts().iter().try_for_each(|host| engines::log_in(host, USER, PASSWORD))?;
    }
    is_refused("mistyped", "manifest unknown")?;
    cluster.api().apply(&file("1"))?;
    let old = cluster.stamps().running(service, PATIENCE)?;
    let pinned = format!("{name}@{}", pinned_digest(cluster, service)?);
    let exported = cluster.ctl(&["service", "export", service]).output()?.stdout;
    assert!(exported.contains(&format!("\"{name}:1\"")) && !exported.contains("sha256"), "{exported}");
    let path = cluster.hosts()[0].write("exported.toml", &exported)?.display().to_string();
    let applied = cluster.hosts()[0].ctl(&["service", "apply", "--detach", "-f", &path]).output()?.stdout;
    assert!(applied.contains("unchanged"), "{applied}");
    for host in cluster.hosts() {
        wait::until_with_backoff(PATIENCE, &format!("{} to have the image", host.name()), || {
            engines::ask(host, brand, &[&format!("http://engine/images/{pinned}/json")])
                .map_err(|error| error.to_string())
        })?;
    }
    registries.iter_mut().try_for_each(|registry| registry.kill())?;
    cluster.network().cut(&old.node)?;
    cluster.stamps().next_run(service, &old, PATIENCE)?;
    cluster.network().heal(&old.node)?;
    cluster.wait_until_healthy()?;
    cluster.api().remove_service(service)?;
    // The container that was suspended has never run again.
    cluster.stamps().check_no_overlap(service)
}
