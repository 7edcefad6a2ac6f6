//! The load generator: a number of clients, each with one outstanding call.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

use super::encrypted;
use super::target::Target;
use crate::bench::report::Rate;
use crate::bench::statistics::Samples;
use muster_harness::wait::{Moment, millis};
use muster_harness::{HarnessError, Operator, network};

/// The time before the measurement, in which connections are opened and caches filled.
const WARM_UP: Duration = Duration::from_millis(500);
/// The measured time in each turn.
const MEASURE: Duration = Duration::from_millis(1500);
/// Beyond this number, clients share connections.
const MAX_CONNECTIONS: usize = 16;
/// The number of generator threads. They share the machine's CPUs with the servers.
const THREADS: usize = 2;
/// A call that takes longer counts as failed.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A load generator that runs in a network namespace.
pub(super) struct Load {
    runtime: Runtime,
    transport: Transport,
}

/// The kind of connection that the servers require.
pub(super) enum Transport {
    /// TLS with an operator's certificate, for agents.
    Operator(Operator),
    /// TLS without a client certificate.
    Encrypted,
    /// No encryption.
    Plain,
}

/// The results of one turn.
pub(super) struct Turn {
    latencies: Vec<Duration>,
    failed: u64,
}

/// The period in which calls are counted.
#[derive(Clone, Copy)]
struct Window {
    begin: Moment,
    end: Moment,
}

impl Load {
    pub(super) fn new(namespace: &str, transport: Transport) -> Result<Self, HarnessError> {
        Ok(Self { runtime: network::runtime(namespace, THREADS)?, transport })
    }

    /// A connection that is opened on first use.
    pub(super) fn connect(&self, endpoint: &str) -> Result<Channel, HarnessError> {
        let _inside = self.runtime.enter();
        let made = Endpoint::from_shared(format!("http://{endpoint}"));
        let made = made.map_err(|e| HarnessError::broken(format!("{endpoint}: {e}")))?;
        let settings = made.timeout(CALL_TIMEOUT).tcp_nodelay(true);
        match &self.transport {
            Transport::Operator(operator) => Ok(operator.channel(&settings, endpoint)),
            Transport::Encrypted => encrypted::channel(&settings, endpoint),
            Transport::Plain => Ok(settings.connect_lazy()),
        }
    }

    /// Runs a future on a thread inside the namespace.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, HarnessError> {
        let done = self.runtime.block_on(self.runtime.spawn(work));
        done.map_err(|e| HarnessError::broken(format!("the generator failed: {e}")))
    }

    /// Runs one turn in which `clients` clients write to one endpoint.
    pub(super) fn drive<T: Target>(
        &self,
        endpoint: &str,
        clients: usize,
        target: impl Fn(Channel) -> T,
    ) -> Result<Turn, HarnessError> {
        let connections = clients.min(MAX_CONNECTIONS);
        let channels: Vec<Channel> =
            (0..connections).map(|_| self.connect(endpoint)).collect::<Result<_, _>>()?;
        let targets: Vec<T> = (0..clients).map(|c| target(channels[c % connections].clone())).collect();
        let begin = after(Moment::now(), WARM_UP);
        let window = Window { begin, end: after(begin, MEASURE) };
        let failed = Arc::new(AtomicU64::new(0));
        let each = targets.into_iter().enumerate().map(|(client, target)| {
            self.runtime.spawn(write_until_the_end(target, client, window, Arc::clone(&failed)))
        });
        let each: Vec<_> = each.collect();
        let latencies = self.run(futures::future::try_join_all(each))?;
        let latencies = latencies.map_err(|e| HarnessError::broken(format!("a client failed: {e}")))?;
        Ok(Turn { latencies: latencies.concat(), failed: failed.load(Ordering::Relaxed) })
    }
}

fn after(moment: Moment, time: Duration) -> Moment {
    Moment(moment.0 + u64::try_from(time.as_nanos()).unwrap_or_default())
}

/// Returns the latency of each call that completed within the window.
async fn write_until_the_end<T: Target>(
    mut target: T,
    client: usize,
    window: Window,
    failed: Arc<AtomicU64>,
) -> Vec<Duration> {
    let mut latencies = Vec::new();
    loop {
        let sent = Moment::now();
        // The timestamp makes each value unique, because a write that changes nothing might be cheaper.
        let written = target.write(client, sent.0).await;
        let answered = Moment::now();
        if answered > window.end {
            return latencies;
        }
        match written {
            Ok(()) if answered >= window.begin => latencies.push(answered.since(sent)),
            Ok(()) => {}
            Err(_) => {
                failed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

#[allow(clippy::cast_precision_loss, reason = "far fewer than 2^52 calls")]
pub(super) fn rate(turns: &[Turn]) -> Rate {
    let samples: Samples = turns.iter().flat_map(|turn| &turn.latencies).copied().map(millis).collect();
    Rate {
        per_s: samples.count() as f64 / MEASURE.as_secs_f64() / turns.len() as f64,
        p50_ms: samples.median(),
        p99_ms: samples.quantile(0.99),
        failed: turns.iter().map(|turn| turn.failed).sum(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_computed_over_the_measurement_windows() {
        let rate =
            rate(&[1, 2].map(|failed| Turn { latencies: vec![Duration::from_millis(2); 150], failed }));
        assert!((rate.per_s - 100.0).abs() < 1e-9 && (rate.p99_ms - 2.0).abs() < 1e-9);
        assert_eq!(rate.failed, 3);
    }
}
