//! Tests that this host can take and restore backups (B1).

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::repository::{Access, Store};
use muster_core::spec::PostgresSpec;
use muster_core::spec::driver::postgres::{DEFAULT_USER, OLDEST_VERSION};
use nix::unistd::{User, geteuid};
use tokio::fs;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use super::PROBE_TIME;
use crate::backup::pgbackrest::{self, PgBackRest};
use crate::backup::restic::Restic;
use crate::backup::{checked_store, cluster_of, versions};
use crate::replica::backend::Error;
use crate::replica::process;

/// Each service's user creates its own directory in the cluster's, and cannot remove those of others.
const CLUSTER_MODE: u32 = 0o1777;
/// pgBackRest retries for about four times as long.
const IO_TIMEOUT: &str = "--io-timeout=3";
/// restic retries for minutes. These limits leave time to delete its objects and to report its last error.
const WRITE_TIME: Duration = Duration::from_secs(25);
const READ_TIME: Duration = Duration::from_secs(10);

pub(super) async fn run(
    access: &Access,
    token: &str,
    is_first: bool,
    postgres: &[PostgresSpec],
) -> Result<(), Error> {
    versions::check_restic().await?;
    pgbackrest::check_supports(OLDEST_VERSION).await?;
    let users = check_databases(postgres).await?;

    if let Some(directory) = Directory::of(access, token)? {
        let ids = users.iter().map(|user| (user.name.clone(), user.uid.as_raw())).collect();
        if is_first {
            directory.write_token(&ids).await?
        } else {
            directory.compare_token(&ids).await?
        }
        directory.check_users(&users).await?;
    }

    use_objects(access).await?;
    Restic::new(access)?.snapshots().await.map(drop).map_err(|error| {
        Error::Failed(format!(
            "cannot read {}: {error}; if it belongs to an earlier recovery kit, use that kit or another URL",
            access.path
        ))
    })
}

pub(super) async fn end(access: &Access, token: &str, has_passed: bool) -> Result<(), Error> {
    if let Some(directory) = Directory::of(access, token)? {
        let _never_written = fs::remove_file(&directory.token).await;
        if !has_passed {
            let _has_backups = fs::remove_dir(&directory.cluster).await;
        }
    }
    Ok(())
}

fn command_as(user: &User, program: &Path) -> Command {
    let mut command = process::command(program);
    if geteuid().is_root() {
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
    }
    command.current_dir("/");
    command
}

/// Checks the version of each installed database, and returns their users.
async fn check_databases(postgres: &[PostgresSpec]) -> Result<Vec<User>, Error> {
    let mut users = Vec::new();
    for spec in postgres {
        let program = Path::new(spec.programs.directory()).join("postgres");
        let Ok(Some(user)) = User::from_name(spec.user.as_deref().unwrap_or(DEFAULT_USER)) else { continue };
        if let Ok([major, ..]) = versions::read(command_as(&user, &program).arg("--version")).await {
            pgbackrest::check_supports(major).await?;
            users.push(user);
        }
    }
    Ok(users)
}

/// Lists the store, and creates, reads and deletes an empty repository. pgBackRest 2.60 has no command that writes an object.
async fn use_objects(access: &Access) -> Result<(), Error> {
    let random = getrandom::u64().map_err(|error| Error::Failed(format!("cannot draw a name: {error}")))?;
    let cluster = cluster_of(access);
    let name = format!("_probe-{random:016x}");
    let files = PgBackRest::new(&Access { path: cluster.to_owned(), ..access.clone() })?;
    let restic = Restic::new(&Access { path: format!("{cluster}/{name}"), ..access.clone() })?;

    // The list comes first, because restic creates a missing bucket.
    request(&files, "repo-ls", &[]).await.map_err(cannot("list the store"))?;

    // The objects are deleted after a failure too.
    let used = write_and_read(&restic, &files, &name).await;
    let deleted = request(&files, "repo-rm", &["--recurse", &name]).await;
    let deleted = deleted.map(drop).map_err(cannot("delete an object"));

    // Hosts with the same message are reported together, so it must not contain the random name.
    used.and(deleted).map_err(|error| Error::Failed(error.to_string().replace(&name, "_probe")))
}

