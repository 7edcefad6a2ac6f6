//! `apply`, `plan` and `validate` for services that the `musterctl` program has converted from another format.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use muster_core::data::KnownService;
use muster_core::id::VolumeName;
use muster_core::spec::ServiceSpec;
use muster_proto::v1 as pb;

pub use super::apply::ApplyOptions;
use super::service::specs::to_spec;
use super::{Run, Running, apply, service};
use crate::cli::service::ScopeArgs;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::file::Declared;
use crate::output::Printer;

/// The specs of the cluster, except those that Muster has generated.
pub fn existing(run: &mut Run) -> LocalBoxFuture<'_, Result<Vec<ServiceSpec>, Failure>> {
    Box::pin(async move {
        let views = run.client.list_services(pb::ListServicesRequest::default()).await?.services;
        let is_declared =
            |view: &pb::ServiceView| view.status.as_ref().is_none_or(|it| it.generated_for.is_empty());
        views.into_iter().filter(is_declared).filter_map(|view| view.spec).map(to_spec).collect()
    })
}

/// The services of a project that exist or whose data is kept, and whether the cluster stores the sources of volumes.
pub fn known<'a>(
    run: &'a mut Run,
    project: &str,
) -> LocalBoxFuture<'a, Result<(Vec<KnownService>, bool), Failure>> {
    let request = pb::ListServicesRequest { data_of_project: project.to_owned(), ..Default::default() };
    Box::pin(async move {
        let reply = run.client.list_services(request).await?;
        let mut all = Vec::new();
        for known in reply.known {
            let mut volumes = BTreeMap::new();
            for (name, source) in known.volume_sources {
                let name = VolumeName::new(&name).map_err(|error| Failure::Unreadable(error.to_string()))?;
                volumes.insert(name, Some(source).filter(|source| !source.is_empty()));
            }
            let spec = Arc::new(to_spec(known.spec.unwrap_or_default())?);
            all.push(KnownService { spec, is_removed: known.removed, volumes });
        }
        Ok((all, reply.records_data))
    })
}

/// Fails if the cluster would refuse these services, or the operator a change of their storage. Returns those that the operator
/// has agreed to prune.
pub fn check<'a>(
    run: &'a mut Run,
    services: Vec<Declared>,
    options: &'a mut ApplyOptions,
) -> LocalBoxFuture<'a, Result<Vec<String>, Failure>> {
    Box::pin(async move {
        options.replaced_data = apply::dry_run(run, &services, options.if_revision).await?.replaced_data;
        if !options.replaced_data.is_empty() {
            service::data::confirm_replacement(run, &options.replaced_data.join("; "))?;
        }
        apply::confirm_pruning(run, &services, &options.scope).await
    })
}

/// As `service apply`. `pruned` is the result of [`check`].
pub fn apply(
    run: &mut Run,
    services: Vec<Declared>,
    options: ApplyOptions,
    pruned: Vec<String>,
) -> Running<'_> {
    Box::pin(apply::apply_services(run, services, options, pruned))
}

/// As `service plan`.
pub fn plan(run: &mut Run, services: Vec<Declared>, scope: ScopeArgs, fail_on_drift: bool) -> Running<'_> {
    Box::pin(async move { apply::plan_services(run, services, &scope, fail_on_drift).await })
}

/// As `service validate`.
///
/// # Errors
/// If a service is invalid.
pub fn validate(services: Vec<Declared>, out: Printer) -> Result<Exit, Failure> {
    service::validate_services(services, out)
}
