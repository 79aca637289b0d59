//! The W3C trace context (`traceparent`) of a call, which Atoll passes on to the other nodes that
//! take part in the call.
//!
//! The spans that a gateway exports belong to this trace, and log lines contain it too. Someone who
//! sees a slow call in a tracing tool can search for its trace id in the logs of every node.

use axum::http::HeaderMap;
use data_encoding::HEXLOWER;
use std::fmt;

/// The name of the HTTP and gRPC header.
pub const HEADER: &str = "traceparent";
/// The length of `VERSION-TRACE-PARENT-FLAGS` in version 0. Later versions may append more.
const LENGTH: usize = 55;
/// The version number that the standard forbids.
const INVALID_VERSION: u8 = 0xff;

/// The trace id, parent span id and flags of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceContext([u8; TraceContext::BYTES]);

impl TraceContext {
    /// The length of the encoded trace id, parent span id and flags.
    pub const BYTES: usize = 25;
    const PARENT_OFFSET: usize = 16;
    const FLAGS_OFFSET: usize = 24;

    /// Reads the trace context from a call's headers. An invalid one counts as missing, as the
    /// standard requires.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(HEADER).iter();
        let text = values.next()?.to_str().ok()?;
        // Two headers are ambiguous, so neither counts.
        if values.next().is_some() {
            return None;
        }
        Self::parse(text)
    }

    fn parse(text: &str) -> Option<Self> {
        let head = text.as_bytes().get(..LENGTH)?;
        let [version] = decode_hex(&head[..2])?;
        let has_valid_length = match version {
            0 => text.len() == LENGTH,
            INVALID_VERSION => false,
            _ => text.len() == LENGTH || text.as_bytes()[LENGTH] == b'-',
        };
        if !has_valid_length || [2, 35, 52].iter().any(|dash| head[*dash] != b'-') {
            return None;
        }
        let trace: [u8; Self::PARENT_OFFSET] = decode_hex(&head[3..35])?;
        let parent: [u8; Self::FLAGS_OFFSET - Self::PARENT_OFFSET] = decode_hex(&head[36..52])?;
        let [flags] = decode_hex(&head[53..])?;
        if trace == [0; Self::PARENT_OFFSET]
            || parent == [0; Self::FLAGS_OFFSET - Self::PARENT_OFFSET]
        {
            return None;
        }
        let mut bytes = [flags; Self::BYTES];
        bytes[..Self::PARENT_OFFSET].copy_from_slice(&trace);
        bytes[Self::PARENT_OFFSET..Self::FLAGS_OFFSET].copy_from_slice(&parent);
        Some(Self(bytes))
    }

    pub fn trace_id(&self) -> &[u8] {
        &self.0[..Self::PARENT_OFFSET]
    }

    pub fn parent_span_id(&self) -> &[u8] {
        &self.0[Self::PARENT_OFFSET..Self::FLAGS_OFFSET]
    }

    /// Whether the caller records this trace.
    pub const fn is_sampled(self) -> bool {
        self.0[Self::FLAGS_OFFSET] & 1 == 1
    }

    /// The encoding that nodes send each other.
    pub const fn bytes(self) -> [u8; Self::BYTES] {
        self.0
    }

    /// Decodes the result of [`Self::bytes`].
    pub const fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        Self(bytes)
    }
}

/// Decodes `2 * N` lowercase hexadecimal digits; the standard forbids uppercase ones.
fn decode_hex<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    HEXLOWER.decode_mut(text, &mut bytes).ok()?;
    Some(bytes)
}

/// Formats the value of the header.
impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "00-{}-{}-{:02x}",
            HEXLOWER.encode_display(self.trace_id()),
            HEXLOWER.encode_display(self.parent_span_id()),
            self.0[Self::FLAGS_OFFSET]
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn traceparent_round_trips_through_text_and_bytes() {
        let trace = TraceContext::parse(SAMPLE).unwrap();
        assert_eq!(trace.to_string(), SAMPLE);
        assert_eq!(TraceContext::from_bytes(trace.bytes()), trace);
        // A later version may append fields. Only the known ones are passed on.
        let later = format!("cc{}-more", &SAMPLE[2..]);
        assert_eq!(TraceContext::parse(&later), Some(trace));
    }

    #[test]
    fn invalid_traceparent_is_ignored() {
        let zeros = |from: usize, to: usize| {
            let mut text = SAMPLE.to_owned();
            text.replace_range(from..to, &"0".repeat(to - from));
            text
        };
        for bad in [
            "",
            &SAMPLE[..54],
            &format!("{SAMPLE}-more"),
            &format!("cc{}more", &SAMPLE[2..]),
            &format!("ff{}", &SAMPLE[2..]),
            &SAMPLE.to_uppercase(),
            &SAMPLE.replace('-', "_"),
            &zeros(3, 35),
            &zeros(36, 52),
            "00-4bf92f3577b34da6a3ce929d0e0e473ü-00f067aa0ba902b7-01",
        ] {
            assert_eq!(TraceContext::parse(bad), None, "{bad:?}");
        }
        let mut headers = HeaderMap::new();
        headers.append(HEADER, SAMPLE.parse().unwrap());
        assert!(TraceContext::from_headers(&headers).is_some());
        headers.append(HEADER, SAMPLE.parse().unwrap());
        assert_eq!(TraceContext::from_headers(&headers), None);
    }
}
