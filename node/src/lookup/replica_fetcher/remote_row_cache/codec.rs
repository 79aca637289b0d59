//! Encodes cached rows. Only the process run that wrote them reads them.
//!
//! ```text
//! origins 1, each: name, time 8 (µs) | regions 1, each: name | token length 4, token
//! each view: length 4, one row as `gateway::lookup::staging` encodes it
//! name: length 1, text
//! ```

use crate::lookup::replica_fetcher::origin_regions::OriginRegions;
use bytes::Bytes;
use gateway::{
    environment::MonotonicInstant,
    lookup::{layout::RowLayout, staging::StagedRows},
};
use proto::codec::{ByteReader, DecodeError};
use std::sync::Arc;

/// A cached row with the metadata that a response needs.
#[derive(Debug, Clone, PartialEq)]
pub struct CachedRow {
    /// For each origin region, the time before which the row has every write that the region
    /// acknowledged.
    pub complete_as_of: Vec<(String, MonotonicInstant)>,
    /// The regions that supplied the row.
    pub regions: Vec<String>,
    /// The applied positions of its shard, as a token.
    pub applied_token: Bytes,
    /// The row of each view.
    pub views: Vec<StagedRows>,
}

impl CachedRow {
    /// Whether the row has every write that any origin region acknowledged before `instant`.
    #[must_use]
    pub fn is_complete_through(&self, instant: MonotonicInstant, origins: &OriginRegions) -> bool {
        let is_complete = |name: &String| {
            let mut complete_as_of = self.complete_as_of.iter();
            complete_as_of.any(|(origin, at)| origin == name && *at >= instant)
        };
        origins.region_names().all(is_complete)
    }

    /// Encodes the row.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.complete_as_of.len() as u8];
        for (origin, at) in &self.complete_as_of {
            put_name(origin, &mut out);
            out.extend(at.0.to_le_bytes());
        }
        out.push(self.regions.len() as u8);
        self.regions
            .iter()
            .for_each(|name| put_name(name, &mut out));
        put_with_length(&mut out, |out| out.extend_from_slice(&self.applied_token));
        for view in &self.views {
            put_with_length(&mut out, |out| view.encode(out));
        }
        out
    }

    /// Decodes a row with these columns.
    pub fn decode(bytes: &[u8], layouts: &[Arc<RowLayout>]) -> Result<Self, DecodeError> {
        let mut reader = ByteReader::new(bytes, "cached row");
        let mut instants = Vec::new();
        for _ in 0..reader.u8()? {
            instants.push((read_name(&mut reader)?, MonotonicInstant(reader.u64()?)));
        }
        let regions = (0..reader.u8()?).map(|_| read_name(&mut reader));
        let regions = regions.collect::<Result<_, _>>()?;
        let applied_token = Bytes::copy_from_slice(read_with_length(&mut reader)?);
        let mut views = Vec::with_capacity(layouts.len());
        for layout in layouts {
            views.push(StagedRows::decode(
                Arc::clone(layout),
                read_with_length(&mut reader)?,
            )?);
        }
        reader.finish()?;
        Ok(Self {
            complete_as_of: instants,
            regions,
            applied_token,
            views,
        })
    }
}

/// Encodes a region name. Its length fits into one byte.
fn put_name(name: &str, out: &mut Vec<u8>) {
    out.push(name.len() as u8);
    out.extend_from_slice(name.as_bytes());
}

fn read_name(reader: &mut ByteReader<'_>) -> Result<String, DecodeError> {
    let length = usize::from(reader.u8()?);
    Ok(String::from_utf8_lossy(reader.take(length)?).into_owned())
}

fn put_with_length(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend([0; 4]);
    put(out);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}

fn read_with_length<'a>(reader: &mut ByteReader<'a>) -> Result<&'a [u8], DecodeError> {
    let length = reader.u32()? as usize;
    reader.take(length)
}
