//! The driver `ocf`.

use std::time::Duration;

use muster_core::spec::OcfSpec;
use muster_proto::v1;

use crate::error::to_ms;

pub(super) fn ocf_to_proto(ocf: &OcfSpec) -> v1::OcfSpec {
    v1::OcfSpec {
        agent: ocf.agent().to_owned(),
        parameters: ocf.parameters.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
        interval_ms: ocf.interval.map(to_ms),
        monitor_timeout_ms: ocf.monitor_timeout.map(to_ms),
    }
}

pub(super) fn ocf_from_proto(ocf: v1::OcfSpec) -> OcfSpec {
    OcfSpec::new(ocf.agent, ocf.parameters.into_iter().collect(), ocf.interval_ms.map(Duration::from_millis))
        .with_monitor_timeout(ocf.monitor_timeout_ms.map(Duration::from_millis))
}
