//! Tests of the connection to the guard.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;

use super::*;

/// A host whose guards never come up.
#[derive(Debug, Default)]
struct HostWithoutGuard {
    connects: AtomicUsize,
    starts: AtomicUsize,
    is_forbidden: bool,
}

impl GuardConnector for HostWithoutGuard {
    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn GuardStream>>> {
        self.connects.fetch_add(1, Ordering::Relaxed);
        let kind = if self.is_forbidden {
            io::ErrorKind::PermissionDenied
        } else {
            io::ErrorKind::ConnectionRefused
        };
        Box::pin(std::future::ready(Err(kind.into())))
    }

    fn start_guard(&self) -> io::Result<bool> {
        self.starts.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }
}

#[tokio::test(start_paused = true)]
async fn absent_guard_is_started_periodically_and_calls_fail_fast() {
    for (is_forbidden, starts) in [(false, 5), (true, 0)] {
        let host = Arc::new(HostWithoutGuard { is_forbidden, ..HostWithoutGuard::default() });
        let (guard, _events, link) = GuardLink::new(Arc::clone(&host) as Arc<dyn GuardConnector>);
        let running = tokio::spawn(link.run());
        assert_eq!(
            guard.call(Request::LeaseStatus, Duration::from_secs(10)).await,
            Err(GuardError::Unreachable)
        );
        tokio::time::sleep(Duration::from_secs(9)).await;
        assert_eq!(host.starts.load(Ordering::Relaxed), starts, "each has two seconds to answer");
        // After 10, 20, 40 ms and so on, and then twice a second.
        assert_eq!(host.connects.load(Ordering::Relaxed), 23);
        running.abort();
    }
}
