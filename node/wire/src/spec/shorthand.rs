//! The short forms of tasks.

use muster_core::spec::shorthand::Shorthand;
use muster_core::spec::shorthand::variables::{Format, UrlTarget};
use muster_proto::v1;

use crate::error::{DecodeError, secret_name, service_name};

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
    })
}

pub(super) fn shorthand_from_proto(shorthand: v1::TaskShorthand) -> Result<Shorthand, DecodeError> {
    let format = |(variable, v1::SecretFormat { before, after })| (variable, Format { before, after });
    let url = |(variable, target): (String, v1::UrlTarget)| {
        let service = service_name(&target.service, "shorthand.urls")?;
        Ok((variable, UrlTarget { service, path: target.path }))
    };
    let generated = shorthand.generated.iter().map(|name| secret_name(name, "shorthand.generated"));
    Ok(Shorthand {
        formats: shorthand.formats.into_iter().map(format).collect(),
        urls: shorthand.urls.into_iter().map(url).collect::<Result<_, DecodeError>>()?,
        generated: generated.collect::<Result<_, _>>()?,
    })
}
