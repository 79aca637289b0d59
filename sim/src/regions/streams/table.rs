//! Reads the stream's table, from which training sets are computed, and compares it with lookups.

use super::{
    STREAM, StreamClients, call, connect,
    ledger::{Feature, TableRow},
};
use crate::{
    conflicts::{PROJECT, REGIONS},
    shared_history::wall_micros,
};
use anyhow::{Context as _, Result, ensure};
use history::{delta::DeltaTable, read_rows};
use net::object_location::ObjectLocation;
use serde_json::Value;
use std::{collections::BTreeSet, time::Duration};
use wire::v1::{self, admin_service_client::AdminServiceClient};

const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);

impl StreamClients {
    /// Checks that the remaining regions have archived the same events as lookups count.
    pub(super) async fn verify_table(&self) -> Result<()> {
        let mut rows = BTreeSet::new();
        for region in (0..REGIONS.len()).filter(|region| !self.is_destroyed(*region)) {
            let table = DeltaTable::open(self.flush_table(region).await?).await?;
            for name in table.snapshot.files.keys() {
                let file = table.folder.join(name).get().await?.context("a file is deleted")?;
                for row in read_rows(file)? {
                    rows.insert(self.to_table_row(&row).with_context(|| format!("row {row}"))?);
                }
            }
        }
        let lookup = self.look_up(self.pick_host(0), &[Feature::OfUser], &[]).await?;
        self.ledger.lock().check_table(&rows, &lookup)
    }

    /// Waits until a region has archived its events, and returns the folder of its table.
    async fn flush_table(&self, region: usize) -> Result<ObjectLocation> {
        let name = REGIONS[region];
        let mut admin = AdminServiceClient::new(connect(self.pick_host(region))?);
        let through_us = Some(wall_micros().cast_signed());
        let request =
            v1::FlushHistoryRequest { project: PROJECT.into(), through_us, tables: Vec::new() };
        let status = call(request, FLUSH_TIMEOUT, |request| admin.flush_history(request)).await?;
        let is_complete = |archive: &v1::HistoryRegion| {
            archive.name == name && archive.complete_through_us >= through_us
        };
        ensure!(status.regions.iter().any(is_complete), "the history is behind: {status:?}");
        let table = status
            .tables
            .iter()
            .find(|table| table.view == STREAM && table.regions.iter().any(|other| other == name))
            .with_context(|| format!("the stream has no table: {status:?}"))?;
        let store = self.history_stores[region].as_ref().context("the run has no object store")?;
        Ok(store.join(table.url.trim_start_matches("simulated:").trim_start_matches('/')))
    }

    fn to_table_row(&self, row: &Value) -> Option<TableRow> {
        let values: Option<Vec<_>> = self.field_names().map(|field| row[field].as_i64()).collect();
        Some(TableRow {
            time: row["event_time"].as_i64()?,
            known_time: row["_known_time"].as_i64()?,
            origin: row["_origin"].as_i64()?,
            is_loaded: !row["_load"].is_null(),
            values: values?.try_into().ok()?,
        })
    }
}
