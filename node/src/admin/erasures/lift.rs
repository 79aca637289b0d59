//! Lifts the block of erased keys.
//!
//! A region that still blocks a key drops the key's rows from other regions, and blanks its events
//! in the history. So a lift takes two steps, and each begins only when all regions have carried
//! out and archived the previous entry. A lift that is interrupted leaves the key blocked for
//! writes, and the next attempt continues it.

use super::{ErasureHandler, FIRST_POLL_PAUSE, MAX_POLL_PAUSE, REGION_TIMEOUT};
use anyhow::ensure;
use async_trait::async_trait;
use datapath::{
    error::ApiError,
    write::{
        erase::{ErasedKeys, ListEntries},
        rows::count_rows,
    },
};
use futures::future::{join_all, try_join_all};
use gateway::{
    access::Permission,
    admin::{AdminCallHandler, AdminContext},
    erasure_receipt::describe_for_audit_log,
};
use history::table::view_path;
use peer::{Call, Handler, PeerHandlerError, Postcard, TrafficClass};
use prost::Message as _;
use proto::{
    backoff::Backoff,
    erasure::{Erasure, KeyDigest},
    id::{NodeId, RowSetId},
    reason::ErrorReason,
    time::EventTime,
};
use registry::{Catalog, region::Region};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};
use wire::{packed, v1};

/// How long one step waits for the regions to agree.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(20);

type Entries = BTreeMap<KeyDigest, Erasure>;

/// Asks for the entries of some keys, once the callee's region has carried them out and archived them.
#[derive(Serialize, Deserialize)]
pub struct SettleEntries(ListEntries);

impl Call for SettleEntries {
    const NUMBER: u8 = 82;
    const CLASS: TrafficClass = TrafficClass::Bulk;
    /// The error says what the region is waiting for.
    type Response = Result<Entries, String>;
    type Encoding = Postcard;
}

#[async_trait]
impl Handler<SettleEntries> for ErasureHandler {
    async fn call(
        &self,
        _: NodeId,
        request: SettleEntries,
    ) -> Result<Result<Entries, String>, PeerHandlerError> {
        Ok(self.settle_own_entries(&request.0).await.map_err(|error| format!("{error:#}")))
    }
}

impl AdminCallHandler<v1::LiftErasureRequest> for ErasureHandler {
    async fn handle(
        &self,
        context: &AdminContext,
        request: v1::LiftErasureRequest,
    ) -> Result<v1::LiftErasureResponse, ApiError> {
        // The request has the fields of an erasure, whose keys the data path reads in their packed form.
        let erasure: packed::EraseRequest = wire::codec::decode(request.encode_to_vec().into())
            .map_err(|error| ApiError::new(ErrorReason::InvalidRequest, error.to_string()))?;
        let key_count = count_rows(&erasure.keys).unwrap_or(0);
        context.note.write(describe_for_audit_log(&request.project, &request.entity, key_count));
        context.caller.require_in_project(Permission::Administer, &request.project)?;
        let catalog = self.node.global.catalog();
        let entries = ErasedKeys::parse(&catalog, &erasure).await?.to_entries().await?;
        self.lift(SettleEntries(entries), &catalog).await
    }
}

impl ErasureHandler {
    async fn lift(
        &self,
        request: SettleEntries,
        catalog: &Catalog,
    ) -> Result<v1::LiftErasureResponse, ApiError> {
        let mut lifted = BTreeSet::new();
        let mut entries = self.wait_for_agreement(&request, catalog).await?;
        for _step in 0..2 {
            // Until a step arrives, the regions drop events. It covers those, so that the history drops them too.
            let now = EventTime::saturating(self.node.clock().now().wall_micros);
            let date = now.plus(catalog.max_offset());
            let next: Entries = entries
                .iter()
                .filter_map(|(digest, erasure)| Some((*digest, erasure.lift(date)?)))
                .collect();
            if next.is_empty() {
                break;
            }
            lifted.extend(next.keys().copied());
            let written = self.write_entries(request.0.list, next, catalog).await;
            written.map_err(|error| unfinished(&format!("{error:#}")))?;
            // After this, no node dates a write before the entry.
            sleep(2 * catalog.max_offset()).await;
            entries = self.wait_for_agreement(&request, catalog).await?;
        }
        if entries.values().any(|erasure| erasure.blocks_writes()) {
            return Err(unfinished("a key was erased again meanwhile"));
        }
        let latest = entries.values().map(|erasure| erasure.through.micros().cast_signed()).max();
        Ok(v1::LiftErasureResponse {
            keys: request.0.digests.len() as u64,
            lifted: lifted.len() as u64,
            accepted_after_us: latest,
        })
    }

