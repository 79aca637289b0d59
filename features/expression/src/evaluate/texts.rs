//! The functions of texts. Positions and lengths count code points, as in Python.

use crate::{
    Arena,
    column::{count_rows, value_in_row},
    limits::CONCAT_BYTES,
};

type Text<'a> = Option<&'a [u8]>;

fn to_str(text: Text<'_>) -> Option<&str> {
    str::from_utf8(text?).ok()
}

pub fn count_characters(text: Text<'_>) -> Option<i64> {
    Some(to_str(text)?.chars().count() as i64)
}

pub fn contains(text: Text<'_>, part: Text<'_>) -> Option<bool> {
    Some(to_str(text)?.contains(to_str(part)?))
}

pub fn starts_with(text: Text<'_>, prefix: Text<'_>) -> Option<bool> {
    Some(text?.starts_with(prefix?))
}

pub fn lower<'a>(text: Text<'a>, arena: &'a Arena) -> Text<'a> {
    if text?.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text;
    }
    arena.store(to_str(text)?.to_lowercase().as_bytes())
}

pub fn substrings<'a>(
    texts: &[Text<'a>],
    starts: &[Option<i64>],
    lengths: &[Option<i64>],
) -> Vec<Text<'a>> {
    let cut = |row| {
        let text = to_str(value_in_row(texts, row))?;
        let length = usize::try_from(value_in_row(lengths, row)?).ok()?;
        let rest = &text[find_character(text, value_in_row(starts, row)?)..];
        let end = rest.char_indices().nth(length).map_or(rest.len(), |(end, _)| end);
        Some(&rest.as_bytes()[..end])
    };
    (0..count_rows([texts.len(), starts.len(), lengths.len()])).map(cut).collect()
}

/// The offset of a character. An index beyond the text means its nearer end.
fn find_character(text: &str, index: i64) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    let mut offsets = text.char_indices().map(|(offset, _)| offset);
    if index < 0 {
        offsets.nth_back(distance - 1).unwrap_or(0)
    } else {
        offsets.nth(distance).unwrap_or(text.len())
    }
}

/// Returns lists in the stored encoding: the count, the end of each element, and the elements.
pub fn split<'a>(texts: &[Text<'_>], separators: &[Text<'_>], arena: &'a Arena) -> Vec<Text<'a>> {
    let mut pieces = Vec::new();
    let mut list = Vec::new();
    let split_row = |row| {
        let separator = to_str(value_in_row(separators, row))?;
        if separator.is_empty() {
            return None;
        }
        pieces.clear();
        pieces.extend(to_str(value_in_row(texts, row))?.split(separator));
        list.clear();
        list.extend((pieces.len() as u32).to_le_bytes());
        let mut end = 0;
        for piece in &pieces {
            end += piece.len() as u32;
            list.extend(end.to_le_bytes());
        }
        list.extend(pieces.iter().flat_map(|piece| piece.bytes()));
        arena.store(&list)
    };
    (0..count_rows([texts.len(), separators.len()])).map(split_row).collect()
}

pub fn concat<'a>(parts: &[&[Text<'_>]], arena: &'a Arena) -> Vec<Text<'a>> {
    let row_count = parts.iter().fold(1, |count, part| count_rows([count, part.len()]));
    let mut joined = Vec::new();
    let join = |row| {
        joined.clear();
        for part in parts {
            let text = value_in_row(part, row)?;
            if joined.len() + text.len() > CONCAT_BYTES {
                return None;
            }
            joined.extend_from_slice(text);
        }
        arena.store(&joined)
    };
    (0..row_count).map(join).collect()
}
