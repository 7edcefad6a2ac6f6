//! Measures how late this machine wakes a sleeping thread, so that tests can distinguish machine stalls from delays in Muster.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Moment;

/// The sleep interval.
const BEAT: Duration = Duration::from_millis(2);
/// Shorter delays are not recorded.
const NOTICED: Duration = Duration::from_millis(10);

/// Sleeps in a loop in a thread of normal priority, and records late wake-ups.
#[derive(Debug)]
pub struct Metronome {
    stalls: Arc<Mutex<Vec<(Moment, Duration)>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Metronome {
    #[must_use]
    pub fn start() -> Self {
        let (stalls, stop) = (Arc::new(Mutex::new(Vec::new())), Arc::new(AtomicBool::new(false)));
        let (kept, stopped) = (Arc::clone(&stalls), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                let before = Moment::now();
                std::thread::sleep(BEAT);
                let late = before.elapsed().saturating_sub(BEAT);
                if late > NOTICED {
                    kept.lock().unwrap_or_else(PoisonError::into_inner).push((before, late));
                }
            }
        });
        Self { stalls, stop, thread: Some(thread) }
    }

    /// The sum of the delays recorded between two moments.
    #[must_use]
    pub fn late(&self, from: Moment, to: Moment) -> Duration {
        let stalls = self.stalls.lock().unwrap_or_else(PoisonError::into_inner);
        stalls.iter().filter(|(at, _)| *at >= from && *at <= to).map(|(_, late)| *late).sum()
    }

    /// The largest sum of the delays that began within any period of this length, and the start of that period.
    #[must_use]
    pub fn worst_stall(&self, period: Duration) -> (Duration, Moment) {
        worst_stall(&self.stalls.lock().unwrap_or_else(PoisonError::into_inner), period)
    }
}

/// `stalls` holds the start and the length of each stall, in chronological order.
fn worst_stall(stalls: &[(Moment, Duration)], period: Duration) -> (Duration, Moment) {
    let from = |first: usize| {
        let within = stalls[first..].iter().take_while(|(at, _)| at.since(stalls[first].0) <= period);
        (within.map(|(_, late)| *late).sum(), stalls[first].0)
    };
    (0..stalls.len()).map(from).max().unwrap_or((Duration::ZERO, Moment(0)))
}

impl Drop for Metronome {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            eprintln!("the metronome panicked");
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
        assert_eq!(worst_stall(&stalls, ms(1000)), (ms(600), Moment(0) + ms(2000)));
        assert_eq!(worst_stall(&[], ms(1000)).0, Duration::ZERO);
    }
}
