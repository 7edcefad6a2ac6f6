//! Builds the command line of the user's own `ssh`, for `setup` and for `ssh://` and `ssh+tls://` endpoints.

use std::fmt;
use std::path::PathBuf;

use tokio::process::Command;

/// The path of a Unix socket has at most 103 bytes on every system, and ssh appends 65 to this directory.
const MAX_SOCKET_DIRECTORY_BYTES: usize = 38;
/// ssh has the same exit status for a refusal as for a dead host. These are its messages for the key, the number of keys, and the
/// host key.
const REFUSALS: [&str; 3] =
    ["Permission denied (", "Too many authentication failures", "Host key verification failed"];

/// Whether the standard error of ssh shows that the host or the user was not accepted. Such a login must not be repeated.
#[must_use]
pub fn is_refusal(stderr: &str) -> bool {
    REFUSALS.iter().any(|refusal| stderr.contains(refusal))
}

/// A host as ssh knows it: `[USER@]HOST[:PORT]`, where HOST may be an alias of the ssh configuration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    text: String,
    host: String,
    port: Option<u16>,
    cluster: Option<String>,
}

/// Whether ssh may ask the user for a passphrase, or to verify an unknown host key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prompts {
    /// It asks at the terminal.
    Allowed,
    /// It fails instead.
    Forbidden,
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Destination {
    /// Parses `[USER@]HOST[:PORT]`. An IPv6 address needs brackets only before a port.
    ///
    /// # Errors
    /// A message that names the accepted form.
    pub fn parse(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{text}' is not an SSH destination; write [USER@]HOST[:PORT]");
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if host.ends_with(']') || !host.contains(':') => {
                (host, Some(port.parse::<u16>().map_err(|_| wrong())?))
            }
            _ => (text, None),
        };
        let host = host.replace(['[', ']'], "");
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':' | '@');
        if !host.chars().all(is_legal) || host.split('@').any(|part| part.is_empty() || part.starts_with('-'))
        {
            return Err(wrong());
        }
        Ok(Self { text: text.to_owned(), host, port, cluster: None })
    }

    /// Returns the same destination, whose agent must belong to the cluster with this ID.
    #[must_use]
    pub fn of_cluster(self, cluster: Option<String>) -> Self {
        Self { cluster, ..self }
    }

    /// The ID of the cluster that the context expects on this host.
    #[must_use]
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// The name of the socket of a shared connection. `%C` covers only the resolved host, the port and the user, which two aliases
    /// behind different jump hosts can have in common.
    fn socket_name(&self) -> String {
        format!("m{:.6}%C", blake3::hash(self.text.as_bytes()).to_hex().as_str())
    }

    /// Returns the same host and port with another user.
    ///
    /// # Errors
    /// A message, if `user` is not a valid name.
    pub fn with_user(&self, user: &str) -> Result<Self, String> {
        let host = self.text.rsplit_once('@').map_or(self.text.as_str(), |(_, host)| host);
        match Self::parse(&format!("{user}@{host}")) {
            Ok(parsed) if !user.contains([':', '[', ']']) => Ok(parsed),
            _ => Err(format!("'{user}' is not the name of an account")),
        }
    }

    /// Returns ssh with `options` and this destination; the caller appends the remote command. The host key is verified
    /// whatever the ssh configuration says. Commands that follow each other share one connection.
    #[expect(
        clippy::disallowed_methods,
        reason = "a destination comes from the operator's command line or context, never from an HTTP request"
    )]
    #[must_use]
    pub fn command(&self, prompts: Prompts, options: &[&str]) -> Command {
        let mut command = Command::new("ssh");
        command.kill_on_drop(true).args(options).args(["-T", "-oLogLevel=ERROR", "-oRemoteCommand=none"]);
        command.args(["-oClearAllForwardings=yes", "-oConnectTimeout=10", "-oServerAliveInterval=5"]);
        match prompts {
            Prompts::Allowed => command.arg("-oStrictHostKeyChecking=ask"),
            Prompts::Forbidden => command.args(["-oStrictHostKeyChecking=yes", "-oBatchMode=yes"]),
        };
        let directory = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".ssh"));
        let directory =
            directory.filter(|it| it.as_os_str().len() <= MAX_SOCKET_DIRECTORY_BYTES && it.is_dir());
        if let Some(directory) = directory {
            command
                .args(["-oControlMaster=auto", "-oControlPersist=60", "-S"])
                .arg(directory.join(self.socket_name()));
        } else {
            // A connection that the user has opened may have skipped the verification.
            command.args(["-S", "none"]);
        }
        command.args(self.port.map(|port| format!("-p{port}"))).arg("--").arg(&self.host);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_aliases_never_share_a_connection() {
        let socket = |text| Destination::parse(text).unwrap().socket_name();
        assert_eq!(socket("production"), socket("production"));
        assert_ne!(socket("production"), socket("staging"));
    }

    #[test]
    fn a_destination_has_a_host_and_perhaps_a_user_and_a_port() {
        for (text, host, port) in [
            ("h1", "h1", None),
            ("root@203.0.113.1:2222", "root@203.0.113.1", Some(2222)),
            ("root@2001:db8::1", "root@2001:db8::1", None),
            ("root@[2001:db8::1]:22", "root@2001:db8::1", Some(22)),
        ] {
            let parsed = Destination::parse(text).unwrap();
            assert_eq!((parsed.host.as_str(), parsed.port), (host, port));
            assert_eq!(parsed.to_string(), text);
        }
        let other = |text, user| Destination::parse(text)?.with_user(user).map(|it| it.to_string());
        assert_eq!(other("root@[::1]:22", "ci").as_deref(), Ok("ci@[::1]:22"));
        assert_eq!(other("h1", "ci").as_deref(), Ok("ci@h1"));
        assert!(["", "-v", "a b", "a:b"].iter().all(|user| other("h1", user).is_err()));
        for text in ["", "root@", "-v", "root@-v", "h1:ssh", "h1 h2", "h1/a"] {
            assert!(Destination::parse(text).is_err(), "{text}");
        }
    }
}
