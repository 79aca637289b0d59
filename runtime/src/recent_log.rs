//! The newest lines of this process's log, for troubleshooting. The buffer has space for a few
//! minutes of log lines, even with many errors.

use parking_lot::Mutex;
use std::{collections::VecDeque, io};

/// The size of the buffer.
const BUFFER_BYTES: usize = 512 << 10;

static RECENT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// A writer that stores a copy of everything that is logged.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecentLog;

impl RecentLog {
    /// The buffered lines, without colour codes.
    pub fn text() -> String {
        let (first, second) = {
            let recent = RECENT.lock();
            let (first, second) = recent.as_slices();
            (first.to_vec(), second.to_vec())
        };
        strip_colors(&String::from_utf8_lossy(&[first, second].concat()))
    }
}

impl io::Write for RecentLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        append(&mut RECENT.lock(), bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Appends bytes and removes the oldest lines if the buffer is too large. It only removes complete
/// lines.
fn append(recent: &mut VecDeque<u8>, bytes: &[u8]) {
    recent.extend(bytes);
    while recent.len() > BUFFER_BYTES {
        let line = recent.iter().position(|byte| *byte == b'\n');
        drop(recent.drain(..=line.unwrap_or(recent.len() - 1)));
    }
}

/// Removes the colour codes for terminals.
fn strip_colors(text: &str) -> String {
    let mut parts = text.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        plain.push_str(part.split_once('m').map_or(part, |(_, rest)| rest));
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_lines_are_removed_completely() {
        let mut recent = VecDeque::new();
        let line = |number: usize| format!("{number:>99}\n");
        for number in 0..10_000 {
            append(&mut recent, line(number).as_bytes());
        }
        assert!(recent.len() <= BUFFER_BYTES && recent.len() > BUFFER_BYTES - 100);
        let text = String::from_utf8(recent.into()).unwrap();
        let first = 10_000 - text.len() / 100;
        assert!(text.starts_with(&line(first)) && text.ends_with(&line(9_999)));
        let mut recent = VecDeque::new();
        append(&mut recent, &vec![b'x'; BUFFER_BYTES + 1]);
        assert!(recent.is_empty(), "a line longer than the buffer is removed");
    }

    #[test]
    fn colour_codes_are_removed() {
        let shown = "\x1b[2m12:00\x1b[0m \x1b[33m WARN\x1b[0m trouble\n";
        assert_eq!(strip_colors(shown), "12:00  WARN trouble\n");
        assert_eq!(strip_colors("plain"), "plain");
    }
}
