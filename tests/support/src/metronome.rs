//! Measures how late this machine wakes a sleeping thread and completes a write, so that tests can distinguish machine stalls from
//! delays in Muster.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Moment;

/// The sleep interval.
const BEAT: Duration = Duration::from_millis(2);
/// The pause between two writes.
const WRITE_EVERY: Duration = Duration::from_millis(20);
/// Shorter delays are not recorded.
const NOTICED: Duration = Duration::from_millis(10);

/// Records delays in threads of normal priority.
#[derive(Debug, Default)]
pub struct Metronome {
    stalls: Arc<Mutex<Vec<(Moment, Duration)>>>,
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Metronome {
    /// Records late wake-ups, and slow `fsync` calls in the directory for temporary files. The hosts keep their Raft logs there,
    /// so every failover waits for that disk.
    ///
    /// # Panics
    /// If that directory is not writable.
    #[must_use]
    pub fn start() -> Self {
        let mut file = tempfile::tempfile().expect("a temporary file");
        Self::of_scheduler().with(move || {
            std::thread::sleep(WRITE_EVERY);
            let before = Moment::now();
            let written = file.write_all(b"x").and_then(|()| file.sync_data());
            (before, written.map_or(Duration::ZERO, |()| before.elapsed()))
        })
    }

    /// Records only late wake-ups. A lease does not depend on the disk.
    pub(crate) fn of_scheduler() -> Self {
        Self::default().with(|| {
            let before = Moment::now();
            std::thread::sleep(BEAT);
            (before, before.elapsed().saturating_sub(BEAT))
        })
    }

    /// Adds a thread that repeats a measurement, which returns the start and the length of a delay.
    fn with(mut self, mut measure: impl FnMut() -> (Moment, Duration) + Send + 'static) -> Self {
        let (kept, stopped) = (Arc::clone(&self.stalls), Arc::clone(&self.stop));
        self.threads.push(std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                let (before, late) = measure();
                if late > NOTICED {
                    kept.lock().unwrap_or_else(PoisonError::into_inner).push((before, late));
                }
            }
        }));
        self
    }

    /// The sum of the delays recorded between two moments.
    #[must_use]
    pub fn late(&self, from: Moment, to: Moment) -> Duration {
        let stalls = self.stalls.lock().unwrap_or_else(PoisonError::into_inner);
        stalls.iter().filter(|(at, _)| *at >= from && *at <= to).map(|(_, late)| *late).sum()
    }

    /// The largest sum of the delays that began within any period of this length.
    #[must_use]
    pub(crate) fn worst_stall(&self, period: Duration) -> Duration {
        worst_stall(&self.stalls.lock().unwrap_or_else(PoisonError::into_inner), period)
    }
}

/// `stalls` holds the start and the length of each stall, in chronological order.
fn worst_stall(stalls: &[(Moment, Duration)], period: Duration) -> Duration {
    let from = |first: usize| {
        let within = stalls[first..].iter().take_while(|(at, _)| at.since(stalls[first].0) <= period);
        within.map(|(_, late)| *late).sum()
    };
    (0..stalls.len()).map(from).max().unwrap_or_default()
}

impl Drop for Metronome {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                eprintln!("the metronome panicked");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stalls_within_one_period_add_up() {
        let ms = Duration::from_millis;
        let stalls = [(0, 300), (2000, 400), (2500, 200), (3100, 100)];
        let stalls = stalls.map(|(at, late)| (Moment(0) + ms(at), ms(late)));
        assert_eq!(worst_stall(&stalls, ms(1000)), ms(600));
        assert_eq!(worst_stall(&[], ms(1000)), Duration::ZERO);
    }
}
