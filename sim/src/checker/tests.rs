//! One small history per rule: a correct one that passes, and the smallest change that the checker
//! detects.

use super::{CheckedCounts, CheckerReport, InvalidHistoryError, Invariant, check};
use crate::history::{
    CallId, CellBytes, ClosedTimestampEvent, EntryCommittedEvent, EntryShippedEvent, FORMAT,
    FinalReadEvent, HexBytes, History, HistoryEvent, HistoryHeader, HistoryLine, HistoryOrderBy,
    HistoryTime, LookupCallEvent, LookupCallOutcome, LookupResponseEvent, LookupValues,
    OriginStaleness, PrimaryEvent, ReadCell, ReadCellStatus, RecordedRowChange, RecordedRowWrite,
    RejectedRow, ReplicaContentEvent, RequestedCells, RowKey, ViewRule, WriteAcknowledgement,
    WriteCallEvent, WriteCallOutcome, WriteResponseEvent,
};
use proto::{
    hlc::Hlc,
    id::{
        ClusterId, EntityId, Epoch, FeatureId, Incarnation, NodeId, Position, ProcessRunId,
        RegionId, ResidencyId, Sequence, ShardId, StreamId, ViewId,
    },
    reason::ErrorReason,
    request::RequestId,
    schema::Column,
    time::EventTime,
    token::{ConsistencyToken, StreamPosition},
};

const VIEW: ViewId = ViewId(1);
const CLUSTER: ClusterId = ClusterId(9);
const STREAM: StreamId =
    StreamId { origin: RegionId(1), shard: ShardId(3), residency: ResidencyId(0) };
/// The wall clock at time 0 of the history. Values with an earlier event time are expired.
const WALL_AT_START: u64 = 1_000_000_000;

fn header() -> HistoryHeader {
    let rule = ViewRule {
        view: VIEW,
        entity: EntityId(1),
        columns: vec![Column::new("int64".parse().unwrap()); 2],
        defaults: vec![(FeatureId(1), number(77))],
        order_by: HistoryOrderBy::EventTime,
        ttl: Some(1_000_000),
        purge_after: None,
    };
    let by_write_time =
        ViewRule { view: ViewId(2), order_by: HistoryOrderBy::WriteTime, ..rule.clone() };
    HistoryHeader {
        format: FORMAT,
        title: "made by hand".to_owned(),
        seed: 0,
        cluster: CLUSTER,
        regions: 1,
        wall_at_start: WALL_AT_START,
        clock_error: 10,
        views: vec![rule, by_write_time],
    }
}

fn number(value: i64) -> CellBytes {
    HexBytes::from_slice(&value.to_le_bytes())
}

fn token(sequence: u64) -> HexBytes {
    let mut token = ConsistencyToken::default();
    let position = StreamPosition { incarnation: Incarnation(1), sequence: Sequence(sequence) };
    token.advance(STREAM, position, Hlc(sequence));
    HexBytes::from_slice(&token.encode(CLUSTER))
}

/// Builds a history call by call. Times are given as `(sent, answered)`.
struct HistoryBuilder {
    header: HistoryHeader,
    entries: Vec<HistoryLine>,
    call_count: u64,
}

fn history_builder() -> HistoryBuilder {
    HistoryBuilder { header: header(), entries: Vec::new(), call_count: 0 }
}

/// A write without a recorded outcome.
struct PendingWrite<'a> {
    builder: &'a mut HistoryBuilder,
    call: CallId,
}

impl HistoryBuilder {
    fn push(&mut self, at: u64, event: HistoryEvent) -> &mut Self {
        self.entries.push(HistoryLine { at: HistoryTime(at), event });
        self
    }

