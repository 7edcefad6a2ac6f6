//! Volumes that give a container the socket of a daemon that starts containers, virtual machines or units. Mounting a socket
//! read-only does not restrict its use.

use super::refusal;
use crate::spec::ContainerSpec;
use crate::spec::validate::SpecError;

const ENGINE: &str = "a container engine";

/// The file names of sockets, wherever they are, and their daemons.
const SOCKETS: [(&str, &str); 7] = [
    ("docker.sock", ENGINE),
    ("podman.sock", ENGINE),
    ("containerd.sock", ENGINE),
    ("crio.sock", ENGINE),
    ("cri-dockerd.sock", ENGINE),
    ("libvirt-sock", "libvirt"),
    ("virtqemud-sock", "libvirt"),
];

/// Refuses a volume that is such a socket or its directory.
pub(super) fn check(container: &ContainerSpec, at: &str) -> Result<(), SpecError> {
    let Some((source, daemon)) =
        container.folders().find_map(|source| Some((source, daemon_behind(source)?)))
    else {
        return Ok(());
    };
    Err(refusal(
        format!("{at}.volumes"),
        &format!("'{source}' lets the container delegate work to {daemon}"),
        "remove the volume; or, if the container starts nothing through it or you fence that work yourself, set \
         fenced_by_operator = true",
    ))
}

/// Warns about a volume that contains all of the host's sockets.
pub(super) fn warning(container: &ContainerSpec, at: &str) -> Option<String> {
    let source = container.folders().find(|source| matches!(components(source)[..], [] | ["run"]))?;
    Some(format!(
        "{at}.volumes: '{source}' contains the container engine's socket, and containers started through it keep running when \
         this host loses its lease; mount only the paths that the container needs"
    ))
}

fn daemon_behind(source: &str) -> Option<&'static str> {
    match components(source)[..] {
        ["run", "podman" | "containerd" | "crio"] | ["run", "user", _, "podman"] => Some(ENGINE),
        ["run", "libvirt"] => Some("libvirt"),
        ["run", "systemd"] | ["run", "systemd", "private"] => Some("systemd"),
        [.., name] => SOCKETS.iter().find(|(socket, _)| *socket == name).map(|(_, daemon)| *daemon),
        [] => None,
    }
}

/// The components of an absolute path, with `/var/run` resolved to `/run`.
fn components(path: &str) -> Vec<&str> {
    let mut components: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if components.starts_with(&["var", "run"]) {
        components.remove(0);
    }
    components
}
