//! Deletes the logs of removed services after a retention period, during which operators can still investigate a
//! failure.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_core::id::ServiceName;
use muster_core::state::State;
use tokio::sync::watch;

use muster_base::clock;

/// The retention period.
const KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 3600);
const LOOK_EVERY: Duration = Duration::from_secs(3600);
/// The file next to the logs that records when the service was first found to be removed, in milliseconds since 1970.
const MARK: &str = "removed";

/// Deletes expired logs, for as long as the agent runs.
pub async fn tidy(data_dir: PathBuf, states: watch::Receiver<Arc<State>>) {
    let logs = data_dir.join("logs");
    loop {
        let logs = logs.clone();
        let state = Arc::clone(&states.borrow());
        // A node that has just joined knows of no service yet.
        if state.cluster.is_some() {
            let now_ms = clock::wall_now().0;
            let round = muster_base::blocking::run(move || round(&logs, &state, now_ms));
            if let Ok(Err(error)) = round.await {
                tracing::warn!(%error, "cannot delete the logs of removed services; will retry");
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn round(logs: &Path, state: &State, now_ms: u64) -> io::Result<()> {
    for name in super::names_in(logs)? {
        let directory = logs.join(&name);
        let Ok(service) = ServiceName::new(&name) else { continue };
        // The guard's own log file is in this directory too.
        if directory.is_dir() {
            look_at(&directory, state.services.contains_key(&service), now_ms)?;
        }
    }
    Ok(())
}

fn look_at(directory: &Path, is_declared: bool, now_ms: u64) -> io::Result<()> {
    let mark = directory.join(MARK);
    let missed_ms = match std::fs::read_to_string(&mark) {
        Ok(text) => text.trim().parse::<u64>().ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let kept_ms = u64::try_from(KEPT_FOR.as_millis()).unwrap_or(u64::MAX);
    match missed_ms {
        None if is_declared => Ok(()),
        None => std::fs::write(&mark, now_ms.to_string()),
        // The service was recreated.
        Some(_) if is_declared => std::fs::remove_file(&mark),
        Some(missed_ms) if now_ms.saturating_sub(missed_ms) < kept_ms => Ok(()),
        Some(_) => std::fs::remove_dir_all(directory),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use muster_core::command::NodeDescription;
    use muster_core::time::Timestamp;

    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[test]
    fn logs_are_deleted_a_week_after_their_service() {
        let logs = tempfile::tempdir().unwrap();
        let (web, guard) = (logs.path().join("web"), logs.path().join("guard.log"));
        std::fs::create_dir_all(web.join("0")).unwrap();
        std::fs::write(&guard, "").unwrap();
        for (is_declared, day, is_kept) in [
            (true, 0, true),
            (false, 1, true),
            (true, 9, true),
            (false, 10, true),
            (false, 16, true),
            (false, 17, false),
        ] {
            look_at(&web, is_declared, day * DAY_MS).unwrap();
            assert_eq!(web.exists(), is_kept, "day {day}");
            assert!(!is_declared || !web.join(MARK).exists(), "nothing is held against it");
        }
        std::fs::create_dir_all(web.join("0")).unwrap();
        round(logs.path(), &State::default(), 20 * DAY_MS).unwrap();
        round(logs.path(), &State::default(), 27 * DAY_MS).unwrap();
        assert!(!web.exists() && guard.exists());
    }

    #[tokio::test]
    async fn logs_are_pruned_only_once_the_cluster_state_is_known() {
        let directory = tempfile::tempdir().unwrap();
        let web = directory.path().join("logs/web");
        std::fs::create_dir_all(&web).unwrap();
        std::fs::write(web.join(MARK), "0").unwrap();
        let founded = muster_fixtures::founded(Timestamp(0), NodeDescription::default());
        let (states, state) = watch::channel(Arc::new(State::default()));
        assert!(tidy(directory.path().to_owned(), state.clone()).now_or_never().is_none());
        assert!(web.exists(), "its cluster may have that service");
        states.send_replace(Arc::new(founded));
        let gone = async {
            while web.exists() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = tidy(directory.path().to_owned(), state) => panic!("it goes on for ever"),
            gone = tokio::time::timeout(Duration::from_secs(10), gone) => gone.unwrap(),
        }
    }

    #[test]
    fn a_mark_that_can_not_be_read_is_an_error() {
        let web = tempfile::tempdir().unwrap();
        std::fs::create_dir(web.path().join(MARK)).unwrap();
        assert!(look_at(web.path(), true, 0).is_err());
    }
}
