//! Exponential decay that gives the same bits in whatever order events are added.
//!
//! Shrinking a stored sum as time passes would round it at moments that differ between regions.
//! Instead, each event gets a fixed weight that doubles with every half-life of its event time, and
//! a lookup divides the [reproducible sum](crate::float_sum) by the weight of the present. This is
//! known as forward decay.
//!
//! Weights would soon overflow, so they restart at 1 with each *epoch*. An epoch is longer than the
//! window, which therefore touches at most two. Even and odd epochs have separate sums.

use crate::{
    limits::{HALF_LIVES_AHEAD, HALF_LIVES_PER_WINDOW, MIN_HALF_LIFE},
    window::Window,
};
use proto::time::EventTime;
use std::{f64::consts::LN_2, time::Duration};

/// With so many terms of the exponential series, a weight has a relative error below 1e-12.
const SERIES_TERMS: u8 = 12;
/// An epoch has space for future events, and for clocks that disagree by two minutes.
const SPARE_HALF_LIVES: u64 = HALF_LIVES_AHEAD as u64 + 2;

/// How the events of one window lose weight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decay {
    pub half_life_micros: u64,
    /// How many half-lives an epoch lasts.
    pub epoch_half_lives: u64,
}

impl Decay {
    /// Returns `None` if the half-life is too short.
    pub(crate) fn new(half_life: Duration, window: Window) -> Option<Self> {
        if half_life < MIN_HALF_LIFE.max(window.length() / HALF_LIVES_PER_WINDOW) {
            return None;
        }
        let half_life_micros = half_life.as_micros() as u64;
        let reach_micros = (window.length() + window.hop()).as_micros() as u64;
        let epoch_half_lives = reach_micros.div_ceil(half_life_micros) + SPARE_HALF_LIVES;
        Some(Self { half_life_micros, epoch_half_lives })
    }

    /// The weight of an event in the sum of the even (0) or the odd (1) epochs.
    pub(crate) fn weight(self, time: EventTime, parity: u64) -> f64 {
        let half_lives = time.micros() / self.half_life_micros;
        if half_lives / self.epoch_half_lives % 2 != parity {
            return 0.0;
        }
        self.growth(time) * power_of_two((half_lives % self.epoch_half_lives).cast_signed())
    }

    /// The decayed sum at `now`, from the window's sums of the even and the odd epochs.
    pub(crate) fn to_sum(self, sums: [f64; 2], window: Window, now: EventTime) -> f64 {
        let epoch = window.start(now).micros() / self.half_life_micros / self.epoch_half_lives;
        let half_lives = now.micros() / self.half_life_micros;
        let [older, newer] = [epoch, epoch + 1].map(|epoch| {
            let exponent = (epoch * self.epoch_half_lives).cast_signed() - half_lives.cast_signed();
            sums[(epoch % 2) as usize] * power_of_two(exponent)
        });
        // Adding zero turns -0.0 into 0.0.
        (older + newer) / self.growth(now) + 0.0
    }

    /// How much weights have grown since the last whole half-life: from 1 to 2. The last bits of
    /// `exp2` differ between platforms, but those of a fixed polynomial do not.
    fn growth(self, time: EventTime) -> f64 {
        let remainder = time.micros() % self.half_life_micros;
        let exponent = remainder as f64 / self.half_life_micros as f64 * LN_2;
        (1..=SERIES_TERMS).rev().fold(1.0, |rest, term| 1.0 + exponent / f64::from(term) * rest)
    }
}

/// The exponent spans at most two epochs, so the result is a normal float.
const fn power_of_two(exponent: i64) -> f64 {
    f64::from_bits((exponent + 1023).cast_unsigned() << 52)
}
