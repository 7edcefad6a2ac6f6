//! Creates the user namespace of `private_users`. Only a process outside a namespace can map more than one user in it, so a
//! short-lived helper creates the namespace, and the runner writes the maps and later joins it.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use nix::sched::{CloneFlags, unshare};
use nix::unistd::{Gid, Uid};

use super::{SUBCOMMAND, needs_root};

/// The first argument of the helper.
pub(super) const HELPER: &str = "--user-namespace";

/// The helper: creates the namespace, prints its own directory in `/proc` or an error, and waits until its input is closed.
pub(super) fn help() -> u8 {
    // /proc may belong to another PID namespace, in which this process has another ID.
    let created = unshare(CloneFlags::CLONE_NEWUSER).map_err(io::Error::from);
    let line = match created.and_then(|()| fs::canonicalize("/proc/self")) {
        Ok(directory) => directory.display().to_string(),
        Err(error) => format!("{error} (is user.max_user_namespaces 0?)"),
    };
    let waited = writeln!(io::stdout(), "{line}").and_then(|()| io::stdin().read_line(&mut String::new()));
    u8::from(waited.is_err())
}

/// Returns a namespace in which root and this user and group keep their IDs, and all others are `nobody`.
#[expect(
    clippy::disallowed_methods,
    reason = "the helper is part of the task, and exits before the program starts"
)]
pub(super) fn create(ids: Option<(Uid, Gid)>) -> Result<File, String> {
    let mut command = Command::new("/proc/self/exe");
    command.args([SUBCOMMAND, HELPER]).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped());
    let created = command.spawn().and_then(|mut helper| {
        let namespace = map(&mut helper, ids.unwrap_or_else(|| (Uid::effective(), Gid::effective())));
        helper.wait()?;
        namespace
    });
    created.map_err(needs_root("create the user namespace of the sandbox"))
}

fn map(helper: &mut Child, (uid, gid): (Uid, Gid)) -> io::Result<File> {
    let mut line = String::new();
    BufReader::new(helper.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?).read_line(&mut line)?;
    let directory = line.trim_end();
    if !directory.starts_with("/proc/") {
        return Err(io::Error::other(if directory.is_empty() { "its helper exited" } else { directory }));
    }
    let with_root = |id: u32| if id == 0 { "0 0 1\n".to_owned() } else { format!("0 0 1\n{id} {id} 1\n") };
    fs::write(format!("{directory}/setgroups"), "deny")?;
    fs::write(format!("{directory}/gid_map"), with_root(gid.as_raw()))?;
    fs::write(format!("{directory}/uid_map"), with_root(uid.as_raw()))?;
    File::open(format!("{directory}/ns/user"))
}
