//! A process of a simulated host: a separate runtime whose time only the simulation advances.

use std::future::Future;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The result of a process that exited on its own. `Ok` means a clean exit.
pub type Exit = Result<(), String>;

/// A running process.
pub struct Process {
    runtime: Runtime,
    main: JoinHandle<Exit>,
    /// The runtime's time at the start.
    began: Instant,
    /// The host's monotonic clock at the start, in nanoseconds.
    began_ns: u64,
    /// The true time until which the process gets no CPU time.
    stopped_until_ns: Option<u64>,
}

impl Process {
    /// Starts a process with `main` as its main task.
    ///
    /// # Panics
    /// If the runtime cannot be created.
    #[must_use]
    pub fn start(now_ns: u64, main: impl Future<Output = Exit> + Send + 'static) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without input and output needs nothing of the system");
        let began = runtime.block_on(async { Instant::now() });
        let main = runtime.spawn(main);
        Self { runtime, main, began, began_ns: now_ns, stopped_until_ns: None }
    }

    /// Freezes the process until `until_ns`.
    pub fn stop_until(&mut self, until_ns: u64) {
        self.stopped_until_ns = Some(self.stopped_until_ns.unwrap_or(0).max(until_ns));
    }

    /// Runs the process until the host's monotonic clock reaches `until_ns`. Returns its result if it has exited.
    pub fn run(&mut self, world_ns: u64, until_ns: u64) -> Option<Exit> {
        let target = self.began + Duration::from_nanos(until_ns.saturating_sub(self.began_ns));
        if let Some(stopped_until_ns) = self.stopped_until_ns {
            if world_ns < stopped_until_ns {
                return None;
            }
            self.stopped_until_ns = None;
            // All timers that expired during the freeze fire at once, late.
            self.runtime.block_on(async {
                let gap = target.saturating_duration_since(Instant::now());
                tokio::time::advance(gap).await;
            });
        }
        self.runtime.block_on(async { tokio::time::sleep_until(target).await });
        if !self.main.is_finished() {
            return None;
        }
        let ended = self.runtime.block_on(&mut self.main);
        Some(ended.unwrap_or_else(|panic| Err(format!("panicked: {panic}"))))
    }
}