/// Creates the repository of `restic`, which `files` knows as `name`, and reads it with both programs.
async fn write_and_read(restic: &Restic, files: &PgBackRest, name: &str) -> Result<(), Error> {
    restic.run_within(WRITE_TIME, "init", &[]).await.map_err(|error| {
        Error::Failed(format!(
            "cannot write an object: {error}; check the store's permissions and free space"
        ))
    })?;

    // restic authenticates the content, so this also fails if the store has changed it.
    restic.run_within(READ_TIME, "cat", &["config", "--no-lock"]).await.map_err(cannot("read an object"))?;

    // A restore finds the WAL in this way.
    let listed = request(files, "repo-ls", &["--recurse", name]).await.map_err(cannot("list the store"))?;
    if !listed.lines().any(|line| line == "config") {
        return Err(Error::Failed(pgbackrest::CANNOT_LIST.to_owned()));
    }
    Ok(())
}

fn cannot(action: &'static str) -> impl FnOnce(Error) -> Error {
    move |error| Error::Failed(format!("cannot {action}: {error}"))
}

async fn request(program: &PgBackRest, verb: &str, arguments: &[&str]) -> Result<String, Error> {
    let mut command = program.command_without_stanza(verb);
    pgbackrest::success(process::run(command.arg(IO_TIMEOUT).args(arguments), PROBE_TIME).await?)
}

/// The paths in a directory store.
struct Directory<'a> {
    root: &'a str,
    cluster: PathBuf,
    /// Holds the IDs of the databases' users on the first host.
    token: PathBuf,
}

impl<'a> Directory<'a> {
    fn of(access: &'a Access, token: &str) -> Result<Option<Self>, Error> {
        let Store::Directory(root) = checked_store(access)? else { return Ok(None) };
        let cluster = Path::new(root).join(cluster_of(access));
        let token = cluster.join(format!("_token-{}", token.replace('/', "")));
        Ok(Some(Self { root, cluster, token }))
    }

    async fn write_token(&self, ids: &BTreeMap<String, u32>) -> Result<(), Error> {
        let write = async {
            match fs::create_dir(&self.cluster).await {
                Ok(()) => fs::set_permissions(&self.cluster, Permissions::from_mode(CLUSTER_MODE)).await?,
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
            let mut file = fs::File::create_new(&self.token).await?;
            file.write_all(&serde_json::to_vec(ids)?).await?;
            file.flush().await
        };

        write.await.map_err(|error| {
            Error::Failed(format!(
                "cannot write to {}: {error}; mount a writable directory there on every host",
                self.root
            ))
        })
    }

    async fn compare_token(&self, ids: &BTreeMap<String, u32>) -> Result<(), Error> {
        let root = self.root;
        let json = fs::read(&self.token).await.map_err(|error| {
            Error::Failed(format!(
                "{root} is not shared: cannot read a file that another host has written ({error}); mount the same directory there on every host"
            ))
        })?;

        let others: BTreeMap<String, u32> = serde_json::from_slice(&json).unwrap_or_default();
        match ids.iter().find(|(name, id)| others.get(*name).is_some_and(|other| other != *id)) {
            Some((name, _)) => Err(Error::Failed(format!(
                "user {name} has different IDs on the hosts, so they cannot share its files in {root}; give it one ID, or use S3"
            ))),
            None => Ok(()),
        }
    }

    async fn check_users(&self, users: &[User]) -> Result<(), Error> {
        for user in users {
            let mut test = command_as(user, Path::new("test"));
            if !process::run(test.arg("-w").arg(&self.cluster), PROBE_TIME).await?.status.success() {
                return Err(Error::Failed(format!(
                    "user {} cannot write to {}; run 'chmod o+x' on {} and the directories above it",
                    user.name,
                    self.cluster.display(),
                    self.root
                )));
            }
        }
        Ok(())
    }
}