    fn attempt(
        &mut self,
        sent: u64,
        request: u64,
        rows: Vec<RecordedRowWrite>,
    ) -> PendingWrite<'_> {
        self.call_count += 1;
        let call = CallId(self.call_count);
        let request = RequestId::from_parts(request, u128::from(request));
        self.push(
            sent,
            HistoryEvent::WriteIssued(WriteCallEvent { call, request, rows, token: None }),
        );
        PendingWrite { builder: self, call }
    }

    /// Sends a write of one row in a request of its own.
    fn write(
        &mut self,
        sent: u64,
        event_offset: u64,
        change: RecordedRowChange,
    ) -> PendingWrite<'_> {
        let request = 1_000 + self.call_count;
        self.attempt(sent, request, vec![build_row_write(VIEW, event_offset, change)])
    }

    fn look_up(
        &mut self,
        sent: u64,
        answered: u64,
        token: Option<HexBytes>,
        features: &[u16],
        values: LookupValues,
    ) -> &mut Self {
        self.call_count += 1;
        let call = CallId(self.call_count);
        let cells = vec![requested_cells(VIEW, features)];
        self.push(sent, HistoryEvent::LookupIssued(LookupCallEvent { call, wanted: cells, token }));
        let outcome = LookupCallOutcome::Values(values);
        self.push(
            answered,
            HistoryEvent::LookupAnswered(LookupResponseEvent { call, answer: outcome }),
        )
    }

    fn read_final_state(&mut self, at: u64, replica: &str, cells: Vec<ReadCell>) -> &mut Self {
        let features: Vec<u16> = (0..cells.len() as u16).collect();
        let read = FinalReadEvent {
            replica: replica.to_owned(),
            began: HistoryTime(at),
            wanted: requested_cells(VIEW, &features),
            cells,
        };
        self.push(at + 1, HistoryEvent::FinalRead(read))
    }

    fn report(&self) -> CheckerReport {
        check(&self.history()).unwrap()
    }

    fn history(&self) -> History {
        History::from_entries(self.header.clone(), self.entries.clone()).unwrap()
    }

    /// Expects exactly these violations, each with its list of violated guarantees.
    #[track_caller]
    fn expect_violations(&self, violations: &[&[Invariant]]) {
        let report = self.report();
        let found: Vec<_> =
            report.violations.iter().map(|violation| violation.violated.clone()).collect();
        assert_eq!(found, violations, "{report}");
    }
}

impl<'a> PendingWrite<'a> {
    fn record_outcome(self, at: u64, outcome: WriteCallOutcome) -> &'a mut HistoryBuilder {
        let event = WriteResponseEvent { call: self.call, answer: outcome };
        self.builder.push(at, HistoryEvent::WriteAnswered(event))
    }

    /// Acknowledges the write with a token that covers it up to `sequence`.
    fn acknowledge(self, at: u64, sequence: u64) -> &'a mut HistoryBuilder {
        let acknowledgement = WriteAcknowledgement {
            token: Some(token(sequence)),
            ..WriteAcknowledgement::default()
        };
        self.record_outcome(at, WriteCallOutcome::Acknowledged(acknowledgement))
    }

    fn record_unknown_outcome(self, at: u64) -> &'a mut HistoryBuilder {
        self.record_outcome(at, WriteCallOutcome::Unknown("no answer".to_owned()))
    }
}

fn row_key(view: ViewId) -> RowKey {
    RowKey { view, key: HexBytes::from_slice(b"k") }
}

fn build_row_write(view: ViewId, event_offset: u64, change: RecordedRowChange) -> RecordedRowWrite {
    RecordedRowWrite {
        row: row_key(view),
        event_time: EventTime::saturating(WALL_AT_START + event_offset),
        change,
    }
}

fn requested_cells(view: ViewId, features: &[u16]) -> RequestedCells {
    RequestedCells {
        row: row_key(view),
        features: features.iter().copied().map(FeatureId).collect(),
    }
}

fn set(value: i64) -> RecordedRowChange {
    RecordedRowChange::Set(vec![(FeatureId(0), Some(number(value)))])
}

fn set_both(first: i64, second: i64) -> RecordedRowChange {
    let cell = |feature, value| (FeatureId(feature), Some(number(value)));
    RecordedRowChange::Set(vec![cell(0, first), cell(1, second)])
}

fn values(cells: Vec<ReadCell>) -> LookupValues {
    LookupValues { rows: vec![cells], ..LookupValues::default() }
}

fn values_with_token(cells: Vec<ReadCell>, sequence: u64) -> LookupValues {
    LookupValues { token: Some(token(sequence)), ..values(cells) }
}

fn present(value: i64) -> ReadCell {
    ReadCell { status: ReadCellStatus::Present, value: Some(number(value)), event_time: None }
}

fn present_with_event_time(value: i64, event_offset: u64) -> ReadCell {
    ReadCell {
        event_time: Some(EventTime::saturating(WALL_AT_START + event_offset)),
        ..present(value)
    }
}

const fn without_value(status: ReadCellStatus) -> ReadCell {
    ReadCell { status, value: None, event_time: None }
}

