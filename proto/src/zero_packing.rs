//! Leaves out zero bytes. Most bytes of small integers, of absent values and of counters are zeros, so this halves a
//! typical row, and it needs neither a schema nor the neighbouring rows.
//!
//! ```text
//! one mask for each 8 bytes: bit i says that byte i is not zero | the bytes that are not zero
//! ```
//!
//! The loops have no branches, because zeros follow no pattern that a processor could predict. They move the bytes of
//! a word in three shifts ("compress" and "expand" in Warren, "Hacker's Delight", chapter 7).

use crate::codec::{ByteReader, DecodeError};

/// How the bytes of a word that are not zero move to its start.
#[derive(Clone, Copy)]
struct Moves {
    /// The bytes that are not zero.
    kept: u64,
    /// The bytes that move by one place, then those that move by two, then by four.
    steps: [u64; 3],
}

/// The moves for each mask.
static MOVES: [Moves; 256] = {
    let mut table = [Moves { kept: 0, steps: [0; 3] }; 256];
    let mut cell = 0;
    while cell < 256 * 8 {
        let mask = cell / 8;
        let byte = cell % 8;
        if mask >> byte & 1 == 1 {
            let zeros_before = (!mask & ((1_usize << byte) - 1)).count_ones() as usize;
            let moves = &mut table[mask];
            moves.kept |= 0xff << (8 * byte);
            let mut step = 0;
            while step < 3 {
                let place = byte - zeros_before % (1 << step);
                moves.steps[step] |= ((zeros_before >> step & 1) as u64 * 0xff) << (8 * place);
                step += 1;
            }
        }
        cell += 1;
    }
    table
};

/// The number of bits in each mask. Not all processors have an instruction for it.
static BYTE_COUNTS: [u8; 256] = {
    let mut table = [0; 256];
    let mut mask = 0;
    while mask < 256 {
        table[mask] = mask.count_ones() as u8;
        mask += 1;
    }
    table
};

/// Bit i says that byte i of `word` is not zero.
const fn mask_of(word: u64) -> u8 {
    const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    let high_bits = (((word & LOW_BITS) + LOW_BITS) | word) & !LOW_BITS;
    // The product has the eight bits side by side in its last byte.
    ((high_bits >> 7).wrapping_mul(0x0102_0408_1020_4080) >> 56) as u8
}

/// Whether [`pack`] saves at least a sixteenth of `bytes`.
pub fn is_worthwhile(bytes: &[u8]) -> bool {
    // Counting in bytes lets the compiler use wide registers.
    let count = |part: &[u8]| part.iter().map(|byte| u8::from(*byte == 0)).sum::<u8>();
    let zeros: usize = bytes.chunks(128).map(|part| usize::from(count(part))).sum();
    16 * zeros > 3 * bytes.len()
}

/// Appends the packed form of `words` to `out`.
pub fn pack(words: &[[u8; 8]], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + 9 * words.len(), 0);
    let (masks, packed) = out[start..].split_at_mut(words.len());
    let mut length = 0;
    for (word, mask) in words.iter().zip(masks) {
        let mut word = u64::from_le_bytes(*word);
        *mask = mask_of(word);
        for (step, moved) in MOVES[usize::from(*mask)].steps.into_iter().enumerate() {
            word = word & !moved | (word & moved) >> (8 << step);
        }
        packed[length..length + 8].copy_from_slice(&word.to_le_bytes());
        length += usize::from(BYTE_COUNTS[usize::from(*mask)]);
    }
    out.truncate(start + words.len() + length);
}

/// Reads `word_count` packed words, and appends their bytes to `out`.
pub fn unpack(
    reader: &mut ByteReader<'_>,
    word_count: usize,
    out: &mut Vec<u8>,
) -> Result<(), DecodeError> {
    let masks = reader.take(word_count)?;
    let packed = reader.rest();
    let start = out.len();
    out.resize(start + 8 * word_count, 0);
    let mut length = 0;
    for (word, mask) in out[start..].as_chunks_mut::<8>().0.iter_mut().zip(masks) {
        let moves = &MOVES[usize::from(*mask)];
        let mut bytes = read_word(packed, length);
        for (step, moved) in moves.steps.into_iter().enumerate().rev() {
            bytes = bytes & !moved | bytes << (8 << step) & moved;
        }
        *word = (bytes & moves.kept).to_le_bytes();
        length += usize::from(BYTE_COUNTS[usize::from(*mask)]);
    }
    reader.take(length).map(|_| ())
}

/// The 8 bytes from `offset` on, with zeros beyond the end.
#[inline]
fn read_word(bytes: &[u8], offset: usize) -> u64 {
    let rest = bytes.get(offset..).unwrap_or_default();
    match rest.first_chunk() {
        Some(word) => u64::from_le_bytes(*word),
        None => rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn masks_precede_the_bytes_that_are_not_zero() {
        let mut packed = Vec::new();
        pack(&[[7, 0, 0, 0, 0, 0, 0, 9], [0; 8], [0, 1, 2, 0, 0, 0, 0, 0]], &mut packed);
        assert_eq!(packed, [0b1000_0001, 0, 0b110, 7, 9, 1, 2]);
    }

    proptest! {
        #[test]
        fn words_survive_a_round_trip_and_a_missing_byte_is_detected(
            words in prop::collection::vec(prop::array::uniform8(prop_oneof![Just(0), any::<u8>()]), 1..40),
        ) {
            let mut packed = Vec::new();
            let mut unpacked = Vec::new();
            pack(&words, &mut packed);
            let mut reader = ByteReader::new(&packed, "words");
            unpack(&mut reader, words.len(), &mut unpacked).unwrap();
            prop_assert_eq!(&unpacked, words.as_flattened());
            prop_assert!(reader.finish().is_ok());
            let mut short = ByteReader::new(&packed[..packed.len() - 1], "words");
            prop_assert!(unpack(&mut short, words.len(), &mut unpacked).is_err());
        }
    }

    #[test]
    fn every_pattern_of_zeros_is_packed_byte_by_byte() {
        for (mask, filler) in
            (0..=255).flat_map(|mask| [1, 0x79, 0xf8].map(|filler| (mask, filler)))
        {
            let word = std::array::from_fn(|byte| (mask >> byte & 1) * (filler + byte as u8));
            let mut packed = Vec::new();
            let mut unpacked = Vec::new();
            pack(&[word], &mut packed);
            let kept = word.into_iter().filter(|byte| *byte != 0);
            assert_eq!(packed, [mask].into_iter().chain(kept).collect::<Vec<_>>());
            // The bytes of the next word must not show.
            packed.extend([0xee; 8]);
            unpack(&mut ByteReader::new(&packed, "words"), 1, &mut unpacked).unwrap();
            assert_eq!(unpacked, word);
        }
    }
}
