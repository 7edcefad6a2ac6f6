//! Explains why an agent rejected the client certificate.

use muster_tls::Disconnect;

use crate::time_format;

/// Returns the reason if a retry with the same certificate, which expires at `expires_ms`, cannot succeed.
pub(super) fn reason(cause: Disconnect, expires_ms: u64, now_ms: u64) -> Option<String> {
    let problem = match cause {
        Disconnect::CertificateExpired | Disconnect::Closed if expires_ms <= now_ms => {
            &format!("expired {}", time_format::relative(expires_ms, now_ms))
        }
        Disconnect::Closed => return None,
        Disconnect::CertificateExpired => "is outside its validity period according to the agent's clock",
        Disconnect::CertificateRevoked => "was revoked",
        Disconnect::CertificateUntrusted => {
            "belongs to another cluster, or was signed by a CA that was replaced"
        }
        Disconnect::CertificateNotAccepted => "is not accepted",
        Disconnect::UntrustedServer => {
            return Some(
                "this agent belongs to another cluster, or your cluster's CA was replaced".to_owned(),
            );
        }
    };
    Some(format!("your certificate {problem}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_certificate_problem_is_a_rejection() {
        let (now, expires) = (10_000_000, 20_000_000);
        assert_eq!(reason(Disconnect::Closed, expires, now), None);
        assert!(reason(Disconnect::Closed, 1, now).unwrap().contains("expired"));
        assert!(reason(Disconnect::CertificateExpired, 1, now).unwrap().contains("expired"));
        assert!(reason(Disconnect::CertificateExpired, expires, now).unwrap().contains("clock"));
        assert!(reason(Disconnect::CertificateRevoked, expires, now).unwrap().contains("revoked"));
        assert!(reason(Disconnect::CertificateUntrusted, expires, now).unwrap().contains("CA"));
    }
}
