//! `muster dev --netns --example shop`: runs `deploy/examples/shop`, and kills hosts while customers place orders.

mod customers;
mod deployment;
mod health;
mod packages;
mod report;

use std::collections::BTreeSet;
use std::time::Duration;

use customers::Customers;
use deployment::Deployment;
use muster_base::clock;
use muster_proto::v1::ClusterStatus;
pub(crate) use packages::{check_packages, create_directories};
use report::Period;
use tokio::time::sleep;

use super::writer::query;
use super::{Installation, show_progress};
use crate::client::Client;
use crate::cluster::DevCluster;
use crate::{DevError, paths, print_line};

/// The zones of the nodes n1 to n5.
pub(crate) const ZONES: [&str; 5] = ["a", "b", "c", "a", "b"];
/// The limit of each step. Three RabbitMQ brokers start slowly on a busy machine.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);
/// The time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time between two progress lines on a terminal, and elsewhere.
const PROGRESS_INTERVALS: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(5));
/// Selects the orders that no worker has processed.
const UNPROCESSED: &str = "SELECT id FROM orders WHERE processed IS NULL";
/// The shop has recovered once this many consecutive orders were acknowledged.
const STEADY_ORDERS: usize = 20;

/// The hosts to kill.
#[derive(Clone, Copy)]
enum Fault {
    VirtualIp,
    DatabasePrimary,
    Zone(&'static str),
}

/// The running demonstration.
struct Shop<'a> {
    client: &'a Client,
    deployment: Deployment,
    customers: Customers,
}

/// Runs the demonstration, and returns the lines that tell the user how to continue with the shop.
pub(crate) async fn play(
    cluster: &mut DevCluster,
    client: &Client,
    installation: &Installation,
    rounds: u16,
) -> Result<Vec<String>, DevError> {
    let files = paths::shop_example(cluster.dir());
    print_line(&format!("\napplying the service files in {} ...", files.display()));
    let deployment = Deployment::create(cluster, client, installation).await?;
    let shop = Shop { client, customers: Customers::new(), deployment };
    let status = shop.until_healthy(cluster).await?;
    print_line(&health::layout(&status));

    let site = &shop.deployment.site;
    shop.until("the route", async || site.request("GET", "/", "").await).await?;
    print_line(&format!(
        "\nplacing {} orders per second at {}/ ...",
        customers::ORDERS_PER_SECOND,
        site.url()
    ));
    let mut periods = vec![Period::begin("no fault".to_owned())];
    shop.customers.start(site.clone())?;
    shop.until_steady().await?;
    shop.until_processed().await?;
    for (round, zone) in (1..=rounds).zip(ZONES[..3].iter().copied().cycle()) {
        if rounds > 1 {
            print_line(&format!("\nround {round} of {rounds}"));
        }
        for fault in [Fault::VirtualIp, Fault::DatabasePrimary, Fault::Zone(zone)] {
            periods.push(shop.survive(cluster, fault).await?);
        }
    }
    shop.conclude(&periods).await?;
    Ok(suggestions(cluster, &shop.deployment))
}

