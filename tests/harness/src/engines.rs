//! Container engines for hosts: each host has its own, which loses with its power what it keeps in memory.

use std::path::Path;
use std::sync::OnceLock;

use muster_test_support::PATIENCE;
use nix::unistd::Pid;

use super::machine::Started;
use super::sweep::{self, NAMESPACE_PREFIX};
use super::{HarnessError, Host, processes, tool, wait};

/// The image that hosts get. It has busybox, and finds the programs of the machine below `/usr` once that is mounted.
pub const IMAGE: &str = "localhost/muster-test:1";
/// Where engines take a registry without TLS: on their own host.
pub const REGISTRY: &str = "127.0.0.1:5000";
const APPLETS: &str = "sh ls cat sleep echo ps id kill true test env httpd wget";
/// The machine of the tests may have no right to raise its own limits, which podman's defaults exceed; and locks in the machine's
/// shared memory would be those of all hosts.
const PODMAN_CONF: &str = "[containers]\ndefault_ulimits = [\"nofile=16384:16384\", \"nproc=16384:16384\"]\n\
                           [engine]\nlock_type = \"file\"\nruntime = \"runc\"\n";

/// Gives a host control groups below `$1` of each hierarchy: its own `/sys` has none. Where this process is in a group already,
/// such as one that limits the memory of all tests, there is none to give, and what runs there stays in it. What is mounted already is
/// an earlier case's, whose groups were removed since: Docker can't start or limit anything in them.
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
/// What dockerd writes outside of its folders.
const DOCKERS_PLACES: &str = "for place in /etc/docker /opt; do mkdir -p $place; mountpoint -q $place || mount -t tmpfs none $place; done";

/// The controllers that tests limit something by, each with the file of its limit.
const CONTROLLERS: [(&str, &str); 2] = [("memory", "memory.limit_in_bytes"), ("cpu", "cpu.cfs_quota_us")];

/// Which engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Brand {
    /// Podman.
    Podman,
    /// Docker.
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

    /// What is missing here to run containers with it.
    #[must_use]
    pub fn obstacle(self) -> Option<String> {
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

/// An engine that runs on a host. To drop it leaves it to the host's end.
#[derive(Debug)]
pub struct Installed {
    engine: Started,
    /// The shell command that started it.
    start: String,
}

impl Installed {
    /// Starts it on a host that is on, with the image unless that is to be missing.
    ///
    /// # Errors
    /// When it does not answer in time.
    pub fn on(host: &Host, brand: Brand, muster: &Path, has_image: bool) -> Result<Self, HarnessError> {
        let (dir, log) = (host.dir().join(brand.name()), host.dir().join("engine.log"));
        std::fs::create_dir_all(&dir).map_err(HarnessError::io(format!("{}", dir.display())))?;
        let image = image(&dir)?;
        let dir = dir.display().to_string();
        // What is there of the machine's own /run is nobody's business: only these engines are found. It is
        // shared, as under systemd.
        let memory = "mountpoint -q /run || mount --make-shared -t tmpfs none /run; mkdir -p /run/podman";
        host.machine().run(Path::new("sh"), &["-c", memory])?.success()?;
        host.machine().run(Path::new("sh"), &["-c", CONTROL_GROUPS, "sh", &group()])?.success()?;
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
                host.machine().run(Path::new("sh"), &["-c", DOCKERS_PLACES])?.success()?;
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

    /// Kills a Docker, and starts one that takes over its containers.
    ///
    /// # Errors
    /// When it does not answer in time.
    pub fn restart_with_live_restore(&mut self, host: &Host) -> Result<(), HarnessError> {
        self.kill()?;
        let (start, log) = (format!("{} --live-restore", self.start), host.dir().join("engine.log"));
        self.engine = host.machine().spawn(Path::new("sh"), &["-c", &start], &log)?;
        until_it_answers(host, Brand::Docker)
    }

    /// Ends it, but not its containers.
    ///
    /// # Errors
    /// When it does not end.
    pub fn kill(&mut self) -> Result<(), HarnessError> {
        self.engine.kill()
    }
}

fn until_it_answers(host: &Host, brand: Brand) -> Result<(), HarnessError> {
    wait::until(PATIENCE, &format!("{} on {}", brand.name(), host.name()), || {
        ask(host, brand, &["http://engine/_ping"]).map(drop).map_err(|error| error.to_string())
    })
}

/// Gives the engine of a host the files of [`IMAGE`] under another name, with one instruction of a Dockerfile.
///
/// # Errors
/// When the engine refuses.
pub fn import(host: &Host, brand: Brand, name: &str, instruction: &str) -> Result<(), HarnessError> {
    let tar = format!("@{}", image(&host.dir().join(brand.name()))?);
    let url = format!(
        "http://engine/images/create?fromSrc=-&repo={name}&changes={}",
        instruction.replace(' ', "%20")
    );
    ask(host, brand, &["-H", "Content-Type: application/x-tar", "--data-binary", &tar, &url]).map(drop)
}

/// Leaves the podman of a host as an interrupted removal does: a task's container is in its database, but not in its storage. It must
/// have no other container.
///
/// # Errors
/// When podman refuses, or still lists its containers afterwards.
pub fn half_remove(host: &Host, name: &str, task: &str) -> Result<(), HarnessError> {
    let container = serde_json::json!({ "Image": IMAGE, "Cmd": ["true"], "Labels": { "muster.task": task } });
    let url = format!("http://engine/containers/create?name={name}");
    ask(host, Brand::Podman, &["-H", "Content-Type: application/json", "-d", &container.to_string(), &url])?;
    // Other bytes in the lock file make podman read the list again.
    let forget = "cd \"$1\"; for list in *containers.json; do echo [] > $list; done; head -c 64 /dev/urandom > containers.lock";
    let storage = host.dir().join("podman/root/overlay-containers").display().to_string();
    host.machine().run(Path::new("sh"), &["-ec", forget, "sh", &storage])?.success()?;
    match ask(host, Brand::Podman, &["http://engine/containers/json?all=1"]) {
        Ok(listed) => Err(HarnessError::broken(format!("podman still lists its containers: {listed}"))),
        Err(_) => Ok(()),
    }
}

/// The processes of a host's engines, with those that they have for each container.
///
/// # Errors
/// When there is none.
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

/// Removes what the engines have left of their control groups, once none runs.
pub fn remove_groups() {
    sweep::remove_groups(|name| name == group());
}

/// The controllers by which engines of this host can limit something. A folder of that name says nothing: podman makes it.
///
/// # Errors
/// When the host can't be asked.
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

/// Asks the engine of a host; its answer.
///
/// # Errors
/// When it refuses, or does not answer.
pub fn ask(host: &Host, brand: Brand, args: &[&str]) -> Result<String, HarnessError> {
    let line = [&["-sSf", "-m", "10", "--unix-socket", brand.socket()][..], args].concat();
    Ok(host.machine().run(Path::new("curl"), &line)?.success()?.stdout)
}

/// Tells the podman of a host who it is to [`REGISTRY`], as the manual says it.
///
/// # Errors
/// When the registry refuses.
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

/// The command of a podman that keeps its files in this folder.
fn podman_in(dir: &str) -> String {
    format!(
        "podman --root {dir}/root --runroot /run/podman/containers --tmpdir /run/podman/tmp \
         --network-config-dir {dir}/networks --storage-driver overlay"
    )
}

/// The image as a tar, in a folder of its host.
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
