//! End-to-end lookups over gRPC by a client for the published protobuf schema.

use crate::support::{
    GatewayHarness, SECOND, START_MICROS, catalog,
    clients::{
        Client, accept_unavailable, check_refused, int64s, ints, lookup, statuses, texts, write,
    },
    rows::encoded_token_of_shards,
};
use proto::{id::ShardId, limits::ROWS_PER_LOOKUP, reason::ErrorReason};
use tonic::Code;
use wire::v1;

const PRESENT: u8 = 1;
const NULL_VALUE: u8 = 2;
const NOT_FOUND: u8 = 3;
const OUTSIDE_MAX_AGE: u8 = 4;
const UNAVAILABLE: u8 = 5;
const DEFAULTED: u8 = 16;

/// Writes the rows that the feature service `feed` reads for customer 17850 and the items a, b and
/// c.
fn feed_rows() -> [v1::WriteRequest; 3] {
    let spend = v1::Column {
        feature: "spend".into(),
        f64: vec![f64::from_bits(0x7ff8_0000_0000_1234)],
        ..Default::default()
    };
    let request = write(
        "activity",
        vec![ints("customer_id", &[17_850])],
        vec![int64s("orders", &[i64::MAX]), spend],
        &[START_MICROS],
    );
    let pairs = write(
        "affinity",
        vec![ints("customer_id", &[17_850, 17_850]), texts("item", &["a", "c"])],
        vec![int64s("affinity:bought", &[1, 3])],
        &[],
    );
    let items = write(
        "popularity",
        vec![texts("item", &["a", "b", "c"])],
        vec![int64s("views", &[10, 20, 30])],
        &[],
    );
    [request, pairs, items]
}

#[tokio::test]
async fn shared_customer_is_joined_with_every_row() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    for request in feed_rows() {
        let response = client.write(request).await.unwrap().into_inner();
        assert_eq!(
            (response.copies, response.confirmed, response.region.as_str()),
            (2, vec!["eu".to_owned()], "eu")
        );
    }
    let request = v1::LookupRequest {
        project: "shop".into(),
        select: Some(v1::lookup_request::Select::Service("feed".into())),
        shared: vec![ints("customer_id", &[17_850])],
        rows: vec![texts("item", &["a", "b", "c"])],
        event_times: true,
        ..Default::default()
    };
    let response = client.lookup(request).await.unwrap().into_inner();
    let names: Vec<&str> = response.columns.iter().map(|column| column.feature.as_str()).collect();
    assert_eq!(
        names,
        [
            "activity:orders",
            "popularity:views",
            "affinity:bought",
            "activity:spend",
            "popularity:price"
        ]
    );
    assert_eq!((response.row_count, response.revision), (3, 2));
    assert_eq!(response.token, encoded_token_of_shards(&[0]));
    let shared: Vec<bool> = response.columns.iter().map(|column| column.shared).collect();
    assert_eq!(shared, [true, false, false, true, false]);
    assert_eq!((&response.columns[0].i64[..], response.columns[0].statuses), (&[i64::MAX][..], 0));
    assert_eq!(
        (&response.columns[1].i64[..], statuses(&response, 1)),
        (&[10, 20, 30][..], vec![PRESENT; 3])
    );
    assert_eq!(
        (&response.columns[2].i64[..], statuses(&response, 2)),
        (&[1, 0, 3][..], vec![PRESENT, NOT_FOUND, PRESENT])
    );
    assert_eq!(
        response.columns[3].f64[0].to_bits(),
        0x7ff8_0000_0000_1234,
        "the response must contain the NaN with its payload"
    );
    assert_eq!(statuses(&response, 4), [NOT_FOUND; 3]);
    let times = &response.times[response.columns[0].times as usize - 1].micros;
    assert_eq!(times[..], [i64::try_from(START_MICROS).unwrap()]);
    let times = &response.times[response.columns[2].times as usize - 1].micros;
    assert_eq!(times[1], 0, "a missing row has no event time");
}

#[tokio::test]
async fn value_older_than_the_ttl_is_replaced_by_the_default_before_and_after_it_is_purged() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    let request = write(
        "activity",
        vec![ints("customer_id", &[1])],
        vec![int64s("orders", &[5])],
        &[START_MICROS],
    );
    client.write(request).await.unwrap();
    let watermark = proto::time::EventTime::saturating(START_MICROS + 1);
    let purged = catalog::with_expiry_watermark(&catalog::shop(), watermark);
    for (age, catalog, status, value) in [
        (3_600 * SECOND, catalog::shop(), PRESENT, 5),
        (3_600 * SECOND + 1, catalog::shop(), OUTSIDE_MAX_AGE + DEFAULTED, 7),
        (3_600 * SECOND + 2, purged, NOT_FOUND + DEFAULTED, 7),
    ] {
        harness.clock.set(START_MICROS + age);
        harness.set_catalog(catalog);
        let request = lookup(&["activity:orders"], vec![ints("customer_id", &[1])], vec![]);
        let response = client.lookup(request).await.unwrap().into_inner();
        assert_eq!(
            (statuses(&response, 0), &response.columns[0].i64[..]),
            (vec![status], &[value][..])
        );
    }
}

