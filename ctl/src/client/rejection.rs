//! Explains why an agent rejected the client certificate.

use crate::time_format;

/// What is said before the name of a TLS alert: after the handshake, and during it.
const ALERTS: [&str; 2] = ["received fatal alert: ", "refused the connection: "];
/// What a connection says that was closed before the alert could be read.
const CUT: [&str; 4] = ["connection reset", "broken pipe", "connection closed", "eof"];

/// Why a handshake that failed with these words will never succeed with this certificate, which ends then.
pub(super) fn reason(why: &str, ends_ms: u64, now_ms: u64) -> Option<String> {
    let alert = ALERTS.iter().find_map(|before| why.split_once(before)).map(|(_, alert)| alert);
    let is_cut = CUT.iter().any(|word| why.to_lowercase().contains(word));
    let refusal = match alert {
        Some("CertificateRevoked") => "was revoked",
        Some("CertificateExpired") if now_ms < ends_ms => "is out of its time by the agent's clock",
        Some("UnknownCA" | "BadCertificate" | "CertificateUnknown" | "DecryptError") => {
            "is not of this cluster, or of a CA that was replaced"
        }
        Some("AccessDenied" | "CertificateRequired" | "UnsupportedCertificate") => "is not accepted",
        Some("CertificateExpired") => return Some(expired(ends_ms, now_ms)),
        _ if is_cut && ends_ms <= now_ms => return Some(expired(ends_ms, now_ms)),
        _ if why.contains("not signed by the CA") => {
            return Some("this is no agent of your cluster, or its CA was replaced since".to_owned());
        }
        _ => return None,
    };
    Some(format!("your certificate {refusal}"))
}

fn expired(ends_ms: u64, now_ms: u64) -> String {
    format!("your certificate ended {}", time_format::relative(ends_ms, now_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_concerns_the_certificate_shuts_out() {
        let (now, ends) = (10_000_000, 20_000_000);
        assert_eq!(reason("connection refused", ends, now), None);
        assert_eq!(reason("does not answer", 0, now), None);
        assert_eq!(reason("received fatal alert: HandshakeFailure", ends, now), None);
        assert_eq!(reason("Connection reset by peer", ends, now), None);
        assert!(reason("Connection reset by peer", 1, now).unwrap().contains("ended"));
        assert!(reason("received fatal alert: CertificateExpired", 1, now).unwrap().contains("ended"));
        assert!(reason("received fatal alert: CertificateExpired", ends, now).unwrap().contains("clock"));
        assert!(reason("received fatal alert: UnknownCA", ends, now).unwrap().contains("CA"));
    }
}
