//! The `postgres` driver and `role` commands.

use std::collections::BTreeSet;

use muster_core::id::{NodeName, SecretName};
use muster_core::promotion::Settings;
use muster_core::spec::driver::postgres::{CopySettings, Databases, Directories, PgBackRest, Programs, Tls};
use muster_core::spec::{PostgresSpec, RoleSpec};
use muster_proto::v1;

use crate::error::{DecodeError, node_name, secret_name};

fn adopt_from_proto(node: Option<String>) -> Result<Option<NodeName>, DecodeError> {
    node.map(|node| node_name(&node, "task.adopt")).transpose()
}

pub(super) fn role_to_proto(role: &RoleSpec) -> v1::RoleSpec {
    v1::RoleSpec {
        data: role.data.clone(),
        adopt: role.adopt.as_ref().map(NodeName::to_string),
        status: role.status.clone(),
        position: role.position.clone(),
        promote: role.promote.clone(),
        follow: role.follow.clone(),
        probe: role.probe.clone(),
        dump: role.dump.clone(),
        load: role.load.clone(),
        resync_after_restart: role.resync_after_restart,
        keep_old_data: role.keep_old_data,
    }
}

pub(super) fn role_from_proto(role: v1::RoleSpec) -> Result<Box<RoleSpec>, DecodeError> {
    Ok(Box::new(RoleSpec {
        data: role.data,
        adopt: adopt_from_proto(role.adopt)?,
        status: role.status,
        position: role.position,
        promote: role.promote,
        follow: role.follow,
        probe: role.probe,
        dump: role.dump,
        load: role.load,
        resync_after_restart: role.resync_after_restart,
        keep_old_data: role.keep_old_data,
    }))
}

pub(super) fn postgres_to_proto(spec: &PostgresSpec) -> v1::PostgresSpec {
    let programs = &spec.programs;
    let names =
        |all: &Databases| all.iter().map(|(name, secret)| (name.clone(), secret.to_string())).collect();
    let extensions = |(database, names): (&String, &BTreeSet<String>)| {
        (database.clone(), v1::PostgresExtensions { names: names.iter().cloned().collect() })
    };
    v1::PostgresSpec {
        version: programs.version,
        bin: if programs.version.is_some() { String::new() } else { programs.directory().to_owned() },
        data: spec.data.clone(),
        port: spec.port.into(),
        user: spec.user.clone(),
        password_secret: spec.password.to_string(),
        superuser_password_secret: spec.superuser_password.as_ref().map(SecretName::to_string),
        adopt: spec.adopt.as_ref().map(NodeName::to_string),
        parameters: spec.settings.parameters.clone(),
        hba: spec.settings.hba.clone(),
        databases: names(&spec.databases),
        alternate_passwords: names(&spec.alternate_passwords),
        tls: spec.tls.clone().map(|Tls { certificate, key, ca }| v1::PostgresTls { certificate, key, ca }),
        tls_authority_secret: spec.tls_authority.as_ref().map(SecretName::to_string),
        extensions: spec.settings.extensions.iter().map(extensions).collect(),
        owners: spec.settings.owners.clone(),
        archive: spec.archive.clone().map(|(archive_command, restore_command)| v1::PostgresArchive {
            archive_command,
            restore_command,
        }),
        keep_old_data: spec.keep_old_data,
        wal: spec.directories.wal.clone(),
        tablespaces: spec.directories.tablespaces.clone(),
        copy_rate: spec.settings.copy.rate,
        pgbackrest: spec
            .settings
            .copy
            .pgbackrest
            .clone()
            .map(|PgBackRest { stanza, config }| v1::PostgresBackups { stanza, config }),
    }
}

pub(super) fn postgres_from_proto(spec: v1::PostgresSpec) -> Result<Box<PostgresSpec>, DecodeError> {
    let secret = |name: String| secret_name(&name, "postgres.password");
    let pgbackrest =
        spec.pgbackrest.map(|v1::PostgresBackups { stanza, config }| PgBackRest { stanza, config });
    let copy = CopySettings { rate: spec.copy_rate, pgbackrest };
    let entry = |(name, password): (String, String)| secret(password).map(|it| (name, it));
    let extensions = spec
        .extensions
        .into_iter()
        .map(|(database, it)| (database, it.names.into_iter().collect()))
        .collect();
    Ok(Box::new(PostgresSpec {
        tls_authority: spec.tls_authority_secret.map(secret).transpose()?,
        databases: spec.databases.into_iter().map(entry).collect::<Result<_, _>>()?,
        alternate_passwords: spec.alternate_passwords.into_iter().map(entry).collect::<Result<_, _>>()?,
        programs: Programs::new(spec.version, spec.bin),
        data: spec.data,
        directories: Directories { wal: spec.wal, tablespaces: spec.tablespaces },
        port: super::port(spec.port)?,
        user: spec.user,
        password: secret(spec.password_secret)?,
        superuser_password: spec.superuser_password_secret.map(secret).transpose()?,
        adopt: adopt_from_proto(spec.adopt)?,
        settings: Settings {
            parameters: spec.parameters,
            hba: spec.hba,
            copy,
            extensions,
            owners: spec.owners,
        },
        tls: spec.tls.map(|v1::PostgresTls { certificate, key, ca }| Tls { certificate, key, ca }),
        archive: spec.archive.map(|archive| (archive.archive_command, archive.restore_command)),
        keep_old_data: spec.keep_old_data,
    }))
}
