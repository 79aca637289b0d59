//! The public schema and its packed variant have the same wire format, in both directions.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

use bytes::{BufMut, Bytes, BytesMut};
use proptest::{collection::vec, option, prelude::*};
use prost::{Message, encoding};
use prost_types::{FileDescriptorSet, field_descriptor_proto::Label};
use wire::{
    codec::{self, PackedMessage},
    packed, v1,
};

/// Checks that the packed type decodes public bytes, encodes the same bytes, and that the public
/// type decodes those.
fn check_wire_format<T: PackedMessage>(public: &T::Public) {
    let bytes = Bytes::from(public.encode_to_vec());
    let packed_message = T::decode(bytes.clone()).expect("the packed type decodes public bytes");
    assert_eq!(packed_message.encode_to_vec(), bytes, "the packed type encodes other bytes");
    let public_message = T::Public::decode(Bytes::from(packed_message.encode_to_vec()))
        .expect("the public type decodes packed bytes");
    assert_eq!(public_message.encode_to_vec(), bytes);
}

fn blobs() -> impl Strategy<Value = Vec<Bytes>> {
    vec(vec(any::<u8>(), 0..5).prop_map(Bytes::from), 0..4)
}

fn key_columns() -> impl Strategy<Value = Vec<v1::KeyColumn>> {
    let column =
        (".{0,5}", vec(any::<i64>(), 0..4), vec(".{0,4}", 0..4), blobs(), vec(any::<u32>(), 0..4));
    vec(
        column.prop_map(|(name, ints, strings, blobs, ends)| v1::KeyColumn {
            floats: ints.iter().map(|number| *number as f64).collect(),
            nulls: name.clone().into(),
            dimension: ends.first().copied().unwrap_or_default(),
            is_timestamp: ints.first().map(|number| *number > 0),
            name,
            ints,
            strings,
            joined: blobs.concat().into(),
            blobs,
            ends,
        }),
        0..3,
    )
}