const MISSING: ReadCell = without_value(ReadCellStatus::NotFound);
use Invariant::{
    AvailableAfterHealing, EntriesNeverChange, MonotonicReads, NoExpiredValues, NoInventedData,
    NoLostWrites, NoResurrectedData, NoWriteBelowClosedTimestamp, OnePrimaryPerEpoch,
    OneStatusPerValue, ReadYourWrites, ReplicasConverge, RetriesGetSameResponse,
    StalenessIsUpperBound,
};

#[test]
fn lost_write_is_detected_by_final_reads() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 1);
    history.read_final_state(100, "a", vec![present(5)]).expect_violations(&[]);
    history
        .read_final_state(110, "b", vec![MISSING])
        .expect_violations(&[&[NoLostWrites, OneStatusPerValue], &[ReplicasConverge]]);
}

#[test]
fn older_final_value_is_a_lost_write_unless_the_newer_write_is_open() {
    let mut acknowledged = history_builder();
    acknowledged.write(10, 1, set(5)).acknowledge(20, 1);
    acknowledged.write(30, 2, set(6)).acknowledge(40, 2);
    acknowledged.read_final_state(100, "a", vec![present(5)]).expect_violations(&[&[NoLostWrites]]);
    let mut open = history_builder();
    open.write(10, 1, set(5)).acknowledge(20, 1);
    open.write(30, 2, set(6)).record_unknown_outcome(40);
    open.read_final_state(100, "a", vec![present(5)]).expect_violations(&[]);
    open.read_final_state(100, "a", vec![present(6)]).expect_violations(&[&[ReplicasConverge]]);
}

#[test]
fn accepted_data_loss_is_no_violation() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 1);
    history.push(30, HistoryEvent::LossAccepted);
    history.read_final_state(100, "a", vec![MISSING]).expect_violations(&[]);
}

#[test]
fn late_event_is_ignored_and_of_equal_event_times_the_later_write_wins() {
    let mut history = history_builder();
    history.write(10, 5, set(1)).acknowledge(20, 1);
    history.write(30, 4, set(2)).acknowledge(40, 2);
    history.write(50, 5, set(3)).acknowledge(60, 3);
    history.look_up(30, 35, Some(token(2)), &[0], values(vec![present(1)]));
    history.read_final_state(100, "a", vec![present(3)]).expect_violations(&[]);
    history
        .read_final_state(100, "a", vec![present(1)])
        .expect_violations(&[&[NoLostWrites], &[ReplicasConverge]]);
}

#[test]
fn either_of_two_concurrent_writes_with_equal_event_time_may_win() {
    for value in [1, 2] {
        let mut history = history_builder();
        let first = history.write(10, 5, set(1)).call;
        history.write(15, 5, set(2)).acknowledge(30, 2);
        let acknowledgement =
            WriteAcknowledgement { token: Some(token(1)), ..WriteAcknowledgement::default() };
        let outcome = WriteCallOutcome::Acknowledged(acknowledgement);
        history.push(
            25,
            HistoryEvent::WriteAnswered(WriteResponseEvent { call: first, answer: outcome }),
        );
        history.read_final_state(100, "a", vec![present(value)]).expect_violations(&[]);
    }
}

#[test]
fn value_that_no_client_wrote_is_detected() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).record_unknown_outcome(20);
    history.look_up(30, 40, None, &[0], values(vec![present(5)])).expect_violations(&[]);
    history
        .look_up(30, 40, None, &[0], values(vec![present(6)]))
        .expect_violations(&[&[NoInventedData]]);
}

#[test]
fn refused_rejected_and_later_writes_do_not_explain_a_value() {
    let mut refused = history_builder();
    refused.write(10, 1, set(5)).record_outcome(20, WriteCallOutcome::Refused(ErrorReason::Quota));
    refused
        .look_up(30, 40, None, &[0], values(vec![present(5)]))
        .expect_violations(&[&[NoInventedData]]);
    let mut rejected = history_builder();
    let acknowledgement = WriteAcknowledgement {
        rejected: vec![RejectedRow { row: 0, reason: ErrorReason::WrongType }],
        ..WriteAcknowledgement::default()
    };
    rejected
        .write(10, 1, set(5))
        .record_outcome(20, WriteCallOutcome::Acknowledged(acknowledgement));
    rejected
        .look_up(30, 40, None, &[0], values(vec![present(5)]))
        .expect_violations(&[&[NoInventedData]]);
    let mut not_written = history_builder();
    let attempt = |history: &mut HistoryBuilder, at| {
        let acknowledgement = WriteAcknowledgement {
            rejected: vec![RejectedRow { row: 0, reason: ErrorReason::NoPrimary }],
            ..WriteAcknowledgement::default()
        };
        let attempt = history.attempt(at, 1, vec![build_row_write(VIEW, 5, set(5))]);
        attempt.record_outcome(at + 5, WriteCallOutcome::Acknowledged(acknowledgement));
    };
    attempt(&mut not_written, 10);
    not_written
        .look_up(30, 40, None, &[0], values(vec![present(5)]))
        .expect_violations(&[&[NoInventedData]]);
    let mut open = history_builder();
    open.attempt(1, 1, vec![build_row_write(VIEW, 5, set(5))]);
    attempt(&mut open, 10);
    open.look_up(30, 40, None, &[0], values(vec![present(5)])).expect_violations(&[]);
    let mut later = history_builder();
    later.look_up(30, 40, None, &[0], values(vec![present(5)]));
    later.write(50, 1, set(5)).acknowledge(60, 1);
    later.expect_violations(&[&[NoInventedData]]);
}

