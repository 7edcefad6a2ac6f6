//! File systems that move with their service, on loop devices.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use muster_harness::engines::{self, Brand};
use muster_harness::{Cluster, HarnessError, Host, processes, stamping, tool, wait};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::groups::end;
use crate::stage::TestResult;

const MIB: u64 = 1 << 20;
/// The amount of unsynced data that the service writes at each start.
const UNWRITTEN: u64 = 64 * MIB;
/// The time limit for the kernel's multiple mount protection (MMP) to check whether another host has mounted a file system.
const ASKED: Duration = Duration::from_secs(60);

/// An image file with a file system, attached as a block device.
struct Disk {
    file: PathBuf,
    device: String,
}

impl Disk {
    fn make(cluster: &Cluster, name: &str, features: &[&str]) -> Result<Self, HarnessError> {
        Self::attach(Self::format(cluster, name, features)?)
    }

    fn format(cluster: &Cluster, name: &str, features: &[&str]) -> Result<PathBuf, HarnessError> {
        let file = cluster.dir().join(name);
        let made = File::create(&file).and_then(|file| file.set_len(4 * UNWRITTEN));
        made.map_err(HarnessError::io(format!("{}", file.display())))?;
        let path = file.display().to_string();
        tool::run("mkfs.ext4", &[&["-q", "-F"][..], features, &[path.as_str()]].concat())?.success()?;
        Ok(file)
    }

    fn attach(file: PathBuf) -> Result<Self, HarnessError> {
        let path = file.display().to_string();
        let device = tool::run("losetup", &["--show", "--find", &path])?.success()?.stdout.trim().to_owned();
        Ok(Self { file, device })
    }

    /// The total number of bytes written to the device.
    fn written(&self) -> Result<u64, HarnessError> {
        let path = self.device.replace("/dev/", "/sys/block/") + "/stat";
        let stat = std::fs::read_to_string(&path).map_err(HarnessError::io(path))?;
        let sectors = stat.split_whitespace().nth(6).and_then(|sectors| sectors.parse::<u64>().ok());
        Ok(sectors.ok_or_else(|| HarnessError::broken(stat))? * 512)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A device that is still in use is detached once it is released.
        if let Err(error) = tool::run("losetup", &["--detach", &self.device]) {
            eprintln!("{}: {error}", self.file.display());
        }
    }
}

/// Attaches one image at the same path on all hosts, through a separate loop device each, to approximate separate kernels.
fn share(cluster: &Cluster, file: &Path) -> Result<(Vec<Disk>, String), HarnessError> {
    let path = file.with_extension("shared");
    File::create(&path).map_err(HarnessError::io(format!("{}", path.display())))?;
    let path = path.display().to_string();
    let mut disks = Vec::new();
    for host in cluster.hosts() {
        let disk = Disk::attach(file.to_owned())?;
        host.machine().run(Path::new("mount"), &["--bind", &disk.device, &path])?.success()?;
        disks.push(disk);
    }
    Ok((disks, path))
}

fn directory(cluster: &Cluster, name: &str) -> Result<String, HarnessError> {
    let path = cluster.dir().join(name);
    std::fs::create_dir_all(&path).map_err(HarnessError::io(format!("{}", path.display())))?;
    Ok(path.display().to_string())
}

