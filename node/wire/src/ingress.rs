//! Routes, and the commands and snapshot records of the ingress.

use std::sync::Arc;

use bytes::Bytes;
use muster_core::id::{Revision, SecretName};
use muster_core::spec::route::rules::{Headers, Redirects, networks};
use muster_core::spec::route::{CertificateSource, Host, RouteError, RoutePath, RouteRules, RouteSpec};
use muster_core::state::ingress::{
    Account, CaAction, CaRequest, Ingress, IngressCommand, IngressRecord, IngressSettings, Issued,
    ManagedHost, OrderFailure, PutIngressSecret,
};
use muster_core::time::Timestamp;
use muster_proto::v1;

use crate::error::{DecodeError, required, secret_name};
use crate::secret::{sealed_from_bytes, secret_key_id_from_bytes, secret_key_id_to_bytes};

fn host(text: &str) -> Result<Host, DecodeError> {
    Host::new(text).map_err(|error| DecodeError::Invalid { field: "host", why: error.to_string() })
}

pub(crate) fn route_to_proto(route: &RouteSpec) -> v1::RouteSpec {
    use v1::route_spec::Certificate;
    let rules = &route.rules;
    v1::RouteSpec {
        hosts: route.hosts.iter().map(ToString::to_string).collect(),
        path: route.path.to_string(),
        certificate: Some(match &route.certificate {
            CertificateSource::Acme => Certificate::Acme(true),
            CertificateSource::Secret(name) => Certificate::Secret(name.to_string()),
            CertificateSource::None => Certificate::None(true),
        }),
        redirect: rules.redirects.table(),
        headers: rules.headers.table().clone(),
        strip_path: rules.strip_path,
        compress: rules.compress,
        allow: rules.allow.iter().map(ToString::to_string).collect(),
        basic_auth: rules.basic_auth.as_ref().map(ToString::to_string),
        sticky: rules.sticky,
        access_log: rules.access_log,
        http2: rules.http2,
        keep_query: rules.keep_query,
        strip_authorization: rules.strip_authorization,
    }
}

pub(crate) fn route_from_proto(route: v1::RouteSpec) -> Result<RouteSpec, DecodeError> {
    use v1::route_spec::Certificate;
    let invalid =
        |field: &'static str| move |error: RouteError| DecodeError::Invalid { field, why: error.to_string() };
    Ok(RouteSpec {
        hosts: route.hosts.iter().map(|text| host(text)).collect::<Result<_, _>>()?,
        path: RoutePath::new(&route.path).map_err(invalid("route.path"))?,
        certificate: match required(route.certificate, "route.certificate")? {
            Certificate::Acme(_) => CertificateSource::Acme,
            Certificate::Secret(name) => CertificateSource::Secret(secret_name(&name, "route.secret")?),
            Certificate::None(_) => CertificateSource::None,
        },
        rules: RouteRules {
            redirects: Redirects::new(&route.redirect).map_err(invalid("route.redirect"))?,
            headers: Headers::new(&route.headers).map_err(invalid("route.headers"))?,
            strip_path: route.strip_path,
            compress: route.compress,
            allow: networks(&route.allow).map_err(invalid("route.allow"))?,
            basic_auth: route.basic_auth.map(|name| secret_name(&name, "route.basic_auth")).transpose()?,
            sticky: route.sticky,
            access_log: route.access_log,
            http2: route.http2,
            keep_query: route.keep_query,
            strip_authorization: route.strip_authorization,
        },
    })
}

fn settings_to_proto<K: Into<String>>(pairs: impl IntoIterator<Item = (K, String)>) -> v1::IngressSettings {
    let settings = pairs.into_iter().map(|(key, value)| v1::IngressSetting { key: key.into(), value });
    v1::IngressSettings { settings: settings.collect() }
}

fn action_to_proto(action: &CaAction) -> v1::CaAction {
    match action {
        CaAction::RotateKey => v1::CaAction::default(),
        CaAction::Revoke { host, is_compromised } => {
            v1::CaAction { revoke: Some(host.to_string()), compromised: *is_compromised }
        }
    }
}

fn action_from_proto(action: v1::CaAction) -> Result<CaAction, DecodeError> {
    Ok(match action.revoke {
        None => CaAction::RotateKey,
        Some(text) => CaAction::Revoke { host: host(&text)?, is_compromised: action.compromised },
    })
}

