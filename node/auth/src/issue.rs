//! Signs certificates. Any Raft member can do so, because the CA's key is part of the members' replicated state.

use std::collections::BTreeSet;

use muster_core::command::Role;
use muster_core::id::{CertificateId, NodeId};
use muster_core::state::State;
use muster_core::time::Timestamp;
use muster_proto::v1;
use muster_tls::{Authority, Certificate, CertificateError, HostName, Identity, Subject, Trust};

use crate::api_error::ApiError;
use muster_base::clock;

/// How many addresses and DNS names a node's certificate has at most.
const MAX_HOST_NAMES: usize = 64;

/// Why a certificate could not be signed here.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// This node is not a member of Raft, or has not heard of a CA yet.
    #[error("this node does not have the key of the cluster's CA")]
    NoKey,
    /// The certificate request or the CA is invalid.
    #[error("invalid certificate request: {0}")]
    Certificate(#[from] CertificateError),
}

impl From<IssueError> for ApiError {
    fn from(error: IssueError) -> Self {
        match error {
            IssueError::NoKey => Self::NoLeader(error.to_string()),
            IssueError::Certificate(_) => Self::Invalid(error.to_string()),
        }
    }
}

/// A signed certificate, with the chain and the CAs that its holder needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issued {
    /// The certificate, then those of the CAs above it.
    pub chain: Vec<Certificate>,
    /// The trusted CAs.
    pub trust: Trust,
}

/// The CAs that this state trusts; none before there is one.
///
/// # Errors
/// When a certificate of the state can't be read.
pub fn trust_of(state: &State) -> Result<Option<Trust>, CertificateError> {
    let Some(cluster) = &state.cluster else { return Ok(None) };
    if state.authorities.is_empty() {
        return Ok(None);
    }

    let authorities = state.authorities.iter().map(|a| Certificate::from_der(&a.certificate));
    Ok(Some(Trust::new(cluster.id, authorities.collect::<Result<_, _>>()?)))
}

/// The chain presented after a certificate: the cross-signed certificate of a new CA, for peers that trust only the old one, and
/// all CAs, for peers that have only a pin.
///
/// # Errors
/// When a certificate of the state can't be read.
pub fn ca_chain(state: &State) -> Result<Vec<Certificate>, CertificateError> {
    // Once the old CA is gone, no peer needs the cross-signed certificate.
    let rotating = state.authorities.len() > 1;
    let introduction =
        if rotating { state.signing_authority().and_then(|a| a.introduction.as_ref()) } else { None };

    let all = state.authorities.iter().map(|authority| &authority.certificate);
    introduction.into_iter().chain(all).map(|der| Certificate::from_der(der)).collect()
}

/// Returns the names for a node's certificate: the node's name and the hosts of its advertised addresses.
///
/// A worker gets none. It describes its own addresses, so it could claim those of another host and collect the bearer
/// tokens that clients send there. All other nodes can become Raft members, which hold the CA's key anyway.
#[must_use]
pub fn host_names(state: &State, node: NodeId) -> BTreeSet<HostName> {
    let Some(node) = state.nodes.get(&node).filter(|node| node.role != Role::Worker) else {
        return BTreeSet::new();
    };
    let advertised = node.description.addresses.iter().filter_map(|address| HostName::of_address(address));
    HostName::dns(node.name.as_str()).into_iter().chain(advertised).take(MAX_HOST_NAMES).collect()
}

/// Signs with the newest CA.
///
/// # Errors
/// [`IssueError`].
pub fn issue(
    state: &State,
    request: &[u8],
    subject: Subject,
    certificate: CertificateId,
    ends: Timestamp,
) -> Result<Issued, IssueError> {
    issue_from(state, request, subject, certificate, begins(state), ends)
}

/// The start of validity for a certificate that is signed now. The cluster time can be ahead after a leader whose wall clock was
/// ahead, and the certificate must be usable immediately.
#[must_use]
pub fn begins(state: &State) -> Timestamp {
    state.now.min(clock::wall_now())
}

