//! Finds and kills processes that no PID namespace contains (enforcement `user`).

use std::collections::BTreeSet;

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};

use crate::process::Process;

/// The maximum number of scans, which bounds the time spent on processes that keep forking. The caller retries later.
const ROUNDS_MAX: usize = 64;
/// The number of consecutive empty scans required. One scan can miss a child whose parent forks and exits during that scan.
pub(crate) const CLEAN_ROUNDS: usize = 2;

/// Kills all descendants of this process, except the children in `spared` and their descendants. The caller must be a subreaper, so
/// that orphans remain its descendants.
///
/// Returns true if none is left. Returns false if the scan fails for lack of descriptors or memory, or once all remaining processes
/// have been sent SIGKILL. It does not wait for them, because a process that is blocked on disk I/O may never exit.
pub(crate) fn kill_descendants(spared: &[Pid]) -> bool {
    kill_all_found(|| descendants(spared))
}

fn kill_all_found(mut scan: impl FnMut() -> std::io::Result<Vec<Process>>) -> bool {
    let mut clean_rounds = 0;
    let mut killed = BTreeSet::new();
    let mut known_zombies = BTreeSet::new();

    for _ in 0..ROUNDS_MAX {
        let Ok(found) = scan() else { return false };
        let (zombies, living): (Vec<_>, Vec<_>) = found.into_iter().partition(|process| process.zombie);

        let zombies_before = known_zombies.len();
        known_zombies.extend(zombies.iter().map(Process::pid));
        let has_new_zombie = known_zombies.len() > zombies_before;

        if living.is_empty() {
            // A new zombie may have left a child that no scan has seen yet.
            clean_rounds = if has_new_zombie { 0 } else { clean_rounds + 1 };
            if clean_rounds == CLEAN_ROUNDS {
                return true;
            }
            continue;
        }
        clean_rounds = 0;

        let killed_before = killed.len();
        for process in living {
            // The process may have exited since the scan.
            let _ended = kill(process.pid(), Signal::SIGKILL);
            killed.insert(process.pid());
        }

        // All of them had been sent SIGKILL before, so further scans would only wait for their exits.
        if killed.len() == killed_before {
            return false;
        }
    }
    false
}

/// Sends a signal once to each process that [`kill_descendants`] would kill.
pub(crate) fn signal_descendants(spared: &[Pid], signal: Signal) {
    for process in descendants(spared).unwrap_or_default() {
        // The process may have exited since the scan.
        let _ended = kill(process.pid(), signal);
    }
}

/// Whether any process that [`kill_descendants`] would kill is still running.
pub(crate) fn has_descendants(spared: &[Pid]) -> bool {
    descendants(spared).unwrap_or_default().iter().any(|process| !process.zombie)
}

fn descendants(spared: &[Pid]) -> std::io::Result<Vec<Process>> {
    let mut found: Vec<Process> = Vec::new();
    let mut parents = vec![getpid()];
    while let Some(parent) = parents.pop() {
        let Some(mut children) = Process::children(parent)? else {
            // The kernel does not list children, so all processes are searched.
            return Ok(below(&Process::all()?, vec![getpid()], spared));
        };

        children.retain(|child| !spared.contains(&child.pid()));
        parents.extend(children.iter().map(Process::pid));
        found.append(&mut children);
    }
    Ok(found)
}

/// Returns the descendants of `parents` in `all`, except `spared` and their descendants.
pub(crate) fn below(all: &[Process], mut parents: Vec<Pid>, spared: &[Pid]) -> Vec<Process> {
    let mut found: Vec<Process> = Vec::new();
    while let Some(parent) = parents.pop() {
        for child in all.iter().filter(|process| process.parent == parent.as_raw()) {
            if !spared.contains(&child.pid()) {
                found.push(*child);
                parents.push(child.pid());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;
    use crate::fixture::{apart, idle};
    use crate::kernel::{self, Fork};

    /// Forks a process that runs `before` and then sleeps until it is killed. Returns once `before` has finished.
    fn waiting(before: impl FnOnce()) -> Pid {
        let (ready, done) = nix::unistd::pipe().unwrap();
        match kernel::fork(0).unwrap() {
            Fork::Parent(pid) => {
                assert!(kernel::wait_readable(ready.as_fd(), 10_000).unwrap());
                pid
            }
            Fork::Child => {
                kernel::die_with_parent(None).unwrap();
                before();
                nix::unistd::write(&done, b"x").unwrap();
                loop {
                    nix::unistd::pause();
                }
            }
        }
    }

    #[test]
    fn all_descendants_are_found_and_killed_but_those_spared() {
        apart(|| {
            nix::sys::prctl::set_child_subreaper(true).unwrap();
            let spared = waiting(|| _ = waiting(|| ()));
            let other = waiting(|| _ = waiting(|| ()));
            let found = descendants(&[spared]).unwrap();
            let mut looked_for = below(&Process::all().unwrap(), vec![getpid()], &[spared]);
            assert!(found.len() == 2 && found.iter().any(|process| process.pid() == other));
            looked_for.retain(|process| !found.contains(process));
            assert!(looked_for.is_empty());
            while !kill_descendants(&[spared]) {}
            assert_eq!(descendants(&[]).unwrap().iter().filter(|process| !process.zombie).count(), 2);
            while !kill_descendants(&[]) {}
        });
    }

    #[test]
    fn killing_completes_only_after_two_clean_scans() {
        let living = Process::of_child(idle(0)).unwrap();
        let mut zombie = living;
        zombie.zombie = true;
        // The result of each scan; the last one repeats.
        for (found, is_clean, looks) in
            [(&[None][..], true, 2), (&[Some(living), Some(zombie)], true, 4), (&[Some(living)], false, 2)]
        {
            let mut looked = 0;
            let look = || {
                looked += 1;
                Ok(Vec::from_iter(found[looked.min(found.len()) - 1]))
            };
            assert_eq!((kill_all_found(look), looked), (is_clean, looks));
        }
    }
}
