//! Entries of a shard's log and their rows, as they are stored and replicated.
#![no_main]

use proto::{entry::EntryView, record::RecordView};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(record) = RecordView::parse(bytes) {
        fuzz::read_row(&record);
    }
    let _ = proto::entry::length_of(bytes);
    if let Ok(entry) = EntryView::parse(bytes) {
        let _ = (entry.verify(), entry.verify_header(), entry.extras());
        entry.records().for_each(|(_, row)| fuzz::read_row(&row));
    }
});
