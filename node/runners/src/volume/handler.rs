//! DRBD's `fence-peer` handler (V3, V6). The kernel starts it through `drbdadm`, outside the guard, when a primary has lost its
//! peer or a copy is promoted without one.

use std::fmt::Write;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_core::id::ServiceName;
use muster_core::volume::host::{Fencing, fencing};
use muster_core::volume::report::Disk;
use muster_core::volume::rules::Sound;

use super::protocol::{Answer, CopyName, Question, Resource};
use super::record::{self, Record};
use super::{VolumeError, agent, drbd, pool, tool};

/// The exit status that tells DRBD that the peer is outdated, so that this copy may write alone.
const PEER_IS_OUTDATED: u8 = 4;
/// Any status that DRBD does not know leaves I/O suspended, or fails the promotion.
const FAILED: u8 = 1;
/// The interval at which a request for an exclusion is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The number of unanswered requests after which an inspection considers the agent unreachable.
const AGENT_ATTEMPTS: u32 = 2;
/// Names the program through which the kernel starts the handler.
const HELPER_PARAMETER: &str = "/sys/module/drbd/parameters/usermode_helper";
/// The environment of that program.
const KERNEL_ENVIRONMENT: [&str; 3] = ["HOME=/", "TERM=linux", "PATH=/sbin:/usr/sbin:/bin:/usr/bin"];
/// The packaged `drbd.conf` includes this file.
const INCLUDE_FILE: &str = "/etc/drbd.d/muster.res";
/// `drbdadm` takes this section for its own host, whatever the host's name is or becomes.
const HOST_SECTION: &str = "  on \"_this_host\" {";