#[test]
fn value_with_a_wrong_event_time_is_detected() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 1);
    history
        .look_up(30, 40, None, &[0], values(vec![present_with_event_time(5, 1)]))
        .expect_violations(&[]);
    history
        .look_up(30, 40, None, &[0], values(vec![present_with_event_time(5, 2)]))
        .expect_violations(&[&[NoInventedData]]);
}

#[test]
fn partially_applied_write_is_detected() {
    let mut history = history_builder();
    history.write(10, 1, set_both(1, 1)).record_unknown_outcome(20);
    history.write(30, 2, set_both(2, 2)).record_unknown_outcome(40);
    history
        .look_up(50, 60, None, &[0, 1], values(vec![present(2), present(2)]))
        .expect_violations(&[]);
    history
        .look_up(50, 60, None, &[0, 1], values(vec![present(2), present(1)]))
        .expect_violations(&[&[NoInventedData]]);
}

#[test]
fn missing_write_before_a_returned_write_is_detected() {
    let mut history = history_builder();
    history
        .write(10, 1, RecordedRowChange::Set(vec![(FeatureId(1), Some(number(1)))]))
        .acknowledge(20, 1);
    history.write(30, 2, set(2)).acknowledge(40, 2);
    history
        .look_up(50, 60, None, &[0, 1], values(vec![present(2), MISSING]))
        .expect_violations(&[&[NoLostWrites, OneStatusPerValue]]);
    history.header.regions = 2;
    history.expect_violations(&[]);
}

#[test]
fn read_with_token_contains_the_clients_own_writes() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 1);
    history.look_up(30, 40, None, &[0], values(vec![MISSING])).expect_violations(&[]);
    history.look_up(30, 40, Some(token(1)), &[0], values(vec![present(5)])).expect_violations(&[]);
    let stale = LookupValues { stale: true, ..values(vec![MISSING]) };
    history.look_up(30, 40, Some(token(1)), &[0], stale).expect_violations(&[]);
    history
        .look_up(30, 40, Some(token(1)), &[0], values(vec![MISSING]))
        .expect_violations(&[&[ReadYourWrites, OneStatusPerValue]]);
}

#[test]
fn token_guarantees_only_the_writes_that_it_covers() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 2);
    history.look_up(30, 40, Some(token(1)), &[0], values(vec![MISSING])).expect_violations(&[]);
    history
        .look_up(30, 40, Some(token(3)), &[0], values(vec![MISSING]))
        .expect_violations(&[&[ReadYourWrites, OneStatusPerValue]]);
}

#[test]
fn reads_with_a_token_are_monotonic() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).record_unknown_outcome(20);
    history.write(30, 2, set(6)).record_unknown_outcome(40);
    history.look_up(50, 60, None, &[0], values_with_token(vec![present(6)], 7));
    history.look_up(70, 80, None, &[0], values(vec![present(5)])).expect_violations(&[]);
    history.look_up(70, 80, Some(token(7)), &[0], values(vec![present(6)])).expect_violations(&[]);
    history.look_up(70, 80, Some(token(6)), &[0], values(vec![present(5)])).expect_violations(&[]);
    history
        .look_up(70, 80, Some(token(7)), &[0], values(vec![present(5)]))
        .expect_violations(&[&[MonotonicReads]]);
}