    /// Returns the entries once all regions have settled the same ones.
    async fn wait_for_agreement(
        &self,
        request: &SettleEntries,
        catalog: &Catalog,
    ) -> Result<Entries, ApiError> {
        let end = Instant::now() + STEP_TIMEOUT;
        let mut backoff = Backoff::new(FIRST_POLL_PAUSE, MAX_POLL_PAUSE);
        loop {
            let regions = catalog.registry().regions.values();
            let calls = regions
                .filter(|region| region.state.holds_data())
                .map(|region| self.settle_entries_in(region, request));
            let answers: Result<Vec<_>, _> = join_all(calls).await.into_iter().collect();
            let problem = match answers {
                Ok(mut answers) => {
                    answers.dedup();
                    if answers.len() <= 1 {
                        return Ok(answers.pop().unwrap_or_default());
                    }
                    "the erasure has not reached all regions yet; see `atoll lag`".to_owned()
                }
                Err(problem) => problem,
            };
            if Instant::now() >= end {
                return Err(unfinished(&problem));
            }
            sleep(backoff.next_pause()).await;
        }
    }

    async fn settle_entries_in(
        &self,
        region: &Region,
        request: &SettleEntries,
    ) -> Result<Entries, String> {
        let answer = if region.id == self.node.region.id() {
            self.settle_own_entries(&request.0).await.map_err(|error| format!("{error:#}"))
        } else {
            let answer = self.node.call_region(region.id, request, REGION_TIMEOUT).await;
            answer.unwrap_or_else(|| Err("no node answers; see `atoll region list`".into()))
        };
        answer.map_err(|problem| format!("region {}: {problem}", region.settings.name))
    }

    async fn settle_own_entries(&self, entries: &ListEntries) -> anyhow::Result<Entries> {
        let catalog = self.node.global.catalog();
        let keys = self.find_entries(entries, &catalog).await?;
        ensure!(keys.iter().all(|key| key.is_unreadable), "it is still removing the erased rows");
        if !keys.is_empty() {
            let archived =
                timeout(ARCHIVE_TIMEOUT, self.archive_list(entries.list, &catalog)).await;
            ensure!(
                archived.unwrap_or(Ok(false))?,
                "its history is behind; see `atoll history status`"
            );
        }
        Ok(keys.into_iter().map(|key| (key.digest, key.entry.erasure)).collect())
    }

    /// Also archives the streams that the list applies to, so that the events which arrived during
    /// the block are blanked before it ends.
    async fn archive_list(&self, list: RowSetId, catalog: &Catalog) -> anyhow::Result<bool> {
        let Some((history, table)) = self.node.history.current().zip(catalog.view(list)) else {
            return Ok(true);
        };
        let mut flushes = Vec::new();
        for stream in catalog.streams() {
            let rules = catalog.registry().erasure_rules(&stream.definition);
            if stream.regions.contains(&self.node.region.id())
                && rules.iter().any(|rule| rule.list.row_set() == list)
            {
                flushes.push(history.flush_stream(stream, catalog));
            }
        }
        try_join_all(flushes).await?;
        let through = self.node.clock().now().wall_millis() + 1;
        history.flush(through, &[view_path(table, catalog)], ARCHIVE_TIMEOUT).await
    }
}

fn unfinished(problem: &str) -> ApiError {
    let message =
        format!("the lift is not finished ({problem}); it needs all regions, so try again");
    ApiError::new(ErrorReason::Deadline, message)
}
