//! The simulated kernel, which provides randomness and clocks to all processes.
//!
//! The standard library's hash tables, the fairness of `select!`, openraft's election timeouts and Muster's ids all depend on
//! `getrandom`, and every clock on `clock_gettime`. This file overrides both C library functions for the whole program, so one
//! seed determines everything without any support from the production code. Until [`begin`] is called, they call the real kernel.
//!
//! Each run needs its own operating-system process, because some crates keep counters in global variables.

#![allow(
    unsafe_code,
    reason = "two functions of the C library are defined here; there is no safe way to do that"
)]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The readings of a host's clocks, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clocks {
    /// `CLOCK_MONOTONIC`.
    pub monotonic_ns: u64,
    /// `CLOCK_BOOTTIME`.
    pub boottime_ns: u64,
    /// `CLOCK_MONOTONIC_RAW`.
    pub raw_ns: u64,
    /// `CLOCK_REALTIME`.
    pub wall_ns: u64,
}

static SIMULATED: AtomicBool = AtomicBool::new(false);
static ENTROPY: AtomicU64 = AtomicU64::new(0);
static MONOTONIC: AtomicU64 = AtomicU64::new(0);
static BOOTTIME: AtomicU64 = AtomicU64::new(0);
static RAW: AtomicU64 = AtomicU64::new(0);
static WALL: AtomicU64 = AtomicU64::new(0);
static WORLD: AtomicU64 = AtomicU64::new(0);

/// Sets the simulation's true time, which the hosts' processes cannot see.
pub fn set_world_ns(now_ns: u64) {
    WORLD.store(now_ns, Ordering::Relaxed);
}

/// The simulation's true time, for code that simulates part of a host's kernel.
#[must_use]
pub fn world_ns() -> u64 {
    WORLD.load(Ordering::Relaxed)
}

/// Switches this process to simulated clocks, and to randomness from `seed`.
pub fn begin(seed: u64, clocks: Clocks) {
    ENTROPY.store(seed, Ordering::Relaxed);
    set_clocks(clocks);
    SIMULATED.store(true, Ordering::Relaxed);
}

/// Sets the values that the clocks return from now on.
pub fn set_clocks(clocks: Clocks) {
    MONOTONIC.store(clocks.monotonic_ns, Ordering::Relaxed);
    BOOTTIME.store(clocks.boottime_ns, Ordering::Relaxed);
    RAW.store(clocks.raw_ns, Ordering::Relaxed);
    WALL.store(clocks.wall_ns, Ordering::Relaxed);
}

fn next_number() -> u64 {
    let mut z = ENTROPY.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// Overrides the C library's function.
///
/// # Safety
/// As for the C library's function: `buffer` must be valid for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
    if !SIMULATED.load(Ordering::Relaxed) {
        // SAFETY: the arguments are the caller's.
        let outcome = unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) };
        return isize::try_from(outcome).unwrap_or(-1);
    }
    // A zero-length call only probes whether the function is available, and must not consume a random number.
    if length > 0 {
        // SAFETY: the caller guarantees that `buffer` is valid for `length` bytes.
        let bytes = unsafe { std::slice::from_raw_parts_mut(buffer, length) };
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&next_number().to_le_bytes()[..chunk.len()]);
        }
    }
    isize::try_from(length).unwrap_or(-1)
}

/// Overrides the C library's function.
///
/// # Safety
/// As for the C library's function: `time` must point to a `timespec`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let source = match clock {
        _ if !SIMULATED.load(Ordering::Relaxed) => None,
        libc::CLOCK_MONOTONIC | libc::CLOCK_MONOTONIC_COARSE => Some(&MONOTONIC),
        libc::CLOCK_BOOTTIME => Some(&BOOTTIME),
        libc::CLOCK_MONOTONIC_RAW => Some(&RAW),
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => Some(&WALL),
        _ => None,
    };
    let Some(source) = source else {
        // SAFETY: the arguments are the caller's.
        let outcome = unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) };
        return libc::c_int::try_from(outcome).unwrap_or(-1);
    };
    let ns = source.load(Ordering::Relaxed);
    let now = libc::timespec {
        tv_sec: libc::time_t::try_from(ns / 1_000_000_000).unwrap_or(libc::time_t::MAX),
        tv_nsec: libc::c_long::try_from(ns % 1_000_000_000).unwrap_or(0),
    };
    // SAFETY: the caller guarantees that `time` points to a `timespec`.
    unsafe { time.write(now) };
    0
}
