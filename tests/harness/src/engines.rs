//! Container engines for the test hosts. Each host has its own engine, which loses its in-memory state when the host loses power.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::OnceLock;

use muster_test_support::PATIENCE;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::unistd::Pid;

use super::machine::Started;
use super::sweep::{self, NAMESPACE_PREFIX};
use super::{HarnessError, Host, processes, tool, wait};

/// The test image. It contains busybox, and can run the machine's programs once `/usr` is mounted.
pub const IMAGE: &str = "localhost/muster-test:1";
/// The address, on each engine's own host, at which it accepts a registry without TLS.
pub const REGISTRY: &str = "127.0.0.1:5000";
const APPLETS: &str = "sh ls cat sleep echo ps id kill true test env httpd wget";
/// The test machine may not be allowed to raise its own limits, which Podman's defaults exceed. Locks in shared memory would be
/// shared by all hosts.
const PODMAN_CONF: &str = "[containers]\ndefault_ulimits = [\"nofile=16384:16384\", \"nproc=16384:16384\"]\n\
                           [engine]\nlock_type = \"file\"\nruntime = \"runc\"\n";

/// Gives a host control groups below `$1` in each hierarchy, because its own `/sys` has none. A hierarchy in which this process
/// is already in a group, such as one that limits the memory of all tests, is skipped, and the host's processes stay in that
/// group. Existing mounts are removed first: they belong to an earlier case whose groups have been deleted, so Docker could not
/// start or limit containers in them.
const CONTROL_GROUPS: &str = "
set -e
while mountpoint -q /sys/fs/cgroup; do umount -l /sys/fs/cgroup; done
mount -t tmpfs none /sys/fs/cgroup
all=/sys/fs/cgroup/.all
mkdir $all
while IFS=: read -r _ names path; do
  [ -n \"$names\" ] && [ \"$path\" = / ] || continue
  case $names in name=*) which=none,$names ;; *) which=$names ;; esac
  mount -t cgroup -o $which none $all
  mkdir -p $all/$1 /sys/fs/cgroup/${names#name=}
  [ $names != cpuset ] || for file in cpus mems; do cat $all/cpuset.$file > $all/$1/cpuset.$file; done
  mount --bind $all/$1 /sys/fs/cgroup/${names#name=}
  umount $all
done < /proc/self/cgroup
rmdir $all
mountpoint -q /sys/fs/cgroup/devices || mount -t cgroup2 none /sys/fs/cgroup";
/// The Docker of an earlier case leaves the policy `DROP`, which blocks the ports that Podman publishes.
const RESET_FORWARDING: &str = "! command -v iptables || iptables -P FORWARD ACCEPT";
/// Hides these directories of the machine under a tmpfs, unless an earlier case has done so. They may be mount points on the
/// machine too, so the tmpfs is recognised by its source. It is shared, as under systemd.
const HIDE: &str = r#"
set -e
for place; do
  mkdir -p $place
  grep -q "^muster-engines $(realpath $place) " /proc/self/mounts || mount --make-shared -t tmpfs muster-engines $place
done"#;

/// The controllers with which tests set limits, each with its limit file.
const CONTROLLERS: [(&str, &str); 2] = [("memory", "memory.limit_in_bytes"), ("cpu", "cpu.cfs_quota_us")];

/// A container engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Brand {
    Podman,
    Docker,
}

impl Brand {
    /// Its name in service files.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Podman => "podman",
            Self::Docker => "docker",
        }
    }

    fn socket(self) -> &'static str {
        match self {
            Self::Podman => "/run/podman/podman.sock",
            Self::Docker => "/run/docker.sock",
        }
    }

    /// The missing prerequisite for running containers with this engine, if any.
    #[must_use]
    pub fn skip_reason(self) -> Option<String> {
        let needed: &[&str] = match self {
            Self::Podman => &["podman", "conmon", "runc", "busybox", "curl"],
            Self::Docker => &["dockerd", "containerd", "runc", "busybox", "curl"],
        };
        let is_there = |program: &&&str| {
            tool::run("sh", &["-c", &format!("command -v {program}")]).is_ok_and(|found| found.status == 0)
        };
        needed.iter().find(|program| !is_there(program)).map(|program| format!("there is no {program}"))
    }
}