#[test]
fn ambiguous_read_requires_only_the_earlier_write_from_later_reads() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).record_unknown_outcome(20);
    history.write(30, 2, set(6)).record_unknown_outcome(40);
    history.write(50, 3, set(6)).record_unknown_outcome(60);
    history.look_up(70, 80, None, &[0], values_with_token(vec![present(6)], 7));
    history
        .look_up(90, 95, Some(token(7)), &[0], values(vec![present_with_event_time(6, 2)]))
        .expect_violations(&[]);
    history
        .look_up(90, 95, Some(token(7)), &[0], values(vec![present(5)]))
        .expect_violations(&[&[MonotonicReads]]);
}

#[test]
fn deleted_row_that_reappears_is_detected() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 1);
    history.write(30, 2, RecordedRowChange::Delete).acknowledge(40, 2);
    history.write(50, 2, set(6)).acknowledge(60, 3);
    history.look_up(70, 80, Some(token(3)), &[0], values(vec![present(6)])).expect_violations(&[]);
    history.look_up(70, 80, Some(token(2)), &[0], values(vec![MISSING])).expect_violations(&[]);
    history
        .look_up(70, 80, Some(token(2)), &[0], values(vec![present(5)]))
        .expect_violations(&[&[ReadYourWrites, NoResurrectedData]]);
}

#[test]
fn late_partial_update_does_not_restore_a_deleted_row() {
    let mut history = history_builder();
    history.write(10, 5, RecordedRowChange::Delete).acknowledge(20, 1);
    history.write(30, 4, set(1)).acknowledge(40, 2);
    history.read_final_state(100, "a", vec![MISSING, MISSING]).expect_violations(&[]);
    history
        .read_final_state(100, "a", vec![present(1), MISSING])
        .expect_violations(&[&[NoLostWrites, NoResurrectedData], &[ReplicasConverge]]);
}

#[test]
fn value_past_its_ttl_is_not_present() {
    let lookup_at = |cell: ReadCell, sent: u64| {
        let mut history = history_builder();
        history.write(10, 100, set(5)).acknowledge(20, 1);
        history.look_up(sent, sent + 5, None, &[0], values(vec![cell]));
        history
    };
    let outside_max_age = || without_value(ReadCellStatus::OutsideMaxAge);
    lookup_at(present(5), 1_000_110).expect_violations(&[]);
    lookup_at(present(5), 1_000_111).expect_violations(&[&[NoExpiredValues]]);
    lookup_at(outside_max_age(), 1_000_090).expect_violations(&[]);
    lookup_at(outside_max_age(), 1_000_085).expect_violations(&[&[OneStatusPerValue]]);
    lookup_at(MISSING, 2_000_000).expect_violations(&[]);
}

#[test]
fn cell_without_writes_cannot_be_past_its_ttl() {
    let mut history = history_builder();
    history.look_up(
        9_000_000,
        9_000_010,
        None,
        &[0],
        values(vec![without_value(ReadCellStatus::OutsideMaxAge)]),
    );
    history.expect_violations(&[&[NoInventedData]]);
}

#[test]
fn expired_row_may_be_missing_only_below_the_expiry_watermark() {
    let missing_row = |purge_after| {
        let mut history = history_builder();
        history.header.views[0].purge_after = purge_after;
        history.write(10, 0, set(5)).acknowledge(20, 1);
        history.read_final_state(3_000_000, "a", vec![MISSING]);
        history
    };
    missing_row(Some(1_000_000)).expect_violations(&[]);
    missing_row(Some(3_000_000)).expect_violations(&[&[NoLostWrites, OneStatusPerValue]]);
    missing_row(None).expect_violations(&[&[NoLostWrites, OneStatusPerValue]]);
}

#[test]
fn claimed_staleness_is_checked() {
    let lookup_with_claim = |micros| {
        let mut history = history_builder();
        history.write(10, 1, set(5)).acknowledge(20, 1);
        let staleness = vec![OriginStaleness { origin: RegionId(1), micros }];
        history.look_up(50, 60, None, &[0], LookupValues { staleness, ..values(vec![MISSING]) });
        history
    };
    lookup_with_claim(None).expect_violations(&[]);
    lookup_with_claim(Some(30)).expect_violations(&[]);
    lookup_with_claim(Some(29)).expect_violations(&[&[StalenessIsUpperBound, OneStatusPerValue]]);
}

