//! Defers a copy while the primary's clients wait for the copies of other standbys (B15).

use std::time::Duration;

use super::Directives;
use crate::replica::backend::Progress;
use crate::task_clock::timeout;

/// The wait ends if the preceding copies report no progress for this long.
const STALL_TIME: Duration = Duration::from_secs(30);

pub(super) async fn await_turn(mut directives: Directives, progress: &Progress) {
    loop {
        let copies = directives.borrow().as_ref().map(|directive| directive.preceding_copies.clone());
        let copies = copies.unwrap_or_default();
        let Some(first) = copies.keys().next() else { break };
        progress.send_replace(Some(format!("its copy follows that of instance {first}")));

        // Each entry has the progress of its copy, so any advance changes the directive.
        let advanced =
            directives.wait_for(|new| new.as_ref().is_some_and(|new| new.preceding_copies != copies));
        if !matches!(timeout(STALL_TIME, advanced).await, Ok(Ok(_))) {
            break;
        }
    }
    progress.send_replace(None);
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;
    use muster_core::promotion::Directive;
    use tokio::sync::watch;

    use super::*;

    fn after(percent: u32) -> Directive {
        Directive { preceding_copies: [(4, Some(format!("{percent}%")))].into(), ..Directive::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_waits_only_while_the_preceding_one_advances() {
        for stalls in [false, true] {
            let ((sender, directives), progress) = (watch::channel(Some(after(0))), Progress::new(None));
            let mut turn = pin!(await_turn(directives, &progress));
            for percent in 1..5 {
                assert!(timeout(STALL_TIME / 2, &mut turn).await.is_err());
                sender.send_replace(Some(after(percent)));
            }
            if stalls {
                assert!(timeout(2 * STALL_TIME, turn).await.is_ok());
            } else {
                sender.send_replace(Some(Directive::default()));
                assert!(turn.now_or_never().is_some());
            }
            assert_eq!(*progress.borrow(), None);
        }
    }
}