/// An engine that is running on a host. Dropping this leaves it running until the host is shut down.
#[derive(Debug)]
pub struct Installed {
    engine: Started,
    /// The shell command that started it.
    start: String,
}

impl Installed {
    /// Starts the engine on a running host, and imports the test image if `has_image` is set.
    ///
    /// # Errors
    /// If the engine does not respond in time.
    pub fn on(host: &Host, brand: Brand, muster: &Path, has_image: bool) -> Result<Self, HarnessError> {
        let (dir, log) = (host.dir().join(brand.name()), host.dir().join("engine.log"));
        std::fs::create_dir_all(&dir).map_err(HarnessError::io(format!("{}", dir.display())))?;
        let image = image(&dir)?;
        let dir = dir.display().to_string();
        // Each host must find only its own engines.
        host.machine().run(Path::new("sh"), &["-c", HIDE, "sh", "/run"])?.success()?;
        host.machine().run(Path::new("mkdir"), &["-p", "/run/podman"])?.success()?;
        host.machine().run(Path::new("sh"), &["-c", CONTROL_GROUPS, "sh", &group()])?.success()?;
        host.attach_freezer()?;
        let start = match brand {
            Brand::Podman => {
                host.machine().run(Path::new("sh"), &["-c", RESET_FORWARDING])?.success()?;
                host.write("containers.conf", PODMAN_CONF)?;
                let registries = host.write(
                    "registries.conf",
                    &format!("[[registry]]\nlocation = {REGISTRY:?}\ninsecure = true\n"),
                )?;
                let podman = podman_in(&dir);
                let import = format!("{podman} image exists {IMAGE} || {podman} import {image} {IMAGE}");
                let import = if has_image { import } else { "true".to_owned() };
                format!(
                    "export CONTAINERS_CONF={} CONTAINERS_REGISTRIES_CONF={registries:?} XDG_CONFIG_HOME={dir}/config; \
                     {import}; exec {podman} system service --time 0 unix://{}",
                    host.dir().join("containers.conf").display(),
                    brand.socket()
                )
            }
            Brand::Docker => {
                // dockerd writes to these besides its own directories.
                host.machine().run(Path::new("sh"), &["-c", HIDE, "sh", "/etc/docker", "/opt"])?.success()?;
                let runtime = serde_json::json!({ "path": muster, "runtimeArgs": ["container-runtime"] });
                let config =
                    host.write("daemon.json", &format!("{{\"runtimes\": {{\"muster\": {runtime}}}}}"))?;
                format!(
                    "exec dockerd --config-file {} --data-root {dir}/root --host unix://{} --default-ulimit \
                     nofile=16384:16384",
                    config.display(),
                    brand.socket()
                )
            }
        };
        let engine = host.machine().spawn(Path::new("sh"), &["-c", &start], &log)?;
        let installed = Self { engine, start };
        until_it_answers(host, brand)?;
        let has = format!("http://engine/images/{IMAGE}/json");
        if brand == Brand::Docker && has_image && ask(host, brand, &[&has]).is_err() {
            let (name, tag) = IMAGE.split_once(':').unwrap_or((IMAGE, "latest"));
            let url = format!("http://engine/images/create?fromSrc=-&repo={name}&tag={tag}");
            ask(
                host,
                brand,
                &["-H", "Content-Type: application/x-tar", "--data-binary", &format!("@{image}"), &url],
            )?;
        }
        Ok(installed)
    }

