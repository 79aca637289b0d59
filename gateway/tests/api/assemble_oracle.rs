//! Compares the assemble step with an oracle that computes each cell separately.

use crate::support::{
    GatewayHarness, START_MICROS,
    catalog::{after_applying, definitions, entity, feature, view, with_expiry_watermark},
};
use bytes::Bytes;
use datapath::deadline::Deadline;
use proptest::{collection::vec, option, prelude::*};
use prost::Message as _;
use proto::{
    conversion::value_json,
    hlc::Hlc,
    id::{FeatureId, RegionId, RowSetId, SchemaVersion, ShardId},
    key::EntityKey,
    row::{Cell, CellValue, RegionalValue, Row},
    schema::{Column, Combine, RowSchema},
    shard::EntityDistribution,
    time::EventTime,
    types::FeatureType,
    value::{self, TypedValue},
    version::CellVersion,
};
use registry::Catalog;
use serde_json::json;
use wire::{codec::concat_pieces, packed};

/// The ttl near which event times are generated. With a longer ttl or none, the expiry watermark
/// decides.
const TTL: u64 = 50 * SECOND;
const TTLS: [Option<u64>; 3] = [Some(TTL), Some(200 * SECOND), None];
const EXPIRY_WATERMARK: u64 = START_MICROS - 80 * SECOND;
const SECOND: u64 = 1_000_000;
const REGIONS: u16 = 3;

/// A column: its name, its type in the older schema (`None` if it was added later), its current
/// type, how it combines regions, and its default.
struct ColumnSpec {
    name: &'static str,
    old_type: Option<&'static str>,
    ty: &'static str,
    combine: Combine,
    default: Option<TypedValue>,
}

fn specs() -> Vec<ColumnSpec> {
    let spec =
        |name, old, ty, combine, default| ColumnSpec { name, old_type: old, ty, combine, default };
    let latest = Combine::Latest;
    vec![
        spec("a", Some("int32"), "int64", latest, Some(TypedValue::Int64(-1))),
        spec("b", Some("float32"), "float64", latest, None),
        spec("c", Some("string"), "string", latest, Some(TypedValue::String("none".into()))),
        spec("d", Some("bool"), "bool", latest, None),
        spec("e", Some("vector<float16, 3>"), "vector<float16, 3>", latest, None),
        spec("f", Some("int32"), "int64", Combine::Sum, Some(TypedValue::Int64(9))),
        spec("g", Some("list<string>"), "list<string>", latest, None),
        spec("h", None, "int32", latest, Some(TypedValue::Int32(5))),
        spec("i", None, "list<int64>", latest, Some(TypedValue::List(vec![TypedValue::Int64(1)]))),
        spec("j", None, "int64", Combine::Max, None),
        spec("k", None, "float64", latest, Some(TypedValue::Float64(0.0))),
        spec("l", None, "float64", latest, Some(TypedValue::Float64(2.5))),
    ]
}

/// The features whose default also replaces a null.
const DEFAULTS_FOR_NULL: [&str; 2] = ["c", "l"];

fn schema(is_old: bool) -> RowSchema {
    let columns = specs().into_iter().filter_map(|spec| {
        let ty = if is_old { spec.old_type? } else { spec.ty };
        Some(Column { ty: ty.parse().unwrap(), combine: spec.combine })
    });
    RowSchema::new(RowSetId(1), SchemaVersion(if is_old { 1 } else { 2 }), columns.collect())
}