/// Writes a null in `orders` for customer 1 and only `small` for customer 2. Customer 3 has no row.
async fn write_incomplete_rows(client: &mut Client) {
    let null = v1::Column { cells: vec![2, 0].into(), ..int64s("orders", &[0, 0]) };
    let small = v1::Column {
        feature: "small".into(),
        i32: vec![0, 9],
        cells: vec![0, 1].into(),
        ..Default::default()
    };
    let keys = vec![ints("customer_id", &[1, 2])];
    client.write(write("activity", keys, vec![null, small], &[])).await.unwrap();
}

fn lookup_incomplete_rows() -> v1::LookupRequest {
    let features = ["activity:orders", "activity:segment", "activity:small"];
    lookup(&features, vec![], vec![ints("customer_id", &[1, 2, 3])])
}

#[tokio::test]
async fn only_values_that_were_not_found_get_defaults() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    write_incomplete_rows(&mut client).await;
    let response = client.lookup(lookup_incomplete_rows()).await.unwrap().into_inner();
    let defaulted = NOT_FOUND + DEFAULTED;
    assert_eq!(statuses(&response, 0), [NULL_VALUE, defaulted, defaulted]);
    assert_eq!(response.columns[0].i64, [0, 7, 7]);
    assert_eq!(statuses(&response, 1), [defaulted; 3]);
    assert_eq!(response.columns[1].strings, ["new", "new", "new"]);
    assert_eq!(statuses(&response, 2), [NOT_FOUND, PRESENT, NOT_FOUND]);
    assert_eq!(response.columns[2].i32, [0, 9, 0]);

    let without_defaults =
        v1::LookupRequest { no_defaults: true, omit_names: true, ..lookup_incomplete_rows() };
    let response = client.lookup(without_defaults).await.unwrap().into_inner();
    assert_eq!(statuses(&response, 0), [NULL_VALUE, NOT_FOUND, NOT_FOUND]);
    assert_eq!(response.columns[0].i64, [0, 0, 0]);
    assert!(response.columns.iter().all(|column| column.feature.is_empty()));
}

#[tokio::test]
async fn values_of_failed_shard_are_unavailable_and_never_defaults() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    write_incomplete_rows(&mut client).await;
    harness.rows.fail((0..8).map(ShardId));
    let result = client.lookup(lookup_incomplete_rows()).await;
    let words = "activity:orders is unavailable in row 0: no replica of shard";
    check_refused(result, Code::Unavailable, ErrorReason::ValueUnavailable, words);
    let metrics = harness.gateway.metrics_text().unwrap();
    assert!(metrics.contains("atoll_lookup_values_total{status=\"UNAVAILABLE\"} 9"), "{metrics}");

    let response =
        client.lookup(accept_unavailable(lookup_incomplete_rows())).await.unwrap().into_inner();
    for column in 0..3 {
        assert_eq!(statuses(&response, column), [UNAVAILABLE; 3]);
    }
    assert_eq!(response.columns[0].i64, [0, 0, 0]);
    assert_eq!(response.statuses.len(), 1, "columns with equal statuses must share one array");
}

#[tokio::test]
async fn rows_that_do_not_match_the_request_are_unavailable() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    write_incomplete_rows(&mut client).await;
    harness.rows.return_extra_rows();
    let response =
        client.lookup(accept_unavailable(lookup_incomplete_rows())).await.unwrap().into_inner();
    assert_eq!(statuses(&response, 2), [UNAVAILABLE; 3]);
}

