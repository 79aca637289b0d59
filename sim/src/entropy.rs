//! Replaces the kernel's randomness and clocks for single threads.
//!
//! The hash keys of the standard library, `Instant`, `SystemTime` and the generators of most crates
//! use two functions of the C library, `getrandom` and `clock_gettime`. This module defines both,
//! so every program that links it calls these versions. A thread that called [`seed_thread`] gets
//! random numbers of its seed and the clocks that [`set_clocks`] set last. Every other thread gets
//! the kernel's values.
//!
//! Some sources of randomness and time are not replaced:
//!
//! - rand 0.8 asks the kernel with a direct system call. openraft uses it, and has its own hook for
//!   simulations.
//! - The default hasher of `hashbrown` derives its keys from addresses.
//! - Some crates read `/dev/urandom`, or read the clocks with `rustix`, as the real components of a
//!   node do.

use crate::random::Random;
use rustix::{
    rand::{GetRandomFlags, getrandom as kernel_getrandom},
    time::{ClockId, clock_gettime as kernel_clock_gettime},
};
use std::{cell::Cell, time::Duration};

/// The values of the two clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockValues {
    /// Time since an unspecified start.
    pub monotonic: Duration,
    /// Time since 1970 UTC.
    pub wall: Duration,
}

// Both are plain values with constant initialisers. So reading them allocates nothing, takes no
// lock and works while a thread ends. The two replaced functions need this.
thread_local! {
    /// The state of the thread's generator.
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
    /// The values of the thread's clocks.
    static CLOCKS: Cell<Option<ClockValues>> = const { Cell::new(None) };
}

/// Seeds this thread permanently. Call it before the thread creates a hash map or a runtime,
/// because the standard library keeps the first hash keys of a thread.
pub fn seed_thread(seed: u64, clocks: ClockValues) {
    RANDOM.set(Some(seed));
    CLOCKS.set(Some(clocks));
}

/// Sets the clocks of this thread.
pub fn set_clocks(clocks: ClockValues) {
    CLOCKS.set(Some(clocks));
}

/// Returns whether this thread is seeded.
pub fn is_thread_seeded() -> bool {
    RANDOM.get().is_some()
}

/// Returns the next random bits of this thread, which must be seeded.
fn next_bits() -> u64 {
    RANDOM.with(|cell| {
        let mut random = Random::from_seed(cell.get().unwrap_or(0));
        let bits = random.next_u64();
        cell.set(Some(random.state()));
        bits
    })
}

/// Returns the value of this thread's clock `id`, if the thread is seeded and the clock measures
/// time.
fn simulated_time(id: i32) -> Option<Duration> {
    let clocks = CLOCKS.try_with(Cell::get).ok().flatten()?;
    match id {
        // CLOCK_REALTIME and its coarse variant.
        0 | 5 => Some(clocks.wall),
        // CLOCK_MONOTONIC, its raw and coarse variants, and CLOCK_BOOTTIME.
        1 | 4 | 6 | 7 => Some(clocks.monotonic),
        _ => None,
    }
}

/// The C library's `struct timespec` on 64-bit Linux.
#[repr(C)]
pub struct Timespec {
    seconds: i64,
    nanos: i64,
}

#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
#[expect(
    unsafe_code,
    reason = "replaces two functions of the C library whose arguments are raw pointers"
)]
mod libc_overrides {
    use super::{
        ClockId, GetRandomFlags, Timespec, is_thread_seeded, kernel_clock_gettime,
        kernel_getrandom, next_bits, simulated_time,
    };
    use rustix::io::Errno;

    unsafe extern "C" {
        /// The address of this thread's `errno`.
        safe fn __errno_location() -> *mut i32;
    }

    /// Sets `errno` and returns -1, as a C function does when it fails.
    fn set_errno(error: Errno) -> i32 {
        // SAFETY: the C library returns an address that belongs to this thread and is valid as long
        // as the thread.
        unsafe { __errno_location().write(error.raw_os_error()) };
        -1
    }

