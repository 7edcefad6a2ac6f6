//! Parses the service file of an HTTP request on a thread of its own, because all commands and streams of a server share one.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use super::{CAPTURE, Capture};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::time_format;

/// The name of the threads. A panic on one of them fails only its request.
pub const OFFLOAD_THREAD: &str = "service-file";
/// The most threads at a time. Each can use a CPU core and about 120 MiB; with two, one slow file delays no other.
const MAX_PARSERS: usize = 2;
/// The time limit for parsing a request's file and checking all of its templates, including the wait for a thread.
const PARSE_LIMIT: Duration = Duration::from_secs(10);

static PARSERS: Semaphore = Semaphore::const_new(MAX_PARSERS);

/// Runs `work`, which may read the standard input. For an HTTP client, it runs on a new thread with the same restrictions.
///
/// # Errors
/// If no thread becomes available, or `work` does not finish, within [`PARSE_LIMIT`].
pub(crate) async fn offload<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    if super::is_captured() { on_thread(&PARSERS, PARSE_LIMIT, work).await } else { Ok(work()) }
}

/// Whether the request of the offloaded work has timed out or was cancelled, so that the result will be discarded.
pub(crate) fn is_abandoned() -> bool {
    let has_left = |capture: &Rc<RefCell<Capture>>| {
        capture.borrow().request.as_ref().is_some_and(|request| request.strong_count() == 0)
    };
    CAPTURE.try_with(has_left).unwrap_or(false)
}

async fn on_thread<T: Send + 'static>(
    threads: &'static Semaphore,
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let deadline = Instant::now() + limit;
    let (permit, has_waited) = match threads.try_acquire() {
        Ok(permit) => (permit, false),
        Err(_) => {
            (timeout_at(deadline, threads.acquire()).await.ok().and_then(Result::ok).ok_or_else(busy)?, true)
        }
    };
    let input =
        CAPTURE.try_with(|capture| std::mem::take(&mut capture.borrow_mut().input)).unwrap_or_default();
    let waiting = Arc::new(());
    let (sender, result) = oneshot::channel();
    let capture = Capture { input, request: Some(Arc::downgrade(&waiting)), ..Capture::default() };
    let run = move || {
        let result = CAPTURE.sync_scope(Rc::new(RefCell::new(capture)), work);
        // Abandoned work counts against the limit until it has ended.
        drop(permit);
        drop(sender.send(result));
    };
    let failed = |source| Failure::Io { doing: "parsing the service file", source };
    std::thread::Builder::new().name(OFFLOAD_THREAD.to_owned()).spawn(run).map_err(failed)?;
    match timeout_at(deadline, result).await {
        Ok(result) => result.map_err(|_| failed(std::io::Error::other("the parser failed"))),
        Err(_) if has_waited => Err(busy()),
        Err(_) => Err(too_slow(limit)),
    }
}

fn busy() -> Failure {
    Failure::Remote {
        code: "MU2037".to_owned(),
        message: "the server is busy with the service files of other requests".to_owned(),
        hint: Some("retry when another request has finished".to_owned()),
        exit: Exit::TryAgain,
        reason: None,
    }
}

fn too_slow(limit: Duration) -> Failure {
    let limit = time_format::limit(time_format::as_ms(limit));
    Failure::Remote {
        code: "MU9003".to_owned(),
        message: format!("parsing the service file and checking its templates took longer than {limit}"),
        hint: Some(
            "shorten long expressions in templates, divide the file into several requests, or use musterctl"
                .to_owned(),
        ),
        exit: Exit::BadFile,
        reason: None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;

    use super::*;
    use crate::console::{capture, input, is_captured};

    #[tokio::test]
    async fn the_thread_has_the_input_and_the_restrictions_of_the_request() {
        let work = || (std::io::read_to_string(input()).unwrap(), is_captured(), is_abandoned());
        let (result, _) = capture("text".into(), 0, offload(work)).await;
        assert_eq!(result.unwrap(), ("text".to_owned(), true, false));
        assert!(!offload(is_captured).await.unwrap());
    }

    #[tokio::test]
    async fn slow_work_times_out_and_keeps_its_place_until_it_ends() {
        static ONE: Semaphore = Semaphore::const_new(1);
        let short = Duration::from_millis(10);
        let ((release, released), (report, reported)) = (sync_channel(1), sync_channel(1));
        let slow = move || released.recv().map(|()| report.send(is_abandoned()));
        assert_eq!(on_thread(&ONE, short, slow).await.unwrap_err().code(), "MU9003");
        assert_eq!(on_thread(&ONE, short, || ()).await.unwrap_err().code(), "MU2037");
        release.send(()).unwrap();
        assert!(reported.recv().unwrap());
        assert!(on_thread(&ONE, PARSE_LIMIT, || ()).await.is_ok());
    }
}
