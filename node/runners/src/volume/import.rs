//! Copies a directory, or a volume of a container engine, into a new file system. The source is only read.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use hyper::Method;
use muster_core::spec::driver::container;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};
use serde_json::Value;

use super::{VolumeError, file_system, tool};
use crate::engine::{Engine, EngineError, EngineRequest, Sockets, escaped};

/// The time that an engine has for each request.
const ENGINE_TIME: Duration = Duration::from_secs(30);
/// The interval between progress messages, in milliseconds.
const PROGRESS_MS: u16 = 5000;
/// `cp` is stopped after this much error output: on a full volume it would report every remaining file.
const ERROR_BYTES_MAX: usize = 400;
const MIB: u64 = 1 << 20;

/// Returns the directory with the data of `source`, an absolute path or the name of an engine's volume.
pub(super) fn find(source: &str) -> Result<PathBuf, VolumeError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let found =
        runtime.map_err(VolumeError::io("cannot start a runtime"))?.block_on(find_at(Sockets::USUAL, source));
    found.map_err(|why| VolumeError(format!("cannot import {source}: {why}")))
}

async fn find_at(sockets: Sockets, source: &str) -> Result<PathBuf, String> {
    let is_path = source.starts_with('/');
    let mut engines: Vec<Engine> = Vec::new();
    for wanted in [container::Engine::Podman, container::Engine::Docker] {
        match Engine::find_at(sockets, wanted).await {
            // Podman may also listen on Docker's socket.
            Ok(engine) if engines.iter().all(|known| known.kind != engine.kind) => engines.push(engine),
            Ok(_) | Err(EngineError::Absent) => {}
            // An engine that is out of order does not prevent the import of a directory.
            Err(_) if is_path => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let path = if is_path { PathBuf::from(source) } else { engine_volume(&engines, source).await? };
    let directory = match path.canonicalize() {
        Ok(directory) if directory.is_dir() => directory,
        Ok(_) => return Err("it is not a directory; import the directory that contains it".to_owned()),
        Err(error) => return Err(format!("{error}; correct --node or --from of 'musterctl volume import'")),
    };
    for engine in &engines {
        let running = get(engine, "listing the containers", "/containers/json").await;
        let running = running.map_err(|error| error.to_string())?;
        if let Some(name) = writer(&running, source, &directory) {
            return Err(format!(
                "the {} container {name} is using it; stop that container",
                engine.kind.name()
            ));
        }
    }
    Ok(directory)
}

async fn get(engine: &Engine, step: &'static str, path: &str) -> Result<Value, EngineError> {
    engine.ask(EngineRequest { step, method: Method::GET, path, body: None, limit: ENGINE_TIME }).await
}

async fn engine_volume(engines: &[Engine], name: &str) -> Result<PathBuf, String> {
    let mut found = Vec::new();
    for engine in engines {
        match get(engine, "inspecting a volume", &format!("/volumes/{}", escaped(name))).await {
            // Podman also accepts the prefix of a name.
            Ok(volume) => found.extend((volume["Name"] == name).then_some(volume)),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.to_string()),
        }
    }
    let why = match found.as_slice() {
        [] if engines.is_empty() => "no container engine is listening on this host",
        [] => "no container engine on this host has a volume of that name",
        [volume] => match volume["Mountpoint"].as_str() {
            Some(path) if volume["Driver"] == "local" && volume["Options"]["device"].is_null() => {
                return Ok(path.into());
            }
            _ => "its data is not in the engine's own directory",
        },
        _ => "both podman and Docker have a volume of that name",
    };
    Err(format!("{why}; pass the directory with the data to 'musterctl volume import --from'"))
}

/// The name of a running container that can write to the source or to a part of it.
fn writer<'a>(running: &'a Value, source: &str, directory: &Path) -> Option<&'a str> {
    let is_source = |mount: &Value| {
        let path = mount["Source"].as_str().and_then(|path| Path::new(path).canonicalize().ok());
        mount["RW"] != false
            && (mount["Name"] == source || path.is_some_and(|path| path.starts_with(directory)))
    };
    let mut containers = running.as_array().into_iter().flatten();
    let container =
        containers.find(|container| container["Mounts"].as_array().into_iter().flatten().any(is_source))?;
    Some(container["Names"][0].as_str().unwrap_or("without a name").trim_start_matches('/'))
}

/// The space that a directory and its contents take, in bytes.
pub(super) fn disk_usage(directory: &Path) -> Result<u64, VolumeError> {
    let measured = tool::run_to_end("du", [OsStr::new("-s"), OsStr::new("-B1"), directory.as_os_str()])?;
    Ok(measured.split_whitespace().next().and_then(|bytes| bytes.parse().ok()).unwrap_or(0))
}