/// The data follows the service, and is visible only to its tasks. A move flushes all data, even if the tasks use up their stop
/// timeout. A host that is cut off writes nothing more. Killing the mount's holder restarts all tasks.
pub fn follow_the_service(cluster: &mut Cluster, engine: Option<Brand>) -> TestResult {
    let service = &format!("files-{}", engine.map_or("exec", Brand::name));
    let (disks, device) = share(cluster, &Disk::format(cluster, &format!("{service}.img"), &[])?)?;
    let all_written = || disks.iter().map(Disk::written).sum::<Result<u64, HarnessError>>();
    let path = directory(cluster, "files")?;
    cluster.api().apply(&users_of(cluster, service, (&device, &path), engine))?;
    let starts = |cluster: &Cluster, count: u32| {
        let expected = format!("start {count}");
        cluster.ctl(&["service", "logs", service, "--all-hosts"]).eventually_prints(&[&expected])
    };
    let first = cluster.stamps().running(service, PATIENCE)?;
    starts(cluster, 1)?;
    if Path::new(&path).join("starts").exists() {
        return Err(HarnessError::broken("the host sees what is mounted for the service"));
    }
    lent_on(cluster, 0)?;
    let before = all_written()?;
    let to = cluster.others(&[&first.node]).swap_remove(0);
    cluster.api().move_service(service, &to, false)?;
    let (second, _gap) = cluster.stamps().next_run(service, &first, PATIENCE)?;
    starts(cluster, 2)?;
    let moved = all_written()?;
    if moved - before < UNWRITTEN {
        return Err(HarnessError::broken("an orderly stop did not write what there was"));
    }
    cluster.network().cut(&second.node)?;
    let third = cluster.stamps().next_run(service, &second, PATIENCE);
    let after = all_written();
    cluster.network().heal(&second.node)?;
    let ((third, _gap), written) = (third?, after?.saturating_sub(moved));
    println!("    cut off: {} MiB written of {}", written / MIB, UNWRITTEN / MIB);
    starts(cluster, 3)?;
    if written > UNWRITTEN / 2 {
        return Err(HarnessError::safety(format!("{written} bytes were written after the lease")));
    }
    cluster.wait_until_healthy()?;
    end(cluster, service, &third.node, "hold-mount")?;
    let (fourth, _gap) = cluster.stamps().next_run(service, &third, PATIENCE)?;
    starts(cluster, 4)?;
    let before = all_written()?;
    cluster.host(&fourth.node)?.kill_guard()?;
    cluster.stamps().next_run(service, &fourth, PATIENCE)?;
    starts(cluster, 5)?;
    let written = all_written()?.saturating_sub(before);
    println!("    guard killed: {} MiB written of {}", written / MIB, UNWRITTEN / MIB);
    if written > UNWRITTEN / 2 {
        return Err(HarnessError::safety(format!("{written} bytes were written after the guard's end")));
    }
    cluster.stamps().check_no_overlap(service)?;
    cluster.wait_until_healthy()?;
    cluster.api().remove_service(service)?;
    let umount = |host: &Host| host.machine().run(Path::new("umount"), &[&device])?.success().map(drop);
    cluster.hosts().iter().try_for_each(umount)
}

/// A service of two tasks on one file system. The second, which may be a container, counts its starts there.
fn users_of(cluster: &Cluster, service: &str, (device, path): (&str, &str), engine: Option<Brand>) -> String {
    let mounts = format!("mounts = [{{ device = {device:?}, path = {path:?}, type = \"ext4\" }}]\n");
    let (table, folder) = match engine {
        None => ("exec]\n".to_owned(), path.to_owned()),
        Some(brand) => {
            let volumes = format!("volumes = [\"{path}/new:/data\", ");
            (
                format!(
                    "container]\n{}",
                    stamping::container_config(brand, cluster).replace("volumes = [", &volumes)
                ),
                "/data".to_owned(),
            )
        }
    };
    // Synced data survives a partition, and unsynced data does not.
    let writer = stamping::shell(&format!(
        "cd {path} && echo >> starts && /usr/bin/sync starts && echo start $(wc -l < starts) && cd {folder} && rm -f big && \
         head -c {UNWRITTEN} /dev/zero > big && {}",
        stamping::command(cluster)
    ));
    let reader = stamping::shell(&format!("trap '' TERM; cd {path} && exec sleep 1000"));
    format!(
        "[[service]]\nname = {service:?}\nenforcement = \"user\"\nfenced_by_operator = true\nstop_timeout = \"1s\"\n\
         [[service.task]]\nname = \"reader\"\n{mounts}[service.task.exec]\n{reader}\
         [[service.task]]\nname = \"writer\"\n{mounts}[service.task.{table}{writer}"
    )
}

