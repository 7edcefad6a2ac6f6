//! A relay on a host's link that delays packets, for kernels without `netem`.
//!
//! ```text
//!   host ── veth ── tap ◀── relay ──▶ tap ── veth ── bridge
//! ```
//! Each tap is a macvtap device: whole frames are read from and written to a file.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use muster_test_support::PATIENCE;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::wait::{self, Moment};
use super::{HarnessError, Network, tool};
use muster_sim::rng::Rng;

/// The maximum frame size, including the header that the kernel prepends.
const FRAME_BYTES: usize = 70_000;
/// The maximum number of queued frames. Further frames are dropped.
const QUEUE_MAX: usize = 4_000;
/// The interval at which a thread checks whether it has to stop.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The impairments that a relay applies.
#[derive(Clone, Copy, Debug)]
pub struct Impairments {
    /// The delay of every packet.
    pub delay_ms: u64,
    /// The maximum additional random delay.
    pub jitter_ms: u64,
    /// Whether the order of the packets is preserved.
    pub in_order: bool,
    /// The percentage of packets that are duplicated.
    pub doubled_percent: u64,
    /// The seed of the random choices.
    pub seed: u64,
}

/// An installed relay.
#[derive(Debug)]
pub struct Relay {
    switch: String,
    host: String,
    nodes: Vec<PathBuf>,
    carried: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Relay {
    /// The reason why no relay can be created here, if any.
    #[must_use]
    pub fn skip_reason() -> Option<String> {
        static FOUND: std::sync::OnceLock<Option<String>> = std::sync::OnceLock::new();
        FOUND.get_or_init(|| probe().err().map(|error| format!("no macvtap device: {error}"))).clone()
    }

    /// Puts a relay between a host and the bridge.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn insert(network: &Network, host: &str, impairments: Impairments) -> Result<Self, HarnessError> {
        let switch = network.switch();
        let (outer, inner) = (format!("{host}-o"), format!("{host}-i"));
        let mut relay = Self {
            switch: switch.clone(),
            host: host.to_owned(),
            nodes: Vec::new(),
            carried: Arc::default(),
            stop: Arc::default(),
            threads: Vec::new(),
        };
        tool::ip(&format!("-n {switch} link add {outer} type veth peer name {inner}"))?;
        tool::ip(&format!("-n {switch} link set {outer} master sw0 up"))?;
        tool::ip(&format!("-n {switch} link set {inner} up"))?;
        tool::ip(&format!("-n {switch} link set {host} nomaster"))?;
        let host_side = relay.tap(host, &format!("{host}-h"))?;
        let bridge_side = relay.tap(&inner, &format!("{host}-b"))?;
        let pairs = [(host_side.0, bridge_side.1, 0), (bridge_side.0, host_side.1, 1)];
        for (from, to, number) in pairs {
            let (stop, rng) = (Arc::clone(&relay.stop), Rng::new(impairments.seed.wrapping_add(number)));
            let carried = Arc::clone(&relay.carried);
            relay.threads.push(std::thread::spawn(move || {
                // On a busy machine, waiting for a CPU would add to the delay.
                muster_guard::priority::raise_this_thread();
                let frames = carry(from, to, impairments, rng, &stop);
                carried.fetch_add(frames, Ordering::Relaxed);
            }));
        }
        Ok(relay)
    }

    /// Creates a tap on a device, and returns one handle for reading and one for writing.
    fn tap(&mut self, device: &str, name: &str) -> Result<(File, File), HarnessError> {
        let switch = self.switch.clone();
        tool::ip(&format!("-n {switch} link add link {device} name {name} type macvtap mode passthru"))?;
        tool::ip(&format!("-n {switch} link set {name} up"))?;
        let path = make_node(&switch, name)?;
        let open = || {
            let mut options = OpenOptions::new();
            options.read(true).write(true).custom_flags(nix::libc::O_NONBLOCK);
            options.open(&path).map_err(HarnessError::io(format!("{}", path.display())))
        };
        let opened = open();
        self.nodes.push(path.clone());
        let file = opened?;
        let again = file.try_clone().map_err(HarnessError::io("duplicating a descriptor"))?;
        Ok((file, again))
    }

