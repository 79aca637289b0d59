//! Compares the training sets of a stream with ids against a plain comparison of all its events.

use crate::{LocalJob, LocalSettings, Plan, spec::NEVER};
use arrow_array::{
    ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray, cast::AsArray as _,
    types::Int64Type,
};
use proptest::{collection::vec, option, prelude::*};
use serde_json::{Value, json};
use std::{ops::Range, sync::Arc};

/// All times are seconds since this time, which is a multiple of the hop.
const START_MICROS: i64 = 1_800_000_000_000_000;
const SECOND: i64 = 1_000_000;
const WINDOW: i64 = 100;
const HOP: i64 = 10;
const MAX_LATE: i64 = 30;
const MAX_FUTURE: i64 = 20;
const IDS_SINCE: i64 = 40;
/// Region 1 reads the history, and gets the events of region 2 so much later.
const DELAY: i64 = 20;
/// From `SWITCH` on, lookups read a build in which load 7 supplies this period.
const LOADED: Range<i64> = 100..150;
const SWITCH: i64 = 200;
const ERASED_USER: i64 = 2;
const ERASED_THROUGH: i64 = 120;

#[derive(Debug, Clone, Copy)]
struct Archived {
    id: Option<i64>,
    user: Option<i64>,
    amount: i64,
    time: i64,
    known: i64,
    origin: i64,
    /// Part 1 was abandoned.
    load_part: Option<i64>,
    is_archived_twice: bool,
}

const PLAIN: Archived = Archived {
    id: Some(0),
    user: Some(0),
    amount: 1,
    time: 60,
    known: 60,
    origin: 1,
    load_part: None,
    is_archived_twice: false,
};

fn any_event() -> impl Strategy<Value = Archived> {
    let fields = (option::weighted(0.9, 0..3_i64), option::weighted(0.9, 0..3_i64), 1..3_i64);
    let times = (0..30_i64, -2..4_i64);
    let source = (1..3_i64, option::weighted(0.6, 0..2_i64), prop::bool::weighted(0.05));
    (fields, times, source).prop_map(|(fields, times, source)| {
        let (id, user, amount) = fields;
        let (origin, load_part, is_archived_twice) = source;
        let time = 10 * times.0;
        let load_part = if LOADED.contains(&time) { load_part } else { None };
        let known = if load_part.is_some() { SWITCH - 10 } else { time + 10 * times.1 };
        Archived { id, user, amount, time, known, origin, load_part, is_archived_twice }
    })
}

impl Archived {
    fn is_supplied(&self, now: i64) -> bool {
        if now >= SWITCH && LOADED.contains(&self.time) {
            return self.load_part == Some(0);
        }
        self.load_part.is_none()
    }

    fn blank(self) -> Self {
        if self.user == Some(ERASED_USER) && self.time.min(self.known) <= ERASED_THROUGH {
            return Self { id: None, user: None, ..self };
        }
        self
    }

    fn shares_id_with(&self, other: &Self) -> bool {
        let has_id = |event: &Self| {
            event.id.is_some() && (event.load_part.is_some() || event.known >= IDS_SINCE)
        };
        has_id(self) && has_id(other) && self.id == other.id
    }

    fn arrival(&self) -> i64 {
        if self.origin == 1 || self.load_part.is_some() { self.known } else { self.known + DELAY }
    }
}

/// The sum of a user's amounts that was served at a time.
fn add_up_plainly(events: &[Archived], user: i64, now: i64) -> i64 {
    let events: Vec<_> =
        events.iter().filter(|event| event.is_supplied(now)).map(|event| event.blank()).collect();
    let rank =
        |index: usize| (events[index].time, events[index].known, events[index].origin, index);
    let mut sum = 0;
    for (index, event) in events.iter().enumerate() {
        let mut loses = false;
        let mut arrival = event.arrival();
        for (other_index, other) in events.iter().enumerate() {
            if !other.shares_id_with(event) {
                continue;
            }
            loses |= rank(other_index) < rank(index) && event.time - other.time <= MAX_LATE;
            if (other.time, other.user, other.amount) == (event.time, event.user, event.amount) {
                arrival = arrival.min(other.arrival());
            }
        }
        let is_in_window = event.time >= (now - WINDOW).div_euclid(HOP) * HOP;
        if !loses && event.user == Some(user) && is_in_window && arrival <= now {
            sum += event.amount;
        }
    }
    sum
}