fn columns() -> impl Strategy<Value = Vec<v1::Column>> {
    let numbers = (
        vec(any::<u64>().prop_map(f64::from_bits), 0..4),
        vec(any::<u32>().prop_map(f32::from_bits), 0..4),
        vec(any::<i64>(), 0..4),
        vec(any::<i32>(), 0..4),
        vec(any::<bool>(), 0..4),
    );
    let rest = (
        vec(".{0,4}", 0..4),
        blobs(),
        vec(any::<u32>(), 0..4),
        any::<bool>(),
        0..12_i32,
        any::<u32>(),
    );
    vec(
        (".{0,5}", numbers, rest).prop_map(|(feature, (f64, f32, i64, i32, bools), rest)| {
            let (strings, blobs, ends, flag, r#type, number) = rest;
            let raw = Bytes::from(blobs.concat());
            v1::Column {
                categories: strings.clone(),
                feature,
                shared: flag,
                r#type,
                list: !flag,
                dimension: number,
                max_length: number / 4,
                statuses: number / 2,
                times: number / 3,
                f64,
                f32,
                i64,
                i32,
                bools,
                cells: raw.slice(..raw.len() / 2),
                raw,
                strings,
                blobs,
                ends,
            }
        }),
        0..3,
    )
}

proptest! {
    #[test]
    fn lookup_messages_have_the_same_wire_format(
        shared in key_columns(), rows in key_columns(), names in vec(".{0,5}", 0..3), which: bool,
        staleness in option::of(any::<u64>()), columns in columns(), statuses in blobs(), times in vec(any::<i64>(), 0..4),
    ) {
        use v1::lookup_request::Select;
        let select = if which { Select::Service("s".into()) } else { Select::Features(v1::Features { names }) };
        check_wire_format::<packed::LookupRequest>(&v1::LookupRequest {
            project: "p".into(), select: Some(select), shared, rows, token: Bytes::from_static(b"t"),
            max_staleness_us: staleness, on_stale: 1, event_times: which, no_defaults: !which, omit_names: which,
            matrix: 2,
            exact_values: true,
            request_id: "r-17".into(),
            on_unavailable: 1,
        });
        check_wire_format::<packed::LookupResponse>(&v1::LookupResponse {
            columns, statuses, times: vec![v1::Times { micros: times }], row_count: 3, region: "eu".into(),
            revision: 7, stale: which, token: Bytes::new(),
            staleness: vec![v1::OriginStaleness { origin: "us".into(), micros: staleness }],
            fetched_from: vec!["us".into()], excluded_regions: vec!["ap".into()], matrix: Bytes::from_static(&[0; 8]),
        });
    }

    #[test]
    fn write_messages_have_the_same_wire_format(
        keys in key_columns(), features in columns(), times in vec(any::<i64>(), 0..4), time in option::of(any::<i64>()),
    ) {
        use v1::delete_request::What;
        check_wire_format::<packed::DeleteRequest>(&v1::DeleteRequest {
            project: "p".into(), what: Some(What::Entity("e".into())), keys: keys.clone(),
            event_time_us: time, request_id: Bytes::new(), ack: 2,
        });
        let rows = v1::ViewRows { view: "v".into(), keys, features, event_times_us: times };
        check_wire_format::<packed::WriteRequest>(&v1::WriteRequest {
        backfill: Some(v1::Backfill { known_after_us: Some(7), sequence: 2, id: Some(8), deleted_rows: vec![1] }),
            project: "p".into(), request_id: Bytes::from_static(&[1; 16]), writes: vec![rows.clone(), rows],
            ack: 1, token: Bytes::new(), value_region: "eu".into(),
        });
    }

    #[test]
    fn packed_columns_are_read_as_numbers_by_the_public_type(f64 in vec(any::<u64>(), 0..6), i32 in vec(any::<i32>(), 0..6), bools in vec(any::<bool>(), 0..6)) {
        let packed = |bytes: Vec<u8>| if bytes.is_empty() { vec![] } else { vec![Bytes::from(bytes)] };
        let column = packed::Column {
            f64: packed(f64.iter().flat_map(|bits| bits.to_le_bytes()).collect()),
            i32: packed(i32.iter().flat_map(|number| number.to_le_bytes()).collect()),
            bools: packed(bools.iter().map(|flag| u8::from(*flag)).collect()),
            ..Default::default()
        };
        let public = v1::Column::decode(Bytes::from(column.encode_to_vec())).unwrap();
        prop_assert_eq!(public.f64.iter().map(|float| float.to_bits()).collect::<Vec<_>>(), f64);
        prop_assert_eq!(public.i32, i32);
        prop_assert_eq!(public.bools, bools);
        let decoded: packed::Column = codec::decode(Bytes::from(column.encode_to_vec())).unwrap();
        prop_assert_eq!(decoded, column);
    }
}

const INTS: u32 = 2;

#[test]
fn packed_field_in_pieces_is_one_field() {
    let mut bytes = BytesMut::new();
    for piece in [[1_i64, 2], [3, 4]] {
        encoding::sfixed64::encode_packed(INTS, &piece, &mut bytes);
    }
    let public = v1::KeyColumn::decode(bytes.clone()).unwrap();
    let packed_column: packed::KeyColumn = codec::decode(bytes.freeze()).unwrap();
    assert_eq!(public.ints, [1, 2, 3, 4]);
    assert_eq!(packed_column.ints.len(), 2, "the packed type retains the pieces");
    let expected: Vec<u8> = public.ints.iter().flat_map(|number| number.to_le_bytes()).collect();
    assert_eq!(codec::concat_pieces(&packed_column.ints), expected);
}

#[test]
fn unpacked_field_is_decoded_through_the_public_type() {
    let mut bytes = BytesMut::new();
    encoding::sfixed64::encode_packed(INTS, &[1], &mut bytes);
    for number in [2_i64, 3] {
        encoding::sfixed64::encode(INTS, &number, &mut bytes);
    }
    assert!(
        packed::KeyColumn::decode(bytes.clone().freeze()).is_err(),
        "the packed type alone cannot decode it"
    );
    let packed_column: packed::KeyColumn = codec::decode(bytes.freeze()).unwrap();
    let expected: Vec<u8> = [1_i64, 2, 3].iter().flat_map(|number| number.to_le_bytes()).collect();
    assert_eq!(packed_column.ints, [Bytes::from(expected)]);
}

#[test]
fn undecodable_bytes_are_an_error() {
    let mut bytes = BytesMut::new();
    bytes.put_slice(&[0x12, 0xff]);
    assert!(codec::decode::<packed::KeyColumn>(bytes.freeze()).is_err());
}

#[test]
fn descriptors_differ_only_in_fields_with_a_packed_form() {
    let public = FileDescriptorSet::decode(wire::DESCRIPTORS).unwrap();
    let packed_set = FileDescriptorSet::decode(wire::PACKED_DESCRIPTORS).unwrap();
    let packed_file = &packed_set.file[0];
    let public = public.file.iter().find(|file| file.name() == packed_file.name()).unwrap();
    assert_eq!((public.package(), &public.service), (packed_file.package(), &packed_file.service));
    let mut changed_fields = Vec::new();
    for (packed_message, public_message) in
        packed_file.message_type.iter().zip(&public.message_type)
    {
        for (field, original) in packed_message.field.iter().zip(&public_message.field) {
            assert_eq!(
                (field.name(), field.number(), field.label()),
                (original.name(), original.number(), original.label())
            );
            if field.r#type() != original.r#type() {
                assert_eq!(field.label(), Label::Repeated);
                changed_fields.push(format!("{}.{}", packed_message.name(), field.name()));
            }
        }
    }
    let packed_fields = "KeyColumn.ints KeyColumn.strings KeyColumn.floats Column.f64 Column.f32 Column.i64 \
                  Column.i32 Column.bools Column.strings Column.categories Times.micros ViewRows.event_times_us \
                  ScanPage.event_times_us";
    assert_eq!(
        changed_fields,
        packed_fields.split_whitespace().collect::<Vec<_>>(),
        "fields with another type are not those that have a packed form"
    );
}