    /// Removes the relay, and restores the direct link.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn remove(mut self) -> Result<(), HarnessError> {
        self.end_threads();
        let Self { switch, host, .. } = &self;
        // The host is cut off until it is back on the bridge, and the kernel may take a second to delete a device. It releases
        // the host's device much earlier, so do not wait for the deletion.
        let delete = format!("-n {switch} link del {host}-h");
        let deletion = std::thread::spawn(move || tool::ip(&delete));
        let back = format!("-n {switch} link set {host} master sw0 up");
        wait::until(PATIENCE, "the kernel lets go of a device", || {
            tool::ip(&back).map_err(|error| error.to_string())
        })?;
        wait::join(deletion, "the deletion of a device")??;
        tool::ip(&format!("-n {switch} link del {host}-o"))?;
        if self.carried.load(Ordering::Relaxed) > 0 {
            return Ok(());
        }
        Err(HarnessError::broken(format!("the relay of {host} carried nothing")))
    }

    fn end_threads(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            wait::join_or_report(thread, "a relay");
        }
        for node in self.nodes.drain(..) {
            if let Err(error) = std::fs::remove_file(&node) {
                eprintln!("cleaning up {}: {error}", node.display());
            }
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.end_threads();
    }
}

/// Creates the device file of a tap. The one in /dev is named after a number that other namespaces also use.
fn make_node(namespace: &str, name: &str) -> Result<PathBuf, HarnessError> {
    let find = format!("cat /sys/class/net/{name}/macvtap/tap*/dev");
    let found = tool::run_inside(namespace, Path::new("sh"), &["-c", &find])?.success()?.stdout;
    let Some((major, minor)) = found.trim().split_once(':') else {
        return Err(HarnessError::broken(format!("{name} has no device: {found}")));
    };
    let path = std::env::temp_dir().join(format!("{namespace}-{name}"));
    tool::run("mknod", &[&path.display().to_string(), "c", major, minor])?.success()?;
    Ok(path)
}

fn probe() -> Result<(), HarnessError> {
    let name = format!("{}{}-tap", super::sweep::NAMESPACE_PREFIX, std::process::id());
    tool::ip(&format!("netns add {name}"))?;
    let made = tool::ip(&format!("-n {name} link add v0 type veth peer name v1"))
        .and_then(|()| tool::ip(&format!("-n {name} link add link v0 name t0 type macvtap mode passthru")))
        .and_then(|()| make_node(&name, "t0"));
    let opened = made.and_then(|path| {
        let opened = File::open(&path).map_err(HarnessError::io(format!("{}", path.display())));
        std::fs::remove_file(&path).map_err(HarnessError::io("removing a device file"))?;
        opened
    });
    tool::ip(&format!("netns del {name}"))?;
    opened.map(drop)
}

/// Forwards frames in one direction, and returns the number delivered.
fn carry(mut from: File, mut to: File, impairments: Impairments, mut rng: Rng, stop: &AtomicBool) -> u64 {
    // Keyed by due time and a sequence number, because two frames may be due at once.
    let mut queue: BTreeMap<(Moment, u64), Vec<u8>> = BTreeMap::new();
    let mut buffer = vec![0; FRAME_BYTES];
    let (mut number, mut arrived, mut last_due) = (0, 0, Moment(0));
    while !stop.load(Ordering::Relaxed) {
        let now = Moment::now();
        while let Some(entry) = queue.first_entry().filter(|entry| entry.key().0 <= now) {
            // A frame that cannot be sent counts as lost.
            arrived += u64::from(to.write(&entry.remove()).is_ok());
        }
        let next = queue.first_key_value().map_or(LOOK_EVERY, |((due, _), _)| due.since(now).min(LOOK_EVERY));
        let wait_ms = u16::try_from(next.as_millis().max(1)).unwrap_or(1);
        let mut polled = [PollFd::new(from.as_fd(), PollFlags::POLLIN)];
        if poll(&mut polled, PollTimeout::from(wait_ms)).unwrap_or(0) == 0 {
            continue;
        }
        while let Ok(read) = from.read(&mut buffer) {
            let copies = 1 + u64::from(rng.percent(impairments.doubled_percent));
            for _copy in 0..copies {
                let late_ms = impairments.delay_ms + rng.below(impairments.jitter_ms + 1);
                let mut due = Moment::now() + Duration::from_millis(late_ms);
                if impairments.in_order {
                    due = due.max(last_due);
                    last_due = due;
                }
                number += 1;
                if queue.len() < QUEUE_MAX {
                    queue.insert((due, number), buffer[..read].to_vec());
                }
            }
        }
    }
    arrived
}
