//! The options with which pgBackRest uses one path of the repository. The host's own configuration is never read.

use std::path::Path;
use std::time::Duration;

use muster_core::repository::{Access, Store};
use tokio::process::Command;

use super::memory_file::MemoryFile;
pub use super::versions::check_supports;
use crate::replica::backend::Error;
use crate::replica::{log_line, process};
use crate::task_clock;

/// The name of the program.
pub const PROGRAM: &str = "pgbackrest";
/// The stanza of every lineage.
pub const STANZA: &str = "db";
/// The part of pgBackRest's message for the status "Too Many Requests".
pub const THROTTLED: &str = "failed with 429";
/// The seconds between the attempts of a throttled command.
pub const THROTTLING_PAUSES: [u64; 4] = [2, 4, 8, 16];
/// The error for a store in which `repo-ls` finds only `.`.
pub const CANNOT_LIST: &str = "the store responds for a directory as for an object, so pgBackRest cannot list or restore its \
    archive; SeaweedFS does that in a bucket with versions; use another store or bucket";
const VARIABLE_PREFIX: &str = "PGBACKREST_";
/// Parts of pgBackRest's messages, each with its remedy.
const REMEDIES: [(&[&str], &str); 5] = [
    (&["with 401", "with 403"], "check the store's keys, their permissions and this host's clock"),
    (&["with 404"], "create the bucket, or correct the URL"),
    (&["with 301", "with 400"], "check the URL and --region"),
    (&["certificate"], "use a host name in the store's certificate, and pass a private CA with --ca-file"),
    (
        &["unable to connect to '", "unable to get address", "timeout after"],
        "check the store and the network",
    ),
];

/// Builds commands that have their options in the environment. It must outlive them, because it holds the CA file.
pub struct PgBackRest {
    variables: Vec<(String, String)>,
    _ca: Option<MemoryFile>,
}

impl PgBackRest {
    /// # Errors
    /// If the location or a key is invalid.
    pub fn new(access: &Access) -> Result<Self, Error> {
        let ca = access.location.ca.as_ref().map(|pem| MemoryFile::new(pem.as_bytes())).transpose()?;
        let options = options(access, ca.as_ref().map(MemoryFile::path))?;

        let variable = |name: &str| format!("{VARIABLE_PREFIX}{}", name.to_uppercase().replace('-', "_"));
        let variables = options.into_iter().map(|(name, value)| (variable(name), value)).collect();
        Ok(Self { variables, _ca: ca })
    }

    /// A command for the stanza. Further arguments override its options.
    #[must_use]
    pub fn command(&self, verb: &str) -> Command {
        let mut command = self.command_without_stanza(verb);
        command.arg(format!("--stanza={STANZA}"));
        command
    }

    pub(super) fn command_without_stanza(&self, verb: &str) -> Command {
        let mut command = process::command(PROGRAM);
        self.configure(command.current_dir("/").args(["--no-config", verb]));
        // The label of a backup is its local time, and must not precede that of the previous one.
        command.env("TZ", "UTC");
        if nix::unistd::geteuid().is_root() {
            // pgBackRest 2.60 refuses root without this option. Older versions only warn about an unknown variable.
            command.env(format!("{VARIABLE_PREFIX}ALLOW_ROOT"), "y");
        }
        command
    }

    /// Passes the options to a program that runs `pgbackrest --no-config --stanza=db` itself.
    pub fn configure(&self, command: &mut Command) {
        process::remove_variables(command, &[VARIABLE_PREFIX]);
        command.envs(self.variables.iter().cloned());
    }
}

/// The section `[global]` of a file for `--config`. It contains the credentials. `ca_file` holds the location's certificates.
///
/// # Errors
/// If the location or a key is invalid.
pub fn config_text(access: &Access, ca_file: Option<&Path>) -> Result<String, Error> {
    let lines = options(access, ca_file)?.into_iter().map(|(name, value)| format!("{name}={value}\n"));
    Ok(format!("[global]\n{}", lines.collect::<String>()))
}

/// The output of a command that has succeeded.
///
/// # Errors
/// The cause, without the headers of an HTTP request, and a remedy for the common faults of a store.
pub fn success(output: process::Output) -> Result<String, Error> {
    if !output.status.success()
        && let Some((_, error)) = output.stderr.split_once("ERROR: ")
    {
        return Err(Error::Failed(describe_error(error)));
    }

    let text = output.success(PROGRAM)?;
    Ok(without_warnings(&text).to_owned())
}

