//! Asks the operator while `setup` is already waiting for Ctrl-C.

use muster_commands::failure::Failure;
use muster_commands::output::{self, Printer};

/// Returns once the operator has agreed.
pub async fn confirm(out: Printer, act: String) -> Result<(), Failure> {
    if !out.can_ask() {
        return Err(Failure::Unconfirmed { act });
    }
    output::write_stderr(&format!("{act}. Continue? [y/N] "));
    let (sender, answer) = tokio::sync::oneshot::channel();
    // After Ctrl-C, the runtime would wait for a blocking task, but not for this thread.
    std::thread::spawn(move || sender.send(std::io::stdin().lines().next()));
    match answer.await {
        Ok(Some(Ok(answer))) if matches!(answer.trim(), "y" | "Y" | "yes") => Ok(()),
        Ok(Some(Err(source))) => Err(Failure::Io { doing: "reading the answer", source }),
        _ => Err(Failure::Declined),
    }
}