#[test]
fn response_has_one_status_per_value() {
    let response_of = |cells: Vec<ReadCell>| {
        let mut history = history_builder();
        history.write(10, 1, set(5)).acknowledge(20, 1);
        history.look_up(30, 40, None, &[0, 1], values(cells));
        history
    };
    let default = ReadCell { value: Some(number(77)), ..MISSING };
    let other = ReadCell { value: Some(number(78)), ..MISSING };
    let failed_with_value = ReadCell { status: ReadCellStatus::Unavailable, ..default.clone() };
    response_of(vec![present(5), MISSING]).expect_violations(&[]);
    response_of(vec![present(5), default.clone()]).expect_violations(&[]);
    response_of(vec![without_value(ReadCellStatus::Unavailable), default.clone()])
        .expect_violations(&[]);
    response_of(vec![present(5)]).expect_violations(&[&[OneStatusPerValue]]);
    response_of(vec![present(5), other]).expect_violations(&[&[OneStatusPerValue]]);
    response_of(vec![present(5), failed_with_value]).expect_violations(&[&[OneStatusPerValue]]);
    response_of(vec![without_value(ReadCellStatus::Present), default.clone()])
        .expect_violations(&[&[OneStatusPerValue]]);
    let short = ReadCell { value: Some(HexBytes::from_slice(&[1, 2])), ..present(5) };
    response_of(vec![short, default]).expect_violations(&[&[OneStatusPerValue]]);
    let mut history = history_builder();
    history
        .look_up(30, 40, None, &[0], LookupValues::default())
        .expect_violations(&[&[OneStatusPerValue]]);
}

#[test]
fn unavailable_final_read_is_detected() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 1);
    history
        .read_final_state(100, "a", vec![without_value(ReadCellStatus::Unavailable)])
        .expect_violations(&[&[AvailableAfterHealing]]);
}

#[test]
fn replicas_that_differ_in_final_reads_are_detected() {
    let mut history = history_builder();
    history.write(10, 1, set(5)).record_unknown_outcome(20);
    history
        .read_final_state(100, "a", vec![present(5)])
        .read_final_state(100, "b", vec![present(5)])
        .expect_violations(&[]);
    history.read_final_state(100, "c", vec![MISSING]).expect_violations(&[&[ReplicasConverge]]);
}

fn history_of_two_attempts(
    first: WriteAcknowledgement,
    second: WriteAcknowledgement,
) -> HistoryBuilder {
    let mut history = history_builder();
    let rows = || vec![build_row_write(VIEW, 1, set(5)), build_row_write(VIEW, 2, set(6))];
    history.attempt(10, 7, rows()).record_outcome(20, WriteCallOutcome::Acknowledged(first));
    history.attempt(30, 7, rows()).record_outcome(40, WriteCallOutcome::Acknowledged(second));
    history
}

#[test]
fn retried_request_gets_its_first_response() {
    let superseded =
        |superseded| WriteAcknowledgement { superseded, ..WriteAcknowledgement::default() };
    let rejected = |rows: &[u32]| {
        let rejected =
            rows.iter().map(|row| RejectedRow { row: *row, reason: ErrorReason::TooLarge });
        WriteAcknowledgement { rejected: rejected.collect(), ..WriteAcknowledgement::default() }
    };
    let unknown = |rows: &[u32]| WriteAcknowledgement {
        unknown: rows.to_vec(),
        ..WriteAcknowledgement::default()
    };
    history_of_two_attempts(superseded(1), superseded(1)).expect_violations(&[]);
    history_of_two_attempts(superseded(1), superseded(0))
        .expect_violations(&[&[RetriesGetSameResponse]]);
    history_of_two_attempts(rejected(&[0]), rejected(&[0])).expect_violations(&[]);
    history_of_two_attempts(rejected(&[0]), rejected(&[]))
        .expect_violations(&[&[RetriesGetSameResponse]]);
    history_of_two_attempts(unknown(&[0]), rejected(&[0])).expect_violations(&[]);
    history_of_two_attempts(unknown(&[1]), superseded(1)).expect_violations(&[]);
    // The next attempt may find the primary that this attempt did not find.
    let not_written = || {
        let mut acknowledgement = rejected(&[0]);
        acknowledgement.rejected[0].reason = ErrorReason::NoPrimary;
        acknowledgement
    };
    history_of_two_attempts(not_written(), superseded(1)).expect_violations(&[]);
    history_of_two_attempts(superseded(1), not_written()).expect_violations(&[]);
    history_of_two_attempts(not_written(), rejected(&[0])).expect_violations(&[]);
}

