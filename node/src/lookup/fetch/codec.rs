//! Encodes fetches between nodes: a gateway's request for rows, and the node's response.
//!
//! ```text
//! version and checksum, see `message_header`
//! request:  project 4 | revision 8 | wait 8 (µs)
//!           | trace 1 (0 no, 1 yes, followed by 25 bytes) | token: length 4, bytes | shards 2, each 2
//!           | groups 2, each: entity 4 | views 2 | keys 4
//!   view:   view 4 | schema 2 | features 2, each 2, ascending
//!   key:    index of its shard 2 | length 2 | canonical bytes
//! response: kind 1 (0 rows, 1 if the rows are too large for a message)
//!   rows:   for each requested shard: read 1 (0 no, 1 yes) | token 1 (0 covered, 1 not yet, 2 lost)
//!           | staleness 8 (µs, all ones for unknown)
//!           | in version 5: other regions 2, each: region 2 | staleness relative to it 8 (as before)
//!           | applied positions of the shards, as a token: length 4, bytes
//!           | for each view of each group: length 4 (all ones: the schema is unknown here) | staged rows
//! ```
//!
//! All numbers are little endian. The format is never stored. The version of a request is the
//! version in which the response must be; apart from that, requests of versions 2 and 5 are the
//! same. A view's columns are sent as view, schema version and features. If the callee does not know
//! the schema, it returns the view's values as unavailable. The staged rows belong to the keys whose
//! shards were read, in the order of the request. Key hashes are not sent, because the callee
//! computes them from the keys.

mod request;
mod response;

pub use request::{decode_request, encode_request};
pub use response::{DecodedResponse, decode_response, encode_response};

use crate::peer::message_header::read_message_of_versions;
use proto::{
    codec::{ByteReader, DecodeError},
    id::ClusterId,
    token::ConsistencyToken,
};

/// The version of a response. A cluster with a single region uses the older version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum FetchVersion {
    /// Has the staleness of each shard relative to the answering region only.
    OwnRegionStaleness = 2,
    /// Has the staleness of each shard relative to every region. The checksum does not cover the
    /// version number. This one differs from the other in three bits, so that a changed bit cannot
    /// turn one into the other.
    AllRegionsStaleness = 5,
}

impl FetchVersion {
    const ALL: [Self; 2] = [Self::OwnRegionStaleness, Self::AllRegionsStaleness];

    /// Reads the version of a message. Returns it with a reader for the rest.
    fn read_version<'a>(
        bytes: &'a [u8],
        format: &'static str,
    ) -> Result<(Self, ByteReader<'a>), DecodeError> {
        let known_versions = Self::ALL.map(|version| version as u16);
        let (number, reader) = read_message_of_versions(bytes, &known_versions, format)?;
        let version = Self::ALL
            .into_iter()
            .find(|version| *version as u16 == number);
        Ok((
            version.expect("the header check accepts only known versions"),
            reader,
        ))
    }
}

fn put_length(length: usize, out: &mut Vec<u8>) {
    let length = u32::try_from(length).expect("messages are limited to 64 MiB");
    out.extend(length.to_le_bytes());
}

fn put_token(token: &ConsistencyToken, cluster: ClusterId, out: &mut Vec<u8>) {
    let bytes = if token.is_empty() {
        Vec::new()
    } else {
        token.encode_for_node(cluster)
    };
    put_length(bytes.len(), out);
    out.extend(bytes);
}

fn read_token(
    reader: &mut ByteReader<'_>,
    cluster: ClusterId,
) -> Result<ConsistencyToken, DecodeError> {
    let length = reader.u32()? as usize;
    let bytes = reader.take(length)?;
    if bytes.is_empty() {
        return Ok(ConsistencyToken::default());
    }
    ConsistencyToken::decode_from_node(bytes, cluster)
        .map_err(|_| reader.malformed("its consistency token is invalid"))
}

#[cfg(test)]
mod tests;