/// Copies the contents and the attributes of the directory `source` to the root of an empty file system.
pub(super) fn copy(source: &Path, root: &Path, log: &dyn Fn(&str)) -> Result<(), VolumeError> {
    let shown = source.display();
    let failed = |why: String| VolumeError(format!("cannot import {shown}: {why}"));
    if root.starts_with(source) {
        return Err(failed("it contains the new volume; import the directory with the data".to_owned()));
    }
    let total = disk_usage(source)?;
    let empty = file_system::usage(root).map_err(VolumeError::io(root.display()))?;
    let total_mib = total.div_ceil(MIB);
    if total > empty.free_bytes {
        let free_mib = empty.free_bytes / MIB;
        return Err(failed(format!(
            "it has {total_mib} MiB, but the volume holds {free_mib} MiB; apply a larger size"
        )));
    }
    log(&format!("importing {total_mib} MiB from {shown}"));
    // A copy that outlived a killed caller would keep the device in use.
    let mut command = tool::command("setpriv")?;
    command
        .args(["--pdeathsig", "KILL", "cp", "-a", "-T"])
        .arg(source)
        .arg(root)
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().map_err(VolumeError::io("cp"))?;
    let progress = || {
        let copied =
            file_system::usage(root).map_or(0, |now| now.used_bytes.saturating_sub(empty.used_bytes));
        log(&format!("imported {} of {total_mib} MiB from {shown}", (copied / MIB).min(total_mib)));
    };
    let errors = error_output(&mut child, &progress).unwrap_or_else(|error| error.to_string());
    if !errors.is_empty() {
        let _exited = child.kill();
    }
    let status = child.wait().map_err(VolumeError::io("cp"))?;
    if !status.success() {
        let first = errors.lines().next().map_or_else(|| format!("cp failed ({status})"), str::to_owned);
        let remedy = if first.contains("No space left") { "; apply a larger size" } else { "" };
        return Err(failed(format!("{first}{remedy}")));
    }
    let owner = root.metadata().map_err(VolumeError::io(root.display()))?;
    log(&format!("imported {shown}, which belongs to {}:{}", owner.uid(), owner.gid()));
    Ok(())
}

/// Reads the error output of a program until it exits or has written too much, and calls `progress` meanwhile.
fn error_output(child: &mut Child, progress: &dyn Fn()) -> io::Result<String> {
    let Some(mut pipe) = child.stderr.take() else { return Ok(String::new()) };
    let mut text = [0; ERROR_BYTES_MAX];
    let mut length = 0;
    while length < text.len() {
        match poll(&mut [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)], PROGRESS_MS) {
            Ok(0) => progress(),
            Ok(_) => match pipe.read(&mut text[length..])? {
                0 => break,
                count => length += count,
            },
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(String::from_utf8_lossy(&text[..length]).into_owned())
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use hyper::StatusCode;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn a_source_is_found_unless_a_container_writes_to_it() {
        let data = tempfile::tempdir().unwrap();
        let path = |name: &str| data.path().canonicalize().unwrap().join(name);
        for name in ["idle", "busy/db"] {
            std::fs::create_dir_all(path(name)).unwrap();
        }
        let volume = |name: &str, options| {
            let volume =
                json!({ "Name": name, "Driver": "local", "Mountpoint": path(name), "Options": options });
            get(volume.to_string())
        };
        let mounts =
            json!([{ "Source": path("busy/db"), "RW": true }, { "Source": path("idle"), "RW": false }]);
        let routes = axum::Router::new()
            .route("/_ping", get("OK"))
            .route(
                "/containers/json",
                get(json!([{ "Names": ["/shop-db-1"], "Mounts": mounts }]).to_string()),
            )
            .route("/volumes/idle", volume("idle", Value::Null))
            .route("/volumes/id", volume("idle", Value::Null))
            .route("/volumes/busy", volume("busy", json!({})))
            .route("/volumes/nfs", volume("nfs", json!({ "device": ":/export" })))
            .fallback(StatusCode::NOT_FOUND);
        let (_engine, folder) = crate::engine::stand_in(routes).await;
        let socket = &*folder.path().join("socket").display().to_string().leak();
        let sockets = Sockets { podman: socket, docker: socket };
        let text = |name| path(name).display().to_string();
        for source in ["idle", &text("idle")] {
            assert_eq!(find_at(sockets, source).await, Ok(path("idle")));
        }
        for (source, expected) in [
            ("busy", "container shop-db-1 is using it"),
            (&text("busy"), "container shop-db-1 is using it"),
            ("id", "has a volume of that name"),
            ("other", "has a volume of that name"),
            ("nfs", "not in the engine's own directory"),
            (&text("missing"), "No such file or directory"),
            (socket, "it is not a directory"),
        ] {
            let error = find_at(sockets, source).await.unwrap_err();
            assert!(error.contains(expected), "{source}: {error}");
        }
    }
}
