//! Exposes the task's PID namespace under a path that an engine can open.
//!
//! ```text
//!   /proc/NUMBER/root/tmp/TOKEN   the namespace, mounted on a file that only this process sees
//! ```
//!
//! The path resolves to the namespace while this process lives and to nothing afterwards, even if its process ID is
//! reused. An engine that was suspended in the middle of a start therefore cannot start the container later, in a
//! namespace where nothing would kill it.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};

use super::runtime;
use crate::engine::Kind;

const PROC: &str = "/proc";
/// Every host has it, and this process needs nothing of it.
const PLACE: &str = "/tmp";

/// The namespace of this process.
pub struct Namespace {
    path: String,
}

impl Namespace {
    /// Makes the name. From then on `/proc` shows what the engine sees of the host, and not the task's own part.
    pub fn find() -> io::Result<Self> {
        let number = reveal_host()?;
        let nothing = None::<&str>;
        mount(Some("tmpfs"), PLACE, Some("tmpfs"), MsFlags::empty(), Some("mode=0700"))?;
        let token = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let file = format!("{PLACE}/{token:016x}");
        File::create_new(&file)?;
        mount(Some("/proc/self/ns/pid"), file.as_str(), nothing, MsFlags::MS_BIND, nothing)?;
        Ok(Self { path: format!("{PROC}/{number}/root{file}") })
    }

    /// Has the engine start the container in there.
    pub fn put_into(&self, container: &mut Value, engine: Kind) {
        match engine {
            Kind::Podman => container["HostConfig"]["PidMode"] = json!(format!("ns:{}", self.path)),
            Kind::Docker => {
                container["HostConfig"]["Runtime"] = json!(runtime::NAME);
                if let Some(env) = container["Env"].as_array_mut() {
                    env.push(json!(format!("{}={}", runtime::VARIABLE, self.path)));
                }
            }
        }
    }
}

/// Takes away the `/proc` of the task, for this process alone: that of the host lies below it. The number that the host knows this
/// process by.
pub(super) fn reveal_host() -> io::Result<i32> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>)?;
    if numbers()?.len() == 1 {
        umount2(PROC, MntFlags::MNT_DETACH)?;
    }
    match numbers()?.as_slice() {
        [number, _, ..] => Ok(*number),
        _ => {
            Err(io::Error::other("the task has no PID namespace of its own: the guard needs to run as root"))
        }
    }
}

/// The numbers of this process, from the namespace that `/proc` shows to its own.
fn numbers() -> io::Result<Vec<i32>> {
    let status = std::fs::read_to_string(Path::new(PROC).join("self/status"))?;
    let all = status.lines().find_map(|line| line.strip_prefix("NSpid:")).unwrap_or_default();
    Ok(all.split_whitespace().filter_map(|number| number.parse().ok()).collect())
}