pub(crate) fn command_to_proto(command: &IngressCommand) -> v1::IngressCommand {
    use v1::ingress_command::Kind;
    let kind = match command {
        IngressCommand::Configure(pairs) => Kind::Configure(settings_to_proto(pairs.iter().cloned())),
        IngressCommand::StartOrder(host) => Kind::StartOrder(host.to_string()),
        IngressCommand::FailOrder { host, order, message, retry_at } => Kind::FailOrder(v1::FailOrder {
            host: host.to_string(),
            order: order.0,
            message: message.clone(),
            retry_at_ms: retry_at.map(|at| at.0),
        }),
        IngressCommand::SuggestRenewal { host, order, at } => {
            Kind::SuggestRenewal(v1::SuggestRenewal { host: host.to_string(), order: order.0, at_ms: at.0 })
        }
        IngressCommand::Renew(host) => Kind::Renew(host.to_string()),
        IngressCommand::RemoveObsolete => Kind::RemoveObsolete(true),
        IngressCommand::RemoveAccount(thumbprint) => Kind::RemoveAccount(thumbprint.clone()),
        IngressCommand::Request(action) => Kind::Request(action_to_proto(action)),
        IngressCommand::FinishRequest { request, error } => {
            Kind::FinishRequest(v1::FinishCaRequest { request: request.0, error: error.clone() })
        }
    };
    v1::IngressCommand { kind: Some(kind) }
}

pub(crate) fn command_from_proto(command: v1::IngressCommand) -> Result<IngressCommand, DecodeError> {
    use v1::ingress_command::Kind;
    Ok(match command.kind.ok_or(DecodeError::UnknownCommand)? {
        Kind::Configure(list) => {
            IngressCommand::Configure(list.settings.into_iter().map(|pair| (pair.key, pair.value)).collect())
        }
        Kind::StartOrder(text) => IngressCommand::StartOrder(host(&text)?),
        Kind::FailOrder(fail) => IngressCommand::FailOrder {
            host: host(&fail.host)?,
            order: Revision(fail.order),
            message: fail.message,
            retry_at: fail.retry_at_ms.map(Timestamp),
        },
        Kind::SuggestRenewal(suggestion) => IngressCommand::SuggestRenewal {
            host: host(&suggestion.host)?,
            order: Revision(suggestion.order),
            at: Timestamp(suggestion.at_ms),
        },
        Kind::Renew(text) => IngressCommand::Renew(host(&text)?),
        Kind::RemoveObsolete(_) => IngressCommand::RemoveObsolete,
        Kind::RemoveAccount(thumbprint) => IngressCommand::RemoveAccount(thumbprint),
        Kind::Request(action) => IngressCommand::Request(action_from_proto(action)?),
        Kind::FinishRequest(end) => {
            IngressCommand::FinishRequest { request: Revision(end.request), error: end.error }
        }
    })
}

fn account_to_proto(account: &Account) -> v1::AcmeAccount {
    let Account { directory, thumbprint, email } = account.clone();
    v1::AcmeAccount { directory, thumbprint, email }
}

fn account_from_proto(v1::AcmeAccount { directory, thumbprint, email }: v1::AcmeAccount) -> Account {
    Account { directory, thumbprint, email }
}

fn issued_to_proto(issued: &Issued) -> v1::OrderedCertificate {
    v1::OrderedCertificate {
        order: issued.order.0,
        directory: issued.directory.clone(),
        not_before_ms: issued.not_before.0,
        not_after_ms: issued.not_after.0,
        suggested_renewal_ms: issued.suggested_renewal.map(|at| at.0),
        revoked: issued.is_revoked,
    }
}

fn issued_from_proto(issued: v1::OrderedCertificate) -> Issued {
    Issued {
        order: Revision(issued.order),
        directory: issued.directory,
        not_before: Timestamp(issued.not_before_ms),
        not_after: Timestamp(issued.not_after_ms),
        suggested_renewal: issued.suggested_renewal_ms.map(Timestamp),
        is_revoked: issued.revoked,
    }
}

pub(crate) fn put_to_proto(put: &PutIngressSecret) -> v1::PutIngressSecret {
    use v1::put_ingress_secret::Record;
    v1::PutIngressSecret {
        key: secret_key_id_to_bytes(put.key),
        sealed: Bytes::copy_from_slice(&put.sealed.0),
        record: Some(match &put.record {
            IngressRecord::Account(account) => Record::Account(account_to_proto(account)),
            IngressRecord::Certificate(host, issued) => Record::Certificate(v1::HostCertificate {
                host: host.to_string(),
                certificate: Some(issued_to_proto(issued)),
            }),
        }),
    }
}

