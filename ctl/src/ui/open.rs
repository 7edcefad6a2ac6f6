//! Opens a link in the operator's browser.
//!
//! Every user of the host can read a process's arguments. The browser is therefore given the path of a private file that
//! redirects to the link.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Stdio;

/// The file that redirects to the link. Dropping the value removes it.
pub struct RedirectFile(PathBuf);

impl Drop for RedirectFile {
    fn drop(&mut self) {
        // The code in a file that remains expires within a minute.
        let _removed = std::fs::remove_file(&self.0);
    }
}

/// Returns the program that opens pages, or `None` if the session has no browser.
pub fn browser() -> Option<String> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let chosen = variable("BROWSER").and_then(|list| list.split(':').next().map(str::to_owned));
    let has_display = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    let default = if cfg!(target_os = "macos") { Some("open") } else { has_display.then_some("xdg-open") };
    chosen.or_else(|| default.map(str::to_owned))
}

/// Starts the command `browser` on a file that redirects to `url`.
///
/// # Errors
/// If the file cannot be written or the program cannot be started.
#[expect(clippy::disallowed_methods, reason = "the operator's own browser, on the operator's own host")]
pub fn open(browser: &str, url: &str) -> io::Result<RedirectFile> {
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    let path = std::env::temp_dir().join(format!("musterctl-ui-{random:016x}.html"));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    let redirect = RedirectFile(path);
    // The link consists of an IP address and hexadecimal digits, so it needs no escaping.
    write!(
        file,
        "<!DOCTYPE html><meta http-equiv=\"refresh\" content=\"0;url={url}\"><title>Muster</title>\
         <a href=\"{url}\">Open the Muster dashboard</a>"
    )?;
    let words = shlex::split(browser).unwrap_or_default();
    let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    // In its own process group, the browser survives the Ctrl-C that stops the dashboard.
    tokio::process::Command::new(program)
        .args(arguments.iter().filter(|argument| *argument != "%s"))
        .arg(&redirect.0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    Ok(redirect)
}
