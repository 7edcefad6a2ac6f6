//! A watchdog for tests: a FIFO, a preloaded library for its ioctls, and a thread that resets the test host.

#![allow(
    clippy::disallowed_methods,
    reason = "the device runs in real time, and a compiler builds its library"
)]

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nix::fcntl::OFlag;
use nix::sys::stat::Mode;

/// The device's timeout after a guard has asked for one second.
pub const TIMEOUT: Duration = Duration::from_secs(2);
/// The C compiler.
pub const COMPILER: &str = "/usr/bin/cc";
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state of the timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timer {
    Stopped,
    Running,
    Expired,
}

/// Compiles the library into `directory` and returns the assignment that preloads it.
pub fn preload(directory: &Path) -> io::Result<String> {
    preload_code(directory, include_str!("device.c"))
}

/// Like [`preload`], for any C code.
pub fn preload_code(directory: &Path, code: &str) -> io::Result<String> {
    let source = directory.join("preload.c");
    let library = directory.join("preload.so");
    std::fs::write(&source, code)?;
    let mut compiler = std::process::Command::new(COMPILER);
    let output = compiler.args(["-shared", "-fPIC", "-o"]).args([&library, &source]).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()));
    }
    Ok(format!("LD_PRELOAD={}", library.display()))
}

/// The hardware. It stops when it is dropped.
pub struct Device {
    pub path: PathBuf,
    timer: Arc<Mutex<Timer>>,
    thread: Option<(SyncSender<()>, JoinHandle<()>)>,
}

impl Device {
    /// Creates the device file. `reset` is called if the timer expires.
    pub fn create(path: PathBuf, reset: impl FnOnce() + Send + 'static) -> io::Result<Self> {
        nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR)?;
        let fifo = OpenOptions::new().read(true).custom_flags(OFlag::O_NONBLOCK.bits()).open(&path)?;
        let (timer, (stop, stopped)) = (Arc::new(Mutex::new(Timer::Stopped)), mpsc::sync_channel(0));
        let shared = Arc::clone(&timer);
        let thread = std::thread::spawn(move || {
            let set = |timer| *shared.lock().unwrap_or_else(PoisonError::into_inner) = timer;
            let mut driver = Driver { fifo, last_byte: None, fed: None };
            while stopped.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                match driver.poll() {
                    Timer::Expired => {
                        reset();
                        return set(Timer::Expired);
                    }
                    timer => set(timer),
                }
            }
        });
        Ok(Self { path, timer, thread: Some((stop, thread)) })
    }

    pub fn timer(&self) -> Timer {
        *self.timer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            thread.join().expect("the device's thread ends");
        }
    }
}

struct Driver {
    fifo: File,
    /// The last byte written since the device was opened.
    last_byte: Option<u8>,
    fed: Option<Instant>,
}

impl Driver {
    fn poll(&mut self) -> Timer {
        let mut bytes = [0; 256];
        match self.fifo.read(&mut bytes) {
            // As in Linux, a close without the magic character restarts the timer once more.
            Ok(0) => {
                if let Some(byte) = self.last_byte.take() {
                    self.fed = (byte != b'V').then(Instant::now);
                }
            }
            Ok(count) => (self.last_byte, self.fed) = (Some(bytes[count - 1]), Some(Instant::now())),
            Err(_) => {}
        }
        match self.fed {
            None => Timer::Stopped,
            Some(fed) if fed.elapsed() < TIMEOUT => Timer::Running,
            Some(_) => Timer::Expired,
        }
    }
}
