//! Reports the load of this node's instances to the leader.

use std::collections::BTreeMap;

use futures::future::join_all;
use muster_base::clock;
use muster_core::state::State;
use muster_host::agent::LocalInstance;
use muster_host::agent::usage::{self, HostTable, Metric};
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};
use crate::handles::Handles;

impl Operations {
    pub(crate) async fn get_usage(
        &self,
        context: &CallContext,
        request: v1::GetUsageRequest,
    ) -> OpResult<v1::GetUsageReply> {
        self.check_sender(context, request.sender.as_ref())?;
        Ok(self.handles.usage(&request).await)
    }
}

impl Handles {
    /// Measures this node's instances of the requested services.
    pub async fn usage(&self, request: &v1::GetUsageRequest) -> v1::GetUsageReply {
        let mut wanted = BTreeMap::new();
        for (names, metric) in [(&request.cpu, Metric::Cpu), (&request.connections, Metric::Connections)] {
            wanted.extend(names.iter().map(|name| (name.as_str(), metric)));
        }
        let state = self.published.state.borrow().clone();
        let instances = self.agent.local_instances();
        let host = HostTable::default();
        let mut measurements = Vec::new();
        for instance in instances.iter() {
            if let Some(&metric) = wanted.get(instance.slot.service.as_str()) {
                measurements.push(measure(&state, instance, metric, &host));
            }
        }
        // The host's clock, because it continues across a restart of the agent, as the counters do.
        let clock_us = clock::host_now().raw_ns / 1000;
        v1::GetUsageReply { instances: join_all(measurements).await, clock_us }
    }
}

async fn measure(
    state: &State,
    instance: &LocalInstance,
    metric: Metric,
    host: &HostTable,
) -> v1::InstanceUsage {
    let placement = state.slots.get(&instance.slot).and_then(|slot| slot.placement(instance.generation));
    let value = match state.services.get(&instance.slot.service).zip(placement) {
        Some((service, placement)) => {
            usage::measure(instance, service.declaration_of(placement), metric, host).await
        }
        None => Err("it is no longer placed on this node".to_owned()),
    };
    let value_of = |wanted| value.as_ref().ok().copied().filter(|_| metric == wanted);
    v1::InstanceUsage {
        slot: Some(muster_wire::slot_to_proto(&instance.slot)),
        generation: instance.generation.0,
        restarts: instance.restarts,
        cpu_us: value_of(Metric::Cpu),
        connections: value_of(Metric::Connections),
        problem: value.err().unwrap_or_default(),
    }
}