/// A catalog whose view was defined with the older schema, and then changed to the current one.
fn catalog_with_ttl(ttl: Option<u64>) -> Catalog {
    let file = |type_of: fn(&ColumnSpec) -> Option<&'static str>| {
        let features = specs().into_iter().filter_map(|spec| {
            let mut feature = feature(spec.name, type_of(&spec)?);
            feature["combine"] = json!(spec.combine);
            if let Some(default) = &spec.default {
                feature["default"] = value_json::render(default);
            }
            if DEFAULTS_FOR_NULL.contains(&spec.name) {
                feature["default_for_null"] = true.into();
            }
            Some(feature)
        });
        let customer = entity("customer", &[("customer_id", "int64")]);
        let mut view = view("v", &customer, features.collect());
        if let Some(ttl) = ttl {
            view["ttl"] = format!("{}s", ttl / SECOND).into();
        }
        definitions(&[customer], &[view], &[])
    };
    let catalog = after_applying(&[file(|spec| spec.old_type), file(|spec| Some(spec.ty))]);
    with_expiry_watermark(&catalog, EventTime::saturating(EXPIRY_WATERMARK))
}

/// Event times near the current time, the ttl and the expiry watermark.
fn times() -> impl Strategy<Value = u64> {
    prop_oneof![
        4 => Just(START_MICROS - 10 * SECOND),
        1 => (0..100_u64).prop_map(|back| START_MICROS - back * SECOND),
        1 => Just(START_MICROS - TTL),
        1 => Just(START_MICROS - TTL - 1),
        1 => Just(EXPIRY_WATERMARK),
        1 => Just(EXPIRY_WATERMARK - 1),
    ]
}

fn values(ty: FeatureType) -> BoxedStrategy<Vec<u8>> {
    let text = prop_oneof![Just("x".to_owned()), Just(String::new()), Just("å".to_owned())];
    match (ty, ty.width()) {
        (FeatureType::Scalar(proto::types::ScalarType::Bool), _) => {
            any::<bool>().prop_map(|flag| vec![u8::from(flag)]).boxed()
        }
        (_, Some(width)) => vec(any::<u8>(), width).boxed(),
        (FeatureType::List(proto::types::ScalarType::Int64), _) => {
            vec(any::<[u8; 8]>(), 0..3).prop_map(|items| items.concat()).boxed()
        }
        (FeatureType::List(_), _) => {
            let list = vec(text.prop_map(TypedValue::String), 0..3);
            list.prop_map(move |items| TypedValue::List(items).encode(ty).unwrap()).boxed()
        }
        (FeatureType::Scalar(_) | FeatureType::Vector(..), None) => {
            text.prop_map(String::into_bytes).boxed()
        }
    }
}

fn contents(ty: FeatureType) -> impl Strategy<Value = CellValue> {
    prop_oneof![1 => Just(CellValue::Null), 5 => values(ty).prop_map(|bytes| CellValue::Value(bytes.into()))]
}

fn version(time: u64, region: u16) -> CellVersion {
    CellVersion {
        event_time: EventTime::saturating(time),
        write_time: Hlc(1),
        origin: RegionId(region),
    }
}

fn cells(column: Column) -> BoxedStrategy<Option<Cell>> {
    if column.combine == Combine::Latest {
        let latest = (times(), contents(column.ty));
        let cell =
            latest.prop_map(|(time, content)| Cell::Latest { version: version(time, 1), content });
        return option::weighted(0.8, cell).boxed();
    }
    let regional_values = vec(option::of((times(), contents(column.ty))), usize::from(REGIONS));
    regional_values
        .prop_map(|regional_values| {
            let regional_values =
                regional_values.into_iter().zip(1..).filter_map(|(regional, region)| {
                    let (time, content) = regional?;
                    Some(RegionalValue {
                        region: RegionId(region),
                        version: version(time, region),
                        content,
                    })
                });
            let regional_values: smallvec::SmallVec<RegionalValue, 1> = regional_values.collect();
            (!regional_values.is_empty()).then_some(Cell::Regional(regional_values))
        })
        .boxed()
}

