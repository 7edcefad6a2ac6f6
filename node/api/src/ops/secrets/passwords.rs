//! Secrets that are passwords of a database. Only a `postgres` task applies them without a restart.

use std::collections::BTreeSet;

use muster_auth::api_error::ApiError;
use muster_core::id::SecretName;
use muster_core::promotion::Password;
use muster_core::spec::ServiceSpec;
use muster_core::state::State;
use muster_core::state::service::Service;

/// How many passwords of the service's database are this secret.
pub(super) fn uses(spec: &ServiceSpec, name: &SecretName) -> usize {
    let postgres = spec.replicated_task().and_then(|task| task.driver.as_postgres());
    let passwords = postgres.into_iter().flat_map(|it| {
        std::iter::once(&it.password).chain(&it.superuser_password).chain(it.database_passwords())
    });
    passwords.filter(|used| *used == name).count()
}

/// Whether a service has this secret as a password, and so applies a change without a restart.
pub(super) fn is_reloaded(state: &State, service: &Service, name: &SecretName) -> bool {
    uses(&service.spec, name) > 0 && state.replica_sets.contains_key(&service.spec.name)
}

/// The services whose instances were started with a previous value of this secret, if a declared database now rejects that.
pub(super) fn locked_out(state: &State, name: &SecretName) -> Vec<String> {
    if !state.is_database_password(name) {
        return Vec::new();
    }
    let mut services = BTreeSet::new();
    for (id, slot) in &state.slots {
        let Some(service) = state.services.get(&id.service).filter(|it| it.job.is_none()) else { continue };
        let placements = slot.placements.iter().filter(|placement| !placement.is_revoking());
        let mut tasks = placements.flat_map(|placement| &service.declaration_of(placement).tasks);
        if tasks.any(|task| task.secrets_read_at_start().contains(&name)) {
            services.insert(id.service.to_string());
        }
    }
    services.into_iter().collect()
}

/// Rejects a value with which a database could not start.
pub(super) fn check_value(state: &State, name: &SecretName, value: &[u8]) -> Result<(), ApiError> {
    let is_authority =
        |spec: &ServiceSpec| spec.postgres().is_some_and(|it| it.tls_authority.as_ref() == Some(name));
    if let Some(service) = state.services.values().find(|service| is_authority(&service.spec))
        && muster_tls::KeyPair::from_pem(&String::from_utf8_lossy(value)).is_err()
    {
        return Err(ApiError::Invalid(format!(
            "secret {name} is the key of the CA of service {}; store the output of 'openssl genpkey -algorithm EC -pkeyopt \
             ec_paramgen_curve:P-256' in it",
            service.spec.name
        )));
    }

    if std::str::from_utf8(value).ok().and_then(Password::parse).is_some() {
        return Ok(());
    }
    state.services.values().find(|service| uses(&service.spec, name) > 0).map_or(Ok(()), |service| {
        Err(ApiError::Invalid(format!(
            "secret {name} is a password of service {}; store one line of text in it",
            service.spec.name
        )))
    })
}

/// Rejects a change after which a restarted standby could not follow its primary.
pub(super) fn check_change(state: &State, name: &SecretName) -> Result<(), ApiError> {
    state.replicates_with(name).map_or(Ok(()), |service| {
        Err(ApiError::Invalid(format!(
            "secret {name} secures the replication of service {service}, whose instances must all have the same value; run \
             'musterctl service stop {service}', set the secret, and start the service again"
        )))
    })
}
