//! Records of the topics between regions. Length and checksum are corrected first, because the fuzzer
//! could not get past them.
#![no_main]

use proto::link::{self, LinkRecord};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut bytes = bytes.to_vec();
    if bytes.len() >= 8 {
        let length = bytes.len() as u32;
        bytes[4..8].copy_from_slice(&length.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
    }
    match link::decode(&bytes.into()) {
        Ok(LinkRecord::Entry(entry)) => {
            let _ = (entry.ended_incarnations(), entry.stream());
            entry.rows().for_each(|row| fuzz::read_row(&row));
        }
        Ok(LinkRecord::Heartbeat(heartbeat)) => {
            let decoded_again = link::decode(&heartbeat.encode());
            assert_eq!(decoded_again, Ok(LinkRecord::Heartbeat(heartbeat)));
        }
        Err(_) => {}
    }
});