fn rows() -> impl Strategy<Value = (bool, Row)> {
    let rows_of_schema = |is_old: bool| {
        let columns: Vec<_> =
            schema(is_old).columns().iter().map(|column| cells(*column)).collect();
        (option::weighted(0.2, Just(version(EXPIRY_WATERMARK - 5 * SECOND, 1))), columns).prop_map(
            move |(deletion, mut cells)| {
                while cells.last().is_some_and(Option::is_none) {
                    cells.pop();
                }
                (is_old, Row { deletion_mark: None, deletion, cells })
            },
        )
    };
    prop_oneof![
        rows_of_schema(true),
        rows_of_schema(false),
        plain_rows(true),
        plain_rows(false),
        incomplete_rows()
    ]
}

/// Rows of one write that has set some features to null, and has left out others.
fn incomplete_rows() -> impl Strategy<Value = (bool, Row)> {
    let changes = vec(0..4_u8, specs().len());
    (plain_rows(false), changes).prop_map(|((is_old, mut row), changes)| {
        for (cell, change) in row.cells.iter_mut().zip(changes) {
            match (change, cell) {
                (0, cell) => *cell = None,
                (1, Some(Cell::Latest { content, .. })) => *content = CellValue::Null,
                _ => {}
            }
        }
        while row.cells.last().is_some_and(Option::is_none) {
            row.cells.pop();
        }
        (is_old, row)
    })
}

/// Most real rows have a value in every column, all with one version. These rows are copied as
/// bytes.
fn plain_rows(is_old: bool) -> impl Strategy<Value = (bool, Row)> {
    let columns: Vec<_> = schema(is_old).columns().iter().map(|column| values(column.ty)).collect();
    (times(), columns).prop_map(move |(time, values)| {
        let mut row = Row::default();
        let version = version(time, 1);
        for ((column, value), index) in schema(is_old).columns().iter().zip(values).zip(0..) {
            let content = CellValue::Value(value.into());
            let regional_value =
                RegionalValue { region: RegionId(1), version, content: content.clone() };
            let cell = match column.combine {
                Combine::Latest => Cell::Latest { version, content },
                _ => Cell::Regional([regional_value].into_iter().collect()),
            };
            row.set(FeatureId(index), cell);
        }
        (is_old, row)
    })
}

/// The result of one cell.
#[derive(Debug, PartialEq)]
struct CellOutcome {
    status: u8,
    time: u64,
    bytes: Option<Vec<u8>>,
}

struct LookupRules {
    has_failed: bool,
    defaults: bool,
    ttl: Option<u64>,
}

fn expected(stored: Option<&(bool, Row)>, index: u16, rules: &LookupRules) -> CellOutcome {
    let without_value = |status| CellOutcome { status, time: 0, bytes: None };
    let spec = &specs()[usize::from(index)];
    let ty: FeatureType = spec.ty.parse().unwrap();
    let default_with = |status, time| match spec.default.as_ref().filter(|_| rules.defaults) {
        None => CellOutcome { status, time, bytes: None },
        Some(default) => {
            CellOutcome { status: status + 16, time, bytes: Some(default.encode(ty).unwrap()) }
        }
    };
    let not_found = || default_with(3, 0);
    if rules.has_failed {
        return without_value(5);
    }
    let Some(cell) = stored.and_then(|(_, row)| row.cell(FeatureId(index))) else {
        return not_found();
    };
    let stored_type: FeatureType =
        if stored.unwrap().0 { spec.old_type.unwrap().parse().unwrap() } else { ty };
    let values_by_time = timed_values(cell, stored_type, ty);
    let retained: Vec<_> =
        values_by_time.into_iter().filter(|(time, _)| *time >= EXPIRY_WATERMARK).collect();
    let newest = |values_by_time: &TimedValues| values_by_time.iter().map(|(time, _)| *time).max();
    let Some(newest_retained) = newest(&retained) else {
        return not_found();
    };
    let unexpired: Vec<_> = retained
        .into_iter()
        .filter(|(time, _)| rules.ttl.is_none_or(|ttl| *time >= START_MICROS - ttl))
        .collect();
    let Some(newest_unexpired) = newest(&unexpired) else {
        return default_with(4, newest_retained);
    };
    let values: Vec<_> = unexpired.into_iter().filter(|(_, value)| value.is_some()).collect();
    let Some(time) = newest(&values) else {
        if DEFAULTS_FOR_NULL.contains(&spec.name) {
            return default_with(2, newest_unexpired);
        }
        return CellOutcome { status: 2, time: newest_unexpired, bytes: None };
    };
    let bytes = combine(spec.combine, values.into_iter().flat_map(|(_, value)| value).collect());
    CellOutcome { status: 1, time, bytes: Some(bytes) }
}

