//! Properties of all responses, with a fixed seed.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use domain::base::iana::{OptRcode, Rtype};
use muster_core::state::slot::InstanceState;
use muster_dns::{Transport, View, respond};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use crate::client::{Reply, ask, query};
use crate::cluster::Cluster;

static EXAMPLE: LazyLock<View> = LazyLock::new(|| Cluster::example().view());

fn config() -> ProptestConfig {
    let cases = if std::env::var_os("MUSTER_LONG").is_some() { 20_000 } else { 256 };
    ProptestConfig {
        cases,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

/// Names made of the labels that have a meaning in the zone.
fn dotted(labels: &'static [&'static str], most: usize) -> impl Strategy<Value = String> {
    vec(select(labels), 1..=most).prop_map(|labels| labels.join("."))
}

fn check_any_message(message: &[u8]) -> Result<(), TestCaseError> {
    let response = respond(message, &EXAMPLE, Transport::Udp, 1);
    prop_assert_eq!(response.is_some(), message.len() >= 12 && message[2] & 0x80 == 0);
    if let Some(response) = response {
        let reply = Reply::decode(&response.bytes);
        prop_assert_eq!(&response.bytes[..2], &message[..2]);
        prop_assert!(reply.header.qr());
        prop_assert!(response.bytes.len() <= if reply.has_edns { 1232 } else { 512 }, "{:?}", reply);
    }
    Ok(())
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn any_bytes_get_a_valid_response_or_none(message in vec(any::<u8>(), 0..80)) {
        check_any_message(&message)?;
    }

    #[test]
    fn a_damaged_query_gets_a_valid_response_or_none(changes in vec(any::<(Index, u8)>(), 1..4), cut in select(vec![0, 0, 0, 1, 11, 20])) {
        let mut message = query("_http._tcp.web.service.muster", Rtype::SRV, Some(4096));
        for (at, value) in changes {
            *at.get_mut(&mut message) = value;
        }
        check_any_message(&message[..message.len() - cut])?;
    }

    #[test]
    fn a_response_lists_all_ready_instances_or_is_truncated(
        healthy in vec(any::<bool>(), 1..100),
        udp_bytes in proptest::option::of(0..2000u16),
        is_srv: bool,
        seed: u64,
    ) {
        let mut cluster = Cluster::new(u16::try_from(healthy.len()).unwrap());
        cluster.replicated("web", &(1..).take(healthy.len()).collect::<Vec<_>>());
        let mut ready = BTreeSet::new();
        for (index, is_healthy) in (0..).zip(&healthy) {
            if *is_healthy {
                ready.insert(format!("10.0.0.{}", index + 1));
            } else {
                cluster.placements("web", index)[0].observed.state = InstanceState::Unhealthy;
            }
        }
        if ready.is_empty() {
            // All of them only fail their health checks.
            ready.extend((1..=healthy.len()).map(|host| format!("10.0.0.{host}")));
        }
        let message = if is_srv {
            query("_http._tcp.web.service.muster", Rtype::SRV, udp_bytes)
        } else {
            query("web.service.muster", Rtype::A, udp_bytes)
        };
        let [udp, tcp] = Transport::ALL.map(|via| respond(&message, &cluster.view(), via, seed).unwrap().bytes);
        let reply = Reply::decode(&tcp);
        let addresses = if is_srv { &reply.additional } else { &reply.answers };
        let addresses = addresses.iter().map(|record| record.split_once(' ').unwrap().1.to_owned());
        prop_assert_eq!(reply.answers.len(), ready.len());
        prop_assert_eq!(addresses.collect::<BTreeSet<_>>(), ready);
        if tcp.len() <= usize::from(udp_bytes.unwrap_or(0).clamp(512, 1232)) {
            prop_assert_eq!(udp, tcp);
        } else {
            let reply = Reply::decode(&udp);
            prop_assert!(reply.header.tc() && reply.answers.is_empty() && udp.len() <= message.len());
        }
    }

    /// RFC 8020: nothing exists below a name that is NXDOMAIN.
    #[test]
    fn the_parent_of_an_existing_name_exists(
        services in vec(dotted(&["a", "db", "0", "replica", "service"], 3), 0..6),
        names in vec(dotted(&["a", "db", "0", "replica", "service", "_tcp", "_http._tcp"], 3), 50),
    ) {
        let mut cluster = Cluster::example();
        for name in services.iter().collect::<BTreeSet<_>>().into_iter().filter(|name| *name != "db") {
            cluster.replicated(name, &[1]);
        }
        let view = cluster.view();
        let exists = |name: &str| ask(&view, name, Rtype::A).rcode != OptRcode::NXDOMAIN;
        for (name, kind) in names.iter().chain(&services).flat_map(|name| [(name, "service"), (name, "instance")]) {
            let name = format!("{name}.{kind}.muster");
            prop_assert!(!exists(&name) || exists(name.split_once('.').unwrap().1), "{}", name);
        }
    }
}