    /// `getrandom(2)` as the C library declares it.
    ///
    /// # Safety
    /// `buffer` must be valid for writes of `length` bytes.
    // The name overrides the C library's on purpose; the signature is the same, so every caller
    // fits.
    #[unsafe(no_mangle)]
    pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize {
        if length == 0 {
            return 0;
        }
        // SAFETY: the caller passes a buffer of that length; it is zeroed first and so initialised.
        let bytes = unsafe {
            buffer.write_bytes(0, length);
            std::slice::from_raw_parts_mut(buffer, length)
        };
        if !is_thread_seeded() {
            let flags = GetRandomFlags::from_bits_retain(flags);
            return match kernel_getrandom(bytes, flags) {
                Ok(filled) => filled as isize,
                Err(error) => set_errno(error) as isize,
            };
        }
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&next_bits().to_le_bytes()[..chunk.len()]);
        }
        length as isize
    }

    /// `clock_gettime(2)` as the C library declares it.
    ///
    /// # Safety
    /// `time` must be valid for a write of one `struct timespec`.
    // The name overrides the C library's on purpose, as above.
    #[unsafe(no_mangle)]
    pub unsafe extern "C" fn clock_gettime(id: i32, time: *mut Timespec) -> i32 {
        let timespec = match (simulated_time(id), ClockId::try_from(id)) {
            (Some(time_since_start), _) => Timespec {
                seconds: time_since_start.as_secs() as i64,
                nanos: i64::from(time_since_start.subsec_nanos()),
            },
            (None, Ok(clock)) => {
                let real = kernel_clock_gettime(clock);
                Timespec { seconds: real.tv_sec, nanos: real.tv_nsec }
            }
            (None, Err(_)) => return set_errno(Errno::INVAL),
        };
        // SAFETY: the caller passes memory for one timespec.
        unsafe { time.write(timespec) };
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::on_fresh_thread;
    use std::{
        collections::HashSet,
        hash::{BuildHasher, RandomState},
        time::{Instant, SystemTime, UNIX_EPOCH},
    };

    const CLOCKS: ClockValues =
        ClockValues { monotonic: Duration::from_secs(5), wall: Duration::from_secs(1_790_000_000) };

    fn hash_set_order() -> Vec<u32> {
        (0..100).collect::<HashSet<u32>>().into_iter().collect()
    }

    #[test]
    fn equal_seeds_give_equal_hash_keys_and_orders() {
        let draw_keys = |seed| {
            on_fresh_thread(seed, CLOCKS, || {
                (RandomState::new().hash_one("a key"), hash_set_order())
            })
        };
        assert_eq!(draw_keys(1), draw_keys(1));
        assert_ne!(draw_keys(1), draw_keys(2));
    }

    #[test]
    fn clocks_do_not_advance_until_they_are_set() {
        on_fresh_thread(1, CLOCKS, || {
            let started = Instant::now();
            assert_eq!(SystemTime::now().duration_since(UNIX_EPOCH).unwrap(), CLOCKS.wall);
            assert_eq!(started.elapsed(), Duration::ZERO);
            let step = Duration::from_millis(1_500);
            set_clocks(ClockValues {
                monotonic: CLOCKS.monotonic + step,
                wall: Duration::from_secs(9),
            });
            assert_eq!(started.elapsed(), step);
            assert_eq!(
                SystemTime::now().duration_since(UNIX_EPOCH).unwrap(),
                Duration::from_secs(9)
            );
        });
    }

    #[test]
    fn unseeded_threads_use_the_kernels_randomness_and_clocks() {
        let before = SystemTime::now();
        let keys = RandomState::new().hash_one("a key");
        let unseeded = on_fresh_thread(1, CLOCKS, || {
            let unseeded_thread = std::thread::spawn(|| {
                (is_thread_seeded(), SystemTime::now(), RandomState::new().hash_one("a key"))
            });
            unseeded_thread.join().unwrap()
        });
        assert!(!unseeded.0 && !is_thread_seeded());
        assert!(unseeded.1 >= before, "an unseeded thread reads the machine's clock");
        let simulated = on_fresh_thread(1, CLOCKS, || RandomState::new().hash_one("a key"));
        assert_ne!(unseeded.2, simulated);
        assert_ne!(keys, simulated);
    }

    #[test]
    fn long_buffer_is_filled_completely() {
        let fill = || {
            let mut bytes = [0_u8; 37];
            fill_with_getrandom(&mut bytes);
            bytes
        };
        let first = on_fresh_thread(3, CLOCKS, fill);
        let second = on_fresh_thread(3, CLOCKS, fill);
        assert_eq!(first, second);
        assert!(first[32..].iter().any(|byte| *byte != 0));
        assert_ne!(fill(), fill(), "the kernel fills the buffer of an unseeded thread");
    }

    #[expect(unsafe_code, reason = "calls the replaced function as C code would")]
    fn fill_with_getrandom(bytes: &mut [u8]) {
        // SAFETY: the buffer is a slice of that length.
        let filled = unsafe { libc_overrides::getrandom(bytes.as_mut_ptr(), bytes.len(), 0) };
        assert_eq!(filled, bytes.len() as isize);
    }
}
