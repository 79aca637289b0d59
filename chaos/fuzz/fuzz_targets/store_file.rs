//! Segments, hint files and snapshot chunks of the store.
#![no_main]

use store::{
    SnapshotChunk,
    disk::{Disk as _, FaultDisk},
    inspect::inspect,
};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    if let Ok(SnapshotChunk::Rows(rows)) = SnapshotChunk::parse(bytes) {
        // Each record takes some bytes, and the first error ends the iteration.
        assert!(rows.iter().nth(bytes.len()).is_none());
    }
    let disk = FaultDisk::new(1);
    let file = disk.create("file", 0).expect("the disk has no faults");
    file.write_at(0, bytes).expect("the disk has no faults");
    for extension in ["log", "base", "hint"] {
        let path = format!("0000000000000001.{extension}");
        for end in [None, Some(bytes.len() as u64 * 2)] {
            let _ = inspect(&path, &file, end, &mut |_| {});
        }
    }
});