/// Signs with the newest CA, for exactly this validity period.
///
/// # Errors
/// [`IssueError`].
pub fn issue_from(
    state: &State,
    request: &[u8],
    subject: Subject,
    certificate: CertificateId,
    begins: Timestamp,
    ends: Timestamp,
) -> Result<Issued, IssueError> {
    let authority = state.signing_authority().filter(|a| !a.key.0.is_empty()).ok_or(IssueError::NoKey)?;
    let trust = trust_of(state)?.ok_or(IssueError::NoKey)?;
    let signer = Authority::from_der(&authority.key.0, &authority.certificate)?;
    let names = match subject {
        Subject::Node(node) => host_names(state, node),
        Subject::User { .. } => BTreeSet::new(),
    };
    let identity = Identity { cluster: trust.cluster(), subject, certificate, begins, ends };
    let mut chain = vec![signer.sign_with_names(request, &identity, &names)?];
    chain.extend(ca_chain(state)?);
    Ok(Issued { chain, trust })
}

/// Converts to the protobuf message.
#[must_use]
pub fn issued_to_proto(issued: &Issued) -> v1::IssuedCertificate {
    let der = |certificate: &Certificate| certificate.der().to_vec().into();
    v1::IssuedCertificate {
        chain: issued.chain.iter().map(der).collect(),
        trusted: issued.trust.authorities().iter().map(der).collect(),
    }
}

/// Converts from the protobuf message.
///
/// # Errors
/// When it holds no readable certificates.
pub fn issued_from_proto(message: &v1::IssuedCertificate) -> Result<Issued, CertificateError> {
    let read = |ders: &[bytes::Bytes]| -> Result<Vec<Certificate>, CertificateError> {
        ders.iter().map(|der| Certificate::from_der(der)).collect()
    };
    let chain = read(&message.chain)?;
    let first = chain.first().ok_or(CertificateError::Nameless)?;
    let trust = Trust::new(first.identity()?.cluster, read(&message.trusted)?);
    Ok(Issued { chain, trust })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_core::command::AuthorityKey;
    use muster_core::id::ClusterId;
    use muster_core::state::trust;

    use super::*;

    #[test]
    fn worker_certificate_omits_advertised_host_names() {
        let addresses = ["10.0.0.1:7420", "db.example.com:7420", "*.example.com:7420"].map(str::to_owned);
        let description =
            muster_core::command::NodeDescription { addresses: addresses.into(), ..Default::default() };
        let mut state = muster_fixtures::founded(Timestamp(0), description);
        let expected =
            [HostName::dns("n1"), HostName::dns("db.example.com"), HostName::of_address("10.0.0.1:1")];
        assert_eq!(host_names(&state, NodeId(1)), expected.into_iter().map(Option::unwrap).collect());
        state.nodes.get_mut(&NodeId(1)).unwrap().role = Role::Worker;
        assert_eq!(host_names(&state, NodeId(1)), BTreeSet::new());
    }

    /// A peer that trusts only the old CA verifies the new one by the cross-signed certificate; a peer with only a pin uses the
    /// CAs.
    #[test]
    fn a_new_ca_is_introduced_for_as_long_as_the_old_one_is_trusted() {
        let (old, new) = (muster_fixtures::authority(), muster_fixtures::authority());
        let introduction = new.introduced_by(&old, ClusterId(1), Timestamp(0)).unwrap();
        let der = |certificate: &Certificate| -> Arc<[u8]> { certificate.der().as_ref().into() };
        let known = |authority: &Authority, introduction: Option<&Certificate>| {
            Arc::new(trust::Authority {
                id: CertificateId(1),
                since: Timestamp(0),
                certificate: der(authority.certificate()),
                introduction: introduction.map(der),
                key: AuthorityKey([0].into()),
            })
        };
        let shown = |authorities| ca_chain(&State { authorities, ..State::default() }).unwrap();
        let [of_old, of_new] = [&old, &new].map(|authority| authority.certificate().clone());
        let (first, second) = (known(&old, None), known(&new, Some(&introduction)));
        assert_eq!(shown(vec![first.clone()]), std::slice::from_ref(&of_old));
        assert_eq!(shown(vec![first, second.clone()]), [introduction.clone(), of_old, of_new.clone()]);
        assert_eq!(shown(vec![second]), [of_new]);
    }
}
