//! A process that waits for an unresponsive file system cannot be killed. It must block only the request that started it.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use libtest_mimic::{Failed, Trial};
use muster_core::spec::HostPath;
use muster_guard::protocol::{Binding, CleanUp, ClientRole, Event, LeasePhase, Reply, Request, TaskSpec};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::Signal;

use crate::harness::{
    Host, TestResult, descendants, eventually, parent_of, processor_time, runs, shell, signal, slot,
    task_name, trial,
};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("hung_path_probe_blocks_nothing_else", true, hung_path_probe_blocks_nothing_else),
        trial("a_clean_up_that_hangs_holds_up_its_slot_only", true, a_clean_up_that_hangs),
    ]
}

/// A file system that accepts every request and responds to none, like one whose server is down.
struct HungFileSystem {
    mounted: PathBuf,
}

impl HungFileSystem {
    fn mount(host: &Host) -> Result<Self, Failed> {
        let mounted = host.path("unanswering");
        std::fs::create_dir(&mounted)?;
        let mut device = File::options().read(true).write(true).open("/dev/fuse")?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        mount(Some("test"), &mounted, Some("fuse"), MsFlags::empty(), Some(options.as_str()))?;
        let file_system = Self { mounted };
        let mut question = vec![0; 1 << 17];
        let _greeting = device.read(&mut question)?;
        // linux/fuse.h: length, error, the ID of the init request; version 7.22, sizes.
        let (length, version) = ([40_u32, 0], [7_u32, 22, 4096, 0, 0, 4096]);
        let mut answer: Vec<u8> = length.iter().flat_map(|word| word.to_ne_bytes()).collect();
        answer.extend_from_slice(&question[8..16]);
        answer.extend(version.iter().flat_map(|word| word.to_ne_bytes()));
        device.write_all(&answer)?;
        // Once its request has been read, a process can no longer be killed. This thread exits when the file system is removed.
        std::thread::spawn(move || while device.read(&mut question).is_ok() {});
        Ok(file_system)
    }
}

impl Drop for HungFileSystem {
    fn drop(&mut self) {
        if let Err(error) = umount2(&self.mounted, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH) {
            eprintln!("cleaning up: {error}");
        }
    }
}

fn is_stuck(pid: &i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") D "))
}

fn hung_path_probe_blocks_nothing_else() -> TestResult {
    let mut host = Host::start()?;
    let file_system = HungFileSystem::mount(&host)?;
    let path = HostPath::Exists(file_system.mounted.join("file").display().to_string());
    let look = Request::Look { paths: vec![path], timeout_ms: 500 };
    assert_eq!(host.call(look)?, Reply::Checked { how: None, output: String::new() });
    let name = host.own_name();
    let looking =
        eventually("it was killed in vain", || descendants(host.pid(), &name).into_iter().find(is_stuck))?;
    host.kill_guard()?;
    host.start_guard()?;
    host.connect()?;
    host.start_task(host.order("web", 3, Binding::Free, shell("exec sleep 1000")))?;
    assert!(runs(looking), "it waits still");
    Ok(())
}

fn a_clean_up_that_hangs() -> TestResult {
    let mut host = Host::start()?;
    host.open_session()?;
    let file_system = HungFileSystem::mount(&host)?;
    let script = format!("cat {}; exit 0", file_system.mounted.join("file").display());
    let clean_up = CleanUp { argv: shell(&script).argv, timeout_ms: 300, ..CleanUp::default() };
    let spec = TaskSpec { clean_up: Some(clean_up), ..shell("exec sleep 1000") };
    let order = host.order("db", 5, Binding::Exclusive, spec);
    host.start_task(order)?;
    let other = host.start_stamping("other", "stamp")?;
    host.call(Request::StopTask { slot: slot("db"), task: task_name(), grace_ms: 0 })?;
    let stuck = eventually("it hangs", || descendants(host.pid(), "cat").into_iter().find(is_stuck))?;
    let mut observer = host.client(ClientRole::Observer)?;
    let failure = eventually("it is told", || match observer.call(Request::ListTasks) {
        Ok(Reply::Tasks(tasks)) => tasks.into_iter().find_map(|task| task.clean_up_failure),
        _ => None,
    })?;
    assert!(failure.contains("was killed but has not exited"), "{failure}");
    let init = parent_of(stuck)?;
    assert!(descendants(host.pid(), "muster-init").contains(&init), "the guard does not wait for it");
    // Even if the guard has to wait for it, because the init was killed, lease renewals are not delayed.
    signal(init, Signal::SIGKILL);
    eventually("it is the guard's own", || (parent_of(stuck).ok()? == host.pid()).then_some(()))?;
    let (sent, busy) = (host.voter.heartbeats.load(Ordering::Relaxed), processor_time(host.pid())?);
    eventually("the guard goes on for a second", || {
        (host.voter.heartbeats.load(Ordering::Relaxed) > sent + 20).then_some(())
    })?;
    let busy = processor_time(host.pid())? - busy;
    assert!(busy < 50, "{busy} hundredths of a second");
    assert!(runs(stuck) && runs(other) && host.phase()? == LeasePhase::Valid);
    drop(file_system);
    // The next attempt finds nothing to wait for.
    let ended = |event: &Event| matches!(event, Event::TaskExited { slot: of, .. } if *of == slot("db"));
    host.wait_for_event(ended).map(drop)
}
