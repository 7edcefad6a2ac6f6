//! `muster dev --example web`: a web service behind an HTTPS route, which loses a node while a client sends requests.
//! Without HAProxy, the service has a published port instead.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use muster_base::clock;
use muster_config::ingress::IngressSection;
use muster_core::state::fence::AGENT_DIRECTORIES;
use muster_proto::v1::ClusterStatus;
use muster_text::quoted;
use muster_view::state::{HasState, InstanceState, NodeState};

use super::service::{declaration, write_private};
use super::site::Site;
use super::{POLL_INTERVAL, STEP_TIMEOUT};
use crate::client::Client;
use crate::cluster::DevCluster;
use crate::netns::Network;
use crate::node::DevNode;
use crate::{DevError, paths, print_line};

const SERVICE: &str = "web";
const INSTANCES: usize = 3;
const HOST: &str = "web.localhost";
const CERTIFICATE_SECRET: &str = "web-tls";
/// The ports to use if they are free.
const INSTANCE_PORT: u16 = 8081;
const PUBLISHED_PORT: u16 = 8082;

/// Runs the demonstration, and returns the lines that tell the user how to continue with the service.
pub(crate) async fn play(cluster: &mut DevCluster, client: &Client) -> Result<Vec<String>, DevError> {
    let entry = cluster.nodes()[0].name().to_owned();
    let route = has_haproxy().then(|| cluster.nodes()[0].https_address());
    let site = create(cluster, client, route).await?;
    let status = until_running(client).await?;
    let body = until_served(&site).await?;
    print_line(&format!("  {}/ on {entry} responds: {}", site.url(), body.trim_end()));

    let victim = running_on(&status).into_iter().find(|node| *node != entry).unwrap_or_default().to_owned();
    print_line(&format!(
        "killing the agent, the guard and the instance on {victim}, and sending requests ..."
    ));
    cluster.node_mut(&victim)?.crash()?;
    let is_lost = |status: &ClusterStatus| {
        status.nodes.iter().any(|node| node.name == victim && node.state() == NodeState::Lost)
    };
    let awaited = format!("the cluster to declare {victim} lost");
    let mut lost = std::pin::pin!(client.until(STEP_TIMEOUT, &awaited, is_lost));
    let mut requests = 0_u32;
    let mut failures = Vec::new();
    let mut slowest = Duration::ZERO;
    loop {
        let began = clock::monotonic();
        failures.extend(site.request("GET", "/", "").await.err());
        requests += 1;
        slowest = slowest.max(clock::monotonic() - began);
        if let Ok(outcome) = tokio::time::timeout(POLL_INTERVAL, &mut lost).await {
            outcome?;
            break;
        }
    }
    print_line(&format!(
        "  {requests} requests, {} failed; the slowest took {} ms",
        failures.len(),
        slowest.as_millis()
    ));
    // Only a route repeats a request that a dying instance has accepted.
    if route.is_some()
        && let Some(reason) = failures.first()
    {
        return Err(DevError::Broken(format!("a request to {} failed with {reason}", site.url())));
    }

    print_line(&format!("starting {victim} again ..."));
    cluster.start_again(&victim)?;
    until_running(client).await?;
    cluster.check()?;
    print_line(&format!("  {INSTANCES} instances are running"));

    let ctl = paths::musterctl(cluster.exe());
    let list = if route.is_some() { "route list" } else { "service endpoints" };
    Ok(vec![
        format!("{} {}/", site.curl(), site.url()),
        format!("{ctl} {list}"),
        format!("{ctl} service restart {SERVICE}      # a rolling restart"),
        format!("cat {}      # the service file", paths::web_example(cluster.dir()).display()),
    ])
}

/// Applies the service, with a route at this address or else with a published port.
async fn create(
    cluster: &mut DevCluster,
    client: &Client,
    route: Option<SocketAddr>,
) -> Result<Site, DevError> {
    let namespace = cluster.network().map(Network::middle);
    let ips: Vec<_> = cluster.nodes().iter().map(DevNode::ip).collect();
    let port = cluster.reserve_port(INSTANCE_PORT)?;
    let (site, access) = if let Some(address) = route {
        print_line(&format!(
            "\ncreating the service {SERVICE} with a route for {HOST} and a self-signed certificate ..."
        ));
        let certificate = paths::web_certificate(cluster.dir());
        let site = Site::new(HOST, address, namespace);
        let access = format!("host = \"{HOST}\"\ncertificate = {{ secret = \"{CERTIFICATE_SECRET}\" }}");
        (site.with_certificate(client, CERTIFICATE_SECRET, &certificate).await?, access)
    } else {
        print_line(
            "\nHAProxy was not found. To see an HTTPS route, install the package haproxy and run this example again.",
        );
        print_line(&format!("creating the service {SERVICE} with a published port ..."));
        let publish = cluster.reserve_port(PUBLISHED_PORT)?;
        (Site::new(HOST, SocketAddr::new(ips[0], publish), namespace), format!("publish = {publish}"))
    };
    let addresses = ips.iter().map(|ip| quoted(&SocketAddr::new(*ip, port).to_string()));
    let text = format!(
        r#"[[service]]
name = "{SERVICE}"
mode = "replicated"
count = {INSTANCES}

[[service.port]]
name = "http"
port = {port}
drain = "10s"
{access}

[[service.task]]
name = "server"
[service.task.exec]
command = [{}, "dev", "serve", {}]
"#,
        quoted(&cluster.exe().display().to_string()),
        addresses.collect::<Vec<_>>().join(", "),
    );
    write_private(&paths::web_example(cluster.dir()), &text)?;
    client.apply(declaration(&text)?).await?;
    Ok(site)
}

/// Searches the standard `PATH`, as the agents do. This user's own may lack `/usr/sbin`.
fn has_haproxy() -> bool {
    let program = IngressSection::default().program;
    AGENT_DIRECTORIES.iter().any(|directory| Path::new(directory).join(&program).is_file())
}

fn running_on(status: &ClusterStatus) -> Vec<&str> {
    let instances = status.services.iter().filter(|it| it.name == SERVICE).flat_map(|it| &it.instances);
    instances.filter(|it| it.state() == InstanceState::Running).map(|it| it.node.as_str()).collect()
}

async fn until_running(client: &Client) -> Result<ClusterStatus, DevError> {
    let is_running = |status: &ClusterStatus| {
        running_on(status).len() == INSTANCES
            && status.nodes.iter().all(|node| node.state() == NodeState::Alive)
    };
    client.until(STEP_TIMEOUT, "the instances to run", is_running).await
}

/// Returns the body of the first successful response.
async fn until_served(site: &Site) -> Result<String, DevError> {
    let deadline = clock::monotonic() + STEP_TIMEOUT;
    loop {
        match site.request("GET", "/", "").await {
            Ok(body) => return Ok(body),
            Err(reason) if clock::monotonic() > deadline => {
                let awaited = format!("{} to respond ({reason})", site.url());
                return Err(DevError::TimedOut { awaited, waited_s: STEP_TIMEOUT.as_secs() });
            }
            Err(_) => tokio::time::sleep(5 * POLL_INTERVAL).await,
        }
    }
}
