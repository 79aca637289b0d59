//! In-memory replicas behind the gateway's reader and writer traits. They merge and encode rows
//! like real ones.

use super::ManualGatewayClock;
use datapath::{
    deadline::{Deadline, MonotonicInstant},
    lookup::{
        fetch::{EntityRead, EntityRows, FetchRequest, FetchResponse, NodeRows, ReplicaReader},
        staging::{RowLayout, StagedRows},
    },
    write::writer::{RowChange, ShardWriter, WriteBatch, WriteBatchOutcome, WritePart, WriteRow},
};
use parking_lot::Mutex;
use proto::{
    environment::Clock,
    hlc::Hlc,
    id::{ClusterId, RegionId, ResidencyId, RowSetId, SchemaVersion, Sequence, ShardId, StreamId},
    key::EntityKey,
    limits::MAX_FUTURE,
    merge::merge,
    reason::{ErrorReason, RequestError},
    record::{self, RecordKind, RecordView},
    request::{RequestId, RequestPartNumber, RowRejection, RowSummary},
    row::{Cell, RegionalValue, Row},
    schema::{Combine, RowSchema},
    time::EventTime,
    token::{ConsistencyToken, StreamPosition},
    version::CellVersion,
};
use registry::Catalog;
use replication::{
    deduplication::WriteReceipt,
    write::{Copies, WriteOutcome},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{Semaphore, watch};

/// How the shards respond to writes.
#[derive(Debug, Clone, PartialEq, Default)]
pub enum WriteBehavior {
    #[default]
    Accept,
    Reject(ErrorReason),
    NoResponse,
}

/// Inspects one read, and may change its response.
type ReadHook = Box<dyn FnOnce(&FetchRequest, &mut FetchResponse) + Send>;

#[derive(Default)]
struct RowStoreState {
    rows: BTreeMap<(RowSetId, Vec<u8>), (ShardId, SchemaVersion, Row)>,
    schemas: BTreeMap<(RowSetId, SchemaVersion), Arc<RowSchema>>,
    outcomes: BTreeMap<(RequestId, ShardId, RequestPartNumber), RowSummary>,
    last_write_time: u64,
    failed_shards: BTreeSet<ShardId>,
    adds_extra_row: bool,
    write_behavior: WriteBehavior,
    staleness: Vec<(String, Option<Duration>)>,
    is_stale: bool,
    last_deadline: Option<Deadline>,
    read_hooks: VecDeque<ReadHook>,
}

/// More permits than the number of reads in any test.
const READ_PERMITS: usize = 1 << 20;

pub struct InMemoryReplicas {
    catalogs: watch::Receiver<Arc<Catalog>>,
    clock: Arc<ManualGatewayClock>,
    state: Mutex<RowStoreState>,
    read_permits: Semaphore,
}

impl InMemoryReplicas {
    pub fn new(catalogs: watch::Receiver<Arc<Catalog>>, clock: Arc<ManualGatewayClock>) -> Self {
        let rows = Self {
            catalogs,
            clock,
            state: Mutex::default(),
            read_permits: Semaphore::new(READ_PERMITS),
        };
        rows.add_catalog_schemas();
        rows
    }

    /// Adds the schemas of the current catalog to the earlier ones.
    pub fn add_catalog_schemas(&self) {
        let catalog = Arc::clone(&self.catalogs.borrow());
        let mut state = self.state.lock();
        for view in catalog.views() {
            state
                .schemas
                .insert((view.row_set, view.definition.schema), Arc::clone(&view.features.schema));
        }
    }

    pub fn learn_schema(&self, schema: RowSchema) {
        self.state.lock().schemas.insert((schema.row_set(), schema.version()), Arc::new(schema));
    }

    pub fn put(
        &self,
        view: RowSetId,
        key: &EntityKey,
        shard: ShardId,
        schema: SchemaVersion,
        row: Row,
    ) {
        self.state.lock().rows.insert((view, key.as_bytes().to_vec()), (shard, schema, row));
    }

    pub fn fail(&self, shards: impl IntoIterator<Item = ShardId>) {
        self.state.lock().failed_shards = shards.into_iter().collect();
    }

    /// Runs `hook` for the first later read that has no hook yet.
    pub fn on_next_read(
        &self,
        hook: impl FnOnce(&FetchRequest, &mut FetchResponse) + Send + 'static,
    ) {
        self.state.lock().read_hooks.push_back(Box::new(hook));
    }

    /// Adds a surplus row to the response of every read.
    pub fn return_extra_rows(&self) {
        self.state.lock().adds_extra_row = true;
    }

    pub fn set_write_behavior(&self, write_behavior: WriteBehavior) {
        self.state.lock().write_behavior = write_behavior;
    }

    pub fn set_staleness(&self, origins: &[(&str, Option<Duration>)], is_stale: bool) {
        let mut state = self.state.lock();
        state.staleness =
            origins.iter().map(|(origin, age)| ((*origin).to_owned(), *age)).collect();
        state.is_stale = is_stale;
    }

    /// Blocks all reads until [`Self::resume_reads`].
    pub fn block_reads(&self) {
        self.read_permits.forget_permits(READ_PERMITS);
    }

    pub fn resume_reads(&self) {
        self.read_permits.add_permits(READ_PERMITS);
    }

    /// The deadline of the last read or write.
    pub fn last_deadline(&self) -> Option<Deadline> {
        self.state.lock().last_deadline
    }

    pub fn row_count(&self) -> usize {
        self.state.lock().rows.len()
    }
}

/// The number of nodes that hold the shards. Each returns only the rows of its own shards.
const NODES: u16 = 3;

#[tonic::async_trait]
impl ReplicaReader for InMemoryReplicas {
    async fn request(&self, fetch: Arc<FetchRequest>) -> Result<FetchResponse, RequestError> {
        let _permit = self.read_permits.acquire().await.unwrap();
        let now = self.clock.now().monotonic_micros();
        let mut state = self.state.lock();
        state.last_deadline = Some(fetch.deadline);
        let instant_before = |age: Duration| MonotonicInstant(now - age.as_micros() as u64);
        let complete_as_of =
            state.staleness.iter().map(|(origin, age)| (origin.clone(), age.map(instant_before)));
        let failed_shards =
            fetch.shards.iter().filter(|shard| state.failed_shards.contains(*shard));
        let error = || RequestError::new(ErrorReason::NoPrimary, "the shard does not respond");
        let mut response = FetchResponse {
            regions: vec!["eu".into()],
            excluded_regions: Vec::new(),
            node_rows: (0..NODES).map(|node| state.node_rows(node, &fetch)).collect(),
            failed_shards: failed_shards.map(|shard| (*shard, error())).collect(),
            is_stale: state.is_stale,
            complete_as_of: complete_as_of.collect(),
            token: token_of_shards(&[0]),
            attempts: Vec::new(),
        };
        if let Some(hook) = state.read_hooks.pop_front() {
            hook(&fetch, &mut response);
        }
        Ok(response)
    }
}

impl RowStoreState {
    /// Returns the requested rows that one node holds.
    fn node_rows(&self, node: u16, request: &FetchRequest) -> NodeRows {
        let is_on_node = |index: &u16| {
            let shard = request.shards[usize::from(*index)];
            shard.0 % NODES == node && !self.failed_shards.contains(&shard)
        };
        let rows = |group: &EntityRead| {
            assert_eq!(group.keys.len(), group.hashes.len());
            let keys: Vec<u32> = group
                .shard_indexes
                .iter()
                .zip(0..)
                .filter(|(index, _)| is_on_node(index))
                .map(|(_, key)| key)
                .collect();
            let stage = |layout| self.stage(request, group, &keys, layout);
            let views = group.views.iter().map(stage).collect();
            EntityRows { keys, views }
        };
        NodeRows { groups: request.groups.iter().map(rows).collect() }
    }

    /// Stages each row twice, from the row and from its record, and checks that the results are
    /// equal.
    fn stage(
        &self,
        request: &FetchRequest,
        group: &EntityRead,
        keys: &[u32],
        layout: &Arc<RowLayout>,
    ) -> StagedRows {
        let mut by_row = StagedRows::with_capacity(Arc::clone(layout), keys.len());
        let mut by_record = by_row.clone();
        for index in keys {
            let key = group.keys.get(*index as usize);
            let shard = request.shards[usize::from(group.shard_indexes[*index as usize])];
            let Some((written_shard, version, row)) =
                self.rows.get(&(layout.row_set(), key.to_vec()))
            else {
                by_row.push_absent();
                by_record.push_absent();
                continue;
            };
            assert_eq!(
                *written_shard, shard,
                "a key was requested from another shard than it was written to"
            );
            let schema = &self.schemas[&(layout.row_set(), *version)];
            by_row.push_row(row, schema).unwrap();
            match record::encode(row, RecordKind::Image, key, schema) {
                Err(record::EncodeError::Empty) => by_record.push_absent(),
                Err(error) => panic!("{error}"),
                Ok(encoded) => {
                    let record = RecordView::parse(&encoded.bytes).unwrap();
                    by_record.push_record(&record, schema).unwrap();
                }
            }
        }
        assert_eq!(by_row, by_record, "a record and its row must be staged alike");
        let mut bytes = Vec::new();
        by_record.encode(&mut bytes);
        let decoded = StagedRows::decode(Arc::clone(layout), &bytes).unwrap();
        assert_eq!(decoded, by_record, "staged rows must survive encoding and decoding");
        for length in [0, bytes.len() / 2, bytes.len() - 1] {
            assert!(
                StagedRows::decode(Arc::clone(layout), &bytes[..length]).is_err(),
                "truncated rows must be rejected"
            );
        }
        if self.adds_extra_row {
            by_record.push_absent();
        }
        by_record
    }

    fn write(&mut self, part: &WritePart, batch: &WriteBatch, now: EventTime) -> RowSummary {
        let part_id = (batch.id, part.shard, part.number);
        if let Some(previous_outcome) = self.outcomes.get(&part_id) {
            return previous_outcome.clone();
        }
        let mut outcome = RowSummary::default();
        for row in &part.rows {
            let event_time = row.event_time.unwrap_or(now);
            if event_time > now.plus(MAX_FUTURE) {
                let message = "the event time is more than 5 minutes in the future";
                let error =
                    RequestError::for_field(ErrorReason::EventTimeInFuture, "event_time", message);
                outcome.rejected.push(RowRejection { write: row.write, row: row.row, error });
                continue;
            }
            outcome.accepted += 1;
            outcome.superseded +=
                u32::from(!self.merge(part.shard, row, event_time, batch.value_region));
        }
        self.outcomes.insert(part_id, outcome.clone());
        outcome
    }

    /// Merges a row into the store. Returns whether anything changed.
    fn merge(
        &mut self,
        shard: ShardId,
        write_row: &WriteRow,
        event_time: EventTime,
        value_region: RegionId,
    ) -> bool {
        self.last_write_time += 1;
        let version =
            CellVersion { event_time, write_time: Hlc(self.last_write_time), origin: RegionId(1) };
        let schema = Arc::clone(&self.schemas[&(write_row.row_set, write_row.schema)]);
        let row = new_row(write_row.content.change().unwrap(), version, value_region, &schema);
        let key = (write_row.row_set, write_row.key.as_bytes().to_vec());
        let previous = self.rows.get(&key).cloned().map(|(_, version, row)| {
            let old_schema = &self.schemas[&(write_row.row_set, version)];
            row.widened(old_schema, &schema)
        });
        let merged = merge(previous.clone().unwrap_or_default(), row, &schema);
        let changed = previous.as_ref() != Some(&merged);
        self.rows.insert(key, (shard, write_row.schema, merged));
        changed
    }
}

fn new_row(
    change: &RowChange,
    version: CellVersion,
    value_region: RegionId,
    schema: &RowSchema,
) -> Row {
    let RowChange::Set(cells) = change else {
        return Row::deleted(version);
    };
    let mut row = Row::default();
    for (feature, content) in cells.to_values() {
        let cell = match schema.column(feature).unwrap().combine {
            Combine::Latest => Cell::Latest { version, content },
            _ => Cell::Regional(
                [RegionalValue { region: value_region, version, content }].into_iter().collect(),
            ),
        };
        row.set(feature, cell);
    }
    row
}

#[tonic::async_trait]
impl ShardWriter for InMemoryReplicas {
    async fn write(&self, batch: Arc<WriteBatch>) -> WriteBatchOutcome {
        let now = EventTime::saturating(self.clock.now().wall_micros);
        let mut state = self.state.lock();
        state.last_deadline = Some(batch.deadline);
        let parts = batch.parts.iter().map(|part| match state.write_behavior.clone() {
            WriteBehavior::Accept => WriteOutcome::Written {
                receipt: WriteReceipt {
                    outcome: state.write(part, &batch, now),
                    ..Default::default()
                },
                copies: Copies::in_own_region(2),
            },
            WriteBehavior::NoResponse => WriteOutcome::Unknown,
            WriteBehavior::Reject(reason) => WriteOutcome::Refused {
                error: RequestError::new(
                    reason,
                    "the store is nearly full; add disk, or wait for compaction",
                ),
                retry_after: Some(Duration::from_millis(1_500)),
            },
        });
        let parts = parts.collect();
        WriteBatchOutcome {
            parts,
            regions: vec!["eu".into()],
            confirmed: vec!["eu".into()],
            token: if batch.token.is_empty() {
                bytes::Bytes::from_static(b"written")
            } else {
                batch.token.clone()
            },
            slowest: None,
        }
    }
}

/// A token that has seen an entry of each of these shards. Lookups return that of shard 0.
pub fn token_of_shards(shards: &[u16]) -> ConsistencyToken {
    let mut token = ConsistencyToken::default();
    for shard in shards {
        let stream =
            StreamId { origin: RegionId(1), shard: ShardId(*shard), residency: ResidencyId(0) };
        let position = StreamPosition { sequence: Sequence(7), ..Default::default() };
        token.advance(stream, position, Hlc(1));
    }
    token
}

pub fn encoded_token_of_shards(shards: &[u16]) -> Vec<u8> {
    token_of_shards(shards).encode(ClusterId(1))
}
