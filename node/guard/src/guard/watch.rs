//! Waits for the file descriptors of the guard's event loop.
//!
//! The loop lists all its descriptors in every iteration, so no registration can be forgotten. While the list is unchanged, it is
//! kept in an epoll set, and waiting costs the same for one task as for a hundred. The set is rebuilt rather than modified, because
//! a closed descriptor that a child still holds would stay in it forever. Descriptors that are ready in nearly every iteration are
//! polled directly.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};

use crate::kernel;

/// The maximum number of epoll events per iteration. The rest are returned in the next one.
const EVENTS_A_TURN: usize = 64;

/// A set of descriptors, each tagged with a source `S`. Files that may reuse a descriptor number must have different tags. To
/// replace a file under the same tag, create a new `Watch`.
#[derive(Debug)]
pub(super) struct Watch<S> {
    /// The descriptors that are polled directly in this iteration.
    busy: Vec<Entry<S>>,
    /// The other descriptors of this iteration, in the order in which they are handled.
    listed: Vec<Entry<S>>,
    /// The `listed` of the previous iteration.
    former: Vec<Entry<S>>,
    kept: Kept,
    /// The argument of `ppoll`, reused to avoid an allocation in each iteration.
    polled: Vec<libc::pollfd>,
    ready: Vec<S>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry<S> {
    fd: RawFd,
    events: libc::c_short,
    source: S,
}

/// Whether the list is in an epoll set.
#[derive(Debug)]
enum Kept {
    /// The list has just changed, and is polled directly.
    No,
    /// The list is in this epoll set.
    ByKernel(Epoll),
    /// The list is polled directly because epoll failed, for lack of descriptors or memory, or on an unsupported file type.
    Refused,
}

impl<S> Default for Watch<S> {
    fn default() -> Self {
        Self {
            busy: Vec::new(),
            listed: Vec::new(),
            former: Vec::new(),
            kept: Kept::No,
            polled: Vec::new(),
            ready: Vec::new(),
        }
    }
}

impl<S: Copy + PartialEq> Watch<S> {
    /// Starts the list for a new iteration.
    pub(super) fn begin(&mut self) {
        std::mem::swap(&mut self.listed, &mut self.former);
        self.listed.clear();
        self.busy.clear();
    }

    /// Adds a descriptor that is often readable. It is polled directly, outside the epoll set.
    pub(super) fn add_busy(&mut self, fd: RawFd, source: S) {
        self.busy.push(Entry { fd, events: libc::POLLIN, source });
    }

    /// Adds a file that reports its changes as `POLLPRI`. It is polled directly.
    pub(super) fn add_urgent(&mut self, fd: RawFd, source: S) {
        self.busy.push(Entry { fd, events: libc::POLLPRI, source });
    }

    /// Adds a descriptor to watch for reading and, if `write` is set, for writing. A negative descriptor is ignored.
    pub(super) fn add(&mut self, fd: RawFd, write: bool, source: S) {
        if fd >= 0 {
            let events = libc::POLLIN | if write { libc::POLLOUT } else { 0 };
            self.listed.push(Entry { fd, events, source });
        }
    }

    /// Completes the list. This takes time with many descriptors, so compute the timeout afterwards.
    pub(super) fn end(&mut self) {
        if self.listed != self.former {
            self.kept = Kept::No;
        } else if matches!(self.kept, Kept::No) {
            self.kept = self.hand_over().map_or(Kept::Refused, Kept::ByKernel);
        }
    }

    /// Blocks until a descriptor is ready or the timeout expires. `None` means no timeout.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let pollfd = |fd, events| libc::pollfd { fd, events, revents: 0 };
        self.polled.clear();
        self.polled.extend(self.busy.iter().map(|entry| pollfd(entry.fd, entry.events)));

        // Poll the epoll descriptor itself, because `ppoll` has nanosecond resolution and `epoll_wait` does not.
        match &self.kept {
            Kept::ByKernel(epoll) => self.polled.push(pollfd(epoll.0.as_raw_fd(), libc::POLLIN)),
            Kept::No | Kept::Refused => {
                self.polled.extend(self.listed.iter().map(|entry| pollfd(entry.fd, entry.events)));
            }
        }

        kernel::poll_for(&mut self.polled, timeout)?;
        self.find_ready()
    }

    /// Returns the `nth` ready source. Busy descriptors come first, then the others in the order in which they were added.
    pub(super) fn ready(&self, nth: usize) -> Option<S> {
        self.ready.get(nth).copied()
    }

    fn find_ready(&mut self) -> io::Result<()> {
        let Self { busy, listed, kept, polled, ready, .. } = self;
        ready.clear();

        let (of_busy, of_list) = polled.split_at(busy.len());
        let is_ready =
            |(polled, entry): (&libc::pollfd, &Entry<S>)| (polled.revents != 0).then_some(entry.source);
        ready.extend(of_busy.iter().zip(busy.iter()).filter_map(is_ready));

        match kept {
            Kept::ByKernel(epoll) if of_list.iter().any(|polled| polled.revents != 0) => {
                let mut events = [EpollEvent::empty(); EVENTS_A_TURN];
                let count = epoll.wait(&mut events, EpollTimeout::ZERO)?;

                // An event's data is its position in the list, which is the order in which sources are handled.
                events[..count].sort_unstable_by_key(EpollEvent::data);
                for event in &events[..count] {
                    if let Ok(position) = usize::try_from(event.data())
                        && let Some(entry) = listed.get(position)
                    {
                        ready.push(entry.source);
                    }
                }
            }
            Kept::ByKernel(_) => {}
            Kept::No | Kept::Refused => ready.extend(of_list.iter().zip(listed.iter()).filter_map(is_ready)),
        }
        Ok(())
    }

