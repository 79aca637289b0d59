//! A small model of a correct cluster: one log, replicas that lag behind it, and clients that lose
//! responses and retry requests. It generates histories for the tests of the checker.

use proto::{
    hlc::Hlc,
    id::{
        ClusterId, EntityId, FeatureId, Incarnation, RegionId, ResidencyId, SchemaVersion,
        Sequence, ShardId, StreamId, ViewId,
    },
    merge::merge,
    request::RequestId,
    row::{Cell, CellValue, Row},
    schema::RowSchema,
    time::EventTime,
    token::{ConsistencyToken, StreamPosition},
    version::CellVersion,
};
use sim::{
    history::{
        CallId, FORMAT, FinalReadEvent, HexBytes, History, HistoryEvent, HistoryHeader,
        HistoryLine, HistoryTime, LookupCallEvent, LookupCallOutcome, LookupResponseEvent,
        LookupValues, OriginStaleness, ReadCell, ReadCellStatus, RecordedRowChange,
        RecordedRowWrite, RequestedCells, RowKey, ViewRule, WriteAcknowledgement, WriteCallEvent,
        WriteCallOutcome, WriteResponseEvent,
    },
    random::Random,
    workload::{TokenUse, WorkloadConfig, WorkloadGenerator, WorkloadOperation, WorkloadSchema},
};
use std::{collections::BTreeMap, sync::LazyLock, time::Duration};

pub const WALL_AT_START: u64 = 1_790_000_000_000_000;
pub const CLOCK_ERROR_MICROS: u64 = 20_000;
pub const SCHEMA: WorkloadSchema = WorkloadSchema {
    entity: EntityId(1),
    state: ViewId(1),
    notes: ViewId(2),
    ttl: Duration::from_secs(20),
    notes_max_late: None,
};
const REGION: RegionId = RegionId(1);
const STREAM: StreamId = StreamId { origin: REGION, shard: ShardId(0), residency: ResidencyId(0) };
const CLUSTER: ClusterId = ClusterId(5);
static SCHEMAS: LazyLock<Vec<RowSchema>> = LazyLock::new(|| {
    let schema = |rule: ViewRule| {
        RowSchema::new(rule.view.first_generation(), SchemaVersion(1), rule.columns)
    };
    SCHEMA.view_rules().into_iter().map(schema).collect()
});
const STEPS: usize = 1_500;
const REPLICAS: usize = 3;
const CLIENTS: usize = 4;

#[derive(Clone)]
pub struct ModelLogEntry {
    pub request: RequestId,
    pub rows: Vec<(RecordedRowWrite, CellVersion)>,
    committed_at_micros: u64,
}

/// The history and the log of one run.
#[derive(Clone)]
pub struct ModelRun {
    pub header: HistoryHeader,
    pub entries: Vec<HistoryLine>,
    pub log: Vec<ModelLogEntry>,
}

impl ModelRun {
    pub fn history(&self) -> History {
        History::from_entries(self.header.clone(), self.entries.clone())
            .expect("the model records its calls in order")
    }
}

enum ClientActivity {
    Idle,
    Writing { call: CallId, request: RequestId, rows: Vec<RecordedRowWrite> },
    Reading { call: CallId, requested_cells: Vec<RequestedCells>, token: Option<u64> },
}

struct Client {
    workload: WorkloadGenerator,
    activity: ClientActivity,
    /// The largest sequence that this client has seen.
    last_seen_sequence: u64,
    /// A request with an unknown outcome that the client will send again.
    request_to_retry: Option<(RequestId, Vec<RecordedRowWrite>)>,
}

pub struct Model {
    random: Random,
    now_micros: u64,
    clock: Hlc,
    log: Vec<ModelLogEntry>,
    sequences_by_request: BTreeMap<RequestId, u64>,
    /// The number of log entries that each replica has applied.
    applied_counts: [usize; REPLICAS],
    states: [BTreeMap<RowKey, Row>; REPLICAS],
    /// Requests that may still be carried out, although their clients no longer wait for them.
    in_flight: Vec<(RequestId, Vec<RecordedRowWrite>)>,
    clients: Vec<Client>,
    entries: Vec<HistoryLine>,
    call_count: u64,
    workload_config: WorkloadConfig,
}