    /// Kills the Docker daemon, and starts one that takes over its containers.
    ///
    /// # Errors
    /// If the engine does not respond in time.
    pub fn restart_with_live_restore(&mut self, host: &Host) -> Result<(), HarnessError> {
        self.kill()?;
        let (start, log) = (format!("{} --live-restore", self.start), host.dir().join("engine.log"));
        self.engine = host.machine().spawn(Path::new("sh"), &["-c", &start], &log)?;
        until_it_answers(host, Brand::Docker)
    }

    /// Kills the engine, but not its containers.
    ///
    /// # Errors
    /// If it does not exit.
    pub fn kill(&mut self) -> Result<(), HarnessError> {
        self.engine.kill()
    }
}

fn until_it_answers(host: &Host, brand: Brand) -> Result<(), HarnessError> {
    wait::until_with_backoff(PATIENCE, &format!("{} on {}", brand.name(), host.name()), || {
        ask(host, brand, &["http://engine/_ping"]).map(drop).map_err(|error| error.to_string())
    })
}

/// Imports the files of [`IMAGE`] into a host's engine under another name, with one Dockerfile instruction applied.
///
/// # Errors
/// If the engine rejects the request.
pub fn import(host: &Host, brand: Brand, name: &str, instruction: &str) -> Result<(), HarnessError> {
    let tar = format!("@{}", image(&host.dir().join(brand.name()))?);
    let url = format!(
        "http://engine/images/create?fromSrc=-&repo={name}&changes={}",
        instruction.replace(' ', "%20")
    );
    ask(host, brand, &["-H", "Content-Type: application/x-tar", "--data-binary", &tar, &url]).map(drop)
}

/// Puts a host's Podman into the state after an interrupted removal: a task's container is in its database, but not in its
/// storage.
///
/// # Errors
/// If Podman rejects a request, or can still list its containers afterwards.
pub fn half_remove(host: &Host, name: &str, task: &str) -> Result<(), HarnessError> {
    let container = serde_json::json!({ "Image": IMAGE, "Cmd": ["true"], "Labels": { "muster.task": task } });
    let url = format!("http://engine/containers/create?name={name}");
    ask(host, Brand::Podman, &["-H", "Content-Type: application/json", "-d", &container.to_string(), &url])?;
    let storage = host.dir().join("podman/root/overlay-containers");
    remove_from_storage(&storage, name).map_err(HarnessError::io(storage.display().to_string()))?;
    match ask(host, Brand::Podman, &["http://engine/containers/json?all=1"]) {
        Ok(listed) => Err(HarnessError::broken(format!("podman still lists its containers: {listed}"))),
        Err(_) => Ok(()),
    }
}

/// Deletes one container from the lists of Podman's storage. The agent's probe can create and remove its own at any time.
fn remove_from_storage(storage: &Path, name: &str) -> std::io::Result<()> {
    let mut lock = File::options().write(true).open(storage.join("containers.lock"))?;
    let whole_file = libc::flock {
        l_type: libc::F_WRLCK.try_into().map_err(std::io::Error::other)?,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(&lock, FcntlArg::F_SETLKW(&whole_file))?;

    let lists = ["containers.json", "volatile-containers.json"].map(|list| storage.join(list));
    for list in lists.iter().filter(|list| list.exists()) {
        let mut containers: Vec<serde_json::Value> = serde_json::from_slice(&std::fs::read(list)?)?;
        containers.retain(|container| container["names"][0] != name);
        std::fs::write(list, serde_json::to_vec(&containers)?)?;
    }

    // Podman reloads the lists when the content of the lock file has changed.
    std::io::copy(&mut File::open("/dev/urandom")?.take(64), &mut lock).map(drop)
}

/// The processes of a host's engines, including their per-container processes.
///
/// # Errors
/// If there is none.
pub fn processes(host: &Host) -> Result<Vec<Pid>, HarnessError> {
    let mut all = processes::inside(host.namespace())?;
    all.retain(|pid| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        ["podman", "conmon", "dockerd", "containerd"].iter().any(|known| name.starts_with(known))
    });
    if all.is_empty() { Err(HarnessError::broken("no engine runs")) } else { Ok(all) }
}