/// Summarises the lines that follow `ERROR: `.
fn describe_error(error: &str) -> String {
    // The first line has the form `[NUMBER]: CAUSE`.
    let line = error.lines().next().unwrap_or_default().trim_end_matches(':');
    let cause = line.split_once("]: ").map_or(line, |(_, cause)| cause);
    let mut message = format!("{PROGRAM} failed: {cause}");

    // An S3 store names its error in the XML of the response.
    if let Some((_, rest)) = error.split_once("<Code>")
        && let Some((code, _)) = rest.split_once('<')
    {
        message += &format!(", {code}");
    }
    if let Some(hint) = error.lines().find_map(|line| line.trim_start().strip_prefix("HINT: ")) {
        message += &format!(" ({hint})");
    }
    if let Some((_, remedy)) =
        REMEDIES.iter().find(|(signs, _)| signs.iter().any(|sign| cause.contains(sign)))
    {
        message += &format!("; {remedy}");
    }
    message
}

/// A failed attempt of [`retry_throttled`].
#[derive(Debug)]
pub struct Failure {
    pub error: Error,
    /// The store has asked for fewer requests.
    pub is_throttled: bool,
}

impl From<Error> for Failure {
    /// The error of a command quotes pgBackRest's own message, which is the only sign of throttling.
    fn from(error: Error) -> Self {
        Self { is_throttled: error.to_string().contains(THROTTLED), error }
    }
}

/// Repeats a command for as long as the store throttles it. pgBackRest does that itself only since version 2.57.
///
/// # Errors
/// Any other error, or the last one.
pub async fn retry_throttled<T, E, F>(attempt: impl Fn() -> F) -> Result<T, Error>
where
    E: Into<Failure>,
    F: Future<Output = Result<T, E>>,
{
    for seconds in THROTTLING_PAUSES {
        match attempt().await.map_err(E::into) {
            Err(Failure { is_throttled: true, .. }) => {
                log_line(format_args!("the store limits requests; trying again in {seconds} s"));
                task_clock::sleep(Duration::from_secs(seconds)).await;
            }
            result => return result.map_err(|failure| failure.error),
        }
    }
    attempt().await.map_err(|failure| failure.into().error)
}

/// Version 2.55 prints its warnings about the options to stdout, before it applies the log levels.
fn without_warnings(mut text: &str) -> &str {
    while let Some((_, rest)) = text.strip_prefix("P00   WARN: ").and_then(|line| line.split_once('\n')) {
        text = rest;
    }
    text
}

fn options(access: &Access, ca_file: Option<&Path>) -> Result<Vec<(&'static str, String)>, Error> {
    let common = [
        ("repo1-cipher-type", "aes-256-cbc"),
        ("repo1-cipher-pass", &access.password.0),
        ("repo1-bundle", "y"),
        ("compress-type", "zst"),
        ("log-level-file", "off"),
        ("log-level-console", "off"),
        ("log-level-stderr", "warn"),
        ("log-timestamp", "n"),
    ];
    let mut options = Vec::from(common.map(|(name, value)| (name, value.to_owned())));

    match super::checked_store(access)? {
        Store::Directory(directory) => options.push(("repo1-path", format!("{directory}/{}", access.path))),
        Store::S3 { host, port, bucket, prefix } => {
            options.extend([
                ("repo1-type", "s3".to_owned()),
                ("repo1-path", Path::new("/").join(prefix).join(&access.path).display().to_string()),
                ("repo1-s3-endpoint", host.to_owned()),
                ("repo1-storage-port", port.to_string()),
                ("repo1-s3-uri-style", "path".to_owned()),
                ("repo1-s3-bucket", bucket.to_owned()),
                ("repo1-s3-region", access.location.region.clone()),
                ("repo1-s3-key", access.access_key.0.clone()),
                ("repo1-s3-key-secret", access.secret_key.0.clone()),
            ]);
            if access.location.ca.is_some()
                && let Some(path) = ca_file
            {
                options.push(("repo1-storage-ca-file", path.display().to_string()));
            }
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn a_warning_before_the_output_is_not_part_of_it() {
        let warning = "P00   WARN: environment contains invalid option 'allow-root'\n";
        for content in ["", "token", &format!("first\n{warning}")] {
            for stdout in [content.to_owned(), format!("{warning}{content}")] {
                let output = process::Output { status: ExitStatus::default(), stdout, stderr: String::new() };
                assert_eq!(success(output).unwrap(), content);
            }
        }
    }
}
