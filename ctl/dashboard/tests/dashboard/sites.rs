//! The summary of a site, and the charts of a service.

use muster_dashboard::page::history::UsageHistory;
use muster_proto::v1 as pb;

use crate::{FAILED_AT_MS, cluster, render};

/// A burst of errors ten minutes ago, and an ordinary period just now.
pub fn usage_history(text: &str) -> UsageHistory {
    let latest = pb::UsagePoint {
        time_ms: FAILED_AT_MS,
        cpu_millis: Some(250),
        responses: Some(90),
        timed_responses: 10,
        response_time_us: 420_000,
        ..Default::default()
    };
    let burst = pb::UsagePoint {
        time_ms: FAILED_AT_MS - 600_000,
        errors: 45,
        memory_bytes: Some(64 << 20),
        ..latest
    };
    UsageHistory { points: vec![burst, latest], missing_nodes: vec![text.to_owned()] }
}

pub fn site(text: &str) -> pb::SiteStatus {
    let data = |service: &str, age_ms| pb::SiteData {
        service: service.to_owned(),
        condition: "ok".to_owned(),
        tested_ms: FAILED_AT_MS - age_ms,
    };
    pb::SiteStatus {
        service: "s0000".to_owned(),
        url: format!("https://{text}/"),
        state: "serving".to_owned(),
        version: text.to_owned(),
        deployed: Some(pb::Authorship { time_ms: FAILED_AT_MS - 300_000, author: text.to_owned() }),
        data: vec![data("cache", 60_000), data("db", 7_200_000)],
        ..Default::default()
    }
}

#[test]
fn the_overview_and_the_page_of_a_service_begin_with_the_site() {
    let cluster = cluster(4, 3, "a");
    for (address, first) in [("/", "sites"), ("/services/s0000", "about")] {
        let html = render(&cluster, address, false);
        let section = html.split("data-section=\"").nth(1).unwrap();
        for text in [first, "serving", "5 min ago by a", "tested 2 h ago"] {
            assert!(section.contains(text), "{text}: {section}");
        }
    }
}

#[test]
fn charts_show_the_peak_and_only_a_recent_value_as_current() {
    let html = render(&cluster(4, 3, "a"), "/part/history/s0000", false);
    let chart =
        |key: &str| html.split("data-chart=").find(|it| it.starts_with(&format!("\"{key}\""))).unwrap();
    for (key, current, peak) in [
        ("requests", "3.0/s", "3.0/s"),
        ("errors", "0 %", "50 %"),
        ("latency", "42 ms", "42 ms"),
        ("cpu", "0.25 CPUs", "0.25 CPUs"),
        ("memory", "–", "64 MiB"),
    ] {
        let chart = chart(key);
        assert!(
            chart.contains(&format!("<b>{current}</b>")) && chart.contains(&format!("peak {peak}")),
            "{chart}"
        );
    }
    assert!(html.contains("The share of a is missing"), "{html}");
}
