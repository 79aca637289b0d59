//! A deletion in an aggregate view: an [erasure](super::erase) that is limited to the view's stream.
//!
//! The request's own tombstones hide the keys from lookups. Further tombstones and notices hide them
//! in the other generations and in training sets. Entries in the views' deletion lists come last,
//! and keep builds and replays from bringing the events back.
//!
//! A deletion covers the events that are dated or accepted up to its date. The call returns once all
//! clocks have passed that date, so the key's next event counts.

use super::{
    CompletedWrite, WriteContext, WriteExecutor,
    erase::{route_notice, yield_between_turns},
    parse_request_id,
    rows::{ParsedRows, RoutedRow},
    stream::route_row,
    writer::{AckLevel, RowChange},
};
use crate::{deadline::Deadline, error::ApiError};
use futures::future::join_all;
use registry::{
    Catalog,
    catalog::{CatalogProject, CatalogView},
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::sleep;
use wire::packed;

impl WriteExecutor {
    /// Writes tombstones, and completes those that belong to a view with a deletion list. A key
    /// whose later steps fail has an unknown outcome, so that the caller repeats the request.
    pub(super) async fn delete_events(
        &self,
        catalog: &Catalog,
        project: &CatalogProject,
        rows: ParsedRows,
        request: WriteContext,
    ) -> Result<CompletedWrite, ApiError> {
        // A shard without a primary must leave time for the later steps of the other keys.
        let start = self.clock.now().monotonic_micros();
        let quarter = request.deadline.0.saturating_sub(start) / 4;
        let mut context = WriteContext {
            ack: AckLevel::Region,
            deadline: Deadline(start + 2 * quarter),
            ..request.clone()
        };
        let mut deleted = rows.rows.clone();
        let mut completed = self.execute(catalog, project, rows, context.clone()).await?;
        let response = &mut completed.response;
        let failed = request.list_failed_rows(response);
        let mut is_complete =
            deleted.extract_if(.., |routed| failed.contains(&request.number_of(routed))).count()
                == 0;

        let steps = route_later_steps(catalog, &deleted).await?;
        let mut batches = vec![(context.clone(), deleted)];
        let mut unknown = BTreeSet::new();
        for (step, rows) in (0_u16..).zip(steps) {
            context.deadline = Deadline(context.deadline.0 + quarter);
            if rows.is_empty() {
                continue;
            }
            context.id = if is_complete {
                // With other definitions, a repeated request may have other rows in this step.
                let revision = catalog.definitions_revision().0 as u16;
                request.id.for_piece(revision).for_piece(u16::MAX - step)
            } else {
                // A repeated request will add tombstones, and must then write later entries.
                parse_request_id(&[], &*self.clock, &*self.entropy)?
            };
            context.token = response.token.clone();
            match self.send_step(catalog, project, rows.clone(), context.clone()).await {
                Ok(written) => {
                    unknown.extend(request.list_failed_rows(&written));
                    if written.accepted > 0 {
                        response.token = written.token;
                    }
                }
                Err(_) => unknown.extend(rows.iter().map(|routed| request.number_of(routed))),
            }
            is_complete &= unknown.is_empty();
            batches.push((context.clone(), rows));
        }
        response.accepted -= unknown.len() as u64;
        response.unknown.extend(unknown);
        response.unknown.sort_unstable();
        let listed_at = self.clock.now().monotonic_micros();

        // Waiting for an absent region in an early step would have prevented the later ones. The
        // shards recognize these repeats, which therefore only wait for the confirmations.
        if is_complete && request.ack != AckLevel::Region {
            let repeats = batches.into_iter().map(|(sent, rows)| {
                let context = WriteContext { ack: request.ack, deadline: request.deadline, ..sent };
                self.send_step(catalog, project, rows, context)
            });
            add_confirmations(response, join_all(repeats).await);
        }
        if response.accepted > 0 && catalog.registry().has_safe_defaults() {
            // The entries may have been dated by the fastest clock, and the slowest must pass them too.
            let delay = catalog.deletion_lead() + catalog.max_offset();
            let passed_at = listed_at + delay.as_micros() as u64;
            // The deletion is complete, so a short timeout must not make it fail.
            let end = passed_at.min(request.deadline.0.saturating_sub(quarter));
            let now = self.clock.now().monotonic_micros();
            completed.clock_wait = Duration::from_micros(end.saturating_sub(now));
            sleep(completed.clock_wait).await;
        }
        Ok(completed)
    }

    async fn send_step(
        &self,
        catalog: &Catalog,
        project: &CatalogProject,
        rows: Vec<RoutedRow>,
        context: WriteContext,
    ) -> Result<packed::WriteResponse, ApiError> {
        let mut parsed = ParsedRows::default();
        parsed.rows = rows;
        Ok(self.execute(catalog, project, parsed, context).await?.response)
    }
}

impl WriteContext {
    /// A response numbers the rows without an outcome across all writes of its request.
    fn first_row_of(&self, write: u32) -> u32 {
        self.row_counts.iter().take(write as usize).sum::<usize>() as u32
    }

    fn number_of(&self, routed: &RoutedRow) -> u32 {
        self.first_row_of(routed.row.write) + routed.row.row
    }

    fn list_failed_rows(&self, response: &packed::WriteResponse) -> BTreeSet<u32> {
        let rejected = response.rejected.iter().map(|row| self.first_row_of(row.write) + row.row);
        rejected.chain(response.unknown.iter().copied()).collect()
    }
}

/// Adds the regions that have confirmed every step.
fn add_confirmations(
    response: &mut packed::WriteResponse,
    steps: Vec<Result<packed::WriteResponse, ApiError>>,
) {
    let mut confirmations = steps.into_iter().map(|step| match step {
        Ok(step) if step.unknown.is_empty() && step.rejected.is_empty() => step.confirmed,
        Ok(_) | Err(_) => Vec::new(),
    });
    let mut regions = confirmations.next().unwrap_or_default();
    for confirmed in confirmations {
        regions.retain(|region| confirmed.contains(region));
    }
    regions.retain(|region| !response.confirmed.contains(region));
    response.confirmed.extend(regions);
}

/// Returns the further tombstones with the notices, and then the entries of the lists. Each row has
/// the number of the deletion that it completes.
async fn route_later_steps(
    catalog: &Catalog,
    deleted: &[RoutedRow],
) -> Result<[Vec<RoutedRow>; 2], ApiError> {
    let sharding = catalog.sharding()?;
    let mut tombstones = Vec::new();
    let mut entries = Vec::new();
    for rows in deleted.chunk_by(|one, next| one.row.row_set == next.row.row_set) {
        let target = catalog.view(rows[0].row.row_set).expect("this catalog has routed the rows");
        for version in list_affected_versions(target, catalog) {
            let list = catalog.view(version.deletion_lists[0]).expect("no list is ever dropped");
            let stream_id = version.definition.stream_id();
            let stream = stream_id.and_then(|id| catalog.current_view(id));
            let generations: Vec<_> = catalog
                .generations_of(version)
                .filter(|view| view.row_set != target.row_set)
                .collect();
            for RoutedRow { shard, row, .. } in rows {
                yield_between_turns(entries.len()).await;
                let number = |mut routed: RoutedRow| {
                    routed.row.write = row.write;
                    routed.row.row = row.row;
                    routed
                };
                let erase_in = |view: &CatalogView, key| {
                    number(route_row(view, *shard, key, RowChange::Erase.into()))
                };
                tombstones.extend(generations.iter().map(|view| erase_in(view, row.key.clone())));
                let notice = stream.and_then(|stream| {
                    route_notice(
                        stream,
                        list.row_set,
                        &row.key,
                        sharding,
                        catalog.registry().format,
                    )
                });
                tombstones.extend(notice.map(number));
                let digest = list.entity.digest(row.key.as_bytes(), sharding);
                entries.push(erase_in(list, digest.to_key()));
            }
        }
    }
    Ok([tombstones, entries])
}

/// A deletion also applies to the view's later versions, which may read the same topics and files.
fn list_affected_versions<'a>(target: &CatalogView, catalog: &'a Catalog) -> Vec<&'a CatalogView> {
    if target.deletion_lists.is_empty() {
        return Vec::new();
    }
    let is_affected = |view: &&CatalogView| {
        catalog.takes_deletions(view)
            && view.entity.id == target.entity.id
            && view.definition.name == target.definition.name
            && view.definition.id >= target.definition.id
            && view.row_set == catalog.registry().current_generation(view.definition.id)
    };
    catalog.views().map(|view| &**view).filter(is_affected).collect()
}
