//! Adjusts a container that its runtime has created, before its program starts (decision 41).
//!
//! ```text
//!   /dev/.muster/fd            mounted on /proc/1/fd: links to the standard streams of the main process
//!   /dev/.muster/resolv.conf   mounted on /etc/resolv.conf: names the container's resolver
//! ```
//!
//! The links cover a directory of the task's init, and give the container no access to that process. The files are in the
//! container's `/dev`, because that file system is in memory, is private to the container and has its SELinux label.
//!
//! A step that fails is logged, and the container starts without it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::sync::Arc;
use std::time::Duration;

use hyper::Method;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::main_process::{self, Found, MainProcess};
use super::order::{ClusterDns, Link};
use super::populate::Volumes;
use super::resolver::{self, Resolver};
use super::{ask, links, runtime};
use crate::engine::{Engine, EngineError, Kind};
use crate::task_clock;

const DIRECTORY: &str = "/dev/.muster";
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The longest wait for the adjustments, which take about a millisecond.
const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The same if they may include a copy to a new volume. Docker has a minute for the whole start.
pub(super) const TIME_LIMIT_WITH_VOLUMES: Duration = Duration::from_secs(50);

/// The adjustments for one container.
pub(super) struct Preparation {
    /// The path of its PID namespace.
    pub namespace: String,
    /// Whether its main process is PID 1.
    pub is_nested: bool,
    pub dns: Option<ClusterDns>,
    pub links: Vec<Link>,
    pub volumes: Arc<Volumes>,
}

impl Preparation {
    /// Must be called after attaching to the container, and before starting it.
    pub async fn arrange(self, engine: &Engine, id: &str) -> Result<(), EngineError> {
        let mut known = Value::Null;
        // Docker does not answer this request during the start.
        if engine.kind == Kind::Podman || !self.volumes.directories.is_empty() {
            let path = format!("/containers/{id}/json");
            known = ask(engine, "inspecting the container", Method::GET, &path, None).await?;
        }
        let root = known["GraphDriver"]["Data"]["MergedDir"].as_str().map(str::to_owned);
        match engine.kind {
            // Podman creates the process when a client attaches.
            Kind::Podman => self.apply(known["State"]["Pid"].as_i64().unwrap_or_default(), root).await,
            // Docker creates and starts it in one request, during which Muster's runtime connects.
            Kind::Docker => match UnixListener::bind(runtime::socket_of(&self.namespace)) {
                Ok(listener) => drop(tokio::spawn(self.serve_runtime(listener, root))),
                Err(error) => report(Err(error)),
            },
        }
        Ok(())
    }

    /// The runtime sends the host's ID of the process, and waits until the connection is closed.
    async fn serve_runtime(self, listener: UnixListener, root: Option<String>) {
        let served = async {
            let (mut stream, _) = listener.accept().await?;
            self.apply(stream.read_i64().await?, root).await;
            Ok(())
        };
        report(served.await);
    }

    /// `root` is the host's path of the container's root file system.
    async fn apply(self, pid: i64, root: Option<String>) {
        let (done, is_done) = oneshot::channel();
        let host = Handle::current();
        let limit = if self.volumes.directories.is_empty() { TIME_LIMIT } else { TIME_LIMIT_WITH_VOLUMES };
        // The thread stays in the container's namespaces, so it must not come from a pool.
        let thread = std::thread::Builder::new().name("container".to_owned()).spawn(move || {
            self.volumes.populate(pid, root.as_deref());
            let resolver = self.adjust(pid, host);
            done.send(()).unwrap_or_default();
            report(resolver.map(|resolver| resolver.map_or((), Resolver::serve)));
        });
        report(thread.map(drop));
        let _late = task_clock::timeout(limit, is_done).await;
    }

    /// Changes the namespaces of this thread. If it returns a resolver, the thread is in the container's network namespace.
    fn adjust(self, pid: i64, host: Handle) -> io::Result<Option<Resolver>> {
        let mounts = File::open(format!("/proc/{pid}/ns/mnt"))?;
        let network = File::open(format!("/proc/{pid}/ns/net"))?;
        let own_pid = main_process::numbers(&pid.to_string())?.pop();
        let Found::Here(_) = MainProcess::find(pid, self.is_nested)? else {
            // The runner removes a container that is outside its task.
            return Ok(None);
        };
        let Some(own_pid) = own_pid else { return Ok(None) };

        let has_host_network = network.metadata()?.ino() == fs::metadata("/proc/self/ns/net")?.ino();
        let dns = if has_host_network { None } else { self.dns };
        if !self.links.is_empty() && !has_host_network {
            setns(&network, CloneFlags::CLONE_NEWNET)?;
            report(links::open(self.links, &host));
        }
        if self.is_nested && dns.is_none() {
            return Ok(None);
        }

        let own_mounts = File::open("/proc/self/ns/mnt")?;
        enter(&mounts)?;
        if !self.is_nested {
            report(link_streams(own_pid));
        }

        let Some(dns) = dns else { return Ok(None) };
        setns(network, CloneFlags::CLONE_NEWNET)?;
        let resolver = replace_name_servers(dns, host)?;
        // Otherwise the container's file systems would still be busy when the engine removes it.
        setns(own_mounts, CloneFlags::CLONE_NEWNS)?;
        Ok(Some(resolver))
    }
}

fn report(result: io::Result<()>) {
    if let Err(error) = result {
        eprintln!("muster: the container may lack /proc/1/fd, its links or the names of services: {error}");
    }
}

/// Enters a mount namespace, and creates [`DIRECTORY`] in it.
fn enter(mounts: &File) -> io::Result<()> {
    let host_devices = fs::metadata("/dev")?.dev();
    unshare(CloneFlags::CLONE_FS)?;
    setns(mounts, CloneFlags::CLONE_NEWNS)?;
    let devices = fs::symlink_metadata("/dev")?;
    if !devices.is_dir() || devices.dev() == host_devices || statfs("/dev")?.filesystem_type() != TMPFS_MAGIC
    {
        return Err(io::Error::other("its /dev is a volume; list single devices in 'devices' instead"));
    }
    create_directory(DIRECTORY)
}

fn create_directory(path: &str) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

fn bind(source: &str, target: &str) -> io::Result<()> {
    Ok(mount(Some(source), target, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}

fn link_streams(main_pid: i32) -> io::Result<()> {
    let links = format!("{DIRECTORY}/fd");
    create_directory(&links)?;
    for stream in 0..=2 {
        symlink(format!("/proc/{main_pid}/fd/{stream}"), format!("{links}/{stream}"))?;
    }
    bind(&links, "/proc/1/fd")
}

fn replace_name_servers(dns: ClusterDns, host: Handle) -> io::Result<Resolver> {
    // A link in the image could lead through /proc to a file of the host, which this process may read.
    if !fs::symlink_metadata("/etc")?.is_dir() || !fs::symlink_metadata(RESOLV_CONF)?.is_file() {
        return Err(io::Error::other(
            "its /etc/resolv.conf is not a regular file; remove the link from the image",
        ));
    }
    let original = File::open(RESOLV_CONF)?;
    let text = resolver::read_configuration(&original)?;
    let resolver = Resolver::bind(dns, original, host)?;
    let replacement = format!("{DIRECTORY}/resolv.conf");
    fs::write(&replacement, resolver::with_name_server(&text, resolver.address))?;
    fs::set_permissions(&replacement, Permissions::from_mode(0o644))?;
    bind(&replacement, RESOLV_CONF)?;
    Ok(resolver)
}