/// Returns the handler's exit status.
pub(super) fn run(service: &ServiceName) -> Result<u8, VolumeError> {
    let Some(record) = Record::read(service)? else { return Ok(FAILED) };
    let is_held = || record.observe_now().is_ok_and(|seen| seen.holder.is_some());
    let has_accepted_loss = || {
        let answer = agent::ask(&record, &Question::Resource(service.clone()), is_held);
        matches!(answer, Answer::Resource(resource) if resource.directive.is_forced)
    };

    loop {
        let seen = record.observe_now()?;
        // V5: an accepted loss matters only for a disk in these states, so the agent is not asked otherwise.
        let is_forced = matches!(seen.disk, Disk::Consistent | Disk::Outdated) && has_accepted_loss();

        match fencing::<Sound>(is_forced, &seen) {
            Fencing::Exclude(generation) => {
                // V3: this copy may write alone only after the exclusion is committed.
                let answer = agent::ask(&record, &Question::Exclude(service.clone(), generation), is_held);
                if answer == Answer::Done {
                    return Ok(PEER_IS_OUTDATED);
                }
                // A promotion blocks all other commands, so its holder repeats it instead.
                if !seen.is_suspended {
                    return Ok(FAILED);
                }
            }
            // V6: I/O stays suspended until the agent has killed the tasks, because some of their writes would succeed.
            Fencing::Abandon if seen.holder.is_some() => {}
            Fencing::Abandon => {
                release_in_background(service)?;
                return Ok(FAILED);
            }
            Fencing::Fail => return Ok(FAILED),
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// `drbdsetup` would wait for a promotion that waits for this handler.
fn release_in_background(service: &ServiceName) -> Result<(), VolumeError> {
    #[expect(clippy::disallowed_methods, reason = "V6 must not depend on the guard or the agent")]
    let mut release = std::process::Command::new("/proc/self/exe");
    let started = release.args(["volume", "release", service.as_str()]).spawn();
    started.map(drop).map_err(VolumeError::io("cannot start 'muster volume release'"))
}

/// Writes the configuration from which `drbdadm` takes the handler of a resource.
pub(super) fn install(resource: &Resource, disks: &[pool::Disks]) -> Result<(), VolumeError> {
    let service = &resource.name.service;
    let text = configuration(resource, disks, &program()?);
    record::write(&record::path(service, "res"), text.as_bytes())?;
    check(service)
}

/// Repairs the configuration of an attached copy and checks that its handler would work, unless another program is changing it.
pub(super) fn inspect(name: &CopyName) -> Result<(), VolumeError> {
    let service = &name.service;
    let Some(lock) = record::try_lock(service) else { return Ok(()) };
    let Some(record) = Record::read(service)?.filter(|record| record.name == *name) else { return Ok(()) };
    check(service)?;

    // A promotion must not wait for the programs.
    drop(lock);
    if let Err(error) = check_programs(service) {
        // The copy may have been detached meanwhile, together with its configuration.
        return if record::path(service, "res").exists() { Err(error) } else { Ok(()) };
    }

    let question = Question::Resource(service.clone());
    for _ in 0..AGENT_ATTEMPTS {
        let answer = agent::ask(&record, &question, || true);
        if !matches!(answer, Answer::Wait(_)) {
            return Ok(());
        }
    }
    let socket = record.agent.display();
    Err(VolumeError(format!("DRBD's handler cannot reach the agent at {socket}; restart the agent")))
}

/// Checks that the kernel can start `drbdadm`, and `drbdadm` the handler.
fn check_programs(service: &ServiceName) -> Result<(), VolumeError> {
    if let Ok(helper) = std::fs::read_to_string(HELPER_PARAMETER) {
        check_helper(helper.trim(), service).map_err(|why| {
            VolumeError(format!(
                "no failover is possible, because the kernel's helper '{}' does not start the handler; write the path of \
                 drbdadm to {HELPER_PARAMETER} ({why})",
                helper.trim()
            ))
        })?;
    }

    let text = std::fs::read_to_string(record::path(service, "res")).unwrap_or_default();
    let program = text.split_once("fence-peer \"").and_then(|(_, command)| command.split(' ').next());
    let Some(program) = program else { return Ok(()) };
    check_handler(program).map_err(|why| {
        VolumeError(format!(
            "no failover is possible, because DRBD cannot run {program}; install it again ({why})"
        ))
    })
}

/// Calls the helper as the kernel does, but with an option that makes `drbdadm` print the handler's command. The handler itself
/// must not run, because it would ask the cluster to exclude the peer.
fn check_helper(helper: &str, service: &ServiceName) -> Result<(), VolumeError> {
    let printed = run_as_kernel(helper, &["--dry-run", "fence-peer", &drbd::resource_name(service)])?;
    // It escapes the spaces.
    if printed.replace('\\', "").contains(&format!(" volume fence-peer {service}")) {
        return Ok(());
    }
    Err(VolumeError("it would run another command, or none".to_owned()))
}

/// The handler's program is usually the one that is running, which needs no test.
fn check_handler(program: &str) -> Result<(), VolumeError> {
    let executable_id = |path: &str| {
        let file = std::fs::metadata(path).ok().filter(|file| file.mode() & 0o111 != 0)?;
        Some((file.dev(), file.ino()))
    };
    let is_this_program =
        executable_id(program).is_some_and(|id| Some(id) == executable_id("/proc/self/exe"));
    if is_this_program {
        return Ok(());
    }
    run_as_kernel(program, &["volume", "fence-peer", "--help"]).map(drop)
}

/// Returns the output of a program that has only the environment which the kernel gives to its helper.
fn run_as_kernel(program: &str, arguments: &[&str]) -> Result<String, VolumeError> {
    // The kernel does not search the path.
    if !program.starts_with('/') {
        return Err(VolumeError("its path is not absolute".to_owned()));
    }
    tool::run("env", [&["-i"][..], &KERNEL_ENVIRONMENT, &[program], arguments].concat())
}

/// Checks that `drbdadm` can start the handler.
fn check(service: &ServiceName) -> Result<(), VolumeError> {
    let include = format!(
        "# Written by Muster, for its replicated volumes.\ninclude \"{}/*.res\";\n",
        record::DIRECTORY
    );
    if std::fs::read_to_string(INCLUDE_FILE).ok().as_ref() != Some(&include) {
        record::write(Path::new(INCLUDE_FILE), include.as_bytes())?;
    }

    tool::run("drbdadm-84", ["dump", &drbd::resource_name(service)]).map(drop).map_err(|error| {
        VolumeError(format!(
            "no failover is possible unless /etc/drbd.conf is valid and includes {INCLUDE_FILE}: {error}"
        ))
    })
}

/// The path of this program, as the guard has started it. `drbdadm` passes it to a shell.
fn program() -> Result<PathBuf, VolumeError> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._+-".contains(c);
    match std::env::args().next() {
        Some(path) if path.starts_with('/') && path.chars().all(is_plain) => Ok(PathBuf::from(path)),
        Some(_) | None => Err(VolumeError::io("the path of muster")(io::Error::other(
            "DRBD cannot run a program whose path has special characters; install it in /usr/bin",
        ))),
    }
}

/// It has no section for the peer, so `drbdadm` cannot connect the resource.
fn configuration(resource: &Resource, disks: &[pool::Disks], program: &Path) -> String {
    let service = &resource.name.service;
    let mut volumes = String::new();
    for (index, (volume, disks)) in resource.volumes.iter().zip(disks).enumerate() {
        let minor = volume.minor;
        let data = disks.data.display();
        let meta = disks.meta.display();
        let _infallible = writeln!(
            volumes,
            "    volume {index} {{ device minor {minor}; disk \"{data}\"; meta-disk \"{meta}\"; }}"
        );
    }

    let family = if resource.endpoint.address.is_ipv4() { "ipv4" } else { "ipv6" };
    format!(
        "resource \"{name}\" {{\n  disk {{ fencing resource-and-stonith; }}\n  \
         handlers {{ fence-peer \"{program} volume fence-peer {service}\"; }}\n\
         {HOST_SECTION}\n    address {family} {address};\n{volumes}  }}\n}}\n",
        name = drbd::resource_name(service),
        program = program.display(),
        address = std::net::SocketAddr::new(resource.endpoint.address, resource.port),
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Executes the commands in the file that has its name and the extension `.sh`.
    const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/replica/postgres/tests/program");

    #[test]
    fn only_a_helper_that_would_start_the_handler_passes() {
        let Some(drbdadm) = tool::find("drbdadm-84") else {
            return muster_test_support::skip_or_panic("needs drbd-utils");
        };
        let directory = tempfile::tempdir().unwrap();
        let [helper, file, trace] = ["helper", "drbd.conf", "trace"].map(|name| directory.path().join(name));
        let text = format!(
            "resource muster-git {{\n  handlers {{ fence-peer \"touch {}; true volume fence-peer git\"; }}\n{HOST_SECTION}\n\
             address ipv4 127.0.0.1:7800; device minor 1000; disk /dev/data; meta-disk /dev/meta;\n}}\n}}\n",
            trace.display()
        );
        fs::write(&file, text).unwrap();
        let commands = format!("exec {} --config-file {} \"$@\"", drbdadm.display(), file.display());
        fs::write(helper.with_extension("sh"), commands).unwrap();
        std::os::unix::fs::symlink(SCRIPT, &helper).unwrap();
        let check = |helper: &str, service| check_helper(helper, &ServiceName::new(service).unwrap());
        assert_eq!(check(helper.to_str().unwrap(), "git"), Ok(()));
        assert!(!trace.exists(), "the handler has run");
        assert!(check(helper.to_str().unwrap(), "other").is_err());
        for helper in ["/bin/true", "/bin/echo", "/etc/passwd", "/no/drbdadm", "disabled", ""] {
            assert!(check(helper, "git").is_err(), "{helper}");
        }
    }

    #[test]
    fn a_handler_other_than_this_program_must_run() {
        assert_eq!(check_handler(std::env::current_exe().unwrap().to_str().unwrap()), Ok(()));
        let programs = ["/bin/true", "/bin/false", "/no/muster"];
        assert_eq!(programs.map(|program| check_handler(program).is_ok()), [true, false, false]);
    }
}
