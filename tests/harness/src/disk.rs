//! A dedicated file system for a host's data, which can fill up, stall, or lose unsynced writes.
//!
//! The device is an image file. The data that the kernel has written to it survives a power cut, and the data in the page cache
//! is lost. A volatile cache in the disk itself is not modelled. The file system is mounted only inside the host's namespaces,
//! and disappears with them.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use muster_test_support::PATIENCE;
use nix::unistd::Pid;

use super::{HarnessError, Host, processes, tool, wait};

/// Larger than the free space that an agent needs to write snapshots. The image is sparse.
const BYTES: u64 = 800 << 20;
/// The name of the file that fills the disk.
const FILLER: &str = "filler";

/// The device of one host's data directory.
#[derive(Debug)]
pub struct Disk {
    image: PathBuf,
    is_stalled: bool,
}

impl Disk {
    /// The reason why no such disk can be created here, if any.
    #[must_use]
    pub fn skip_reason() -> Option<String> {
        static FOUND: OnceLock<Option<String>> = OnceLock::new();
        FOUND
            .get_or_init(|| {
                let missing = ["mkfs.ext4", "fsfreeze", "fallocate", "losetup"].into_iter().find(|program| {
                    tool::run(program, &["--version"]).and_then(|_| tool::run(program, &["-V"])).is_err()
                });
                if let Some(program) = missing {
                    return Some(format!("{program} is not installed"));
                }
                let free = tool::run("losetup", &["--find"]).and_then(tool::Finished::success);
                free.err().map(|error| format!("no loop device: {error}"))
            })
            .clone()
    }

    /// Powers the host off, and moves its data to a new disk. Does not start the agent.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn give(host: &mut Host) -> Result<Self, HarnessError> {
        let image = host.dir().join("disk.img");
        let file = std::fs::File::create(&image).map_err(HarnessError::io("the disk's file"))?;
        file.set_len(BYTES).map_err(HarnessError::io("the disk's size"))?;
        tool::run("mkfs.ext4", &["-q", "-F", "-E", "lazy_itable_init=0", &text(&image)])?.success()?;
        host.crash()?;
        let disk = Self { image, is_stalled: false };
        let data = text(&host.data_dir());
        let before = text(&host.dir().join("data-before"));
        // Leave the mount point empty, so that no old data is found if the disk is ever not mounted.
        run(host, "mv", &[&data, &before])?;
        run(host, "mkdir", &[&data])?;
        disk.mount(host)?;
        run(host, "cp", &["-a", &format!("{before}/."), &data])?;
        run(host, "rm", &["-rf", &before])?;
        // The copied data must survive a later power cut.
        run(host, "sync", &["--file-system", &data])?;
        Ok(disk)
    }

    /// The long commit interval means that the journal is written only on a sync, not by a kernel timer while the image is
    /// copied.
    fn mount(&self, host: &Host) -> Result<(), HarnessError> {
        run(host, "mount", &["-o", "loop,commit=300", &text(&self.image), &text(&host.data_dir())])
    }

    /// Fills the disk, including the space reserved for root.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn fill(&self, host: &Host) -> Result<(), HarnessError> {
        let filler = text(&host.data_dir().join(FILLER));
        // Allocating is faster than writing, but leaves a remainder. dd fails when no space is left.
        let script = format!(
            "test -e {filler} || fallocate --length {} {filler}; dd if=/dev/zero bs=4k status=none >> {filler}",
            BYTES / 8 * 7
        );
        let written = host.machine().run(Path::new("sh"), &["-c", &script])?;
        if written.status == 0 {
            return Err(HarnessError::broken("the disk can't be filled"));
        }
        Ok(())
    }

    /// Blocks every write and sync from now on.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn stall(&mut self, host: &Host) -> Result<(), HarnessError> {
        run(host, "fsfreeze", &["--freeze", &text(&host.data_dir())])?;
        self.is_stalled = true;
        Ok(())
    }

    /// Cuts the power now. The host restarts with the current content of the device, and its agent is started.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn cut_power(&mut self, host: &mut Host) -> Result<(), HarnessError> {
        let copy = self.image.with_extension("cut");
        host.freeze()?;
        // A sync that is still in progress during the copy would produce a state that no power cut can produce.
        wait::until(PATIENCE, "the host to be at rest", || {
            let moving = |pid: &Pid| !processes::is_at_rest(*pid);
            let all = processes::inside(host.namespace()).map_err(|e| e.to_string())?;
            all.into_iter().find(moving).map_or(Ok(()), |pid| Err(processes::describe(pid)))
        })?;
        tool::run("cp", &["--sparse=always", &text(&self.image), &text(&copy)])?.success()?;
        host.crash()?;
        std::fs::rename(&copy, &self.image).map_err(HarnessError::io("the disk after the power cut"))?;
        self.mount(host)?;
        host.start()
    }

    /// Powers the host off, and moves its data back to the original location. Does not start the agent.
    ///
    /// # Errors
    /// If a system operation fails.
    pub fn take_away(mut self, host: &mut Host) -> Result<(), HarnessError> {
        let data = text(&host.data_dir());
        if std::mem::take(&mut self.is_stalled) {
            run(host, "fsfreeze", &["--unfreeze", &data])?;
        }
        run(host, "rm", &["-f", &format!("{data}/{FILLER}")])?;
        host.crash()?;
        let after = text(&host.dir().join("data-after"));
        self.mount(host)?;
        run(host, "cp", &["-a", &data, &after])?;
        run(host, "umount", &[&data])?;
        run(host, "rm", &["-rf", &data, &format!("{after}/lost+found")])?;
        run(host, "mv", &[&after, &data])?;
        std::fs::remove_file(&self.image).map_err(HarnessError::io("the disk's file"))
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn run(host: &Host, program: &str, args: &[&str]) -> Result<(), HarnessError> {
    host.machine().run(Path::new(program), args)?.success().map(|_| ())
}
