//! Autoscaling: its settings and its command.

use std::time::Duration;

use muster_core::command::Command;
use muster_core::id::ServiceName;
use muster_core::spec::{ScaleMetric, ScaleSpec};
use muster_core::state::scaling::ScalingCommand;
use muster_proto::v1;
use muster_proto::v1::scale_spec::Metric;
use muster_proto::v1::scaling_command::Command as Wire;

use crate::error::{DecodeError, required, service_name, to_ms};

/// Autoscaling settings as a message.
#[must_use]
pub fn scale_to_proto(scale: &ScaleSpec) -> v1::ScaleSpec {
    let metric = match scale.metric.clone() {
        ScaleMetric::Cpu => Metric::Cpu(true),
        ScaleMetric::Connections => Metric::Connections(true),
        ScaleMetric::Query { prometheus, query } => Metric::Query(v1::ScaleQuery { prometheus, query }),
    };
    v1::ScaleSpec {
        min: scale.min,
        max: scale.max,
        metric: Some(metric),
        target: scale.target,
        interval_ms: to_ms(scale.interval),
        down_after_ms: to_ms(scale.down_after),
    }
}

pub(crate) fn scale_from_proto(scale: v1::ScaleSpec) -> Result<ScaleSpec, DecodeError> {
    let metric = match required(scale.metric, "scale.metric")? {
        Metric::Cpu(_) => ScaleMetric::Cpu,
        Metric::Connections(_) => ScaleMetric::Connections,
        Metric::Query(v1::ScaleQuery { prometheus, query }) => ScaleMetric::Query { prometheus, query },
    };
    Ok(ScaleSpec {
        min: scale.min,
        max: scale.max,
        metric,
        target: scale.target,
        interval: Duration::from_millis(scale.interval_ms),
        down_after: Duration::from_millis(scale.down_after_ms),
    })
}

pub(crate) fn command_to_proto(service: &ServiceName, command: &ScalingCommand) -> v1::ScalingCommand {
    let command = match command.clone() {
        ScalingCommand::Set { from, to, reason } => Wire::Set(v1::ScalingDecision { from, to, reason }),
        ScalingCommand::Resume => Wire::Resume(true),
    };
    v1::ScalingCommand { service: service.as_str().to_owned(), command: Some(command) }
}

pub(crate) fn command_from_proto(message: v1::ScalingCommand) -> Result<Command, DecodeError> {
    let command = match required(message.command, "scaling.command")? {
        Wire::Set(v1::ScalingDecision { from, to, reason }) => ScalingCommand::Set { from, to, reason },
        Wire::Resume(_) => ScalingCommand::Resume,
    };
    Ok(Command::Scaling { service: service_name(&message.service, "scaling.service")?, command })
}