#[test]
fn request_and_its_retry_are_one_write() {
    let mut history = history_builder();
    history.attempt(10, 7, vec![build_row_write(VIEW, 1, set(5))]).record_unknown_outcome(20);
    history.write(30, 1, set(6)).acknowledge(40, 1);
    history.attempt(50, 7, vec![build_row_write(VIEW, 1, set(5))]).acknowledge(60, 2);
    history.read_final_state(100, "a", vec![present(5)]).expect_violations(&[]);
    assert_eq!(history.report().counts.requests, 2);
    let refused = |reason| WriteCallOutcome::Refused(reason);
    history
        .attempt(70, 7, vec![build_row_write(VIEW, 1, set(5))])
        .record_outcome(80, refused(ErrorReason::Overloaded));
    history.expect_violations(&[]);
}

#[test]
fn epoch_has_one_primary_process_and_committed_entries_never_change() {
    let primary = |epoch, process_run| {
        let region = RegionId(1);
        let shard = ShardId(2);
        let node = NodeId(1);
        let process_run = ProcessRunId(process_run);
        HistoryEvent::Primary(PrimaryEvent {
            region,
            shard,
            epoch: Epoch(epoch),
            node,
            process_run,
        })
    };
    let committed = |position, digest| {
        let region = RegionId(1);
        let shard = ShardId(2);
        let epoch = Epoch(1);
        let position = Position(position);
        let node = NodeId(1);
        HistoryEvent::Committed(EntryCommittedEvent {
            region,
            shard,
            epoch,
            position,
            digest,
            node,
        })
    };
    let shipped = |sequence, digest| {
        let incarnation = Incarnation(1);
        let sequence = Sequence(sequence);
        HistoryEvent::Shipped(EntryShippedEvent {
            stream: STREAM,
            incarnation,
            sequence,
            digest,
            hlc: None,
        })
    };
    let history_of = |events: [HistoryEvent; 3]| {
        let mut history = history_builder();
        for event in events {
            history.push(1, event);
        }
        history
    };
    history_of([primary(1, 1), primary(1, 1), primary(2, 2)]).expect_violations(&[]);
    history_of([primary(1, 1), primary(1, 2), primary(2, 2)])
        .expect_violations(&[&[OnePrimaryPerEpoch]]);
    history_of([committed(1, 1), committed(1, 1), committed(2, 2)]).expect_violations(&[]);
    history_of([committed(1, 1), committed(1, 3), committed(2, 2)])
        .expect_violations(&[&[EntriesNeverChange]]);
    history_of([shipped(1, 1), shipped(1, 1), shipped(2, 2)]).expect_violations(&[]);
    history_of([shipped(1, 1), shipped(2, 2), shipped(2, 1)])
        .expect_violations(&[&[EntriesNeverChange]]);
}

#[test]
fn later_entry_with_a_write_time_at_or_below_a_closed_timestamp_is_detected() {
    let shipped = |sequence, hlc| {
        HistoryEvent::Shipped(EntryShippedEvent {
            stream: STREAM,
            incarnation: Incarnation(1),
            sequence: Sequence(sequence),
            digest: sequence,
            hlc: Some(Hlc(hlc)),
        })
    };
    let closed = |sequence, hlc| {
        HistoryEvent::Closed(ClosedTimestampEvent {
            stream: STREAM,
            incarnation: Incarnation(1),
            sequence: Sequence(sequence),
            hlc: Hlc(hlc),
            by: "node-1".to_owned(),
        })
    };
    let history_with = |closed_timestamp| {
        let mut history = history_builder();
        for event in [closed_timestamp, shipped(4, 40), shipped(5, 50), shipped(6, 60)] {
            history.push(1, event);
        }
        history
    };
    history_with(closed(4, 49)).expect_violations(&[]);
    history_with(closed(4, 50)).expect_violations(&[&[NoWriteBelowClosedTimestamp]]);
    history_with(closed(5, 50)).expect_violations(&[]);
    history_with(closed(3, 60)).expect_violations(&[&[NoWriteBelowClosedTimestamp]]);
    history_with(closed(6, 99)).expect_violations(&[]);
}

