//! The autoscaling of a service.

use muster_proto::v1 as pb;
use muster_proto::v1::scale_spec::Metric;
use schemars::JsonSchema;
use serde::Serialize;

use crate::{some, time};

/// The settings and the latest sample of an autoscaled service.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Autoscaling {
    /// The lowest number of instances.
    pub min: u32,
    /// The highest number of instances.
    pub max: u32,
    /// cpu, connections or query.
    pub metric: String,
    /// The desired load of each instance; for cpu, in percent of `cpu_millis`.
    pub target: u32,
    /// Whether a manual `service scale` has paused autoscaling.
    pub paused: bool,
    /// The mean load of a ready instance, in thousandths of the unit of `target`; null without a sample.
    pub load_milli: Option<u64>,
    /// The number of instances that the latest sample calls for; null without a sample.
    pub desired: Option<u32>,
    /// Time of the latest sample.
    pub sampled: Option<String>,
    /// The reason why the number of instances is not changed, or why there is no sample.
    pub message: Option<String>,
    /// Number of instances for which no node has room.
    pub unplaced: u32,
    /// `sampled` in milliseconds since the Unix epoch.
    #[serde(skip)]
    pub sampled_ms: Option<u64>,
}

impl From<pb::AutoscalingStatus> for Autoscaling {
    fn from(wire: pb::AutoscalingStatus) -> Self {
        let spec = wire.spec.unwrap_or_default();
        let metric = match spec.metric {
            Some(Metric::Cpu(_)) => "cpu",
            Some(Metric::Connections(_)) => "connections",
            Some(Metric::Query(_)) => "query",
            None => "unknown",
        };
        Self {
            min: spec.min,
            max: spec.max,
            metric: metric.to_owned(),
            target: spec.target,
            paused: wire.paused,
            load_milli: wire.load_milli,
            desired: wire.desired,
            sampled: wire.sampled_ms.and_then(time),
            message: some(&wire.message),
            unplaced: wire.unplaced,
            sampled_ms: wire.sampled_ms,
        }
    }
}

impl Autoscaling {
    /// Describes the bounds and the target.
    pub fn policy(&self) -> String {
        let Self { min, max, target, .. } = self;
        format!("{min} to {max} instances, target {target}{} per instance", self.unit())
    }

    /// Describes the latest sample, if there is one.
    pub fn load(&self) -> Option<String> {
        let tenths = self.load_milli?.saturating_add(50) / 100;
        let desired = self.desired.map(|count| format!(", desired count {count}")).unwrap_or_default();
        Some(format!("{}.{}{} per instance{desired}", tenths / 10, tenths % 10, self.unit()))
    }

    fn unit(&self) -> &'static str {
        match self.metric.as_str() {
            "cpu" => " % CPU",
            "connections" => " connections",
            _ => "",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_rounded_to_tenths() {
        let metric = Some(Metric::Cpu(true));
        let spec = Some(pb::ScaleSpec { min: 2, max: 6, target: 60, metric, ..Default::default() });
        let mut status = Autoscaling::from(pb::AutoscalingStatus { spec, ..Default::default() });
        assert_eq!(status.policy(), "2 to 6 instances, target 60 % CPU per instance");
        assert_eq!(status.load(), None);
        (status.load_milli, status.desired) = (Some(79_960), Some(3));
        assert_eq!(status.load().unwrap(), "80.0 % CPU per instance, desired count 3");
    }
}
