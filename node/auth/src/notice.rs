//! Signs and verifies the notice that tells the hosts of a cluster that a disaster recovery has replaced it (LEASES.md R19).
//!
//! Old and recovered hosts do not trust each other's certificates. `muster recover` therefore signs the notice once with
//! the old CA, and anyone may deliver it.

use bytes::Bytes;
use muster_core::id::{ClusterId, Incarnation};
use muster_proto::v1;
use muster_storage::superseded::Superseded;
use muster_tls::{Authority, CertificateError, Proof, Trust};
use prost::Message;

/// The maximum number of signatures in one message: two CAs for each of several consecutive recoveries. It also bounds the
/// work that an unauthenticated caller can cause.
pub const MAX_SIGNATURES: usize = 16;

/// A notice that applies to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedNotice {
    /// Its content.
    pub superseded: Superseded,
    /// The message in which it arrived, for other hosts of the old cluster.
    pub signed: Bytes,
}

/// Signs a notice with each CA. `earlier` is the result of a previous recovery, whose signatures are kept for hosts that
/// have been off since then.
///
/// # Errors
/// If a CA cannot sign.
pub fn sign(
    cluster: ClusterId,
    superseded: &Superseded,
    authorities: &[Authority],
    earlier: &[u8],
) -> Result<Vec<u8>, CertificateError> {
    let notice = v1::Notice {
        cluster_id: cluster.0.to_be_bytes().to_vec().into(),
        incarnation: superseded.incarnation,
        time_ms: superseded.time_ms,
        addresses: superseded.addresses.clone(),
    };
    let notice = Bytes::from(notice.encode_to_vec());
    let mut notices = Vec::new();
    for authority in authorities {
        let signature = authority.sign_notice(&notice)?.0.into();
        notices.push(v1::SignedNotice { notice: notice.clone(), signature });
    }
    notices.extend(v1::SignedNotices::decode(earlier).unwrap_or_default().notices);
    notices.truncate(MAX_SIGNATURES);
    Ok(v1::SignedNotices { notices }.encode_to_vec())
}

/// Returns the notice in `signed` that a trusted CA has signed for a later incarnation of the same cluster, if there is one.
#[must_use]
pub fn verify(signed: &Bytes, trust: &Trust, incarnation: Incarnation) -> Option<VerifiedNotice> {
    let entries = v1::SignedNotices::decode(signed.clone()).ok()?.notices;
    entries.into_iter().take(MAX_SIGNATURES).find_map(|entry| {
        let notice = v1::Notice::decode(entry.notice.clone()).ok()?;
        let applies = notice.cluster_id[..] == trust.cluster().0.to_be_bytes()
            && notice.incarnation > incarnation.0
            && trust.has_signed_notice(&entry.notice, &Proof(entry.signature.to_vec()));
        let v1::Notice { incarnation, time_ms, addresses, .. } = notice;
        let superseded = Superseded { incarnation, time_ms, addresses };
        applies.then(|| VerifiedNotice { superseded, signed: signed.clone() })
    })
}
