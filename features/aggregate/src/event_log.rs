//! The events that an update has added, as the log keeps them for the history.
//!
//! ```text
//! each event: its time, as a difference from the previous one | origin 1 | each field, a varint: 0 for
//! null, or its length + 1, and then its bytes
//! after origin 2 (another partition): topic 4 | partition, a varint
//! after origin 1 (the same partition) and after those: offset, as a difference from the previous one
//! ```

use crate::{
    event::{Event, TopicOffset},
    schema::AggregateSchema,
};
use proto::{
    codec::{ByteReader, DecodeError, put_difference, put_varint},
    id::SourcePartition,
    time::EventTime,
};

const WITHOUT_OFFSET: u8 = 0;
const SAME_PARTITION: u8 = 1;
const OTHER_PARTITION: u8 = 2;

pub fn encode_events<'a, 'b: 'a>(events: impl IntoIterator<Item = &'a Event<'b>>) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    let mut micros = 0;
    let mut last = TopicOffset::FIRST;
    for event in events {
        put_difference(event.time.micros(), micros, &mut out);
        micros = event.time.micros();
        match event.offset {
            None => out.push(WITHOUT_OFFSET),
            Some(place) => {
                if (place.topic, place.partition) == (last.topic, last.partition) {
                    out.push(SAME_PARTITION);
                } else {
                    out.push(OTHER_PARTITION);
                    out.extend(place.topic.to_le_bytes());
                    put_varint(place.partition.0.into(), &mut out);
                }
                put_difference(place.offset, last.offset, &mut out);
                last = place;
            }
        }
        for field in &event.fields {
            put_varint(field.map_or(0, |bytes| bytes.len() as u64 + 1), &mut out);
            out.extend_from_slice(field.unwrap_or_default());
        }
    }
    out
}

/// The reverse of [`encode_events`].
pub fn decode_events<'a>(
    bytes: &'a [u8],
    schema: &AggregateSchema,
) -> Result<Vec<Event<'a>>, DecodeError> {
    let mut reader = ByteReader::new(bytes, "events");
    let mut events = Vec::new();
    let mut micros = 0;
    let mut last = TopicOffset::FIRST;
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
        let fields = schema.fields.iter().map(|_| {
            let length = reader.varint_as::<usize>()?.checked_sub(1);
            length.map(|length| reader.take(length)).transpose()
        });
        events.push(Event {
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
    use proto::types::ScalarType;
    use smallvec::smallvec;

    #[test]
    fn stored_events_stay_readable() {
        let bytes = [18, 2, 7, 0, 0, 0, 3, 40, 3, b'a', b'b', 1, 0, 0, 0, 1, 4, 1];
        let event = |micros, place: Option<(u32, u64)>, text: Option<&'static str>| Event {
            time: EventTime::saturating(micros),
            offset: place.map(|(partition, offset)| TopicOffset {
                topic: 7,
                partition: SourcePartition(partition),
                offset,
            }),
            fields: smallvec![text.map(str::as_bytes)],
        };
        let events = [
            event(9, Some((3, 20)), Some("ab")),
            event(8, None, None),
            event(8, Some((3, 22)), Some("")),
        ];
        assert_eq!(encode_events(&events), bytes);
        let schema = AggregateSchema::new(vec![ScalarType::String]);
        assert_eq!(decode_events(&bytes, &schema).unwrap(), events);
        assert!(decode_events(&bytes[..bytes.len() - 1], &schema).is_err());
    }
}
