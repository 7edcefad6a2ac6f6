//! `--kit`: reads the latest state from the backup repository (BACKUPS.md B17).

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use muster_backup::Kit;
use muster_cluster::secrets::{self, Keyring, SecretError};
use muster_core::calendar::UtcTime;
use muster_core::id::SecretName;
use muster_core::repository::Keys;
use muster_core::spec::ServiceSpec;
use muster_core::spec::driver::container::Engine;
use muster_core::state::State;
use muster_core::state::secret::Secret;
use muster_runners::backup::store::{self, Request, Response};

use super::RecoverError;
use super::source::Source;

/// The programs of tasks that `musterctl setup --with` can install, with their names there.
const INSTALLABLE: [(&str, &str); 4] = [
    ("/usr/lib/muster/roles/mariadb", "mariadb"),
    ("/usr/lib/muster/roles/redis", "redis"),
    ("/usr/bin/redis-server", "redis"),
    ("/usr/sbin/pgbouncer", "pgbouncer"),
];

/// Reads a kit from a file, or with `-` from stdin, and fetches the state. Neither is written to a disk.
pub(super) async fn fetch(file: &Path, accept_loss: bool) -> Result<Source, RecoverError> {
    let kit =
        if file == Path::new("-") { Kit::read_from(std::io::stdin(), "on stdin")? } else { Kit::read(file)? };
    let failed = |cause| RecoverError::Repository { url: kit.location.url.clone(), cause };
    let response = store::perform(&Request::FetchState { access: kit.state_access(), accept_loss })
        .await
        .map_err(failed)?;
    let Response::State(state) = response else {
        return Err(failed("the store returned no state".to_owned()));
    };
    let (_, backup) = muster_backup::decrypt(state.0.as_slice(), &kit.private_keys())
        .map_err(|error| failed(error.to_string()))?;
    let source = Source::from_decrypted(backup, kit.source())?;
    if source.cluster.id.to_string() != kit.cluster {
        return Err(failed(format!(
            "it belongs to cluster {}; use the kit of that cluster",
            source.cluster.id
        )));
    }
    Ok(Source { kit: Some(kit), ..source })
}

/// Replaces the saved address and keys of the store with those of the kit, which have just worked.
pub(super) fn use_store(kit: &Kit, state: &mut State, keyring: &Keyring) -> Result<(), RecoverError> {
    let unusable = || RecoverError::Repository {
        url: kit.location.url.clone(),
        cause: "it lacks the keys of the data backups; use the version of Muster that saved it".to_owned(),
    };
    let repository = state.data_backups.repository.as_mut().ok_or_else(unusable)?;
    Arc::make_mut(repository).location = kit.location.clone();
    let name = SecretName::repository();
    let secret = Secret::clone(state.secrets.get(&name).ok_or_else(unusable)?);
    let saved: Keys =
        serde_json::from_slice(&secrets::open(state, keyring, &name, &secret)?).map_err(|_| unusable())?;
    let value = serde_json::to_vec(&kit.keys(saved.lineage_key)).map_err(|_| unusable())?;
    let key = keyring.get(secret.key).ok_or(SecretError::NoKey(secret.key))?;
    let sealed = secrets::seal(state, (secret.key, &key), &name, &value)?;
    state.secrets.insert(name, Secret { sealed, ..secret }.into());
    Ok(())
}

/// The saved cluster as one line of JSON. `musterctl setup` of other versions reads it, so its fields must stay.
pub(super) fn summary(source: &Source) -> String {
    let services = source.state.services.values();
    let summary = serde_json::json!({
        "name": source.cluster.name,
        "time": UtcTime(source.time.0).to_string(),
        "profile": source.cluster.timing.profile_name(),
        "hosts": source.known.hosts.keys().map(ToString::to_string).collect::<Vec<_>>(),
        "addresses": source.addresses(),
        "programs": services.flat_map(|service| programs(&service.spec)).collect::<BTreeSet<_>>(),
    });
    summary.to_string()
}

/// The programs that a service needs, as values of `setup --with`. `engine` stands for either container engine.
fn programs(spec: &ServiceSpec) -> Vec<String> {
    let drivers = || spec.tasks.iter().map(|task| &task.driver);
    let engines = spec.containers().map(|container| match container.engine {
        Engine::Auto => "engine",
        Engine::Docker => "docker",
        Engine::Podman => "podman",
    });
    let commands = drivers().filter_map(|driver| driver.as_exec()?.command.first());
    let servers =
        commands.filter_map(|command| Some(INSTALLABLE.iter().find(|(path, _)| path == command)?.1));
    let others = spec.routes().map(|_| "haproxy").chain(spec.volumes.iter().map(|_| "drbd"));
    let versions = drivers().filter_map(|driver| driver.as_postgres()?.programs.version);
    let named = engines.chain(servers).chain(others).map(str::to_owned);
    named.chain(versions.map(|version| format!("postgresql-{version}"))).collect()
}
