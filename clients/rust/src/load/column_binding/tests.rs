//! Tests how the columns of a file are assigned to a view.

use super::*;
use crate::definition::ClientView;
use proto::{types::ScalarType, version::OrderBy};

fn view_schema() -> ViewSchema {
    let feature = |name: &str, ty: &str| ClientFeature {
        combine: Default::default(),
        renamed_from: Vec::new(),
        deprecated: false,
        name: name.to_owned(),
        ty: ty.parse().unwrap(),
    };
    ViewSchema {
        project: "shop".to_owned(),
        created_revision: 1,
        view: ClientView {
            events: None,
            stream: None,
            is_stream: false,
            name: "activity".to_owned(),
            version: 1,
            entity: Some("customer".to_owned()),
            order_by: OrderBy::EventTime,
            features: vec![feature("orders", "int64"), feature("lda_00", "float64")],
        },
        keys: vec![ClientJoinKey { name: "customer_id".to_owned(), ty: ScalarType::Int64 }],
    }
}

fn bind(
    map: &[&str],
    event_time: Option<&str>,
    columns: &[&str],
) -> Result<(ColumnBinding, Vec<ColumnTarget>), ColumnBindingError> {
    let mapped = map.iter().map(|text| text.parse().unwrap()).collect();
    let event_time = event_time.map(|text| text.parse().unwrap());
    let columns: Vec<String> = columns.iter().map(|&column| column.to_owned()).collect();
    let mut binding = ColumnBinding::new(&view_schema(), mapped, event_time)?;
    let targets = binding.bind_columns(&columns, |_| false)?;
    Ok((binding, targets))
}

fn assert_error(map: &[&str], event_time: Option<&str>, columns: &[&str], message: &str) {
    let error = bind(map, event_time, columns).unwrap_err();
    assert_eq!(error.to_string(), message);
}

#[test]
fn columns_are_assigned_by_mapping_name_or_lower_case_name() {
    let columns = ["LDA_00", "id", "orders", "event_time"];
    let (_, targets) = bind(&["id=customer_id"], None, &columns).unwrap();
    let fields: Vec<_> = targets.iter().map(|target| target.value).collect();
    let expected =
        [Some(RowField::Feature(1)), Some(RowField::Key(0)), Some(RowField::Feature(0)), None];
    assert_eq!(fields, expected);
    assert!(targets[3].event_time);
}

#[test]
fn event_time_column_can_also_be_a_feature() {
    let columns = ["customer_id", "orders", "lda_00"];
    let (_, targets) = bind(&[], Some("orders:ms"), &columns).unwrap();
    assert!(targets[1].event_time && targets[1].value.is_some());
}

#[test]
fn error_names_missing_join_keys_before_extra_columns() {
    assert_error(
        &[],
        None,
        &["id", "orders", "lda_00"],
        "the file has no column for join key customer_id; its columns are id, orders, lda_00; name the column with --map COLUMN=KEY, or check that the file begins with its header",
    );
    assert_error(
        &[],
        None,
        &["customer_id"],
        "the file has no column for any feature of view activity, which has orders, lda_00; name the columns with --map COLUMN=FEATURE",
    );
}

#[test]
fn error_lists_all_extra_columns_and_options_that_can_be_used() {
    assert_error(
        &[],
        None,
        &["customer_id", "orders", "lda_00", "timedelta", "shares"],
        "column timedelta, shares is not a join key or feature of view activity; leave it out with --map timedelta=-,shares=-, or add it to the view first",
    );
    assert_error(
        &[],
        None,
        &["customer_id", "orders", "Last seen"],
        "column Last seen is not a join key or feature of view activity; leave it out with --map 'Last seen=-', or add it to the view first",
    );
    assert_error(
        &[],
        None,
        &["customer_id", "orders", "a,b"],
        "column a,b is not a join key or feature of view activity; remove it from the file, because its name contains a comma, or add it to the view first",
    );
    assert_error(
        &[],
        None,
        &["customer_id", "orders", "orders"],
        "the file has two columns named orders; rename or remove one of them in the source",
    );
}

