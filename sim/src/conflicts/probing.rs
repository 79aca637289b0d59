//! A client that writes in one region and reads in another. A read with the token of the write must
//! return this write, a newer one, or `STALE`. A read without a token must return every write that
//! was acknowledged longer ago than the staleness that the response claims.
//!
//! All times come from the clock of this program, not from the clocks of nodes.

use super::{
    ConflictWorkload, REGIONS,
    calls::{RegionGateways, build_view_rows, decode_values, is_invalid_request},
};
use crate::{history::HistoryTime, random::Random};
use anyhow::{Result, bail};
use std::{sync::Arc, time::Duration};
use tonic::{Code, Status};
use wire::v1::{LookupResponse, OriginStaleness, WriteRequest};

const FEATURE: &str = "probes:value";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenReadOutcome {
    /// It returned the write or a newer one.
    Current,
    /// It returned `STALE`.
    Stale,
    /// It returned an error or no value.
    Failed,
}

/// The result of one round of a probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeOutcome {
    /// When the read without a token was sent.
    pub read_at: HistoryTime,
    /// The result of the read with a token; `None` if the write was not acknowledged.
    pub token_read: Option<TokenReadOutcome>,
    /// The staleness that the read without a token claimed for writes of the first region. `None`
    /// if it was unknown or there was no response.
    pub claimed_staleness: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct AcknowledgedWrite {
    acknowledged_at: HistoryTime,
    value: i64,
    origin: String,
}

struct RegionProbe {
    write_region: usize,
    read_region: usize,
    key: i64,
    gateways: RegionGateways,
    random: Random,
    acknowledged_writes: Vec<AcknowledgedWrite>,
}

/// Runs until the load ends.
pub async fn run(
    workload: Arc<ConflictWorkload>,
    write_region: usize,
    read_region: usize,
    number: usize,
) -> Result<()> {
    let index = (write_region * REGIONS.len() + read_region)
        * workload.config.probes_per_region_pair
        + number;
    let mut probe = RegionProbe {
        write_region,
        read_region,
        key: index as i64,
        gateways: RegionGateways::connect(&workload)?,
        random: workload.random_for(&format!("probe {index}")),
        acknowledged_writes: Vec::new(),
    };
    for value in 1.. {
        if workload.is_load_over() {
            break;
        }
        let token = probe.write(&workload, value).await?;
        let by_token = match token {
            Some(token) => Some(probe.read_with_token(&workload, value, &token).await?),
            None => None,
        };
        let read_at = workload.now();
        let claimed_staleness = probe.read_without_token(&workload).await?;
        workload.probe_outcomes.lock().push(ProbeOutcome {
            read_at,
            token_read: by_token,
            claimed_staleness,
        });
        workload.pause(workload.config.pause).await;
    }
    Ok(())
}

impl RegionProbe {
    /// Writes a value. Returns the token if the write was acknowledged.
    async fn write(&mut self, workload: &ConflictWorkload, value: i64) -> Result<Option<Vec<u8>>> {
        let event_time_us = workload.wall_micros().cast_signed();
        let request = WriteRequest {
            project: super::PROJECT.into(),
            request_id: workload.next_request_id(&mut self.random).into(),
            writes: vec![build_view_rows(
                "probes",
                &["value"],
                &[(self.key, value, event_time_us)],
            )],
            ..WriteRequest::default()
        };
        match self.gateways.write(self.write_region, &request).await {
            Ok(response) if response.accepted == 1 => {
                self.acknowledged_writes.push(AcknowledgedWrite {
                    acknowledged_at: workload.now(),
                    value,
                    origin: response.region,
                });
                Ok(Some(response.token.to_vec()))
            }
            Err(status) if is_invalid_request(&status) => {
                bail!("the gateway rejected the write of a probe as invalid: {status}")
            }
            _ => Ok(None),
        }
    }

    async fn look_up(&mut self, token: &[u8]) -> Result<LookupResponse, Status> {
        let features = [FEATURE.to_owned()];
        let keys = [self.key];
        self.gateways.look_up(self.read_region, &features, &keys, token).await
    }

