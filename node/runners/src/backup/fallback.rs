//! The choice between a damaged restic snapshot and an earlier one (B20). No log leads from one to the next, so an earlier one
//! loses data, and needs the operator's consent.

use crate::replica::backend::Error;
use crate::replica::log_line;

/// The most backups that one restore tries.
const MAX_ATTEMPTS: usize = 4;
/// The remedy for a damaged backup.
pub(super) const REMEDY: &str = "if the store works, add --accept-loss to use an earlier backup";

/// Restores the first of the candidates, or with `accept_loss` the first that works. They are in the order of preference.
pub(super) async fn restore_first<C, T, F>(
    candidates: Vec<C>,
    accept_loss: bool,
    restore: impl Fn(C) -> F,
) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut candidates = candidates.into_iter().take(MAX_ATTEMPTS).peekable();
    while let Some(candidate) = candidates.next() {
        match restore(candidate).await {
            Err(Error::Failed(cause)) if candidates.peek().is_some() => {
                if !accept_loss {
                    return Err(Error::Failed(format!("{cause}; {REMEDY}")));
                }
                log_line(format_args!("trying an earlier backup: {cause}"));
            }
            result => return result,
        }
    }
    Err(Error::Failed("the store has no complete backup; see 'musterctl backup status'".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn restore(candidates: &[Result<u32, Error>], accept_loss: bool) -> Result<u32, String> {
        restore_first(candidates.to_vec(), accept_loss, std::future::ready).await.map_err(|it| it.to_string())
    }

    #[tokio::test]
    async fn an_earlier_backup_needs_consent_and_is_no_remedy_for_a_full_disk() {
        let damaged = || Err(Error::Failed("damaged".to_owned()));
        assert_eq!(restore(&[Ok(2), Ok(1)], true).await, Ok(2));
        assert_eq!(restore(&[damaged(), Ok(1)], true).await, Ok(1));
        assert_eq!(restore(&[damaged(), Ok(1)], false).await, Err(format!("damaged; {REMEDY}")));
        assert_eq!(restore(&[damaged()], false).await, Err("damaged".to_owned()));
        assert!(restore(&[Err(Error::Full("full".to_owned())), Ok(1)], true).await.is_err());
    }
}
