//! Mutates encoded bytes and text, as a fuzzer does, on stable Rust: valid input, a seed, a few
//! changes. The tests of all crates that decode foreign input share it.

#![allow(dead_code, reason = "each test mutates either bytes or text")]

/// A random number generator that is determined by its seed.
pub struct SeededRandom(u64);

impl SeededRandom {
    pub fn of(seed: u64) -> Self {
        Self(seed)
    }

    pub fn next(&mut self) -> u64 {
        proto::random::split_mix(&mut self.0)
    }

    /// A number from 0 to below `end`; 0 if `end` is 0.
    pub fn below(&mut self, end: usize) -> usize {
        (self.next() % end.max(1) as u64) as usize
    }

    /// One of the given values.
    pub fn one<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }
}

/// How many times a test runs. The environment variable `ATOLL_MUTATIONS` overrides `default`, for
/// longer runs.
#[allow(
    clippy::disallowed_methods,
    reason = "an environment variable selects longer runs"
)]
pub fn runs(default: u64) -> u64 {
    let setting = std::env::var("ATOLL_MUTATIONS").ok();
    setting.map_or(default, |runs| {
        runs.parse().expect("ATOLL_MUTATIONS is a number of runs")
    })
}

/// Makes a few changes: flipped bits, extreme bytes and words, truncation, repetition.
pub fn bytes(original: &[u8], random: &mut SeededRandom) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for _ in 0..=random.below(4) {
        let index = random.below(bytes.len());
        match random.below(6) {
            _ if bytes.is_empty() => bytes.push(random.next() as u8),
            0 => bytes[index] ^= 1 << random.below(8),
            1 => bytes[index] = random.one(&[0, 1, 0x7f, 0x80, 0xff]),
            2 => {
                let end = bytes.len().min(index + 4);
                bytes[index..end].fill(0xff);
            }
            3 => bytes.truncate(index),
            4 => bytes.insert(index, random.next() as u8),
            _ => {
                let end = bytes.len().min(index + random.below(32));
                let copied = bytes[index..end].to_vec();
                bytes.extend(copied);
            }
        }
    }
    bytes
}

/// Makes a few changes: inserted or replaced pieces, removed ranges, repetition.
pub fn text(original: &str, pieces: &[&str], random: &mut SeededRandom) -> String {
    let mut text = original.to_owned();
    for _ in 0..=random.below(4) {
        let start = text.floor_char_boundary(random.below(text.len()));
        let end = text.floor_char_boundary((start + random.below(24)).min(text.len()));
        match random.below(5) {
            0 => text.insert_str(start, random.one(pieces)),
            1 => text.replace_range(start..end, ""),
            2 => text.replace_range(start..end, random.one(pieces)),
            3 => replace_value(&mut text, random.one(pieces), random),
            _ => {
                let copied = text[start..end].to_owned();
                text.insert_str(end, &copied);
            }
        }
    }
    text
}

/// Replaces a value with a piece, so that the changes also reach the code behind the parser.
fn replace_value(text: &mut String, piece: &str, random: &mut SeededRandom) {
    let values: Vec<usize> = text.match_indices(": ").map(|(at, _)| at + 2).collect();
    let Some(at) = values.get(random.below(values.len())).copied() else {
        return;
    };
    let end = text[at..].find([',', '}', ']', '\n']);
    text.replace_range(at..end.map_or(text.len(), |end| at + end), piece);
}

/// Decodes mutated input `default_runs` times. A panic is reported with its seed.
#[track_caller]
pub fn check(
    default_runs: u64,
    inputs: &[&[u8]],
    decode: impl Fn(&[u8]) + std::panic::RefUnwindSafe,
) {
    for seed in 0..runs(default_runs) {
        let mut random = SeededRandom::of(seed);
        let mutated = bytes(random.one(inputs), &mut random);
        let decoded = std::panic::catch_unwind(|| decode(&mutated));
        assert!(
            decoded.is_ok(),
            "seed {seed} makes it panic: {mutated:02x?}"
        );
    }
}