    async fn read_with_token(
        &mut self,
        workload: &ConflictWorkload,
        value: i64,
        token: &[u8],
    ) -> Result<TokenReadOutcome> {
        let response = match self.look_up(token).await {
            Ok(response) => response,
            Err(status) if is_invalid_request(&status) => {
                bail!("the gateway rejected the lookup of a probe as invalid: {status}")
            }
            Err(status) if status.code() == Code::Aborted => return Ok(TokenReadOutcome::Stale),
            Err(_) => return Ok(TokenReadOutcome::Failed),
        };
        let Some(rows) = decode_values(&response) else {
            return Ok(TokenReadOutcome::Failed);
        };
        let read = rows[0][0];
        if read < Some(value) {
            workload.report_violation(format!(
                "{value} was written to row {} in {} and read as {read:?} in {} with its token",
                self.key, REGIONS[self.write_region], REGIONS[self.read_region]
            ));
        }
        Ok(TokenReadOutcome::Current)
    }

    /// Reads without a token, and compares the values with the staleness that the response claims.
    async fn read_without_token(
        &mut self,
        workload: &ConflictWorkload,
    ) -> Result<Option<Duration>> {
        let sent_at = workload.now();
        let Ok(response) = self.look_up(&[]).await else {
            return Ok(None);
        };
        let Some(rows) = decode_values(&response) else {
            return Ok(None);
        };
        for claim in &response.staleness {
            if let Some(missing_write) =
                find_missing_write(&self.acknowledged_writes, claim, sent_at, rows[0][0])
            {
                workload.report_violation(format!(
                    "at {sent_at} region {} claimed {claim:?}, but returned {:?} for row {} without {missing_write:?}",
                    REGIONS[self.read_region], rows[0][0], self.key
                ));
            }
        }
        let write_region = REGIONS[self.write_region];
        let origin_claim = response.staleness.iter().find(|claim| claim.origin == write_region);
        Ok(origin_claim.and_then(|claim| claim.micros.map(Duration::from_micros)))
    }
}

/// Returns the newest write that a response must contain because of its claim, if the response does
/// not contain it.
fn find_missing_write<'a>(
    acknowledged_writes: &'a [AcknowledgedWrite],
    claim: &OriginStaleness,
    sent_at: HistoryTime,
    returned_value: Option<i64>,
) -> Option<&'a AcknowledgedWrite> {
    // The staleness counts from the moment when the response was created. That was after the
    // request was sent, so the comparison with `sent_at` never reports a write that could be missing.
    let acknowledged_before = sent_at.0.checked_sub(claim.micros?)?;
    let newest = acknowledged_writes.iter().rev().find(|write| {
        write.acknowledged_at.0 < acknowledged_before && write.origin == claim.origin
    })?;
    (returned_value < Some(newest.value)).then_some(newest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claimed_staleness_is_compared_with_acknowledged_writes() {
        let acknowledged_write = |at, value, origin: &str| AcknowledgedWrite {
            acknowledged_at: HistoryTime(at),
            value,
            origin: origin.into(),
        };
        let acknowledged_writes = [
            acknowledged_write(100, 1, "a"),
            acknowledged_write(200, 2, "b"),
            acknowledged_write(300, 3, "a"),
        ];
        let find_missing_value = |origin: &str, micros: Option<u64>, read: i64| {
            let claim = OriginStaleness { origin: origin.into(), micros };
            let missing =
                find_missing_write(&acknowledged_writes, &claim, HistoryTime(400), Some(read));
            missing.map(|write| write.value)
        };
        assert_eq!(find_missing_value("a", Some(99), 2), Some(3));
        assert_eq!(find_missing_value("a", Some(99), 3), None);
        assert_eq!(
            find_missing_value("a", Some(100), 2),
            None,
            "the write was not older than the claim"
        );
        assert_eq!(find_missing_value("a", Some(250), 0), Some(1));
        assert_eq!(
            find_missing_value("b", Some(99), 2),
            None,
            "the claim for region b does not cover writes of region a"
        );
        assert_eq!(find_missing_value("a", None, 0), None);
        assert_eq!(find_missing_value("a", Some(1_000), 0), None);
    }
}