fn combine(method: Combine, values: Vec<Vec<u8>>) -> Vec<u8> {
    let number = |bytes: &Vec<u8>| i128::from(i64::from_le_bytes(bytes[..].try_into().unwrap()));
    let encode = |number: i128| {
        (number.clamp(i64::MIN.into(), i64::MAX.into()) as i64).to_le_bytes().to_vec()
    };
    let numbers = || values.iter().map(number);
    match method {
        Combine::Latest => values[0].clone(),
        Combine::Sum => encode(numbers().sum()),
        Combine::Max => encode(numbers().max().unwrap()),
        Combine::Min => encode(numbers().min().unwrap()),
    }
}

/// Event times with the value or null that was written at each.
type TimedValues = Vec<(u64, Option<Vec<u8>>)>;

fn timed_values(cell: &Cell, stored_type: FeatureType, ty: FeatureType) -> TimedValues {
    match cell {
        Cell::Latest { version, content } => {
            vec![(version.event_time.micros(), widen(content, stored_type, ty))]
        }
        Cell::Regional(regional_values) => {
            let timed_value = |regional: &RegionalValue| {
                (regional.version.event_time.micros(), widen(&regional.content, stored_type, ty))
            };
            regional_values.iter().map(timed_value).collect()
        }
        Cell::Aggregates(_) => unreachable!("the random views store their features"),
    }
}

fn widen(content: &CellValue, from: FeatureType, to: FeatureType) -> Option<Vec<u8>> {
    match content {
        CellValue::Null => None,
        CellValue::Value(bytes) => value::widen(from, to, bytes),
    }
}

/// Reads one cell from the response.
fn read_cell(
    response: &packed::LookupResponse,
    index: usize,
    row: usize,
) -> (CellOutcome, Vec<u8>) {
    let column = &response.columns[index];
    let status = match (column.statuses as usize).checked_sub(1) {
        None => 1,
        Some(array) => response.statuses[array][row],
    };
    let times = concat_pieces(&response.times[column.times as usize - 1].micros);
    let time = u64::from_le_bytes(*times[row * 8..].first_chunk().unwrap());
    let ty: FeatureType = specs()[index].ty.parse().unwrap();
    let bytes = stored_bytes(column, ty, row);
    let has_value = status == 1 || status >= 16;
    (CellOutcome { status, time, bytes: has_value.then(|| bytes.clone()) }, bytes)
}

fn stored_bytes(column: &packed::Column, ty: FeatureType, row: usize) -> Vec<u8> {
    let fixed: Bytes = [&column.f64, &column.f32, &column.i64, &column.i32, &column.bools]
        .into_iter()
        .find(|pieces| !pieces.is_empty())
        .map_or(column.raw.clone(), |pieces| concat_pieces(pieces));
    let item_range =
        |ends: &[u32]| if row == 0 { 0 } else { ends[row - 1] as usize }..ends[row] as usize;
    match (ty, ty.width()) {
        (_, Some(width)) => fixed[row * width..(row + 1) * width].to_vec(),
        (FeatureType::List(proto::types::ScalarType::Int64), _) => {
            let items = item_range(&column.ends);
            fixed[items.start * 8..items.end * 8].to_vec()
        }
        (FeatureType::List(_), _) => {
            let items = column.strings[item_range(&column.ends)]
                .iter()
                .map(|text| TypedValue::String(String::from_utf8(text.to_vec()).unwrap()));
            TypedValue::List(items.collect()).encode(ty).unwrap()
        }
        (FeatureType::Scalar(_) | FeatureType::Vector(..), None) => column.strings[row].to_vec(),
    }
}

