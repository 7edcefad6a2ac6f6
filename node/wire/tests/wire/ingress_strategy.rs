//! Arbitrary routes, and commands and tables of the ingress.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_core::command::{Command, PutSecret, SecretWrite};
use muster_core::id::{Revision, SecretName};
use muster_core::spec::route::rules::{Headers, Redirects, networks};
use muster_core::spec::route::{CertificateSource, Host, RoutePath, RouteRules, RouteSpec};
use muster_core::state::ingress::{
    Account, CaAction, CaRequest, Ingress, IngressCommand, IngressRecord, IngressSettings, Issued,
    ManagedHost, OrderFailure, PutIngressSecret,
};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use crate::command_strategy::{put_secret, stamp};
use crate::spec_strategy::{secret_name, text};

const SETTINGS: [(&str, &str); 11] = [
    ("acme.accept_terms", "true"),
    ("acme.ca", "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----"),
    ("acme.directory", "https://ca.example.com/dir"),
    ("acme.dns_domains", "example.com, b"),
    ("acme.dns_provider", "nsupdate"),
    ("acme.dns_secret", "dns"),
    ("acme.eab_key_id", "kid-1"),
    ("acme.eab_secret", "eab"),
    ("acme.email", "ops@example.com"),
    ("ingress.require", "has edge; zone in (a, b)"),
    ("ingress.trusted_proxies", "192.0.2.0/24, ::1"),
];

fn host() -> impl Strategy<Value = Host> {
    select(vec!["a.example.com", "*.example.com", "b"]).prop_map(|name| Host::new(name).expect("it is valid"))
}

fn order() -> impl Strategy<Value = Revision> {
    any::<u64>().prop_map(Revision)
}

fn table(pairs: [(&'static str, &'static str); 2]) -> impl Strategy<Value = BTreeMap<String, String>> {
    subsequence(pairs.to_vec(), 0..=2)
        .prop_map(|pairs| pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

fn rules() -> impl Strategy<Value = RouteRules> {
    let redirects = table([("a.example.com", "b"), ("/a", "https://b/?c")]);
    let headers = table([("server", ""), ("x-a", "b; c")]);
    let allow = subsequence(vec!["192.0.2.0/24".to_owned(), "::1".to_owned()], 0..=2);
    (redirects, headers, allow, option::of(secret_name()), any::<[bool; 7]>()).prop_map(
        |(
            redirects,
            headers,
            allow,
            basic_auth,
            [strip_path, compress, sticky, access_log, keep_query, strip_authorization, http2],
        )| RouteRules {
            keep_query,
            strip_authorization,
            redirects: Redirects::new(&redirects).expect("they are valid"),
            headers: Headers::new(&headers).expect("they are valid"),
            strip_path,
            compress,
            allow: networks(&allow).expect("they are valid"),
            basic_auth,
            sticky,
            access_log,
            http2,
        },
    )
}

pub fn route() -> BoxedStrategy<RouteSpec> {
    let path = select(vec!["/", "/a/b"]).prop_map(|path| RoutePath::new(path).expect("it is valid"));
    let supplied = secret_name().prop_map(CertificateSource::Secret);
    let certificate = prop_oneof![Just(CertificateSource::Acme), Just(CertificateSource::None), supplied];
    (vec(host(), 0..3), path, certificate, rules())
        .prop_map(|(hosts, path, certificate, rules)| RouteSpec { hosts, path, certificate, rules })
        .boxed()
}

fn account() -> BoxedStrategy<Account> {
    (text(), text(), option::of(text()))
        .prop_map(|(directory, thumbprint, email)| Account { directory, thumbprint, email })
        .boxed()
}

fn issued() -> BoxedStrategy<Issued> {
    (order(), text(), stamp(), stamp(), option::of(stamp()), any::<bool>())
        .prop_map(|(order, directory, not_before, not_after, suggested_renewal, is_revoked)| Issued {
            order,
            directory,
            not_before,
            not_after,
            suggested_renewal,
            is_revoked,
        })
        .boxed()
}

fn action() -> BoxedStrategy<CaAction> {
    let revoke =
        (host(), any::<bool>()).prop_map(|(host, is_compromised)| CaAction::Revoke { host, is_compromised });
    prop_oneof![Just(CaAction::RotateKey), revoke].boxed()
}

pub fn put() -> BoxedStrategy<PutIngressSecret> {
    let certificate = (host(), issued()).prop_map(|(host, issued)| IngressRecord::Certificate(host, issued));
    (prop_oneof![account().prop_map(IngressRecord::Account), certificate], put_secret())
        .prop_map(|(record, PutSecret { key, sealed, .. })| PutIngressSecret { record, key, sealed })
        .boxed()
}

pub fn command() -> BoxedStrategy<Command> {
    let command = prop_oneof![
        vec((text(), text()), 0..3).prop_map(IngressCommand::Configure),
        host().prop_map(IngressCommand::StartOrder),
        (host(), order(), text(), option::of(stamp())).prop_map(|(host, order, message, retry_at)| {
            IngressCommand::FailOrder { host, order, message, retry_at }
        }),
        (host(), order(), stamp()).prop_map(|(host, order, at)| IngressCommand::SuggestRenewal {
            host,
            order,
            at
        }),
        host().prop_map(IngressCommand::Renew),
        Just(IngressCommand::RemoveObsolete),
        text().prop_map(IngressCommand::RemoveAccount),
        action().prop_map(IngressCommand::Request),
        (order(), option::of(text()))
            .prop_map(|(request, error)| IngressCommand::FinishRequest { request, error }),
    ];
    let reseal = (host(), order(), put_secret()).prop_map(|(host, of, put)| {
        Command::PutSecret(PutSecret {
            name: SecretName::of_certificate(&host),
            how: SecretWrite::Reseal { of },
            ..put
        })
    });
    prop_oneof![command.prop_map(Command::Ingress), put().prop_map(Command::PutIngressSecret), reseal].boxed()
}

pub fn tables() -> BoxedStrategy<Ingress> {
    let failure = (stamp(), text()).prop_map(|(time, message)| OrderFailure { time, message });
    let managed = (option::of(issued()), order(), any::<(u32, bool, bool)>(), stamp(), option::of(failure))
        .prop_map(
            |(certificate, order, (attempts, is_renewal_requested, is_pause_firm), next_order, failure)| {
                Arc::new(ManagedHost {
                    certificate,
                    order,
                    attempts,
                    next_order,
                    failure,
                    is_renewal_requested,
                    is_pause_firm,
                })
            },
        );
    let kept = vec((host(), (secret_name(), order()).prop_map(|(name, of)| name.kept_copy(of))), 0..3);
    let request = (order(), action(), order(), option::of(option::of(text()))).prop_map(
        |(revision, action, order, end)| {
            Arc::new(CaRequest {
                revision,
                action,
                order,
                result: end.map(|error| error.map_or(Ok(()), Err)),
            })
        },
    );
    (
        subsequence(SETTINGS.to_vec(), 0..=SETTINGS.len()),
        option::of(account()),
        vec((host(), managed), 0..3),
        kept,
        option::of(request),
    )
        .prop_map(|(pairs, account, hosts, kept, request)| {
            let mut settings = IngressSettings::default();
            for (key, value) in pairs {
                settings.set(key, value).expect("it is valid");
            }
            Ingress {
                settings: Arc::new(settings),
                account: account.map(Arc::new),
                hosts: hosts.into_iter().collect(),
                kept: kept.into_iter().collect(),
                request,
            }
        })
        .boxed()
}
