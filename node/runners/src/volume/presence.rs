//! Shows whether a mount holder is alive, and for which placement. The guard kills holders when the lease expires, so this is how
//! DRBD's handler learns of the expiry without the agent (V6).
//!
//! A holder locks the byte at the offset of its generation. A killed process keeps its files while any of its threads waits for
//! suspended I/O, so the lock belongs to a thread that has its own file table and does no I/O. It is a POSIX lock, which the
//! kernel releases before an exiting thread unmounts anything.

use std::fs::File;
use std::io;

use muster_core::id::{Generation, ServiceName};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::sys::signal::SigSet;

use super::{VolumeError, record};

fn range(kind: libc::c_int, start: libc::off_t, length: libc::off_t) -> io::Result<libc::flock> {
    let l_type = libc::c_short::try_from(kind).map_err(io::Error::other)?;
    Ok(libc::flock { l_type, l_whence: 0, l_start: start, l_len: length, l_pid: 0 })
}

/// Shows this process as a holder until it is killed or exits.
pub(super) fn announce(service: &ServiceName, generation: Generation) -> Result<(), VolumeError> {
    let path = record::path(service, "holder");
    let file = path.clone();
    announce_in(move || record::open(&file, 0o600), generation).map_err(VolumeError::io(path.display()))
}

fn announce_in(
    open: impl FnOnce() -> io::Result<File> + Send + 'static,
    generation: Generation,
) -> io::Result<()> {
    let (sender, result) = std::sync::mpsc::sync_channel(1);
    let lock = move || {
        SigSet::all().thread_block()?;
        muster_guard::use_empty_file_table()?;
        let file = open()?;
        let offset = libc::off_t::try_from(generation.0).map_err(io::Error::other)?;
        fcntl(&file, FcntlArg::F_SETLK(&range(libc::F_RDLCK, offset, 1)?))?;
        Ok(file)
    };
    std::thread::Builder::new().name("presence".to_owned()).spawn(move || match lock() {
        Ok(_locked) => {
            let _unheard = sender.send(Ok(()));
            loop {
                std::thread::park();
            }
        }
        Err(error) => drop(sender.send(Err(error))),
    })?;
    result.recv().map_err(io::Error::other)?
}

/// The placement of a service's living holders.
pub(super) fn holder(service: &ServiceName) -> io::Result<Option<Generation>> {
    match File::open(record::path(service, "holder")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => holder_in(&file?),
    }
}

fn holder_in(file: &File) -> io::Result<Option<Generation>> {
    let mut found = range(libc::F_WRLCK, 0, 0)?;
    fcntl(file, FcntlArg::F_GETLK(&mut found))?;
    let is_locked = libc::c_int::from(found.l_type) != libc::F_UNLCK;
    if !is_locked {
        return Ok(None);
    }
    Ok(u64::try_from(found.l_start).ok().map(Generation))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustix::fs::{FlockOperation, flock};

    use super::*;

    #[test]
    fn holder_can_query_its_own_lock_without_releasing_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let look = || holder_in(&File::open(file.path()).unwrap()).unwrap();
        assert_eq!(look(), None);
        let path = file.path().to_owned();
        announce_in(move || File::open(path), Generation(1 << 40)).unwrap();
        assert_eq!([look(), look()], [Some(Generation(1 << 40)); 2]);
    }

    #[test]
    fn a_holder_keeps_no_other_file_open() {
        let [other, file] = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let locked = File::open(other.path()).unwrap();
        flock(&locked, FlockOperation::LockExclusive).unwrap();
        let path = file.path().to_owned();
        announce_in(move || File::open(path), Generation(1)).unwrap();
        drop(locked);
        // A program that another test starts has a copy of the descriptor until it is executed.
        let (sender, released) = std::sync::mpsc::sync_channel(1);
        std::thread::spawn(move || sender.send(flock(&other, FlockOperation::LockExclusive)));
        assert_eq!(released.recv_timeout(Duration::from_secs(30)), Ok(Ok(())));
    }
}
