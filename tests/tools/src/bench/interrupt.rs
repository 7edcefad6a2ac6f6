//! Handles Ctrl-C by ending the current run cleanly, so that all its processes and namespaces are removed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::signal::unix::{SignalKind, signal};

use muster_harness::HarnessError;

/// Records whether the benchmark has been interrupted.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Watches for SIGINT, SIGTERM and SIGHUP from now on.
    ///
    /// # Errors
    /// If the handlers cannot be installed.
    pub fn watch() -> Result<Self, HarnessError> {
        let interrupt = Self::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(HarnessError::io("starting a runtime"))?;
        let inside = runtime.enter();
        let mut streams = Vec::new();
        for kind in [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()] {
            streams.push(signal(kind).map_err(HarnessError::io("watching for signals"))?);
        }
        drop(inside);
        let flag = interrupt.clone();
        std::thread::spawn(move || {
            runtime.block_on(async {
                futures::future::select_all(streams.iter_mut().map(|s| Box::pin(s.recv()))).await;
            });
            eprintln!("interrupted: ending what was started");
            flag.0.store(true, Ordering::Relaxed);
        });
        Ok(interrupt)
    }

    /// Checks for an interruption.
    ///
    /// # Errors
    /// If a signal has been received.
    pub fn check(&self) -> Result<(), HarnessError> {
        if self.is_set() { Err(HarnessError::broken("interrupted")) } else { Ok(()) }
    }

    /// Whether a signal has been received.
    #[must_use]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}