/// Waits until exactly `hosts` hosts have a temporary bind mount for a container in their own mount table.
fn lent_on(cluster: &Cluster, hosts: usize) -> TestResult {
    wait::until_with_backoff(PATIENCE, &format!("{hosts} hosts to see what is lent"), || {
        let sees = |host: &&Host| {
            let found = host.machine().run(Path::new("grep"), &["-F", ".mounts+", "/proc/self/mounts"]);
            found.is_ok_and(|found| found.status == 0)
        };
        let count = cluster.hosts().iter().filter(sees).count();
        if count == hosts { Ok(()) } else { Err(format!("{count} do")) }
    })
}

/// A container's task is killed while its engine hangs and its temporary bind mount is still on the host.
pub fn are_removed_after_a_kill(cluster: &mut Cluster, brand: Brand) -> TestResult {
    const SERVICE: &str = "lent";
    let (path, table) = (directory(cluster, SERVICE)?, stamping::container(brand, cluster));
    cluster.api().apply(&format!(
        "[[service]]\nname = {SERVICE:?}\nstop_timeout = \"1s\"\n[[service.task]]\nname = \"main\"\n\
         mounts = [{{ path = {path:?}, type = \"tmpfs\" }}]\n[service.task.container]\n{table}"
    ))?;
    let old = cluster.stamps().running(SERVICE, PATIENCE)?;
    lent_on(cluster, 0)?;
    let to = cluster.others(&[&old.node]).swap_remove(0);
    let engine = engines::processes(cluster.host(&to)?)?;
    // Wait until every host has found the image.
    let could_move = || cluster.ctl(&["--output", "json", "service", "explain", SERVICE]).response();
    wait::try_until_with_backoff(PATIENCE, "all hosts to have the image", || {
        Ok(Some(could_move()?.text()).filter(|text| text.contains(engines::IMAGE)).map_or(Ok(()), Err))
    })?;
    engine.iter().for_each(|pid| processes::signal(*pid, Signal::SIGSTOP));
    cluster.api().move_service(SERVICE, &to, false)?;
    lent_on(cluster, 1)?;
    cluster.network().cut(&to)?;
    cluster.stamps().next_run(SERVICE, &old, PATIENCE)?;
    lent_on(cluster, 0)?;
    engine.iter().for_each(|pid| processes::signal(*pid, Signal::SIGCONT));
    cluster.network().heal(&to)?;
    cluster.wait_until_healthy()?;
    cluster.stamps().check_no_overlap(SERVICE)?;
    cluster.api().remove_service(SERVICE)
}

/// Every reason that prevents a mount is reported.
pub fn are_refused(cluster: &mut Cluster) -> TestResult {
    const SERVICE: &str = "refused";
    cluster.form()?;
    let (plain, guarded) =
        (Disk::make(cluster, "plain", &[])?, Disk::make(cluster, "guarded", &["-O", "mmp"])?);
    let (path, elsewhere) = (directory(cluster, "here")?, directory(cluster, "elsewhere")?);
    let same = Disk::attach(guarded.file.clone())?;
    let check_output = |cluster: &Cluster, mount: &str, limit: Duration, words: &[&str]| {
        cluster.api().apply(&format!(
            "[[service]]\nname = {SERVICE:?}\nenforcement = \"user\"\n[[service.task]]\nname = \"main\"\n\
             mounts = [{{ {mount} }}]\n[service.task.exec]\ncommand = [\"/bin/sleep\", \"1000\"]\n"
        ))?;
        cluster.ctl(&["service", "explain", SERVICE]).within(limit).eventually_prints(words)?;
        cluster.api().remove_service(SERVICE)?;
        cluster.ctl(&["service", "delete-data", SERVICE, "--yes"]).succeeds().map(drop)
    };
    let (device, other) = (&plain.device, &guarded.device);
    for (mount, words) in [
        (format!("device = \"/dev/none\", path = {path:?}, type = \"ext4\""), "has no /dev/none"),
        (
            format!("device = {device:?}, path = \"/srv/none\", type = \"ext4\", local = true"),
            "no directory /srv/none",
        ),
        (format!("device = {device:?}, path = {path:?}, type = \"xfs\", local = true"), "contains no xfs"),
        (format!("device = {device:?}, path = {path:?}, type = \"ext4\""), "tune2fs -O mmp"),
    ] {
        check_output(cluster, &mount, PATIENCE, &[words])?;
    }
    tool::run("mount", &[other, &elsewhere])?.success()?;
    let refused =
        [(other, "is in use on the host: it is already mounted"), (&same.device, "another host has")]
            .into_iter()
            .try_for_each(|(device, words)| {
                check_output(
                    cluster,
                    &format!("device = {device:?}, path = {path:?}, type = \"ext4\""),
                    ASKED,
                    &[words],
                )
            });
    tool::run("umount", &[&elsewhere])?.success()?;
    refused
}