const fn at(seconds: i64) -> i64 {
    START_MICROS + seconds * SECOND
}

fn describe_view(events: &[Archived], first_example: i64, last_example: i64) -> Value {
    let supply = |start: i64, end: i64, load: Option<u64>| {
        json!({
            "start": start, "end": end, "load": load, "known_after": 0, "written_before": NEVER,
            "known_at": 0, "abandoned_parts": [1],
        })
    };
    let [start, end] = [LOADED.start, LOADED.end].map(at);
    let only_live = [supply(0, NEVER, None)];
    let with_load = [supply(0, start, None), supply(start, end, Some(7)), supply(end, NEVER, None)];
    let epochs = json!([
        { "since": 0, "until": at(SWITCH), "precision": "full", "supplies": only_live },
        { "since": at(SWITCH), "until": NEVER, "precision": "full", "supplies": with_load },
    ]);
    let window = json!({
        "field": "amount", "window_us": WINDOW * SECOND, "hop_us": HOP * SECOND, "conditions": [],
        "list_fields": [],
    });
    let ids = json!({
        "field": "id", "max_late": MAX_LATE * SECOND, "since": at(IDS_SINCE),
        "max_future": MAX_FUTURE * SECOND,
    });
    let repeated =
        events.iter().filter(|event| event.is_archived_twice).map(|event| at(event.known));
    let rule =
        json!({ "entity": "user", "key_fields": ["user"], "blanked_fields": ["user", "id"] });
    let history = json!({
        "fields": [["amount", "int64"], ["id", "int64"], ["user", "int64"]],
        "features": [[{ "operation": "integer_sum", "operands": [], "events": window }]],
        "reach": (WINDOW + HOP) * SECOND,
        "epochs": epochs,
        "erasure_rules": [rule],
        "copied": repeated.clone().min().zip(repeated.max()),
        "inherited_load": 2,
        "ids": ids,
    });
    let arrivals = json!({
        "known": "served", "region": 1, "sees_early_arrivals": true,
        "expected_delay": DELAY * SECOND, "delays": [], "stalls": [],
    });
    json!({
        "keys": [{ "column": "user", "input": "user", "type": "int64" }],
        "columns": [{ "name": "sum", "type": "int64", "stored_type": "int64" }],
        "reasons": "reasons",
        "oldest": at(first_example - WINDOW - HOP),
        "latest": at(last_example),
        "arrivals": arrivals,
        "history": { "events": history },
    })
}

fn to_numbers(values: impl IntoIterator<Item = Option<i64>>) -> ArrayRef {
    Arc::new(values.into_iter().collect::<Int64Array>())
}

/// The offset of each event is its index.
fn to_history(events: &[Archived], is_copy: bool) -> RecordBatch {
    let rows = || (0_i64..).zip(events).filter(|(_, event)| !is_copy || event.is_archived_twice);
    let column =
        |read: fn(&Archived) -> Option<i64>| to_numbers(rows().map(|(_, event)| read(event)));
    let flags =
        |flag: bool| -> ArrayRef { Arc::new(BooleanArray::from(vec![flag; rows().count()])) };
    RecordBatch::try_from_iter([
        ("id", column(|event| event.id)),
        ("user", column(|event| event.user)),
        ("amount", column(|event| Some(event.amount))),
        ("event_time", column(|event| Some(at(event.time)))),
        ("_known_time", column(|event| Some(at(event.known)))),
        ("_origin", column(|event| Some(event.origin))),
        ("_load", column(|event| event.load_part.map(|_| 7))),
        ("_load_part", column(|event| event.load_part)),
        ("_log", column(|_| Some(1))),
        ("_offset", to_numbers(rows().map(|(offset, _)| Some(offset)))),
        ("_erased", flags(false)),
        ("_is_copy", flags(is_copy)),
    ])
    .unwrap()
}