fn customer(number: i64) -> EntityKey {
    let mut key = EntityKey::new();
    key.push_number(number).unwrap();
    key
}

fn request(keys: &[i64], features: &[usize], defaults: bool) -> packed::LookupRequest {
    let names = features.iter().map(|index| format!("v:{}", specs()[*index].name)).collect();
    let ints: Vec<u8> = keys.iter().flat_map(|key| key.to_le_bytes()).collect();
    packed::LookupRequest {
        project: "shop".into(),
        select: Some(packed::lookup_request::Select::Features(packed::Features { names })),
        rows: vec![packed::KeyColumn {
            name: "customer_id".into(),
            ints: vec![ints.into()],
            ..Default::default()
        }],
        event_times: true,
        no_defaults: !defaults,
        on_unavailable: packed::OnUnavailable::Serve.into(),
        ..Default::default()
    }
}

fn lookup(harness: &GatewayHarness, request: &packed::LookupRequest) -> packed::LookupResponse {
    let clock =
        std::sync::Arc::clone(&harness.clock) as std::sync::Arc<dyn proto::environment::Clock>;
    let rows = std::sync::Arc::clone(&harness.rows)
        as std::sync::Arc<dyn datapath::lookup::fetch::ReplicaReader>;
    let responses = datapath::admission::CallMemory::largest(&clock).responses;
    let lookups = datapath::lookup::LookupExecutor::new(rows, clock, "eu".into(), responses);
    let catalog = harness.gateway.catalog().unwrap();
    let response = lookups.lookup(&catalog, request, Deadline(u64::MAX), None);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let response = runtime.block_on(response).unwrap().response;
    let response = response.unwrap();
    let decoded = response.decode();
    let mut other_fields = decoded.clone();
    let matrix = packed::LookupResponse {
        matrix: std::mem::take(&mut other_fields.matrix),
        ..Default::default()
    };
    assert_eq!(
        response.into_frame()[5..],
        [matrix.encode_to_vec(), other_fields.encode_to_vec()].concat(),
        "the matrix comes first, and all fields are encoded as protobuf libraries do"
    );
    decoded
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn every_cell_matches_the_oracle(
        stored in vec(option::weighted(0.9, rows()), 1..30),
        requested in vec(any::<prop::sample::Index>(), 1..80),
        features in prop::sample::subsequence((0..specs().len()).collect::<Vec<_>>(), 1..=specs().len()).prop_shuffle(),
        failed in vec(0..8_u16, 0..3),
        defaults: bool,
        ttl in prop::sample::select(&TTLS[..]),
    ) {
        let catalog = catalog_with_ttl(ttl);
        let harness = GatewayHarness::with_catalog(catalog);
        harness.rows.learn_schema(schema(true));
        let sharding = *harness.gateway.catalog().unwrap().sharding().unwrap();
        let shard_of = |number: usize| sharding.shard_of(proto::id::ProjectId(1), &customer(number as i64), EntityDistribution::Sharded);
        for (number, row) in stored.iter().enumerate() {
            if let Some((is_old, row)) = row && (row.has_cells() || row.deletion.is_some()) {
                let version = SchemaVersion(if *is_old { 1 } else { 2 });
                harness.rows.put(RowSetId(1), &customer(number as i64), shard_of(number), version, row.clone());
            }
        }
        harness.rows.fail(failed.iter().copied().map(ShardId));
        let requested: Vec<usize> = requested.iter().map(|index| index.index(stored.len())).collect();
        let keys: Vec<i64> = requested.iter().map(|number| *number as i64).collect();
        let response = lookup(&harness, &request(&keys, &features, defaults));
        let names: Vec<&str> = response.columns.iter().map(|column| column.feature.as_str()).collect();
        prop_assert_eq!(names, features.iter().map(|index| format!("v:{}", specs()[*index].name)).collect::<Vec<_>>());
        check_matrix(&harness, &request(&keys, &numeric(&features), defaults), &response);
        let response = reorder(response, &features);
        for (row, number) in requested.iter().enumerate() {
            let has_failed = failed.contains(&shard_of(*number).0);
            for index in &features {
                let rules = LookupRules { has_failed, defaults, ttl };
                let expected = expected(stored[*number].as_ref(), *index as u16, &rules);
                let (actual, bytes) = read_cell(&response, *index, row);
                prop_assert_eq!(&actual, &expected, "row {} feature {}", row, specs()[*index].name);
                let is_empty = bytes.iter().all(|byte| *byte == 0);
                prop_assert!(actual.bytes.is_some() || is_empty, "a cell without a value must be empty");
            }
        }
    }
}

