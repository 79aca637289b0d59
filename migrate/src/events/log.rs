//! The events that an update has added, as release 0.2.0 logged them for the history.
//!
//! ```text
//! each event: its time, as a difference from the previous one | origin 1 | each field, a varint: 0 for
//! null, or its length + 1, and then its bytes
//! after origin 2 (another partition): topic 4 | partition, a varint
//! after origin 1 (the same partition) and after those: offset, as a difference from the previous one
//! ```

use aggregate::TopicOffset;
use proto::{
    codec::{ByteReader, DecodeError},
    id::SourcePartition,
    time::EventTime,
};

const WITHOUT_OFFSET: u8 = 0;
const SAME_PARTITION: u8 = 1;
const OTHER_PARTITION: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct LoggedEvent<'a> {
    pub time: EventTime,
    pub offset: Option<TopicOffset>,
    /// The stored bytes of each field; `None` if it is null.
    pub fields: Vec<Option<&'a [u8]>>,
}

pub(super) fn decode_events(
    bytes: &[u8],
    field_count: usize,
) -> Result<Vec<LoggedEvent<'_>>, DecodeError> {
    let mut reader = ByteReader::new(bytes, "events");
    let mut events = Vec::new();
    let mut micros = 0;
    let mut last = TopicOffset { topic: 0, partition: SourcePartition(0), offset: 0 };
    while !reader.rest().is_empty() {
        micros = reader.difference(micros)?;
        let origin = reader.u8()?;
        match origin {
            WITHOUT_OFFSET | SAME_PARTITION => {}
            OTHER_PARTITION => {
                last.topic = reader.u32()?;
                last.partition = SourcePartition(reader.varint_as()?);
            }
            _ => return Err(reader.malformed("the origin of an event is unknown")),
        }
        if origin != WITHOUT_OFFSET {
            last.offset = reader.difference(last.offset)?;
        }
        let fields = (0..field_count).map(|_| {
            let length = reader.varint_as::<usize>()?.checked_sub(1);
            length.map(|length| reader.take(length)).transpose()
        });
        events.push(LoggedEvent {
            time: EventTime::saturating(micros),
            offset: (origin != WITHOUT_OFFSET).then_some(last),
            fields: fields.collect::<Result<_, _>>()?,
        });
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_events_stay_readable() {
        let bytes = [18, 2, 7, 0, 0, 0, 3, 40, 3, b'a', b'b', 1, 0, 0, 0, 1, 4, 1];
        let event = |micros, place: Option<(u32, u64)>, text: Option<&'static str>| LoggedEvent {
            time: EventTime::saturating(micros),
            offset: place.map(|(partition, offset)| TopicOffset {
                topic: 7,
                partition: SourcePartition(partition),
                offset,
            }),
            fields: vec![text.map(str::as_bytes)],
        };
        let events = [
            event(9, Some((3, 20)), Some("ab")),
            event(8, None, None),
            event(8, Some((3, 22)), Some("")),
        ];
        assert_eq!(decode_events(&bytes, 1).unwrap(), events);
        assert!(decode_events(&bytes[..bytes.len() - 1], 1).is_err());
    }
}
