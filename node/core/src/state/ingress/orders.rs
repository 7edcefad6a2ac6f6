//! Decides when certificates are ordered and renewed (INGRESS.md I8, I10, I11).

use std::time::Duration;

use super::settings::is_staging;
use super::{Issued, ManagedHost};
use crate::spec::route::{CertificateSource, Host};
use crate::state::State;
use crate::state::rules::Rules;
use crate::time::Timestamp;

/// The pauses after the first orders without a certificate; the last one repeats. Four orders fit into the first hour, and
/// Let's Encrypt allows five failed validations an hour.
const BACKOFF_SECONDS: [u64; 5] = [15, 120, 600, 3600, 3 * 3600];
/// The pauses after further orders, in hours; the last one repeats. Let's Encrypt forgives one failure a day, and suspends a
/// host that keeps failing more often.
const SLOW_BACKOFF_HOURS: [u64; 3] = [6, 12, 24];
/// The longest pause after a new certificate. It bounds the orders if a CA or a wrong clock always demands a renewal.
const MAX_PAUSE_AFTER_ISSUANCE: Duration = Duration::from_secs(36 * 3600);
/// The longest `Retry-After` that is honoured. The limits of Let's Encrypt refill within a week.
pub const MAX_RETRY_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// The pause after the start of the order with this number, counted from 1.
#[must_use]
pub fn backoff(attempt: u32) -> Duration {
    let [.., longest] = BACKOFF_SECONDS;
    let index = usize::try_from(attempt.saturating_sub(1)).unwrap_or(usize::MAX);
    Duration::from_secs(BACKOFF_SECONDS.get(index).copied().unwrap_or(longest))
}

/// Whether a certificate has less than a sixth of its lifetime left.
#[must_use]
pub fn expires_soon(not_before: Timestamp, not_after: Timestamp, now: Timestamp) -> bool {
    now > not_after.minus(not_after.since(not_before) / 6)
}

impl Issued {
    /// The time that the CA suggests, or else the end of two thirds of the lifetime. A suggestion cannot delay the renewal
    /// until [`expires_soon`] holds.
    #[must_use]
    pub fn renewal(&self) -> Timestamp {
        let lifetime = self.not_after.since(self.not_before);
        let latest = self.not_after.minus(lifetime / 5);
        self.suggested_renewal.map_or(self.not_after.minus(lifetime / 3), |suggested| suggested.min(latest))
    }

    /// The shortest time between its storage and the next automatic order.
    #[must_use]
    pub fn pause(&self) -> Duration {
        (self.not_after.since(self.not_before) / 4).clamp(backoff(1), MAX_PAUSE_AFTER_ISSUANCE)
    }
}

/// Why no certificates are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoOrders {
    /// `acme.accept_terms` is not set.
    #[error(
        "the terms of the certificate authority have not been accepted; run 'musterctl cluster set \
         acme.accept_terms=true acme.email=ADDRESS'"
    )]
    TermsNotAccepted,
    /// A disaster recovery is in progress.
    #[error("no certificates are ordered during a disaster recovery; run 'musterctl recover finish'")]
    Recovering,
    /// The cluster is a rehearsal of another one.
    #[error(
        "a copy of a cluster orders no certificates; supply one with certificate = {{ secret = \"NAME\" }}"
    )]
    Copy,
}

impl State {
    /// Checks that this cluster orders certificates.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn check_orders(&self) -> Result<(), NoOrders> {
        if self.restore.as_ref().is_some_and(|restore| restore.is_copy) {
            Err(NoOrders::Copy)
        } else if self.is_held() {
            Err(NoOrders::Recovering)
        } else if self.ingress.settings.accept_terms {
            Ok(())
        } else {
            Err(NoOrders::TermsNotAccepted)
        }
    }

    /// When the next order for a host with an ACME certificate is due, provided that [`Self::check_orders`] passes.
    #[must_use]
    pub fn next_order(&self, host: &Host) -> Timestamp {
        let Some(managed) = self.ingress.hosts.get(host) else { return Timestamp(0) };
        // A disaster recovery drops the secrets whose encryption key is lost. The pause after the issuance then has no purpose.
        let has_key = self.certificate_of(host, &CertificateSource::Acme).is_some();
        if !has_key && managed.attempts == 0 {
            return Timestamp(0);
        }
        let is_usable = |issued: &&Issued| has_key && !managed.is_renewal_requested && !issued.is_revoked;
        let usable = managed.certificate.as_ref().filter(is_usable);
        usable.map_or(Timestamp(0), |issued| self.replacement_time(issued)).max(managed.next_order)
    }

    /// The certificate of another CA stays until it is due. The staging CA replaces it only when it expires (I15).
    fn replacement_time(&self, issued: &Issued) -> Timestamp {
        let directory = self.ingress.settings.directory();
        if issued.directory == directory {
            issued.renewal()
        } else if is_staging(&issued.directory) || !self.has_rules(Rules::V0_4) {
            Timestamp(0)
        } else if is_staging(directory) {
            issued.not_after
        } else {
            issued.renewal()
        }
    }

    /// The pause after a host's order with this number. It grows beyond [`backoff`] unless the host's certificate is about to
    /// expire.
    pub(in crate::state) fn backoff_of(&self, host: &Host, attempt: u32) -> Duration {
        let index = usize::try_from(attempt).unwrap_or(usize::MAX).checked_sub(BACKOFF_SECONDS.len() + 1);
        let index = match index {
            Some(index) if self.has_rules(Rules::V0_4) => index,
            _ => return backoff(attempt),
        };

        let [.., longest] = SLOW_BACKOFF_HOURS;
        let slow = Duration::from_secs(3600 * SLOW_BACKOFF_HOURS.get(index).copied().unwrap_or(longest));
        let valid = self.trusted_certificate(host).filter(|issued| self.now < issued.not_after);
        valid.map_or(slow, |issued| slow.min(issued.not_after.since(self.now) / 4)).max(backoff(attempt))
    }

    /// The hosts without an ACME route whose certificate and backoff have both expired.
    pub fn obsolete_hosts(&self, now: Timestamp) -> impl Iterator<Item = &Host> {
        let routed = self.routed_hosts();
        let has_expired = move |managed: &ManagedHost| {
            managed.next_order <= now
                && managed.certificate.as_ref().is_none_or(|issued| issued.not_after <= now)
        };
        self.ingress.hosts.iter().filter_map(move |(host, managed)| {
            (has_expired(managed) && routed.get(host) != Some(&&CertificateSource::Acme)).then_some(host)
        })
    }
}