/// The features whose values can be in a matrix.
fn numeric(features: &[usize]) -> Vec<usize> {
    let is_numeric = |index: &usize| {
        let ty = specs()[*index].ty;
        !ty.starts_with("list") && ty != "string"
    };
    features.iter().copied().filter(is_numeric).collect()
}

/// Checks that the matrix for `request` has the same values and statuses as the columns of
/// `response`.
fn check_matrix(
    harness: &GatewayHarness,
    request: &packed::LookupRequest,
    response: &packed::LookupResponse,
) {
    let Some(packed::lookup_request::Select::Features(features)) = &request.select else {
        return;
    };
    if features.names.is_empty() {
        return;
    }
    let with_matrix =
        packed::LookupRequest { matrix: packed::MatrixType::Float64.into(), ..request.clone() };
    let matrix = lookup(harness, &with_matrix);
    let mut numbers = matrix.matrix.as_chunks().0.iter();
    for row in 0..response.row_count as usize {
        for (column, name) in matrix.columns.iter().zip(&features.names) {
            let expected = response.columns.iter().find(|other| other.feature == *name);
            let expected = expected.unwrap();
            let status_in = |column: &packed::Column, response: &packed::LookupResponse| {
                let array = (column.statuses as usize).checked_sub(1);
                array.map_or(1, |array| response.statuses[array][row])
            };
            let status = status_in(expected, response);
            assert_eq!(status_in(column, &matrix), status, "{name} in row {row}");
            for expected in stored_numbers(expected, row) {
                let number = f64::from_le_bytes(*numbers.next().unwrap());
                let expected = if status == 1 || status >= 16 { expected } else { f64::NAN };
                let is_equal = number == expected || number.is_nan() && expected.is_nan();
                assert!(is_equal, "{name} in row {row} is {number}, not {expected}");
            }
        }
    }
    assert_eq!(numbers.next(), None);
}

/// The value of a numeric column as numbers.
fn stored_numbers(column: &packed::Column, row: usize) -> Vec<f64> {
    let ty = specs().into_iter().find(|spec| column.feature == format!("v:{}", spec.name));
    let ty: FeatureType = ty.unwrap().ty.parse().unwrap();
    let bytes = stored_bytes(column, ty, row);
    match TypedValue::decode(ty, &bytes).unwrap() {
        TypedValue::Bool(flag) => vec![f64::from(u8::from(flag))],
        TypedValue::Int32(number) => vec![number.into()],
        TypedValue::Int64(number) => vec![number as f64],
        TypedValue::Float64(number) => vec![number],
        TypedValue::Float16Vector(numbers) => numbers.iter().map(|n| n.to_f64()).collect(),
        other => panic!("{other:?} is no number"),
    }
}

/// Sorts the columns of a response by the index of their feature.
fn reorder(mut response: packed::LookupResponse, features: &[usize]) -> packed::LookupResponse {
    let mut columns = vec![packed::Column::default(); specs().len()];
    for (column, index) in response.columns.drain(..).zip(features) {
        columns[*index] = column;
    }
    response.columns = columns;
    response
}