#[tokio::test]
async fn old_rows_are_read_under_a_new_schema() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    let small = || v1::Column {
        feature: "small".into(),
        r#type: v1::Type::Int32.into(),
        i32: vec![-5],
        ..Default::default()
    };
    client
        .write(write("activity", vec![ints("customer_id", &[1])], vec![small()], &[]))
        .await
        .unwrap();
    harness.set_catalog(catalog::shop_widened());
    harness.rows.add_catalog_schemas();
    // A client that does not know the widened type yet can still write.
    client
        .write(write("activity", vec![ints("customer_id", &[2])], vec![small()], &[]))
        .await
        .unwrap();
    let request =
        lookup(&["activity:small", "activity:level"], vec![], vec![ints("customer_id", &[1, 2])]);
    let response = client.lookup(request).await.unwrap().into_inner();
    assert_eq!((response.revision, response.columns[0].r#type()), (3, v1::Type::Int64));
    assert_eq!(
        (statuses(&response, 0), &response.columns[0].i64[..]),
        (vec![PRESENT; 2], &[-5, -5][..])
    );
    assert_eq!(
        (statuses(&response, 1), &response.columns[1].i32[..]),
        (vec![NOT_FOUND + DEFAULTED; 2], &[3, 3][..])
    );
}

/// A service keeps the types that it had when it was created, so that a model gets what it was
/// trained with.
#[tokio::test]
async fn service_returns_a_widened_feature_with_its_old_type() {
    let harness = GatewayHarness::with_catalog(catalog::shop_widened());
    let mut client = harness.client().await;
    let keys = || vec![ints("customer_id", &[1, 2, 3])];
    let values = v1::Column { cells: vec![1, 1, 2].into(), ..int64s("small", &[-5, 1 << 40, 0]) };
    let request = write("activity", keys(), vec![values], &[]);
    client.write(request).await.unwrap();
    let by_feature = lookup(&["activity:small"], vec![], keys());
    let by_service = v1::LookupRequest {
        select: Some(v1::lookup_request::Select::Service("sizes".into())),
        ..by_feature.clone()
    };
    let words = "in row 1: a value of activity:small does not fit int32";
    let result = client.lookup(by_service.clone()).await;
    check_refused(result, Code::Unavailable, ErrorReason::ValueUnavailable, words);
    let by_service = accept_unavailable(by_service);
    let response = client.lookup(by_service.clone()).await.unwrap().into_inner();
    let column = &response.columns[0];
    assert_eq!(
        (column.r#type(), &column.i32[..], &column.i64[..]),
        (v1::Type::Int32, &[-5, 0, 0][..], &[][..])
    );
    assert_eq!(
        statuses(&response, 0),
        [PRESENT, UNAVAILABLE, NULL_VALUE],
        "a value that does not fit is not changed in silence"
    );
    let as_matrix = v1::LookupRequest { matrix: v1::MatrixType::Float32.into(), ..by_service };
    let response = client.lookup(as_matrix).await.unwrap().into_inner();
    assert_eq!(statuses(&response, 0), [PRESENT, UNAVAILABLE, NULL_VALUE]);
    let (numbers, _) = response.matrix.as_chunks::<4>();
    let is_nan = numbers.iter().map(|bytes| f32::from_le_bytes(*bytes)).map(f32::is_nan);
    assert_eq!(is_nan.collect::<Vec<_>>(), [false, true, true]);
    let response = client.lookup(by_feature).await.unwrap().into_inner();
    assert_eq!(response.columns[0].i64, [-5, 1 << 40, 0]);
}

#[tokio::test]
async fn regional_values_are_summed() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    for (region, views) in [("", 10), ("us", 5), ("eu", 12)] {
        let request =
            write("popularity", vec![texts("item", &["a"])], vec![int64s("views", &[views])], &[]);
        client.write(v1::WriteRequest { value_region: region.into(), ..request }).await.unwrap();
    }
    let response = client
        .lookup(lookup(&["popularity:views"], vec![texts("item", &["a"])], vec![]))
        .await
        .unwrap()
        .into_inner();
    assert_eq!((statuses(&response, 0), &response.columns[0].i64[..]), (vec![PRESENT], &[17][..]));
    let request =
        write("popularity", vec![texts("item", &["a"])], vec![int64s("views", &[1])], &[]);
    let write_response =
        client.write(v1::WriteRequest { value_region: "uk".into(), ..request }).await;
    check_refused(
        write_response,
        Code::InvalidArgument,
        ErrorReason::InvalidRequest,
        "no region \"uk\"",
    );
}

#[tokio::test]
async fn errors_for_unknown_names_suggest_existing_ones() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    let key = || vec![ints("customer_id", &[1])];
    let unknown_project = v1::LookupRequest {
        project: "shopp".into(),
        ..lookup(&["activity:orders"], key(), vec![])
    };
    check_refused(
        client.lookup(unknown_project).await,
        Code::NotFound,
        ErrorReason::UnknownProject,
        "did you mean shop?",
    );
    let unknown_service = v1::LookupRequest {
        select: Some(v1::lookup_request::Select::Service("fed".into())),
        ..lookup(&[], key(), vec![])
    };
    check_refused(
        client.lookup(unknown_service).await,
        Code::NotFound,
        ErrorReason::UnknownService,
        "did you mean feed?",
    );
    for (feature, reason, words) in [
        ("activty:orders", ErrorReason::UnknownView, "did you mean activity?"),
        ("activity@9:orders", ErrorReason::UnknownView, "its versions are 1"),
        ("activity:order", ErrorReason::UnknownFeature, "did you mean orders?"),
    ] {
        check_refused(
            client.lookup(lookup(&[feature], key(), vec![])).await,
            Code::NotFound,
            reason,
            words,
        );
    }
    let response = client.lookup(lookup(&["orders"], key(), vec![])).await;
    check_refused(
        response,
        Code::InvalidArgument,
        ErrorReason::InvalidRequest,
        "write view:feature",
    );
}