impl Model {
    pub fn run(seed: u64) -> ModelRun {
        let workload_config = WorkloadConfig { key_count: 6, ..WorkloadConfig::default() };
        let client = |number| Client {
            workload: WorkloadGenerator::new(SCHEMA, workload_config, seed, number),
            activity: ClientActivity::Idle,
            last_seen_sequence: 0,
            request_to_retry: None,
        };
        let mut model = Self {
            random: Random::for_purpose(seed, "model"),
            now_micros: 0,
            clock: Hlc::ZERO,
            log: Vec::new(),
            sequences_by_request: BTreeMap::new(),
            applied_counts: [0; REPLICAS],
            states: Default::default(),
            in_flight: Vec::new(),
            clients: (0..CLIENTS as u64).map(client).collect(),
            entries: Vec::new(),
            call_count: 0,
            workload_config,
        };
        for _ in 0..STEPS {
            model.step();
        }
        model.read_final_state();
        ModelRun { header: build_header(seed), entries: model.entries, log: model.log }
    }

    fn step(&mut self) {
        self.now_micros += self.random.next_in(0..20_000);
        match self.random.next_below(10) {
            0..2 => {
                let replica = self.random.next_below(REPLICAS as u64) as usize;
                let missing_count = (self.log.len() - self.applied_counts[replica]) as u64;
                let count = self.random.next_below(missing_count + 1) as usize;
                self.apply_entries(replica, count);
            }
            2 if !self.in_flight.is_empty() => {
                let index = self.random.next_below(self.in_flight.len() as u64) as usize;
                let (request, rows) = self.in_flight.swap_remove(index);
                if self.random.next_chance(60) {
                    self.commit(request, &rows);
                }
            }
            _ => {
                let client = self.random.next_below(CLIENTS as u64) as usize;
                self.advance_client(client);
            }
        }
    }

    fn advance_client(&mut self, client: usize) {
        match std::mem::replace(&mut self.clients[client].activity, ClientActivity::Idle) {
            ClientActivity::Idle => self.start_operation(client),
            ClientActivity::Writing { call, request, rows } => {
                self.finish_write(client, call, request, rows);
            }
            ClientActivity::Reading { call, requested_cells: wanted, token } => {
                let replica = self.random.next_below(REPLICAS as u64) as usize;
                let answer = self.read(replica, &wanted, token);
                self.clients[client].activity = match answer {
                    Some(values) => {
                        self.record_lookup_response(
                            client,
                            call,
                            LookupCallOutcome::Values(values),
                        );
                        ClientActivity::Idle
                    }
                    None if self.random.next_chance(30) => {
                        self.record_lookup_response(client, call, LookupCallOutcome::Stale);
                        ClientActivity::Idle
                    }
                    None => ClientActivity::Reading { call, requested_cells: wanted, token },
                };
            }
        }
    }

    fn start_operation(&mut self, client: usize) {
        self.call_count += 1;
        let call = CallId(self.call_count);
        let now = EventTime::saturating(WALL_AT_START + self.now_micros);
        if let Some((request, rows)) = self.clients[client].request_to_retry.take() {
            return self.issue_write(client, call, request, rows);
        }
        match self.clients[client].workload.next_operation(now) {
            WorkloadOperation::Write { request_id_seed: id, rows } => {
                let request = RequestId::from_parts(now.micros() / 1_000, id);
                self.issue_write(client, call, request, rows);
            }
            WorkloadOperation::Lookup { requested_cells, token } => {
                let token =
                    (token == TokenUse::Client).then_some(self.clients[client].last_seen_sequence);
                let bytes = token.filter(|sequence| *sequence > 0).map(encode_token);
                let event = LookupCallEvent { call, wanted: requested_cells.clone(), token: bytes };
                self.record(HistoryEvent::LookupIssued(event));
                self.clients[client].activity =
                    ClientActivity::Reading { call, requested_cells, token };
            }
        }
    }

    fn issue_write(
        &mut self,
        client: usize,
        call: CallId,
        request: RequestId,
        rows: Vec<RecordedRowWrite>,
    ) {
        let event = WriteCallEvent { call, request, rows: rows.clone(), token: None };
        self.record(HistoryEvent::WriteIssued(event));
        self.clients[client].activity = ClientActivity::Writing { call, request, rows };
    }

