//! The addresses and DNS names in a node's certificate.
//!
//! Standard TLS clients such as curl verify them. Agents and `musterctl` ignore them and verify the node's URI.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use rcgen::SanType;
use rustls::pki_types::DnsName;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::certificate::Certificate;
use crate::error::CertificateError;

/// A name under which a server is reached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostName(Kind);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Ip(IpAddr),
    Dns(String),
}

impl HostName {
    /// Returns the host of `HOST:PORT`, or `None` if a certificate cannot name it.
    #[must_use]
    pub fn of_address(address: &str) -> Option<Self> {
        match address.parse::<SocketAddr>() {
            Ok(address) if address.ip().is_unspecified() => None,
            Ok(address) => Some(Self(Kind::Ip(address.ip()))),
            Err(_) => Self::dns(address.rsplit_once(':')?.0),
        }
    }

    /// Returns a DNS name in lower case, or `None` for an invalid name or a wildcard.
    #[must_use]
    pub fn dns(name: &str) -> Option<Self> {
        DnsName::try_from(name).ok()?;
        Some(Self(Kind::Dns(name.trim_end_matches('.').to_ascii_lowercase())))
    }

    pub(crate) fn to_san(&self) -> Result<SanType, CertificateError> {
        match &self.0 {
            Kind::Ip(address) => Ok(SanType::IpAddress(*address)),
            Kind::Dns(name) => {
                name.as_str().try_into().map(SanType::DnsName).map_err(CertificateError::not_made)
            }
        }
    }

    fn of_san(name: &GeneralName<'_>) -> Option<Self> {
        if let GeneralName::DNSName(name) = name {
            return Self::dns(name);
        }
        let GeneralName::IPAddress(bytes) = name else { return None };
        let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
        let address = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
        address.ok().map(|address| Self(Kind::Ip(address)))
    }
}

impl Certificate {
    /// Returns the addresses and DNS names for which the certificate is valid.
    #[must_use]
    pub fn host_names(&self) -> BTreeSet<HostName> {
        let Ok((_, parsed)) = X509Certificate::from_der(self.der()) else { return BTreeSet::new() };
        let Ok(Some(names)) = parsed.subject_alternative_name() else { return BTreeSet::new() };
        names.value.general_names.iter().filter_map(HostName::of_san).collect()
    }
}

#[cfg(test)]
mod tests {
    use muster_core::id::{CertificateId, ClusterId, NodeId};
    use muster_core::time::Timestamp;

    use super::*;
    use crate::{Authority, Identity, KeyPair, Subject, Trust, Usage};

    #[test]
    fn wildcards_and_invalid_hosts_are_not_names() {
        for address in
            ["*.example.com:7420", "0.0.0.0:7420", "[::]:7420", "a b:7420", ":7420", "n1", "é.org:1"]
        {
            assert_eq!(HostName::of_address(address), None, "{address}");
        }
        assert_eq!(HostName::of_address("DB1.Example.com.:7420"), HostName::dns("db1.example.com"));
    }

    #[test]
    fn names_are_read_back_and_do_not_change_the_identity() {
        let (cluster, now) = (ClusterId(1), Timestamp(1_000_000_000));
        let authority = Authority::generate(cluster, now).unwrap();
        let addresses = ["10.0.0.1:7420", "[fd00::1]:7420", "db1.example.com:7420"];
        let names = addresses.into_iter().map(|address| HostName::of_address(address).unwrap()).collect();
        let (subject, certificate) = (Subject::Node(NodeId(1)), CertificateId(7));
        let identity =
            Identity { cluster, subject, certificate, begins: now, ends: Timestamp(2_000_000_000) };
        let request = KeyPair::generate().unwrap().request().unwrap();
        let signed = authority.sign_with_names(&request, &identity, &names).unwrap();
        assert_eq!(signed.host_names(), names);
        let trust = Trust::new(cluster, vec![authority.certificate().clone()]);
        assert_eq!(trust.verify(signed.der(), &[], now, Usage::Server).unwrap().subject, identity.subject);
        assert_eq!(authority.sign(&request, &identity).unwrap().host_names(), BTreeSet::new());
    }
}
