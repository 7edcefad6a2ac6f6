//! Turns the replies of nodes into the total load of a service.

use std::collections::BTreeMap;

use muster_core::id::Generation;
use muster_proto::v1;

use super::nodes::{ReadyInstance, Replies};

/// Process times have a resolution of 10 ms, so a shorter period gives no useful rate.
const MIN_PERIOD_US: u64 = 250_000;

/// The load of some instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Load {
    /// Their sum, in thousandths.
    pub(super) total_milli: u64,
    pub(super) instances: usize,
}

impl Load {
    fn add(&mut self, milli: u64) {
        self.total_milli = self.total_milli.saturating_add(milli);
        self.instances += 1;
    }

    pub(super) fn mean_milli(self) -> u64 {
        self.total_milli / u64::try_from(self.instances.max(1)).unwrap_or(u64::MAX)
    }
}

/// Adds up the connections of these instances.
pub(super) fn connections(instances: &[&ReadyInstance], replies: &Replies) -> Result<Load, String> {
    let mut load = Load::default();
    for instance in instances {
        load.add(read(instance, replies, |usage| usage.connections)?.value.saturating_mul(1000));
    }
    Ok(load)
}

/// Derives CPU usage from cumulative CPU times.
#[derive(Debug, Default)]
pub(super) struct CpuMeter {
    previous: BTreeMap<(u64, Generation), Reading>,
}

impl CpuMeter {
    /// Adds up the usage since the previous call, in percent of `cpu_millis`. It leaves out an instance that has no recent
    /// earlier reading, or whose counter was reset since.
    pub(super) fn usage(
        &mut self,
        instances: &[&ReadyInstance],
        replies: &Replies,
        cpu_millis: u32,
        max_period_us: u64,
    ) -> Result<Load, String> {
        let previous = std::mem::take(&mut self.previous);
        let mut load = Load::default();
        let mut failure = None;
        for instance in instances {
            match read(instance, replies, |usage| usage.cpu_us) {
                Ok(reading) => {
                    self.previous.insert(instance.key(), reading);
                    let earlier = previous.get(&instance.key());
                    if let Some(milli) =
                        earlier.and_then(|earlier| reading.rate(earlier, cpu_millis, max_period_us))
                    {
                        load.add(milli);
                    }
                }
                Err(cause) => failure = failure.or(Some(cause)),
            }
        }
        match failure {
            Some(cause) => Err(cause),
            None if load.instances == 0 => {
                Err("CPU usage needs two readings of a running instance".to_owned())
            }
            None => Ok(load),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    value: u64,
    restarts: u32,
    clock_us: u64,
}

impl Reading {
    /// In thousandths of a percent of `cpu_millis`.
    fn rate(&self, earlier: &Self, cpu_millis: u32, max_period_us: u64) -> Option<u64> {
        let period = self.clock_us.checked_sub(earlier.clock_us)?;
        let used = self.value.checked_sub(earlier.value)?;
        if self.restarts != earlier.restarts || !(MIN_PERIOD_US..=max_period_us).contains(&period) {
            return None;
        }
        let reserved = u128::from(period) * u128::from(cpu_millis);
        let milli = (u128::from(used) * 1000 * 100 * 1000).checked_div(reserved)?;
        Some(u64::try_from(milli).unwrap_or(u64::MAX))
    }
}

fn read(
    instance: &ReadyInstance,
    replies: &Replies,
    value: impl Fn(&v1::InstanceUsage) -> Option<u64>,
) -> Result<Reading, String> {
    let ReadyInstance { slot, node_name: node, .. } = instance;
    let reply = match replies.get(&instance.node) {
        Some(Ok(reply)) => reply,
        Some(Err(cause)) => {
            return Err(format!("cannot ask node {node}: {cause}; check that its agent is running"));
        }
        None => return Err(format!("node {node} was not asked")),
    };
    let Some(usage) = reply.instances.get(&(slot.clone(), instance.generation)) else {
        return Err(format!("node {node} does not report {slot}; check its agent and its guard"));
    };
    let value = value(usage).ok_or_else(|| format!("cannot measure {slot} on {node}: {}", usage.problem))?;
    Ok(Reading { value, restarts: usage.restarts, clock_us: reply.clock_us })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::id::{NodeId, NodeName, ServiceName, SlotId};

    use super::super::nodes::NodeUsage;
    use super::*;

    const SECOND: u64 = 1_000_000;

    fn instance(index: u64) -> ReadyInstance {
        let slot = SlotId { service: ServiceName::new("web").unwrap(), index };
        ReadyInstance {
            slot,
            generation: Generation(1),
            node: NodeId(1),
            node_name: NodeName::new("n1").unwrap(),
        }
    }

    /// One sample of instances with 500 `cpu_millis`. Each has a number of restarts and its CPU time in seconds.
    fn sample(meter: &mut CpuMeter, at_s: u64, readings: &[(u32, u64)]) -> Result<(u64, usize), String> {
        let instances: Vec<ReadyInstance> = (0..).take(readings.len()).map(instance).collect();
        let mut reply = NodeUsage { clock_us: at_s * SECOND, ..NodeUsage::default() };
        for (instance, &(restarts, cpu_s)) in instances.iter().zip(readings) {
            let usage = v1::InstanceUsage { restarts, cpu_us: Some(cpu_s * SECOND), ..Default::default() };
            reply.instances.insert((instance.slot.clone(), instance.generation), usage);
        }
        let replies = Replies::from([(NodeId(1), Ok(Arc::new(reply)))]);
        let load = meter.usage(&instances.iter().collect::<Vec<_>>(), &replies, 500, 30 * SECOND)?;
        Ok((load.total_milli, load.instances))
    }

    #[test]
    fn usage_is_a_percentage_of_the_reservation() {
        let mut meter = CpuMeter::default();
        assert!(sample(&mut meter, 100, &[(0, 7)]).is_err());
        assert_eq!(sample(&mut meter, 110, &[(0, 10), (0, 99)]), Ok((60_000, 1)));
        assert_eq!(sample(&mut meter, 120, &[(0, 20), (0, 100)]), Ok((220_000, 2)));
    }

    #[test]
    fn a_restart_a_reset_a_reboot_and_a_gap_each_cost_one_sample() {
        for (at_s, restarts, cpu_s) in [(110, 1, 60), (110, 0, 2), (5, 0, 60), (200, 0, 60)] {
            let mut meter = CpuMeter::default();
            assert!(sample(&mut meter, 100, &[(0, 50)]).is_err());
            assert!(sample(&mut meter, at_s, &[(restarts, cpu_s)]).is_err());
            assert_eq!(sample(&mut meter, at_s + 10, &[(restarts, cpu_s + 1)]), Ok((20_000, 1)));
        }
    }
}