impl Shop<'_> {
    /// Kills hosts, waits until the shop works without them, and starts them again.
    async fn survive(&self, cluster: &mut DevCluster, fault: Fault) -> Result<Period, DevError> {
        let status = self.until_healthy(cluster).await?;
        let (hosts, role) = match fault {
            Fault::VirtualIp => (health::nodes_of(&status, health::EDGE), "virtual IP".to_owned()),
            Fault::DatabasePrimary => {
                (Vec::from_iter(health::primary_of(&status, health::DATABASE)), "database primary".to_owned())
            }
            Fault::Zone(zone) => (health::nodes_in(&status, zone), format!("zone {zone}")),
        };
        let names = hosts.join(", ");
        print_line(&format!(
            "\nkilling {names} ({role}), with {} ...",
            health::instances_on(&status, &hosts)
        ));
        let period = Period::begin(format!("{role} ({names})"));
        let elapsed = || (clock::monotonic() - period.began).as_secs_f64();
        cluster.power_off(&hosts)?;
        self.until("the cluster to declare the hosts lost", async || {
            health::are_lost(&self.status().await?, &hosts)
        })
        .await?;
        self.until_steady().await?;
        let gap = report::longest_gap(&self.customers.orders(), period.began, clock::monotonic());
        print_line(&format!(
            "  orders are acknowledged without {names}; the longest gap was {} ms",
            gap.as_millis()
        ));
        self.until_processed().await?;
        print_line(&format!(
            "  the workers have caught up after {:.1} s; starting {names} again ...",
            elapsed()
        ));
        hosts.iter().try_for_each(|host| cluster.power_on(host))?;
        self.until_healthy(cluster).await?;
        self.until_steady().await?;
        print_line(&format!("  all services are healthy after {:.1} s", elapsed()));
        Ok(period)
    }

    /// Stops the customers, compares their acknowledged orders with the database, and prints the report.
    async fn conclude(&self, periods: &[Period]) -> Result<(), DevError> {
        let ended = clock::monotonic();
        self.customers.stop();
        self.until("the last requests to end", async || self.customers.have_finished()).await?;
        // The report is printed even if orders remain unprocessed.
        let processed = self.until_processed().await;
        let stored = self.select("SELECT id FROM orders").await?;
        let unprocessed = self.select(UNPROCESSED).await?;
        let orders = self.customers.orders();
        let report = report::Report::new(periods, ended, &orders, &stored, &unprocessed);
        print_line(&format!("\n{report}"));
        report.verdict().map_err(DevError::Broken).and(processed)
    }

    async fn until_healthy(&self, cluster: &mut DevCluster) -> Result<ClusterStatus, DevError> {
        let is_healthy = async || {
            let status = self.status().await?;
            health::check(&status).map(|()| status)
        };
        tokio::select! {
            status = self.until("all services to be healthy", is_healthy) => status,
            ended = cluster.wait_for_agent_exit() => Err(ended),
        }
    }

    async fn until_steady(&self) -> Result<(), DevError> {
        let since = clock::monotonic();
        self.until("orders to be acknowledged", async || self.customers.are_served(since, STEADY_ORDERS))
            .await
    }

    /// Waits until the orders that have been acknowledged so far are processed.
    async fn until_processed(&self) -> Result<(), DevError> {
        let orders = self.customers.orders();
        self.until("the workers to process all orders", async || {
            let unprocessed = self.select(UNPROCESSED).await.map_err(|error| error.to_string())?;
            match orders.iter().filter(|order| order.is_acknowledged_and_in(&unprocessed)).count() {
                0 => Ok(()),
                count => Err(format!("{count} remain")),
            }
        })
        .await
    }

    /// Repeats `check`, whose error is the current obstacle, and shows the progress.
    async fn until<T>(
        &self,
        awaited: &str,
        check: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, DevError> {
        let deadline = clock::monotonic() + STEP_TIMEOUT;
        let (sender, blocker) = tokio::sync::watch::channel("checking".to_owned());
        let waiting = async {
            loop {
                match check().await {
                    Ok(value) => return Ok(value),
                    Err(blocker) if clock::monotonic() > deadline => {
                        let awaited = format!("{awaited} ({blocker})");
                        return Err(DevError::TimedOut { awaited, waited_s: STEP_TIMEOUT.as_secs() });
                    }
                    Err(blocker) => drop(sender.send_replace(blocker)),
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let progress =
            || format!("    {}waiting for {awaited}: {}", self.customers.progress(), *blocker.borrow());
        show_progress(PROGRESS_INTERVALS, progress, waiting).await
    }

    async fn status(&self) -> Result<ClusterStatus, String> {
        self.client.status().await.map_err(|error| error.to_string())
    }

    /// Asks PostgreSQL's primary itself, so that the result does not depend on the application.
    async fn select(&self, statement: &str) -> Result<BTreeSet<String>, DevError> {
        let ask = async || {
            let (_, session) = self.deployment.database.primary().await?;
            query(&session, statement).await
        };
        // The primary may change between the login and the statement.
        let rows = match ask().await {
            Ok(rows) => rows,
            Err(_) => ask().await?,
        };
        Ok(rows.into_iter().collect())
    }
}

fn suggestions(cluster: &DevCluster, deployment: &Deployment) -> Vec<String> {
    let ctl = paths::musterctl(cluster.exe());
    let curl = deployment.site.curl();
    let url = deployment.site.url();
    vec![
        format!("{curl} -X PUT -d '{{\"tea\": 2}}' {url}/api/carts/mine"),
        format!("{curl} -X PUT {url}/api/orders/mine"),
        format!("{curl} {url}/api/orders/mine"),
        format!(
            "{ctl} service apply -f {}      # after you have edited a file there",
            paths::shop_example(cluster.dir()).display()
        ),
    ]
}
