//! The syntax of a route in a service file.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer};
use serde::{Serialize, Serializer};

use super::rules::{Headers, Redirects, networks};
use super::{CertificateSource, Host, RouteError, RoutePath, RouteRules, RouteSpec};
use crate::id::SecretName;
use crate::spec::file::PortEntry;
use crate::spec::file::table::table;
use crate::spec::validate::{SpecError, wrong};

/// The value of `host`: one name or a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostsEntry(pub Vec<String>);

impl Serialize for HostsEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0.as_slice() {
            [only] => serializer.serialize_str(only),
            several => several.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for HostsEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Value;
        impl<'de> de::Visitor<'de> for Value {
            type Value = HostsEntry;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a host name, or a list of host names")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<HostsEntry, E> {
                Ok(HostsEntry(vec![text.to_owned()]))
            }

            fn visit_seq<A: de::SeqAccess<'de>>(self, list: A) -> Result<HostsEntry, A::Error> {
                Vec::deserialize(de::value::SeqAccessDeserializer::new(list)).map(HostsEntry)
            }
        }
        deserializer.deserialize_any(Value)
    }
}

table!(
    /// `{ secret = "NAME" }`.
    SuppliedEntry, "certificate" {
        /// Required.
        secret: Option<SecretName>,
    }
);

/// The value of `certificate`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateEntry(pub CertificateSource);

impl Serialize for CertificateEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            CertificateSource::Acme => serializer.serialize_str("acme"),
            CertificateSource::None => serializer.serialize_str("none"),
            CertificateSource::Secret(name) => {
                SuppliedEntry { secret: Some(name.clone()) }.serialize(serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for CertificateEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Value;
        impl<'de> de::Visitor<'de> for Value {
            type Value = CertificateSource;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("\"acme\", \"none\", or { secret = \"NAME\" }")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<CertificateSource, E> {
                match text {
                    "acme" => Ok(CertificateSource::Acme),
                    "none" => Ok(CertificateSource::None),
                    // The text may be a pasted private key, so it is not repeated.
                    _ => Err(E::invalid_value(de::Unexpected::Other("another string"), &self)),
                }
            }

            fn visit_map<A: de::MapAccess<'de>>(self, map: A) -> Result<CertificateSource, A::Error> {
                let supplied = SuppliedEntry::deserialize(MapAccessDeserializer::new(map))?;
                supplied
                    .secret
                    .map(CertificateSource::Secret)
                    .ok_or_else(|| de::Error::missing_field("secret"))
            }
        }
        deserializer.deserialize_any(Value).map(Self)
    }
}

table!(
    /// The users of a route.
    BasicAuthEntry, "basic_auth" {
        /// A secret with lines of `NAME:HASH`, as `htpasswd -nB NAME` prints them. Required.
        secret: Option<SecretName>,
        /// Whether the header `Authorization` with a user's password is removed from requests.
        strip_header: bool,
    }
);

/// Reads the route of the port named `port`.
pub(in crate::spec) fn read(port: &str, entry: &PortEntry) -> Result<Option<RouteSpec>, SpecError> {
    let at = |key: &str| format!("port.{port}.{key}");
    let invalid = |key: &'static str| move |error: RouteError| wrong(at(key), error.problem, error.remedy);
    // Neither mistake may leave the route open.
    if entry.allow.as_ref().is_some_and(Vec::is_empty) {
        return Err(wrong(at("allow"), "is empty", "list a network, or remove the key to allow all clients"));
    }
    if entry.basic_auth.as_ref().is_some_and(|users| users.secret.is_none()) {
        return Err(wrong(at("basic_auth"), "names no secret", "write basic_auth = { secret = \"NAME\" }"));
    }
    let rules = RouteRules {
        redirects: Redirects::new(&entry.redirect).map_err(invalid("redirect"))?,
        keep_query: entry.keep_query,
        headers: Headers::new(&entry.headers).map_err(invalid("headers"))?,
        strip_path: entry.strip_path,
        compress: entry.compress,
        allow: networks(entry.allow.as_deref().unwrap_or_default()).map_err(invalid("allow"))?,
        basic_auth: entry.basic_auth.as_ref().and_then(|users| users.secret.clone()),
        strip_authorization: entry.basic_auth.as_ref().is_some_and(|users| users.strip_header),
        sticky: entry.sticky,
        access_log: entry.access_log,
        http2: entry.http2,
    };
    let path = entry.path.as_deref();
    let certificate = entry.certificate.as_ref();
    let Some(hosts) = &entry.host else {
        return match path.map(|_| "path").or(certificate.map(|_| "certificate")).or(rules.keys().next()) {
            Some(key) => Err(wrong(at(key), "applies only to a route", "add host = \"shop.example.com\"")),
            None => Ok(None),
        };
    };
    Ok(Some(RouteSpec {
        hosts: hosts
            .0
            .iter()
            .map(|host| Host::new(host))
            .collect::<Result<_, _>>()
            .map_err(invalid("host"))?,
        path: path.map(RoutePath::new).transpose().map_err(invalid("path"))?.unwrap_or_default(),
        certificate: certificate.map(|entry| entry.0.clone()).unwrap_or_default(),
        rules,
    }))
}
