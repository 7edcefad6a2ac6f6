//! Metrics about the measured usage of this host and its instances. An unknown value has no series.
//! Names of nodes and services need no escaping.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_proto::v1::MeasuredUsage;

use super::family::family;
use super::recoveries::seconds;
use crate::handles::Handles;

/// The time limit for measuring, so that a hung container engine does not fail the scrape.
const MEASURE_TIMEOUT: Duration = Duration::from_millis(500);

/// Measures now, and returns the series in the text format.
pub(super) async fn render(handles: &Handles) -> String {
    let mut all = handles.resource_usage(None, MEASURE_TIMEOUT).await;
    // Of two placements of one instance, the newer one is exported.
    all.sort_by_key(|usage| usage.generation);
    let mut host = Series::new();
    let mut instances = Series::new();
    let node = &handles.name;
    for usage in &all {
        match usage.instance.split_once('/') {
            Some((service, index)) => instances
                .insert(format!("{{node=\"{node}\",service=\"{service}\",index=\"{index}\"}}"), usage),
            None => host.insert(format!("{{node=\"{node}\"}}"), usage),
        };
    }
    let free =
        handles.host_usage().await.map(|usage| format!("{{node=\"{node}\"}} {}", usage.disk_free_bytes));
    let sizes =
        instances.iter().filter_map(|(labels, usage)| Some(format!("{labels} {}", usage.data_bytes?)));
    [
        family(
            "muster_node_disk_free_bytes",
            "gauge",
            "Free space on the file system of the agent's data directory.",
            free,
        ),
        family(
            "muster_instance_data_bytes",
            "gauge",
            "Size of the data directory of a database on this node.",
            sizes,
        ),
        cpu("muster_node_cpu_seconds_total", "Measured CPU time of the whole host.", &host),
        memory("muster_node_memory_bytes", "Measured memory in use on the whole host.", &host),
        cpu(
            "muster_instance_cpu_seconds_total",
            "Measured CPU time of an instance on this node.",
            &instances,
        ),
        memory(
            "muster_instance_memory_bytes",
            "Measured memory in use by an instance on this node.",
            &instances,
        ),
    ]
    .concat()
}

/// Measurements by their formatted labels.
type Series<'a> = BTreeMap<String, &'a MeasuredUsage>;

fn cpu(name: &str, help: &str, series: &Series<'_>) -> String {
    let samples = series
        .iter()
        .filter_map(|(labels, usage)| Some(format!("{labels} {}", seconds(usage.cpu_us? / 1000))));
    family(name, "counter", help, samples)
}

fn memory(name: &str, help: &str, series: &Series<'_>) -> String {
    let samples =
        series.iter().filter_map(|(labels, usage)| Some(format!("{labels} {}", usage.memory_bytes?)));
    family(name, "gauge", help, samples)
}
