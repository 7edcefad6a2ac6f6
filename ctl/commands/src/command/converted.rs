//! `apply`, `plan` and `validate` for services that the `musterctl` program has converted from another format.

use futures::future::LocalBoxFuture;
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

/// Fails if the cluster would refuse these services. Returns those that the operator has agreed to prune.
pub fn check<'a>(
    run: &'a mut Run,
    services: Vec<Declared>,
    options: &'a ApplyOptions,
) -> LocalBoxFuture<'a, Result<Vec<String>, Failure>> {
    Box::pin(async move {
        apply::dry_run(run, &services, options.if_revision).await?;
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