pub(crate) fn put_from_proto(put: v1::PutIngressSecret) -> Result<PutIngressSecret, DecodeError> {
    use v1::put_ingress_secret::Record;
    Ok(PutIngressSecret {
        key: secret_key_id_from_bytes(&put.key)?,
        sealed: sealed_from_bytes(&put.sealed)?,
        record: match put.record.ok_or(DecodeError::UnknownCommand)? {
            Record::Account(account) => IngressRecord::Account(account_from_proto(account)),
            Record::Certificate(stored) => IngressRecord::Certificate(
                host(&stored.host)?,
                issued_from_proto(required(stored.certificate, "put_ingress_secret.certificate")?),
            ),
        },
    })
}

/// Returns the snapshot records. An unused ingress has none.
pub(crate) fn records(ingress: &Ingress) -> impl Iterator<Item = v1::StoredIngressRecord> + '_ {
    use v1::stored_ingress_record::Kind;
    let settings = Some(ingress.settings.pairs()).filter(|pairs| !pairs.is_empty()).map(settings_to_proto);
    let hosts = ingress.hosts.iter().map(|(host, managed)| v1::StoredManagedHost {
        host: host.to_string(),
        certificate: managed.certificate.as_ref().map(issued_to_proto),
        order: managed.order.0,
        attempts: managed.attempts,
        next_order_ms: managed.next_order.0,
        failure: (managed.failure.as_ref())
            .map(|failure| v1::OrderFailure { time_ms: failure.time.0, message: failure.message.clone() }),
        renewal_requested: managed.is_renewal_requested,
        pause_firm: managed.is_pause_firm,
    });
    let kept = (ingress.kept.iter())
        .map(|(host, name)| v1::StoredKeptCertificate { host: host.to_string(), secret: name.to_string() });
    let request = ingress.request.as_ref().map(|request| v1::StoredCaRequest {
        revision: request.revision.0,
        action: Some(action_to_proto(&request.action)),
        order: request.order.0,
        finished: request.result.is_some(),
        error: request.result.clone().and_then(Result::err),
    });
    (settings.map(Kind::Settings).into_iter())
        .chain(ingress.account.as_deref().map(account_to_proto).map(Kind::Account))
        .chain(hosts.map(Kind::Host))
        .chain(kept.map(Kind::Kept))
        .chain(request.map(Kind::Request))
        .map(|kind| v1::StoredIngressRecord { kind: Some(kind) })
}

/// Reads a snapshot record. Returns false for a duplicate.
pub(crate) fn read(ingress: &mut Ingress, record: v1::StoredIngressRecord) -> Result<bool, DecodeError> {
    use v1::stored_ingress_record::Kind;
    Ok(match required(record.kind, "ingress.kind")? {
        Kind::Settings(stored) => {
            let mut settings = IngressSettings::default();
            (stored.settings.iter().try_for_each(|pair| settings.set(&pair.key, &pair.value)))
                .map_err(|why| DecodeError::Invalid { field: "ingress.settings", why })?;
            std::mem::replace(&mut ingress.settings, Arc::new(settings)).pairs().is_empty()
        }
        Kind::Account(account) => ingress.account.replace(Arc::new(account_from_proto(account))).is_none(),
        Kind::Host(stored) => {
            let managed = ManagedHost {
                certificate: stored.certificate.map(issued_from_proto),
                order: Revision(stored.order),
                attempts: stored.attempts,
                next_order: Timestamp(stored.next_order_ms),
                failure: (stored.failure).map(|failure| OrderFailure {
                    time: Timestamp(failure.time_ms),
                    message: failure.message,
                }),
                is_renewal_requested: stored.renewal_requested,
                is_pause_firm: stored.pause_firm,
            };
            ingress.hosts.insert(host(&stored.host)?, Arc::new(managed)).is_none()
        }
        Kind::Kept(stored) => {
            let name = SecretName::stored(&stored.secret)
                .map_err(|error| DecodeError::Invalid { field: "ingress.kept", why: error.to_string() })?;
            ingress.kept.insert(host(&stored.host)?, name).is_none()
        }
        Kind::Request(stored) => {
            let request = CaRequest {
                revision: Revision(stored.revision),
                action: action_from_proto(required(stored.action, "ingress.request.action")?)?,
                order: Revision(stored.order),
                result: stored.finished.then_some(stored.error.map_or(Ok(()), Err)),
            };
            ingress.request.replace(Arc::new(request)).is_none()
        }
    })
}
