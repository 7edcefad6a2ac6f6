//! One command of each kind for the ingress.

use muster_core::command::{Command, SealedValue};
use muster_core::id::{Revision, SecretKeyId};
use muster_core::spec::route::{CertificateSource, Host, RoutePath};
use muster_core::spec::{PortSpec, RouteSpec};
use muster_core::state::ingress::{Account, IngressCommand, IngressRecord, Issued, PutIngressSecret};
use muster_core::time::Timestamp;

pub fn commands() -> Vec<Command> {
    let (host, order, at) = (|| Host::new("a.example.com").expect("it is valid"), Revision(7), Timestamp(9));
    let route = RouteSpec {
        hosts: vec![host()],
        path: RoutePath::new("/a").expect("it is valid"),
        certificate: CertificateSource::Acme,
        rules: Default::default(),
    };
    let mut service = super::spec();
    service.named_ports.push(PortSpec { route: Some(route), ..PortSpec::new("http", 8080) });
    let directory = "https://ca".to_owned();
    let account =
        Account { directory: directory.clone(), thumbprint: "t".to_owned(), email: Some("e".to_owned()) };
    let issued = Issued {
        order,
        directory,
        not_before: Timestamp(1),
        not_after: at,
        suggested_renewal: Some(at),
        is_revoked: false,
    };
    let puts = [IngressRecord::Account(account), IngressRecord::Certificate(host(), issued)].map(|record| {
        PutIngressSecret { record, key: SecretKeyId([1; 16]), sealed: SealedValue([2].into()) }
    });
    let steps = [
        IngressCommand::Configure(vec![("acme.accept_terms".to_owned(), "true".to_owned())]),
        IngressCommand::StartOrder(host()),
        IngressCommand::FailOrder { host: host(), order, message: "m".to_owned(), retry_at: Some(at) },
        IngressCommand::SuggestRenewal { host: host(), order, at },
        IngressCommand::Renew(host()),
        IngressCommand::RemoveObsolete,
        IngressCommand::RemoveAccount("t".to_owned()),
    ];
    std::iter::once(Command::PutServices { services: vec![service], if_revision: None })
        .chain(steps.map(Command::Ingress))
        .chain(puts.map(Command::PutIngressSecret))
        .collect()
}