    fn finish_write(
        &mut self,
        client: usize,
        call: CallId,
        request: RequestId,
        rows: Vec<RecordedRowWrite>,
    ) {
        let outcome = match self.random.next_below(20) {
            // The request is lost, its response is lost, or it is still in flight.
            0 => WriteCallOutcome::Unknown("the request was lost".to_owned()),
            1 => {
                self.commit(request, &rows);
                WriteCallOutcome::Unknown("the response was lost".to_owned())
            }
            2 => {
                self.in_flight.push((request, rows.clone()));
                WriteCallOutcome::Unknown("the request is in flight".to_owned())
            }
            _ => {
                let sequence = self.commit(request, &rows);
                self.now_micros += self.random.next_below(2_000);
                self.clients[client].last_seen_sequence =
                    self.clients[client].last_seen_sequence.max(sequence);
                let token = Some(encode_token(sequence));
                WriteCallOutcome::Acknowledged(WriteAcknowledgement {
                    token,
                    ..WriteAcknowledgement::default()
                })
            }
        };
        let is_retried = match outcome {
            WriteCallOutcome::Acknowledged(_) => self.random.next_chance(5),
            _ => self.random.next_chance(60),
        };
        if is_retried {
            self.clients[client].request_to_retry = Some((request, rows));
        }
        self.record(HistoryEvent::WriteAnswered(WriteResponseEvent { call, answer: outcome }));
    }

    /// Appends a request to the log, unless the log contains it already. Returns its sequence.
    fn commit(&mut self, request: RequestId, rows: &[RecordedRowWrite]) -> u64 {
        if let Some(sequence) = self.sequences_by_request.get(&request) {
            return *sequence;
        }
        let versioned_rows = rows.iter().map(|row| {
            self.clock = Hlc(self.clock.0 + 1)
                .max(Hlc::from_millis((WALL_AT_START + self.now_micros) / 1_000));
            let event_time = row.event_time;
            let write_time = self.clock;
            (row.clone(), CellVersion { event_time, write_time, origin: REGION })
        });
        let rows = versioned_rows.collect();
        self.log.push(ModelLogEntry { request, rows, committed_at_micros: self.now_micros });
        self.sequences_by_request.insert(request, self.log.len() as u64);
        self.log.len() as u64
    }

    fn apply_entries(&mut self, replica: usize, count: usize) {
        let from = self.applied_counts[replica];
        for entry in &self.log[from..from + count] {
            apply_entry(entry, &mut self.states[replica]);
        }
        self.applied_counts[replica] = from + count;
    }

    /// Reads rows from a replica. Returns `None` if the replica is behind the token and does not
    /// return stale data.
    fn read(
        &mut self,
        replica: usize,
        requested_cells: &[RequestedCells],
        token: Option<u64>,
    ) -> Option<LookupValues> {
        let applied_count = self.applied_counts[replica];
        let is_behind = token.is_some_and(|token| (applied_count as u64) < token);
        let returns_stale_data = is_behind && self.random.next_chance(20);
        if is_behind && !returns_stale_data {
            return None;
        }
        let clock_skew = self.random.next_below(2 * CLOCK_ERROR_MICROS);
        let now = WALL_AT_START + self.now_micros + clock_skew - CLOCK_ERROR_MICROS;
        let state = &self.states[replica];
        let rows = requested_cells
            .iter()
            .map(|requested_cells| {
                read_cells(state.get(&requested_cells.row), requested_cells, now)
            })
            .collect();
        // The replica has all data that was acknowledged before its first missing entry was
        // committed. So its staleness is the time since then.
        let staleness = self
            .log
            .get(applied_count)
            .map_or(0, |missing| self.now_micros - missing.committed_at_micros);
        let micros = (!self.random.next_chance(20)).then_some(staleness);
        Some(LookupValues {
            rows,
            region: REGION,
            replica: format!("replica {replica}"),
            stale: is_behind,
            staleness: vec![OriginStaleness { origin: REGION, micros }],
            token: (applied_count > 0).then(|| encode_token(applied_count as u64)),
        })
    }

