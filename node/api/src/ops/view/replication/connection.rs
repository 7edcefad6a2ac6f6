//! The connection strings of a PostgreSQL service.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use muster_core::spec::{Driver, ServedBy, ServiceSpec};
use muster_core::state::State;
use muster_core::time::Timing;

/// The shortest `tcp_user_timeout`. It allows one repetition of a lost SYN, which Linux sends after a second.
const MIN_SILENCE_MS: u64 = 1500;

/// Each is empty if it does not apply.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Strings {
    /// libpq, for the published port of the instances' hosts.
    pub published: String,
    /// libpq, for the servers' own port.
    pub direct: String,
    /// libpq, for the virtual IP of the primary.
    pub vip: String,
    /// The same hosts and port as the first of `published` and `direct` that applies.
    pub jdbc: String,
    /// The published port of the client's own host.
    pub local_uri: String,
    /// The virtual IP of the primary.
    pub vip_uri: String,
    /// The published port of the instances' hosts.
    pub published_uri: String,
}

impl Strings {
    /// `hosts` are those of the instances that can become the primary.
    pub fn new(state: &State, spec: &ServiceSpec, hosts: impl IntoIterator<Item = String>) -> Self {
        let Some(postgres) = spec.replicated_task().and_then(|task| task.driver.as_postgres()) else {
            return Self::default();
        };
        let timing = state.cluster.as_ref().map_or(Timing::LAN, |cluster| cluster.timing);
        let timeouts = Timeouts::of(timing);
        let hosts = BTreeSet::from_iter(hosts);

        // PostgreSQL does not understand the PROXY protocol.
        let published = spec
            .named_ports
            .iter()
            .filter(|port| port.port == postgres.port && port.served_by == ServedBy::Primary)
            .filter(|port| !port.proxy_protocol)
            .find_map(|port| port.publish);
        let vip = BTreeSet::from_iter(primary_vip(spec));
        let loopback = BTreeSet::from([Ipv4Addr::LOCALHOST.to_string()]);

        Self {
            published: published.map(|port| timeouts.libpq(&hosts, port)).unwrap_or_default(),
            direct: timeouts.libpq(&hosts, postgres.port),
            vip: timeouts.libpq(&vip, postgres.port),
            jdbc: timeouts.jdbc(&hosts, published.unwrap_or(postgres.port)),
            local_uri: published.map(|port| uri(&loopback, port)).unwrap_or_default(),
            vip_uri: uri(&vip, postgres.port),
            published_uri: published.map(|port| uri(&hosts, port)).unwrap_or_default(),
        }
    }
}

/// The URI has no options, because the drivers have no timeout in common, and some send an unknown option to the server, which
/// rejects it. Each address must therefore lead to the primary.
fn uri(hosts: &BTreeSet<String>, port: u16) -> String {
    if hosts.is_empty() {
        return String::new();
    }
    let address = |host: &String| {
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    };
    format!("postgresql://{}/DATABASE", Vec::from_iter(hosts.iter().map(address)).join(","))
}

fn primary_vip(spec: &ServiceSpec) -> Option<String> {
    spec.tasks.iter().filter(|task| task.only_primary).find_map(|task| {
        let Driver::Vip(vip) = &task.driver else { return None };
        Some(vip.address.to_string())
    })
}

/// A client leaves a silent host after one and a half leases, when a failover has usually finished. It may wait for that host
/// twice: on its connection, and when it connects again.
struct Timeouts {
    silence_ms: u64,
}

impl Timeouts {
    fn of(timing: Timing) -> Self {
        Self { silence_ms: (u64::from(timing.lease_ttl_ms) * 3 / 2).max(MIN_SILENCE_MS) }
    }

    /// At least 2, which is the lowest `connect_timeout` of libpq before version 17.
    fn seconds(&self) -> u64 {
        self.silence_ms.div_ceil(1000)
    }

    /// Linux applies `tcp_user_timeout` to connects and to keepalives too. Other systems use the remaining options.
    fn libpq(&self, hosts: &BTreeSet<String>, port: u16) -> String {
        if hosts.is_empty() {
            return String::new();
        }
        let hosts = Vec::from_iter(hosts.iter().map(String::as_str)).join(",");
        let seconds = self.seconds();
        let idle = seconds / 2;
        format!(
            "host={hosts} port={port} target_session_attrs=read-write connect_timeout={seconds} keepalives_idle={idle} \
             keepalives_interval=1 keepalives_count={} tcp_user_timeout={}",
            seconds - idle,
            self.silence_ms
        )
    }

    /// The driver's only limit for an established connection is `socketTimeout`, which would also limit every statement.
    fn jdbc(&self, hosts: &BTreeSet<String>, port: u16) -> String {
        if hosts.is_empty() {
            return String::new();
        }
        format!(
            "jdbc:{}?targetServerType=primary&connectTimeout={}&tcpKeepAlive=true",
            uri(hosts, port),
            self.seconds()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_follow_the_lease() {
        let hosts = BTreeSet::from(["10.0.0.1".to_owned(), "fd00::2".to_owned()]);
        let options =
            |timing| Timeouts::of(timing).libpq(&hosts, 5432).split_once("read-write ").unwrap().1.to_owned();
        let lan = "connect_timeout=2 keepalives_idle=1 keepalives_interval=1 keepalives_count=1 tcp_user_timeout=1500";
        assert_eq!([options(Timing::FASTEST), options(Timing::LAN)], [lan; 2]);
        assert_eq!(
            options(Timing::CLOUD),
            "connect_timeout=5 keepalives_idle=2 keepalives_interval=1 keepalives_count=3 tcp_user_timeout=4500"
        );
        assert_eq!(
            Timeouts::of(Timing::WAN).jdbc(&hosts, 15432),
            "jdbc:postgresql://10.0.0.1:15432,[fd00::2]:15432/DATABASE?targetServerType=primary&connectTimeout=15&tcpKeepAlive=true"
        );
    }
}
