//! What is kept of a sample of one column's values.

use crate::{Bin, Distribution, Measure, Observation};
use serde::{Deserialize, Serialize};

/// The counts are weighted: a value that was sampled from ten lookups counts ten times.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    pub measure: Measure,
    /// How many values were observed, whatever their weights.
    pub samples: u64,
    /// The sum of the squares of the weights, or 0 if they are not known.
    pub squared_weights: f64,
    pub nulls: u64,
    pub non_finite: u64,
    /// How many values were defaults. They are measured too, because the model gets them.
    pub defaults: u64,
    pub numbers: Distribution,
}

impl Summary {
    pub fn new(measure: Measure) -> Self {
        let numbers = Distribution::default();
        Self {
            measure,
            samples: 0,
            squared_weights: 0.0,
            nulls: 0,
            non_finite: 0,
            defaults: 0,
            numbers,
        }
    }

    pub fn add(&mut self, observation: Observation, weight: u64) {
        self.samples += 1;
        self.squared_weights += weight as f64 * weight as f64;
        match observation {
            Observation::Null => self.nulls += weight,
            Observation::NonFinite => self.non_finite += weight,
            Observation::Number(number) => {
                self.numbers.push(Bin { low: number, high: number, count: weight });
            }
        }
    }

    /// Adds a later summary. It replaces this one if the column is measured differently by now, as
    /// happens when a string feature gets its first categories.
    pub fn merge(&mut self, later: &Self) {
        if later.measure != self.measure {
            return self.clone_from(later);
        }
        self.samples += later.samples;
        self.squared_weights += later.squared_weights;
        self.nulls += later.nulls;
        self.non_finite += later.non_finite;
        self.defaults += later.defaults;
        self.numbers.merge(&later.numbers);
    }

    /// How many samples of equal weight would be as reliable (Kish's effective sample size). It is
    /// small if one sample outweighs the others, as that of a huge lookup among tiny ones does.
    pub fn effective_samples(&self) -> f64 {
        let total = self.total() as f64;
        let samples = self.samples as f64;
        if self.squared_weights > 0.0 {
            samples.min(total * total / self.squared_weights)
        } else {
            samples
        }
    }

    /// The weighted number of all values.
    pub fn total(&self) -> u64 {
        self.nulls.saturating_add(self.non_finite).saturating_add(self.numbers.count())
    }

    /// Converts one of the counts to a share from 0 to 1.
    pub fn share(&self, count: u64) -> f64 {
        count as f64 / self.total().max(1) as f64
    }
}
