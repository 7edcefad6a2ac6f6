//! Reports the load of this node and its instances: to the leader's autoscaler, to clients and as metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use muster_base::clock;
use muster_core::id::ServiceName;
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_host::agent::LocalInstance;
use muster_host::agent::usage::{self, HostSpace, HostTable, Metric, Resources};
use muster_proto::v1;

use super::{CallContext, OpResult, Operations};
use crate::handles::Handles;
use crate::ingress_status::ResponseCounts;

/// The time limit for measuring the host's memory and disk space.
const HOST_TIME: Duration = Duration::from_millis(500);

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
        v1::GetUsageReply {
            instances: join_all(measurements).await,
            clock_us,
            routes: self.route_usage(request),
            host: if request.host { self.host_usage().await } else { None },
            history: self.usage_records.history.borrow().of(&request.history_of),
        }
    }

    /// Measures the memory of this host, and the file system of the data directory.
    pub(crate) async fn host_usage(&self) -> Option<v1::HostUsage> {
        let space = HostSpace::measure(self.data_dir.clone(), HOST_TIME).await?;
        Some(v1::HostUsage {
            memory_used_bytes: space.memory_used,
            memory_total_bytes: space.memory_total,
            disk_free_bytes: space.disk_free,
            disk_total_bytes: space.disk_total,
        })
    }

    fn route_usage(&self, request: &v1::GetUsageRequest) -> Vec<v1::RoutedPortUsage> {
        let is_wanted = |port: &&ResponseCounts| request.routes || request.routes_of.contains(&port.service);
        let usage = |ResponseCounts { service, port, recent, .. }: &ResponseCounts| v1::RoutedPortUsage {
            service: service.clone(),
            port: port.clone(),
            period_ms: u64::try_from(recent.period.as_millis()).unwrap_or(u64::MAX),
            responses: recent.responses,
            errors: recent.errors,
            response_time_us: recent.mean_response_time().and_then(|time| time.as_micros().try_into().ok()),
        };
        self.ingress.borrow().responses.iter().filter(is_wanted).map(usage).collect()
    }

    /// Measures the CPU time and the memory of this node's instances of one service, or else of all instances and the host.
    pub(crate) async fn resource_usage(
        &self,
        service: Option<&ServiceName>,
        limit: Duration,
    ) -> Vec<v1::MeasuredUsage> {
        let state = self.published.state.borrow().clone();
        let instances = self.agent.local_instances();
        let mut measurements = Vec::new();
        for instance in instances.iter() {
            if service.is_none_or(|service| instance.slot.service == *service) {
                let data_bytes = self.agent.data_bytes(&instance.slot);
                measurements.push(measure_resources(&state, instance, data_bytes, limit));
            }
        }
        let host = async { if service.is_none() { Some(Resources::of_host(limit).await) } else { None } };
        let (host, mut all) = join(host, join_all(measurements)).await;
        all.extend(host.map(to_proto));
        all
    }
}

fn spec_of(state: &State, instance: &LocalInstance) -> Result<Arc<ServiceSpec>, String> {
    let placement = state.slots.get(&instance.slot).and_then(|slot| slot.placement(instance.generation));
    let found = state.services.get(&instance.slot.service).zip(placement);
    let (service, placement) = found.ok_or("it is no longer placed on this node")?;
    Ok(service.running_spec(placement))
}

async fn measure_resources(
    state: &State,
    instance: &LocalInstance,
    data_bytes: Option<u64>,
    limit: Duration,
) -> v1::MeasuredUsage {
    let resources = match spec_of(state, instance) {
        Ok(spec) => Resources::of_instance(instance, &spec, limit).await,
        Err(reason) => Resources::unknown(reason),
    };
    v1::MeasuredUsage {
        instance: instance.slot.to_string(),
        generation: instance.generation.0,
        data_bytes,
        ..to_proto(resources)
    }
}

fn to_proto(Resources { cpu_us, memory_bytes }: Resources) -> v1::MeasuredUsage {
    v1::MeasuredUsage {
        cpu_us: cpu_us.as_ref().ok().copied(),
        memory_bytes: memory_bytes.as_ref().ok().copied(),
        clock_us: clock::host_now().raw_ns / 1000,
        problem: cpu_us.and(memory_bytes).err().unwrap_or_default(),
        ..Default::default()
    }
}

async fn measure(
    state: &State,
    instance: &LocalInstance,
    metric: Metric,
    host: &HostTable,
) -> v1::InstanceUsage {
    let value = match spec_of(state, instance) {
        Ok(spec) => usage::measure(instance, &spec, metric, host).await,
        Err(reason) => Err(reason),
    };
    let value_of = |wanted| if metric == wanted { value.as_ref().ok().copied() } else { None };
    v1::InstanceUsage {
        slot: Some(muster_wire::slot_to_proto(&instance.slot)),
        generation: instance.generation.0,
        restarts: instance.restarts,
        cpu_us: value_of(Metric::Cpu),
        connections: value_of(Metric::Connections),
        problem: value.err().unwrap_or_default(),
    }
}