#[test]
fn committed_position_has_the_same_content_in_every_epoch_and_on_every_disk() {
    let committed = |epoch, position| {
        HistoryEvent::Committed(EntryCommittedEvent {
            region: RegionId(1),
            shard: ShardId(2),
            epoch: Epoch(epoch),
            position: Position(position),
            digest: epoch.into(),
            node: NodeId(1),
        })
    };
    let replica_content = |replica: &str, position, digest| {
        HistoryEvent::ReplicaContent(ReplicaContentEvent {
            replica: replica.to_owned(),
            region: RegionId(1),
            shard: ShardId(2),
            position: Position(position),
            rows: 4,
            digest,
        })
    };
    let history_of = |events: &[HistoryEvent]| {
        let mut history = history_builder();
        for event in events {
            history.push(1, event.clone());
        }
        history
    };
    history_of(&[committed(1, 1), committed(2, 2)]).expect_violations(&[]);
    history_of(&[committed(1, 1), committed(2, 1)]).expect_violations(&[&[EntriesNeverChange]]);
    history_of(&[committed(1, 1), HistoryEvent::LossAccepted, committed(2, 1)])
        .expect_violations(&[]);
    history_of(&[
        replica_content("a", 7, 1),
        replica_content("b", 7, 1),
        replica_content("b", 8, 2),
    ])
    .expect_violations(&[]);
    history_of(&[replica_content("a", 7, 1), replica_content("b", 7, 2)])
        .expect_violations(&[&[ReplicasConverge]]);
}

#[test]
fn event_times_are_ignored_in_a_view_ordered_by_write_time() {
    let mut history = history_builder();
    let row = |event, value| vec![build_row_write(ViewId(2), event, set(value))];
    history.attempt(10, 1, row(9, 5)).acknowledge(20, 1);
    history.attempt(30, 2, row(1, 6)).acknowledge(40, 2);
    let read = |value| FinalReadEvent {
        replica: "a".to_owned(),
        began: HistoryTime(100),
        wanted: requested_cells(ViewId(2), &[0]),
        cells: vec![present_with_event_time(value, 35)],
    };
    history.push(101, HistoryEvent::FinalRead(read(6))).expect_violations(&[]);
    history
        .push(101, HistoryEvent::FinalRead(read(5)))
        .expect_violations(&[&[NoLostWrites], &[ReplicasConverge]]);
}

#[test]
fn invalid_history_is_rejected() {
    let mut unknown_view = history_builder();
    unknown_view.attempt(10, 1, vec![build_row_write(ViewId(5), 1, set(5))]);
    assert_eq!(check(&unknown_view.history()), Err(InvalidHistoryError::UnknownView(ViewId(5))));
    let mut different_request = history_builder();
    different_request.attempt(10, 1, vec![build_row_write(VIEW, 1, set(5))]);
    different_request.attempt(10, 1, vec![build_row_write(VIEW, 1, set(6))]);
    assert!(matches!(
        check(&different_request.history()),
        Err(InvalidHistoryError::RequestDiffers(_))
    ));
    let mut token = history_builder();
    token.look_up(1, 2, Some(HexBytes::from_slice(b"no token")), &[0], values(vec![MISSING]));
    assert!(matches!(
        check(&token.history()),
        Err(InvalidHistoryError::Token { call: CallId(1), .. })
    ));
}

#[test]
fn report_counts_checks() {
    assert_eq!(history_builder().report().counts, CheckedCounts::default());
    let mut history = history_builder();
    history.write(10, 1, set(5)).acknowledge(20, 1);
    history.look_up(30, 40, Some(token(1)), &[0], values(vec![present(5)]));
    let counts = history.report().counts;
    assert_eq!((counts.acknowledged_rows, counts.token_lookups, counts.bounded_values), (1, 1, 1));
    assert_eq!(counts.rows_without_final_read, 1, "the only row was not read at the end");
}

#[test]
fn written_history_reads_back_unchanged() {
    let mut builder = history_builder();
    builder.write(10, 1, set_both(5, -6)).acknowledge(20, 1);
    builder.write(10, 2, RecordedRowChange::Delete).record_unknown_outcome(20);
    builder.look_up(
        30,
        40,
        Some(token(1)),
        &[0],
        values_with_token(vec![present_with_event_time(5, 1)], 1),
    );
    builder
        .push(50, HistoryEvent::LossAccepted)
        .push(51, HistoryEvent::Note("a node is killed".to_owned()));
    builder.read_final_state(100, "a", vec![MISSING]);
    let history = builder.history();
    let mut lines = Vec::new();
    history.write_jsonl(&mut lines).unwrap();
    let read = History::read_jsonl(&lines[..]).unwrap();
    assert_eq!(read.entries(), history.entries());
    assert_eq!(check(&read), check(&history));
    let newer = String::from_utf8(lines).unwrap().replacen("\"format\":1", "\"format\":2", 1);
    let error = History::read_jsonl(newer.as_bytes()).unwrap_err().to_string();
    assert!(error.contains("has format 2"), "{error}");
}