    fn record_lookup_response(&mut self, client: usize, call: CallId, outcome: LookupCallOutcome) {
        if let LookupCallOutcome::Values(LookupValues { token: Some(token), .. }) = &outcome {
            let token = ConsistencyToken::decode(token.as_slice(), CLUSTER)
                .expect("the model encoded the token");
            for (_, position) in token.streams() {
                let last_seen = &mut self.clients[client].last_seen_sequence;
                *last_seen = (*last_seen).max(position.sequence.0);
            }
        }
        self.now_micros += self.random.next_below(2_000);
        self.record(HistoryEvent::LookupAnswered(LookupResponseEvent { call, answer: outcome }));
    }

    fn read_final_state(&mut self) {
        self.now_micros += 1_000_000;
        for replica in 0..REPLICAS {
            self.apply_entries(replica, self.log.len() - self.applied_counts[replica]);
            for requested_cells in WorkloadGenerator::all_rows(&SCHEMA, &self.workload_config) {
                let state = self.states[replica].get(&requested_cells.row);
                let cells = read_cells(state, &requested_cells, WALL_AT_START + self.now_micros);
                let replica = format!("replica {replica}");
                let time = HistoryTime(self.now_micros);
                self.record(HistoryEvent::FinalRead(FinalReadEvent {
                    replica,
                    began: time,
                    wanted: requested_cells,
                    cells,
                }));
            }
        }
    }

    fn record(&mut self, event: HistoryEvent) {
        self.entries.push(HistoryLine { at: HistoryTime(self.now_micros), event });
    }
}

fn build_header(seed: u64) -> HistoryHeader {
    HistoryHeader {
        format: FORMAT,
        title: "a model of a correct cluster".to_owned(),
        seed,
        cluster: CLUSTER,
        regions: 1,
        wall_at_start: WALL_AT_START,
        clock_error: CLOCK_ERROR_MICROS,
        views: SCHEMA.view_rules(),
    }
}

fn encode_token(sequence: u64) -> HexBytes {
    let mut token = ConsistencyToken::default();
    let position = StreamPosition { incarnation: Incarnation(1), sequence: Sequence(sequence) };
    token.advance(STREAM, position, Hlc(sequence));
    HexBytes::from_slice(&token.encode(CLUSTER))
}

pub fn apply_entry(entry: &ModelLogEntry, state: &mut BTreeMap<RowKey, Row>) {
    for (row, version) in &entry.rows {
        let schema = SCHEMAS
            .iter()
            .find(|schema| schema.row_set() == row.row.view.first_generation())
            .expect("the workload writes only its two views");
        let previous = state.remove(&row.row).unwrap_or_default();
        state.insert(row.row.clone(), merge(previous, build_row(row, *version), schema));
    }
}

fn build_row(row: &RecordedRowWrite, version: CellVersion) -> Row {
    let cells = match &row.change {
        RecordedRowChange::Delete => return Row::deleted(version),
        RecordedRowChange::Set(cells) => cells,
    };
    let mut change = Row::default();
    for (feature, value) in cells {
        let content = match value {
            Some(value) => CellValue::Value(value.as_slice().to_vec().into()),
            None => CellValue::Null,
        };
        change.set(*feature, Cell::Latest { version, content });
    }
    change
}

/// Builds the cells of a response that is created at time `now_micros`.
pub fn read_cells(
    row: Option<&Row>,
    requested_cells: &RequestedCells,
    now_micros: u64,
) -> Vec<ReadCell> {
    let ttl = (requested_cells.row.view == SCHEMA.state).then_some(SCHEMA.ttl.as_micros() as u64);
    requested_cells
        .features
        .iter()
        .map(|feature| read_cell(row, *feature, ttl, now_micros))
        .collect()
}

fn read_cell(
    row: Option<&Row>,
    feature: FeatureId,
    ttl_micros: Option<u64>,
    now_micros: u64,
) -> ReadCell {
    let Some(Cell::Latest { version, content }) = row.and_then(|row| row.cell(feature)) else {
        return ReadCell { status: ReadCellStatus::NotFound, value: None, event_time: None };
    };
    let event_time = Some(version.event_time);
    let is_expired = ttl_micros.is_some_and(|ttl| version.event_time.micros() + ttl < now_micros);
    let (status, value) = match content {
        _ if is_expired => (ReadCellStatus::OutsideMaxAge, None),
        CellValue::Null => (ReadCellStatus::NullValue, None),
        CellValue::Value(value) => (ReadCellStatus::Present, Some(HexBytes::from_slice(value))),
    };
    ReadCell { status, value, event_time }
}