fn new_notice() -> RecordBatch {
    let entity: ArrayRef = Arc::new(StringArray::from(vec!["user"]));
    RecordBatch::try_from_iter([
        ("id", to_numbers([None])),
        ("user", to_numbers([Some(ERASED_USER)])),
        ("amount", to_numbers([None])),
        ("event_time", to_numbers([Some(at(ERASED_THROUGH))])),
        ("_erased_entity", entity),
    ])
    .unwrap()
}

/// Returns the sum for each example, which is a user and a time.
fn train(events: &[Archived], examples: &[(i64, i64)]) -> Vec<i64> {
    let times = || examples.iter().map(|(_, time)| *time);
    let views = json!([describe_view(events, times().min().unwrap(), times().max().unwrap())]);
    let plan = Plan::new(&views.to_string(), &[Some(new_notice())]).unwrap();
    let settings = LocalSettings {
        example_count: examples.len() as u32,
        row_count: events.len(),
        thread_bytes: 1 << 20,
        folder: std::env::temp_dir(),
    };
    let job = LocalJob::new(Arc::new(plan), &settings);
    let examples = RecordBatch::try_from_iter([
        ("_row", to_numbers((0..examples.len() as i64).map(Some))),
        ("_time", to_numbers(times().map(|time| Some(at(time))))),
        ("user", to_numbers(examples.iter().map(|(user, _)| Some(*user)))),
    ]);
    job.add_examples(&examples.unwrap()).unwrap();
    for is_copy in [true, false] {
        job.select(&[0], &to_history(events, is_copy)).unwrap();
    }
    while let count @ 1.. = job.begin_merge().unwrap() {
        (0..count).try_for_each(|bucket| job.merge(bucket)).unwrap();
    }
    let coverage = json!([[{ "history_start": 0, "first_write": 0, "periods": [] }]]);
    for bucket in 0..job.begin_sweep(&coverage.to_string()).unwrap() {
        job.sweep(bucket).unwrap();
    }
    let mut sums: Vec<i64> = Vec::new();
    for bucket in 0..job.begin_assembly().unwrap() {
        let emit = |batch: RecordBatch| {
            sums.extend(
                batch["sum"].as_primitive::<Int64Type>().iter().map(Option::unwrap_or_default),
            );
            Ok(())
        };
        job.assemble(bucket, emit).unwrap();
    }
    sums
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn examples_get_the_winners_whichever_period_is_read(
        events in vec(any_event(), 0..40),
        examples in vec((0..3_i64, 0..400_i64), 1..8),
    ) {
        let expected: Vec<_> =
            examples.iter().map(|(user, now)| add_up_plainly(&events, *user, *now)).collect();
        prop_assert_eq!(&train(&events, &examples), &expected);
        prop_assert_eq!(train(&events, &examples[..1])[0], expected[0]);
    }
}

#[test]
fn winner_is_visible_from_the_arrival_of_an_equal_copy() {
    let winner = Archived { origin: 2, ..PLAIN };
    let loser = Archived { known: 65, ..PLAIN };
    let examples = [(0, 64), (0, 65), (0, 60 + DELAY)];
    assert_eq!(train(&[winner, loser], &examples), [0, 1, 1]);
    assert_eq!(train(&[winner, Archived { amount: 10, ..loser }], &examples), [0, 0, 1]);
}

#[test]
fn copy_counts_once_a_load_has_hidden_its_rival() {
    let rival = Archived { time: 140, known: 140, ..PLAIN };
    let copy = Archived { time: 160, known: 160, amount: 10, ..PLAIN };
    assert_eq!(train(&[rival, copy], &[(0, SWITCH - 1), (0, SWITCH)]), [1, 10]);
}

#[test]
fn rival_can_be_outside_the_period_of_the_examples() {
    let later = Archived { time: 90, known: 90, ..PLAIN };
    assert_eq!(train(&[PLAIN, later], &[(0, 190)]), [0]);
    let dated_ahead = Archived { time: 80, ..PLAIN };
    let accepted_later = Archived { time: 70, known: 90, ..PLAIN };
    assert_eq!(train(&[dated_ahead, accepted_later], &[(0, 60)]), [0]);
}