#[tokio::test]
async fn malformed_lookups_are_rejected() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    let pair = |customers: v1::KeyColumn, items: &[&str]| {
        lookup(&["affinity:bought"], vec![], vec![customers, texts("item", items)])
    };
    let customer = |ids: &[i64]| vec![ints("customer_id", ids)];
    let long_item = "x".repeat(2_000);
    let too_many_customers = vec![1; ROWS_PER_LOOKUP + 1];
    let cases = [
        (
            pair(ints("customer_id", &[1, 2]), &["a"]),
            ErrorReason::UnequalLengths,
            "item has 1 value and customer_id has 2",
        ),
        (
            lookup(&["activity:orders"], customer(&[1, 2]), vec![]),
            ErrorReason::UnequalLengths,
            "exactly one",
        ),
        (
            lookup(&["affinity:bought"], customer(&[1]), vec![]),
            ErrorReason::MissingKey,
            "needs the join key item",
        ),
        (
            lookup(&["activity:orders"], customer(&[1]), customer(&[2])),
            ErrorReason::InvalidRequest,
            "given twice",
        ),
        (
            pair(texts("customer_id", &["x"]), &["a"]),
            ErrorReason::WrongType,
            "customer_id is int64",
        ),
        (
            pair(ints("customer_id", &[1, 1]), &["a", &long_item]),
            ErrorReason::TooLarge,
            "row 1: a key may have 1024 bytes",
        ),
        (
            lookup(&["activity:orders"], vec![], customer(&too_many_customers)),
            ErrorReason::TooManyRows,
            "at most 10000 rows",
        ),
    ];
    for (request, reason, words) in cases {
        check_refused(client.lookup(request).await, Code::InvalidArgument, reason, words);
    }
}

#[tokio::test]
async fn response_larger_than_a_message_is_rejected() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    let segment = v1::Column {
        feature: "segment".into(),
        strings: vec!["x".repeat(200_000)],
        ..Default::default()
    };
    let request = write("activity", vec![ints("customer_id", &[1])], vec![segment], &[]);
    assert_eq!(client.write(request).await.unwrap().into_inner().accepted, 1);
    let lookup_rows = |rows: usize| {
        lookup(&["activity:segment"], vec![], vec![ints("customer_id", &vec![1; rows])])
    };
    let response = client.lookup(lookup_rows(300)).await.unwrap().into_inner();
    assert_eq!(response.columns[0].strings[299].len(), 200_000);
    let result = client.lookup(lookup_rows(400)).await;
    check_refused(result, Code::InvalidArgument, ErrorReason::TooLarge, "fewer rows or features");
}

#[tokio::test]
async fn stale_response_is_rejected_unless_the_caller_accepts_it() {
    let harness = GatewayHarness::new();
    let mut client = harness.client().await;
    let seconds = std::time::Duration::from_secs;
    harness.rows.set_staleness(&[("eu", Some(seconds(2))), ("us", None)], false);
    let lookup_with_limit = |limit: u64, on_stale: v1::OnStale| v1::LookupRequest {
        max_staleness_us: Some(limit),
        on_stale: on_stale.into(),
        ..lookup(&["activity:orders"], vec![ints("customer_id", &[1])], vec![])
    };
    let result = client.lookup(lookup_with_limit(10 * SECOND, v1::OnStale::Fail)).await;
    // The error names only `us`: the staleness of `eu` is within the limit.
    let expected = "(staleness: us unknown); use a longer deadline, or on_stale: serve";
    check_refused(result, Code::Aborted, ErrorReason::Stale, expected);
    let response = client
        .lookup(lookup_with_limit(10 * SECOND, v1::OnStale::Serve))
        .await
        .unwrap()
        .into_inner();
    assert!(response.stale, "unknown staleness exceeds every limit");
    assert_eq!(response.staleness[1].micros, None);
    // If a shard cannot be read, the error names the shard, because a retry helps more than a
    // longer deadline.
    harness.rows.fail((0..64).map(ShardId));
    let result = client.lookup(lookup_with_limit(10 * SECOND, v1::OnStale::Fail)).await;
    let expected = "(the shard does not respond)";
    check_refused(result, Code::Aborted, ErrorReason::Stale, expected);
    harness.rows.fail([]);
    harness.rows.set_staleness(&[("eu", Some(seconds(2)))], false);
    assert!(
        !client
            .lookup(lookup_with_limit(2 * SECOND, v1::OnStale::Fail))
            .await
            .unwrap()
            .into_inner()
            .stale
    );
    assert!(client.lookup(lookup_with_limit(2 * SECOND - 1, v1::OnStale::Fail)).await.is_err());
}
