//! Limits for connections without a client certificate, which may still carry requests with bearer tokens.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::{MAX_CONNECTIONS, UnauthenticatedPermit, lock};
use crate::api_error::ApiError;

/// How long such a connection stays open without an authenticated request in progress. Joining needs one call.
const ANONYMOUS_TIMEOUT: Duration = Duration::from_secs(30);

/// Lets a request tell its connection that it has authenticated. The default value stands for a connection that has no
/// limit to lift.
#[derive(Clone, Default)]
pub struct ConnectionHandle(Option<Arc<Anonymous>>);

struct Anonymous {
    /// The number of authenticated requests in progress.
    requests: watch::Sender<usize>,
    place: Mutex<Place>,
    /// The permits of authenticated connections.
    places: Arc<Semaphore>,
}

/// The limit against which a connection counts.
enum Place {
    Unauthenticated { _permit: UnauthenticatedPermit },
    Authenticated { _permit: OwnedSemaphorePermit },
    Closed,
}

/// Keeps a connection without a certificate open until it is dropped.
pub struct KeepOpen(Option<Arc<Anonymous>>);

impl ConnectionHandle {
    /// Starts the timer that cancels `end`. The permit is released when `end` is cancelled.
    pub(super) fn anonymous(
        permit: UnauthenticatedPermit,
        places: Arc<Semaphore>,
        end: CancellationToken,
    ) -> Self {
        let (requests, mut in_progress) = watch::channel(0);
        let place = Mutex::new(Place::Unauthenticated { _permit: permit });
        let anonymous = Arc::new(Anonymous { requests, place, places });
        let handle = Self(Some(Arc::clone(&anonymous)));
        tokio::spawn(async move {
            let idle = async {
                loop {
                    let changed = tokio::time::timeout(ANONYMOUS_TIMEOUT, in_progress.changed()).await;
                    if changed.is_err() && *in_progress.borrow() == 0 {
                        return;
                    }
                }
            };
            end.run_until_cancelled(idle).await;
            end.cancel();
            *lock(&anonymous.place) = Place::Closed;
        });
        handle
    }

    /// Counts the connection as authenticated from now on, and suspends its timeout while the result is held.
    ///
    /// # Errors
    /// [`ApiError::TooManyConnections`].
    pub fn keep_open(&self) -> Result<KeepOpen, ApiError> {
        if let Some(anonymous) = &self.0 {
            let mut place = lock(&anonymous.place);
            if matches!(*place, Place::Unauthenticated { .. }) {
                let permit = Arc::clone(&anonymous.places).try_acquire_owned();
                let permit = permit.map_err(|_| ApiError::TooManyConnections { limit: MAX_CONNECTIONS })?;
                *place = Place::Authenticated { _permit: permit };
            }
            anonymous.requests.send_modify(|requests| *requests += 1);
        }
        Ok(KeepOpen(self.0.clone()))
    }
}

impl Drop for KeepOpen {
    fn drop(&mut self) {
        if let Some(anonymous) = &self.0 {
            anonymous.requests.send_modify(|requests| *requests -= 1);
        }
    }
}

impl std::fmt::Debug for ConnectionHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ConnectionHandle")
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_authenticated_request_suspends_the_timeout_and_frees_the_unauthenticated_place() {
        let (clients, places, end) = (Arc::default(), Arc::new(Semaphore::new(1)), CancellationToken::new());
        let permit = || UnauthenticatedPermit::take(&clients, IpAddr::from([10, 0, 0, 1])).unwrap();
        let connection = ConnectionHandle::anonymous(permit(), Arc::clone(&places), end.clone());
        let request = connection.keep_open().unwrap();
        assert_eq!((lock(&clients).all, places.available_permits()), (0, 0));
        let other = ConnectionHandle::anonymous(permit(), Arc::clone(&places), CancellationToken::new());
        assert!(matches!(other.keep_open(), Err(ApiError::TooManyConnections { .. })));

        tokio::time::sleep(Duration::from_secs(3610)).await;
        drop(request);
        tokio::time::sleep(Duration::from_secs(29)).await;
        assert!(!end.is_cancelled());
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert!(end.is_cancelled());
        assert_eq!((lock(&clients).all, places.available_permits()), (0, 1));
    }
}
