//! How long a topic of Atoll keeps its records, which an erasure must wait for.
//!
//! Kafka deletes only whole segments, once their newest record has expired. So `retention.ms` alone
//! says little: by default, a segment takes new records for a week.

use std::time::Duration;

/// Managed services refuse a shorter `segment.ms`.
const MIN_SEGMENT_AGE: Duration = Duration::from_mins(10);
/// By default, a broker looks for expired segments every five minutes, and deletes their files a
/// minute later.
const DELETION_DELAY: Duration = Duration::from_mins(10);

/// The `retention.ms` of a topic, from which its `segment.ms` follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicRetention(pub Duration);

impl TopicRetention {
    pub const fn from_millis(millis: u64) -> Self {
        Self(Duration::from_millis(millis))
    }

    /// The retention of dead letters. The rest of the time is left for the deletion of their segment.
    pub fn for_dead_letters(erase_within: Duration) -> Self {
        Self(erase_within / 4 * 3)
    }

    fn segment_age(self) -> Duration {
        (self.0 / 8).max(MIN_SEGMENT_AGE)
    }

    /// How long after its timestamp a record can still be on a broker.
    pub fn longest_life(self) -> Duration {
        self.0 + self.segment_age() + DELETION_DELAY
    }

    /// The settings of a new topic.
    pub fn settings(self) -> Vec<(&'static str, String)> {
        vec![
            ("cleanup.policy", "delete".to_owned()),
            ("retention.ms", self.0.as_millis().to_string()),
            ("segment.ms", self.segment_age().as_millis().to_string()),
        ]
    }

    /// Those of [`Self::settings`] that an existing topic lacks, so that it could keep records for
    /// longer. Brokers that only imitate Kafka may have no segments, and report no `segment.ms`.
    pub fn find_missing<'a>(
        self,
        value_of: impl Fn(&str) -> Option<&'a str>,
    ) -> Vec<(&'static str, String)> {
        let is_within = |value: &str, limit: Duration| {
            value.parse::<u128>().is_ok_and(|millis| millis <= limit.as_millis())
        };
        let mut settings = self.settings();
        settings.retain(|(key, needed)| match (*key, value_of(key)) {
            ("retention.ms", Some(value)) => !is_within(value, self.0),
            ("segment.ms", value) => {
                value.is_some_and(|value| !is_within(value, self.segment_age()))
            }
            (_, value) => value != Some(needed.as_str()),
        });
        settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: Duration = Duration::from_hours(7 * 24);

    #[test]
    fn record_outlives_the_retention_by_the_age_of_its_segment() {
        assert_eq!(TopicRetention(WEEK).longest_life(), WEEK + Duration::from_mins(21 * 60 + 10));
        assert_eq!(TopicRetention(Duration::from_hours(1)).longest_life(), Duration::from_mins(80));
    }

    #[test]
    fn dead_letters_are_gone_by_the_deadline_of_an_erasure() {
        for erase_within in [Duration::from_hours(2), WEEK] {
            assert!(TopicRetention::for_dead_letters(erase_within).longest_life() <= erase_within);
        }
    }

    #[test]
    fn only_settings_that_keep_records_for_longer_are_changed() {
        let find_missing = |policy, retention, segment| {
            let missing = TopicRetention(WEEK).find_missing(|key| match key {
                "cleanup.policy" => Some(policy),
                "retention.ms" => Some(retention),
                _ => segment,
            });
            missing.into_iter().map(|(key, _)| key).collect::<Vec<_>>()
        };
        assert_eq!(find_missing("delete", "604800000", Some("604800000")), ["segment.ms"]);
        assert_eq!(find_missing("compact", "-1", None), ["cleanup.policy", "retention.ms"]);
        assert!(find_missing("delete", "1000", Some("75600000")).is_empty());
    }
}
