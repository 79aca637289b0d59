//! The time zone in which a command reads times without a zone.

use crate::InvalidValueError;
use jiff::tz::TimeZone;
use proto::conversion::{
    input::{self, LocalTimes, Rules},
    value_text,
};
use std::str::FromStr;

const SETTING: &str = "--time-zone ZONE or ATOLL_TIME_ZONE";

/// The value of `--time-zone`. By default there is none, and times without a zone are refused.
#[derive(Debug, Clone, Default)]
pub struct DeclaredZone(Option<TimeZone>);

impl DeclaredZone {
    pub const fn get(&self) -> Option<&TimeZone> {
        self.0.as_ref()
    }

    pub fn name(&self) -> Option<&str> {
        self.get()?.iana_name()
    }

    /// The rules for the values in files.
    pub fn file_rules(&self) -> Rules<'_> {
        Rules { local_times: LocalTimes::new(self.get(), SETTING), ..Rules::FILE }
    }

    /// The rules for the arguments of commands.
    pub fn argument_rules(&self) -> Rules<'_> {
        Rules { local_times: LocalTimes::new(self.get(), SETTING), ..Rules::REQUEST }
    }

    /// Parses the time in an argument as microseconds since 1970.
    pub fn parse_time(&self, text: &str) -> Result<i64, InvalidValueError> {
        input::convert_time(text, &self.argument_rules())
    }

    /// Whether the message about an invalid value asks the user to declare a zone.
    pub(crate) fn is_asked_for(message: &str) -> bool {
        message.ends_with(SETTING)
    }
}

impl FromStr for DeclaredZone {
    type Err = InvalidValueError;

    /// An empty name declares no zone, because scripts often unset a variable in that way.
    fn from_str(name: &str) -> Result<Self, Self::Err> {
        if name.is_empty() {
            return Ok(Self::default());
        }
        Ok(Self(Some(value_text::parse_zone(name)?)))
    }
}