/// A `muster hold-mount` process for a shared device.
struct Holder {
    process: Child,
    /// The mount, seen from outside its namespace.
    root: PathBuf,
}

impl Holder {
    fn start(cluster: &Cluster, disk: &Disk, kind: &str) -> Result<Self, HarnessError> {
        let path = directory(cluster, "mounted")?;
        let log = cluster.dir().join(disk.device.replace('/', "-"));
        // One kernel refuses to mount the same xfs twice.
        let options = if kind == "xfs" { "--options=nouuid" } else { "--options=" };
        let args = ["hold-mount", &disk.device, &path, "--type", kind, options, "--shared", "--fenced"];
        let process = tool::spawn(&cluster.binaries().muster, &args, &log)?;
        let holder = Self { root: format!("/proc/{}/root{path}", process.id()).into(), process };
        wait::until(PATIENCE, "the mount", || {
            let logged = std::fs::read_to_string(&log).unwrap_or_default();
            if logged.contains("is mounted at") { Ok(()) } else { Err(logged) }
        })?;
        Ok(holder)
    }

    /// Creates and syncs a file, and returns it open.
    fn write(&self, name: &str) -> Result<File, HarnessError> {
        let written = File::create(self.root.join(name)).and_then(|mut file| {
            file.write_all(name.as_bytes()).and_then(|()| file.sync_all()).map(|()| file)
        });
        written.map_err(HarnessError::io(name))
    }

    fn stop(mut self, signal: Signal) -> TestResult {
        processes::signal(Pid::from_raw(self.process.id().cast_signed()), signal);
        wait::until(PATIENCE, "the holder to exit", || {
            self.process.try_wait().ok().flatten().map(drop).ok_or_else(|| "it runs".to_owned())
        })
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _exited = tool::end(&mut self.process);
    }
}

/// An open file keeps the old host's mount alive beyond its lease. When it is closed, the next host's files must survive.
pub fn lingering_mount_writes_nothing(cluster: &mut Cluster, kind: &str) -> TestResult {
    const NAMES: [&str; 2] = ["old", "new"];
    let image = cluster.dir().join("shared.img");
    // The minimum size of an XFS file system is 300 MB.
    File::create(&image).and_then(|file| file.set_len(320 * MIB)).map_err(HarnessError::io("the image"))?;
    tool::run(&format!("mkfs.{kind}"), &["-q", &image.display().to_string()])?.success()?;
    let (old_disk, new_disk) = (Disk::attach(image.clone())?, Disk::attach(image.clone())?);

    let old = Holder::start(cluster, &old_disk, kind)?;
    let lingering = old.write(NAMES[0])?;
    old.stop(Signal::SIGPWR)?;
    let at_lease_end = old_disk.written()?;

    let new = Holder::start(cluster, &new_disk, kind)?;
    drop(new.write(NAMES[1])?);
    new.stop(Signal::SIGTERM)?;

    drop(lingering);
    let muster = cluster.binaries().muster.display().to_string();
    tool::run(&muster, &["await-device", &old_disk.device])?.success()?;
    let late = old_disk.written()? - at_lease_end;

    let third_disk = Disk::attach(image)?;
    let third = Holder::start(cluster, &third_disk, kind)?;
    let is_lost = |name: &&str| std::fs::read_to_string(third.root.join(name)).ok().as_deref() != Some(*name);
    let lost: Vec<&str> = NAMES.into_iter().filter(is_lost).collect();
    if late > 0 || !lost.is_empty() {
        let seen = format!("the old host wrote {late} bytes after its lease; lost files: {lost:?}");
        return Err(HarnessError::safety(seen));
    }
    Ok(())
}