#[test]
fn columns_of_times_are_proposed_as_event_time_unless_there_is_one() {
    assert_error(
        &[],
        None,
        &["customer_id", "orders", "created_at"],
        "column created_at is not a join key or feature of view activity; if created_at contains the event time, use --event-time created_at (add the unit for numbers, as in created_at:ms); otherwise leave it out with --map created_at=-, or add it to the view first",
    );
    assert_error(
        &[],
        None,
        &["customer_id", "orders", "EVENT_TIMESTAMP", "created_at"],
        "column created_at is not a join key or feature of view activity; leave it out with --map created_at=-, or add it to the view first",
    );
    assert_error(
        &[],
        None,
        &["customer_id", "orders", "event_time", "event_timestamp"],
        "columns event_time and event_timestamp both map to event_time; leave one out with --map event_timestamp=-",
    );
}

#[test]
fn title_above_the_header_is_pointed_out_even_without_join_keys() {
    let schema = ViewSchema { keys: Vec::new(), ..view_schema() };
    let mut binding = ColumnBinding::new(&schema, Vec::new(), None).unwrap();
    let error = binding.bind_columns(&["Sales report".to_owned()], |_| false).unwrap_err();
    assert!(error.to_string().ends_with("check that the file begins with its header"), "{error}");
}

#[test]
fn index_of_pandas_is_ignored() {
    let columns = ["", "Unnamed: 0", "__index_level_0__", "customer_id", "orders"];
    let (_, targets) = bind(&[], None, &columns).unwrap();
    assert_eq!(targets[..3], [ColumnTarget::default(); 3]);
}

#[test]
fn options_that_name_missing_columns_or_features_are_refused() {
    assert_error(
        &[],
        Some("at"),
        &["customer_id", "orders", "lda_00"],
        "the file has no column at, which --event-time names; its columns are customer_id, orders, lda_00",
    );
    assert_error(
        &["orders=order"],
        None,
        &["orders"],
        "--map orders=order: view activity has no join key or feature order; it has customer_id, orders, lda_00",
    );
    assert_error(
        &["o=orders"],
        None,
        &["customer_id", "orders", "o", "lda_00"],
        "columns orders and o both map to orders; leave one out with --map o=-",
    );
    assert_error(
        &["all orders=orders"],
        None,
        &["customer_id", "orders", "all orders"],
        "columns orders and all orders both map to orders; leave one out with --map 'all orders=-'",
    );
}

#[test]
fn features_without_a_column_are_left_out_of_requests() {
    let (binding, targets) = bind(&[], None, &["lda_00", "customer_id"]).unwrap();
    assert_eq!(binding.features.len(), 1);
    assert_eq!(binding.absent_features, ["orders"]);
    assert_eq!(targets[0].value, Some(RowField::Feature(0)));
}

#[test]
fn values_in_the_path_are_the_same_in_all_rows() {
    let partition = |name: &str, text: &str| PartitionColumn {
        name: name.to_owned(),
        text: Some(text.to_owned()),
    };
    let event_time = Some("dt".parse().unwrap());
    let binding = ColumnBinding::new(&view_schema(), Vec::new(), event_time).unwrap();
    let columns = ["customer_id".to_owned()];
    let path = vec![partition("orders", "7"), partition("dt", "1970-01-02")];
    let mut binding = binding.with_partition(path);
    assert_eq!(binding.bind_columns(&columns, |_| false).unwrap().len(), 1);
    let orders = (RowField::Feature(0), TypedValue::Int64(7));
    assert_eq!(binding.constants, [orders]);
    assert_eq!(binding.constant_event_time, Some(86_400_000_000));

    let binding = ColumnBinding::new(&view_schema(), Vec::new(), None).unwrap();
    let mut binding = binding.with_partition(vec![partition("orders", "x")]);
    let error = binding.bind_columns(&columns, |_| false).unwrap_err();
    let message = error.to_string();
    assert!(
        message.starts_with("the folder orders=… of the file: \"x\" is not int64"),
        "{message}"
    );
}

#[test]
fn column_is_mapped_or_excluded() {
    let mapped: ColumnMapping = "LDA 00=lda_00".parse().unwrap();
    assert_eq!((mapped.column.as_str(), mapped.target.as_deref()), ("LDA 00", Some("lda_00")));
    let left_out: ColumnMapping = "shares=-".parse().unwrap();
    assert_eq!(left_out.target, None);
    for bad in ["", "a", "=b", "a="] {
        assert!(bad.parse::<ColumnMapping>().is_err(), "{bad:?} was accepted");
    }
}
