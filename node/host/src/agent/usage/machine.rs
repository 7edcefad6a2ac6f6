//! Reads the CPU time and the memory in use of the whole host.

use std::fs;
use std::io;
use std::path::Path;

use super::processes::{TICK_US, cannot_read, field};

/// Returns the time for which the CPUs were busy since the host booted, in microseconds.
pub(super) fn cpu_us(proc: &Path) -> io::Result<u64> {
    read(&proc.join("stat"), |stat| {
        let times = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
        let times = times.map(|ticks| ticks.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let [user, nice, system, _idle, _iowait, irq, softirq, ..] = times[..] else { return None };
        [user, nice, system, irq, softirq].into_iter().try_fold(0, u64::checked_add)?.checked_mul(TICK_US)
    })
}

/// Returns the memory that is not available to new processes, in bytes.
pub(super) fn memory_bytes(proc: &Path) -> io::Result<u64> {
    read(&proc.join("meminfo"), |info| {
        field(info, "MemTotal:")?.checked_sub(field(info, "MemAvailable:")?)?.checked_mul(1024)
    })
}

pub(super) fn total_memory_bytes(proc: &Path) -> io::Result<u64> {
    read(&proc.join("meminfo"), |info| field(info, "MemTotal:")?.checked_mul(1024))
}

fn read(path: &Path, parse: impl Fn(&str) -> Option<u64>) -> io::Result<u64> {
    let text = fs::read_to_string(path).map_err(|error| cannot_read(path, &error))?;
    parse(&text).ok_or_else(|| cannot_read(path, &"unknown format"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_and_available_memory_are_left_out() {
        let directory = tempfile::tempdir().unwrap();
        let proc = directory.path();
        fs::write(proc.join("stat"), "cpu  1 2 4 1000 500 8 16 99 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n").unwrap();
        fs::write(proc.join("meminfo"), "MemTotal:  900 kB\nMemFree:  1 kB\nMemAvailable:  600 kB\n")
            .unwrap();
        assert_eq!((cpu_us(proc).unwrap(), memory_bytes(proc).unwrap()), (31 * TICK_US, 300 * 1024));
        fs::write(proc.join("meminfo"), "MemTotal:  900 kB\n").unwrap();
        assert!(memory_bytes(proc).unwrap_err().to_string().contains("meminfo: unknown format"));
    }
}