/// The control group of everything that the engines of this process run.
fn group() -> String {
    format!("{NAMESPACE_PREFIX}{}-engines", std::process::id())
}

/// Removes the control groups that the engines have left behind. No engine may be running.
pub fn remove_groups() {
    sweep::remove_groups(|name| name == group());
}

/// The controllers with which this host's engines can set limits. A directory of that name is no proof, because Podman creates
/// it.
///
/// # Errors
/// If the check cannot be run on the host.
pub fn controllers(host: &Host) -> Result<Vec<&'static str>, HarnessError> {
    let mut found = Vec::new();
    for (name, limit) in CONTROLLERS {
        let look = format!(
            "test -e /sys/fs/cgroup/{name}/{limit} || grep -qsw {name} /sys/fs/cgroup/cgroup.controllers"
        );
        if host.machine().run(Path::new("sh"), &["-c", &look])?.status == 0 {
            found.push(name);
        }
    }
    Ok(found)
}

/// Sends a request to a host's engine, and returns the response.
///
/// # Errors
/// If the engine rejects the request or does not respond.
pub fn ask(host: &Host, brand: Brand, args: &[&str]) -> Result<String, HarnessError> {
    let line = [&["-sSf", "-m", "10", "--unix-socket", brand.socket()][..], args].concat();
    Ok(host.machine().run(Path::new("curl"), &line)?.success()?.stdout)
}

/// Logs a host's Podman in to [`REGISTRY`], as the manual describes.
///
/// # Errors
/// If the registry rejects the login.
pub fn log_in(host: &Host, user: &str, password: &str) -> Result<(), HarnessError> {
    let dir = host.dir().join(Brand::Podman.name()).display().to_string();
    let login = format!(
        "CONTAINERS_CONF={:?} {} login --authfile {dir}/config/containers/auth.json --tls-verify=false \
         -u {user} -p {password} {REGISTRY}",
        host.dir().join("containers.conf"),
        podman_in(&dir),
    );
    host.machine().run(Path::new("sh"), &["-c", &login])?.success().map(drop)
}

/// The command line of a Podman that keeps its files in `dir`.
fn podman_in(dir: &str) -> String {
    format!(
        "podman --root {dir}/root --runroot /run/podman/containers --tmpdir /run/podman/tmp \
         --network-config-dir {dir}/networks --storage-driver overlay"
    )
}

/// Builds the image as a tar file in `dir`, and returns its path.
fn image(dir: &Path) -> Result<String, HarnessError> {
    static BUSYBOX: OnceLock<String> = OnceLock::new();
    let busybox = BUSYBOX.get_or_init(|| {
        tool::run("sh", &["-c", "command -v busybox"])
            .map(|found| found.stdout.trim().to_owned())
            .unwrap_or_default()
    });
    let tar = dir.join("image.tar").display().to_string();
    if Path::new(&tar).exists() {
        return Ok(tar);
    }
    let root = dir.join("image").display().to_string();
    let script = format!(
        "set -e; mkdir -p {root}/bin {root}/etc {root}/usr {root}/tmp {root}/run; cp {busybox} {root}/bin/busybox; \
         for applet in {APPLETS}; do ln -sf busybox {root}/bin/$applet; done; \
         ln -sfn usr/lib {root}/lib; ln -sfn usr/lib64 {root}/lib64; \
         printf 'root:x:0:0:root:/:/bin/sh\\napp:x:1000:1000::/:/bin/sh\\n' > {root}/etc/passwd; \
         printf 'root:x:0:\\napp:x:1000:\\n' > {root}/etc/group; chmod 1777 {root}/tmp; tar -C {root} -cf {tar} ."
    );
    tool::run("sh", &["-c", &script])?.success()?;
    Ok(tar)
}