    fn hand_over(&self) -> nix::Result<Epoll> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        for (place, entry) in self.listed.iter().enumerate() {
            let mut flags = EpollFlags::EPOLLIN;
            flags.set(EpollFlags::EPOLLOUT, entry.events & libc::POLLOUT != 0);
            epoll.add(kernel::borrowed(&entry.fd), EpollEvent::new(flags, place as u64))?;
        }
        Ok(epoll)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    const SOON: Option<Duration> = Some(Duration::ZERO);

    fn turn(watch: &mut Watch<u8>, files: &[(RawFd, u8)]) -> Vec<u8> {
        watch.begin();
        watch.add(-1, false, 99);
        for (file, source) in files {
            watch.add(*file, false, *source);
        }
        watch.end();
        watch.wait(SOON).unwrap();
        (0..).map_while(|nth| watch.ready(nth)).collect()
    }

    #[test]
    fn readiness_is_level_triggered_with_poll_and_epoll() {
        crate::fixture::apart(|| {
            let (mut a, mut a_far) = UnixStream::pair().unwrap();
            let (b, mut b_far) = UnixStream::pair().unwrap();
            let both = [(a.as_raw_fd(), 1), (b.as_raw_fd(), 2)];
            let mut watch = Watch::default();
            b_far.write_all(b"x").unwrap();
            assert_eq!(turn(&mut watch, &both), [2]);
            assert!(matches!(watch.kept, Kept::No));
            for _ in 0..3 {
                assert_eq!(turn(&mut watch, &both), [2]);
                assert!(matches!(watch.kept, Kept::ByKernel(_)));
            }
            a_far.write_all(b"x").unwrap();
            assert_eq!(turn(&mut watch, &both), [1, 2]);
            a.read_exact(&mut [0]).unwrap();
            assert_eq!(turn(&mut watch, &both), [2]);
            // A closed peer is reported too.
            drop(a_far);
            assert_eq!(turn(&mut watch, &both), [1, 2]);
            assert_eq!(turn(&mut watch, &both[..1]), [1]);
        });
    }

    #[test]
    fn busy_descriptors_change_without_rebuilding_the_epoll_set() {
        let (a, mut a_far) = UnixStream::pair().unwrap();
        let (b, mut b_far) = UnixStream::pair().unwrap();
        let mut watch = Watch::default();
        a_far.write_all(b"x").unwrap();
        b_far.write_all(b"x").unwrap();
        for beside in [true, false, true] {
            watch.begin();
            watch.add(a.as_raw_fd(), false, 1);
            if beside {
                watch.add_busy(b.as_raw_fd(), 2);
            }
            watch.end();
            watch.wait(SOON).unwrap();
            let ready: Vec<i32> = (0..).map_while(|nth| watch.ready(nth)).collect();
            assert_eq!(ready, if beside { vec![2, 1] } else { vec![1] });
        }
        assert!(matches!(watch.kept, Kept::ByKernel(_)));
    }

    #[test]
    fn reused_descriptor_number_is_registered_as_a_new_file() {
        let (a, a_far) = UnixStream::pair().unwrap();
        let (b, mut b_far) = UnixStream::pair().unwrap();
        let number = a.as_raw_fd();
        let mut watch = Watch::default();
        turn(&mut watch, &[(number, 1)]);
        turn(&mut watch, &[(number, 1)]);
        // Simulates a child that holds the file, which keeps it in the epoll set.
        let held = a.try_clone().unwrap();
        kernel::place_fd(b.as_fd(), number).unwrap();
        drop(a_far);
        for _ in 0..3 {
            assert_eq!(turn(&mut watch, &[(number, 2)]), [0; 0]);
        }
        b_far.write_all(b"x").unwrap();
        assert_eq!(turn(&mut watch, &[(number, 2)]), [2]);
        drop(held);
    }

    #[test]
    fn descriptors_that_epoll_rejects_fall_back_to_poll() {
        let (a, mut a_far) = UnixStream::pair().unwrap();
        let file = tempfile::tempfile().unwrap();
        let mut watch = Watch::default();
        a_far.write_all(b"x").unwrap();
        for _ in 0..3 {
            watch.begin();
            watch.add(a.as_raw_fd(), false, 1);
            // A regular file is always ready, and epoll rejects it.
            watch.add(file.as_raw_fd(), false, 2);
            watch.end();
            watch.wait(SOON).unwrap();
            assert_eq!([watch.ready(0), watch.ready(1), watch.ready(2)], [Some(1), Some(2), None]);
        }
        assert!(matches!(watch.kept, Kept::Refused));
    }
}
