//! The short forms of tasks.

use muster_core::spec::shorthand::Shorthand;
use muster_core::spec::shorthand::defaults::Omitted;
use muster_core::spec::shorthand::engine::{Account, Engine, EngineSettings, Listen};
use muster_core::spec::shorthand::variables::{Format, UrlTarget};
use muster_proto::v1;

use crate::error::{DecodeError, known, node_name, secret_name, service_name};
use crate::promotion::same_variants;

same_variants!(kind_to_proto, kind_from_proto, Engine, DatabaseEngine, Redis Valkey MariaDb);
same_variants!(omitted_to_proto, omitted_from_proto, Omitted, OmittedSetting, Count Port NamedPorts Version Data KeepOldData Hba ListenAddresses);

pub(super) fn engine_to_proto(settings: EngineSettings) -> v1::EngineSpec {
    v1::EngineSpec {
        engine: kind_to_proto(settings.engine),
        password: settings.password.to_string(),
        port: settings.port.into(),
        data: settings.data,
        user: settings.user,
        listens_on_cluster: settings.listen == Listen::Cluster,
        options: settings.options,
        adopt: settings.adopt.map(|node| node.to_string()),
        keep_old_data: settings.keep_old_data,
        account: settings.account.map(|Account { database, user, password }| v1::EngineAccount {
            database,
            user,
            password: password.to_string(),
        }),
    }
}

pub(super) fn engine_from_proto(spec: v1::EngineSpec) -> Result<EngineSettings, DecodeError> {
    let account = |v1::EngineAccount { database, user, password }| {
        secret_name(&password, "engine.account").map(|password| Account { database, user, password })
    };
    Ok(EngineSettings {
        engine: kind_from_proto(spec.engine)?,
        password: secret_name(&spec.password, "engine.password")?,
        port: super::port(spec.port)?,
        data: spec.data,
        user: spec.user,
        listen: if spec.listens_on_cluster { Listen::Cluster } else { Listen::All },
        options: spec.options,
        adopt: spec.adopt.map(|node| node_name(&node, "engine.adopt")).transpose()?,
        keep_old_data: spec.keep_old_data,
        account: spec.account.map(account).transpose()?,
    })
}

/// An empty shorthand is omitted, so other tasks keep their encoding.
pub(super) fn shorthand_to_proto(shorthand: &Shorthand) -> Option<v1::TaskShorthand> {
    let format = |(variable, format): (&String, &Format)| {
        (variable.clone(), v1::SecretFormat { before: format.before.clone(), after: format.after.clone() })
    };
    let url = |(variable, target): (&String, &UrlTarget)| {
        (variable.clone(), v1::UrlTarget { service: target.service.to_string(), path: target.path.clone() })
    };
    (*shorthand != Shorthand::default()).then(|| v1::TaskShorthand {
        formats: shorthand.formats.iter().map(format).collect(),
        urls: shorthand.urls.iter().map(url).collect(),
        generated: shorthand.generated.iter().map(ToString::to_string).collect(),
        omitted: shorthand.omitted.iter().copied().map(omitted_to_proto).collect(),
    })
}

pub(super) fn shorthand_from_proto(
    shorthand: v1::TaskShorthand,
    engine: Option<Engine>,
) -> Result<Shorthand, DecodeError> {
    let format = |(variable, v1::SecretFormat { before, after })| (variable, Format { before, after });
    let url = |(variable, target): (String, v1::UrlTarget)| {
        let service = service_name(&target.service, "shorthand.urls")?;
        Ok((variable, UrlTarget { service, path: target.path }))
    };
    let generated = shorthand.generated.iter().map(|name| secret_name(name, "shorthand.generated"));
    Ok(Shorthand {
        engine,
        formats: shorthand.formats.into_iter().map(format).collect(),
        urls: shorthand.urls.into_iter().map(url).collect::<Result<_, DecodeError>>()?,
        generated: generated.collect::<Result<_, _>>()?,
        omitted: shorthand.omitted.into_iter().map(omitted_from_proto).collect::<Result<_, _>>()?,
    })
}
