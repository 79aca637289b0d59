//! Splits the text of a CSV file into records and fields, as RFC 4180 says.
//!
//! The `csv` crate cannot be used for this. It does not say whether a field was quoted, which tells
//! an empty string from null, and it accepts a quote that is never closed.

use crate::load::source_row::{FormatError, MAX_RECORD_BYTES};
use memchr::{memchr, memchr2, memmem};
use std::{borrow::Cow, io::BufRead, ops::Range};

/// Limits the memory for a record's fields. The widest export has about 4,100 columns.
const MAX_FIELDS: usize = 65_536;
/// The separators that are recognized in a header. The first one wins if they are equally frequent.
const SEPARATORS: [u8; 3] = *b",;\t";

/// One line of a file, or several if a quoted field contains line breaks.
#[derive(Debug, Clone, Default)]
pub struct CsvRecord {
    /// The number of its first line, from 1.
    pub line: u64,
    /// Whether several of its lines have enough fields to be rows, which two stray quotes may have joined.
    pub may_join_rows: bool,
    bytes: Vec<u8>,
    fields: Vec<FieldPosition>,
}

#[derive(Debug, Clone)]
struct FieldPosition {
    /// Without the quotes around the field.
    range: Range<usize>,
    is_quoted: bool,
}

#[derive(Debug)]
pub struct CsvField<'a> {
    pub text: Cow<'a, str>,
    pub is_quoted: bool,
}

impl CsvRecord {
    pub fn field_count(&self) -> usize {
        self.fields.len()
    }

    /// The fields, or `None` if the record is not UTF-8.
    pub fn fields(&self) -> Option<impl Iterator<Item = CsvField<'_>>> {
        let record = str::from_utf8(&self.bytes).ok()?;
        Some(self.fields.iter().map(move |field| {
            let text = &record[field.range.clone()];
            CsvField { text: field.unescape(text.into()), is_quoted: field.is_quoted }
        }))
    }

    /// The texts of the fields, in which bytes that are not UTF-8 are replaced.
    pub fn lossy_texts(&self) -> impl Iterator<Item = Cow<'_, str>> {
        self.fields
            .iter()
            .map(|field| field.unescape(String::from_utf8_lossy(&self.bytes[field.range.clone()])))
    }

    /// The bytes of a field as they are in the file, without the quotes around them.
    pub fn field_bytes(&self, index: usize) -> Option<&[u8]> {
        Some(&self.bytes[self.fields.get(index)?.range.clone()])
    }

    /// Whether a field has spaces around it, and no quotes.
    pub fn is_padded(&self, index: usize) -> bool {
        self.fields.get(index).is_some_and(|field| {
            let bytes = &self.bytes[field.range.clone()];
            !field.is_quoted && bytes.trim_ascii().len() < bytes.len()
        })
    }

    /// Whether the record consists of separators and spaces, as the rows below a table in Excel do.
    pub fn is_blank(&self) -> bool {
        self.fields.iter().all(|field| {
            !field.is_quoted && self.bytes[field.range.clone()].trim_ascii().is_empty()
        })
    }

    /// Whether this is the same line as `header`, apart from a byte order mark.
    pub fn repeats(&self, header: &Self) -> bool {
        self.bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&self.bytes) == header.bytes
    }

    /// Returns an empty record with room for a similar one.
    pub fn allocate_similar(&self) -> Self {
        Self { fields: Vec::with_capacity(self.fields.len()), ..Self::default() }
    }

    fn count_lines_like_rows(&self, separator: u8) -> usize {
        let count_fields = |line: &[u8]| line.split(|byte| *byte == separator).count();
        let lines = self.bytes.split(|byte| b"\r\n".contains(byte));
        lines.filter(|line| count_fields(line) >= self.fields.len()).count()
    }

    fn skip_spaces(&self, position: usize) -> usize {
        position + self.bytes[position..].iter().take_while(|byte| **byte == b' ').count()
    }

    fn quote_error(&self, problem: &str) -> FormatError {
        // Spark does this by default.
        let advice = if memmem::find(&self.bytes, br#"\""#).is_some() {
            r#"the file seems to escape quotes as \" instead of ""; in Spark, write it with .option("escape", '"'), or as Parquet"#
        } else {
            r#"put the whole field in quotes, and write each quote inside of it as """#
        };
        FormatError::Damaged(format!("{problem}; {advice}"))
    }
}

impl FieldPosition {
    fn unescape<'a>(&self, text: Cow<'a, str>) -> Cow<'a, str> {
        if self.is_quoted && text.contains('"') { text.replace("\"\"", "\"").into() } else { text }
    }
}

#[derive(Debug)]
pub struct CsvRecords<R> {
    reader: R,
    separator: u8,
    /// Whether the spaces after a separator belong to it, as in `id, name`.
    has_spaced_separators: bool,
    /// The number of lines that were read.
    line: u64,
    /// The end of the last line that was read.
    line_break: &'static [u8],
}

impl<R: BufRead> CsvRecords<R> {
    pub const fn new(reader: R) -> Self {
        Self { reader, separator: b',', has_spaced_separators: false, line: 0, line_break: b"" }
    }

    pub const fn separator(&self) -> u8 {
        self.separator
    }

    /// Reads the first record that is not blank, and takes the separator from it, unless a line
    /// such as `sep=;` declares it. Returns `None` if the file has no such record.
    pub fn read_header(&mut self) -> Result<Option<CsvRecord>, FormatError> {
        let mut header = CsvRecord::default();
        let mut declared = None;
        while self.begin_record(&mut header)? {
            if let Some(separator) = find_declared_separator(&header.bytes) {
                declared = Some(separator);
                continue;
            }
            self.choose_separator(&header.bytes, declared);
            self.split_fields(&mut header)?;
            if !header.is_blank() {
                return Ok(Some(header));
            }
        }
        Ok(None)
    }

    /// Reads the next record. Returns `false` at the end of the file.
    pub fn read(&mut self, record: &mut CsvRecord) -> Result<bool, FormatError> {
        if !self.begin_record(record)? {
            return Ok(false);
        }
        self.split_fields(record)?;
        record.may_join_rows =
            self.line > record.line && record.count_lines_like_rows(self.separator) > 1;
        Ok(true)
    }

    fn choose_separator(&mut self, header: &[u8], declared: Option<u8>) {
        let unquoted = || header.split(|byte| *byte == b'"').step_by(2);
        let count = |pattern: &[u8]| -> usize {
            unquoted().map(|part| memmem::find_iter(part, pattern).count()).sum()
        };
        let most_frequent = SEPARATORS.into_iter().rev().max_by_key(|byte| count(&[*byte]));
        self.separator = declared.or(most_frequent).expect("there are separators");
        let spaced = count(&[self.separator, b' ']);
        self.has_spaced_separators = spaced > 0 && spaced == count(&[self.separator]);
    }

    /// Reads the next line that is not empty.
    fn begin_record(&mut self, record: &mut CsvRecord) -> Result<bool, FormatError> {
        record.bytes.clear();
        record.fields.clear();
        while record.bytes.is_empty() {
            record.line = self.line + 1;
            if !self.append_line(record)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn split_fields(&mut self, record: &mut CsvRecord) -> Result<(), FormatError> {
        let mut start = 0;
        loop {
            let end = if record.bytes.get(start) == Some(&b'"') {
                self.add_quoted_field(record, start + 1)?
            } else {
                let rest = &record.bytes[start..];
                let length = rest.iter().position(|byte| *byte == self.separator);
                let end = start + length.unwrap_or(rest.len());
                record.fields.push(FieldPosition { range: start..end, is_quoted: false });
                end
            };
            if end == record.bytes.len() {
                return Ok(());
            }
            if record.fields.len() == MAX_FIELDS {
                return Err(FormatError::Damaged(format!(
                    "line {} has more than {MAX_FIELDS} fields; check that each row is on its own line",
                    record.line
                )));
            }
            start = if self.has_spaced_separators { record.skip_spaces(end + 1) } else { end + 1 };
        }
    }

    /// Adds the field whose text begins at `start`, and reads more lines until it is closed.
    /// Returns the position of the next separator, or the end of the record.
    fn add_quoted_field(
        &mut self,
        record: &mut CsvRecord,
        start: usize,
    ) -> Result<usize, FormatError> {
        let first_line = self.line;
        let mut position = start;
        let closing = loop {
            match memchr(b'"', &record.bytes[position..]).map(|offset| position + offset) {
                Some(quote) if record.bytes.get(quote + 1) == Some(&b'"') => position = quote + 2,
                Some(quote) => break quote,
                None => {
                    record.bytes.extend_from_slice(self.line_break);
                    position = record.bytes.len();
                    if !self.append_line(record)? {
                        let problem = format!("the quote in line {first_line} is never closed");
                        return Err(record.quote_error(&problem));
                    }
                }
            }
        };
        record.fields.push(FieldPosition { range: start..closing, is_quoted: true });
        let end = record.skip_spaces(closing + 1);
        if record.bytes.get(end).is_some_and(|byte| *byte != self.separator) {
            return Err(record.quote_error(&format!(
                "the quote in line {first_line} is closed in the middle of a field, in line {}",
                self.line
            )));
        }
        Ok(end)
    }

    /// Appends a line without its line break. Returns `false` at the end of the file.
    fn append_line(&mut self, record: &mut CsvRecord) -> Result<bool, FormatError> {
        if self.reader.fill_buf()?.is_empty() {
            return Ok(false);
        }
        self.line += 1;
        let last_byte = loop {
            let buffer = self.reader.fill_buf()?;
            let length = memchr2(b'\n', b'\r', buffer).unwrap_or(buffer.len());
            let last_byte = buffer.get(length).copied();
            if record.bytes.len() + length > MAX_RECORD_BYTES {
                return Err(FormatError::Damaged(format!(
                    "the row in line {} is longer than {} MiB; shorten it, or close its quote if one is open",
                    record.line,
                    MAX_RECORD_BYTES >> 20
                )));
            }
            record.bytes.extend_from_slice(&buffer[..length]);
            self.reader.consume(length + usize::from(last_byte.is_some()));
            if last_byte.is_some() || length == 0 {
                break last_byte;
            }
        };
        self.line_break = match last_byte {
            Some(b'\r') if self.reader.fill_buf()?.first() == Some(&b'\n') => {
                self.reader.consume(1);
                b"\r\n"
            }
            Some(b'\r') => b"\r",
            _ => b"\n",
        };
        Ok(true)
    }
}

/// Reads a line such as `sep=;`, which tells Excel the separator.
fn find_declared_separator(line: &[u8]) -> Option<u8> {
    match line {
        [b's', b'e', b'p', b'=', separator] | [b'"', b's', b'e', b'p', b'=', separator, b'"'] => {
            Some(*separator).filter(|separator| separator.is_ascii() && *separator != b'"')
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};
    use std::io::BufReader;

    /// The tiny buffer makes lines and line breaks cross its end.
    fn split(text: &str) -> Result<Vec<Vec<String>>, FormatError> {
        let mut records = CsvRecords::new(BufReader::with_capacity(3, text.as_bytes()));
        let mut record = records.read_header()?.unwrap();
        let mut rows = Vec::new();
        while records.read(&mut record)? {
            rows.push(record.fields().unwrap().map(|field| field.text.into_owned()).collect());
        }
        Ok(rows)
    }

    fn error_of(line: &str) -> String {
        match split(&format!("id,note\n{line}\n2,b\n")) {
            Err(FormatError::Damaged(message)) => message,
            other => panic!("{line} gave {other:?}"),
        }
    }

    #[test]
    fn stray_quote_is_refused_with_its_line() {
        assert!(error_of("1,\"Best of").starts_with("the quote in line 2 is never closed; put"));
        let message = error_of("1,\"Best of\n3,\"a b\"");
        let expected = "the quote in line 2 is closed in the middle of a field, in line 3";
        assert!(message.starts_with(expected), "{message}");
    }

    #[test]
    fn quotes_with_a_backslash_are_refused_unless_the_file_is_valid() {
        for spark in [r#"1,"5\" disk""#, r#"1,"say \"hi\"""#, r#"1,"a\"""#] {
            assert!(error_of(spark).contains("in Spark"), "{spark}");
        }
        for (valid, fields) in [
            (r#"1,"5"" disk""#, ["1", r#"5" disk"#]),
            (r#""C:\",2"#, [r"C:\", "2"]),
            (r#"1,"""\""b""""#, ["1", r#""\"b""#]),
            (r#"1,5" disk"#, ["1", r#"5" disk"#]),
        ] {
            assert_eq!(split(&format!("id,note\n{valid}")).unwrap(), [fields]);
        }
    }

    #[test]
    fn record_past_a_limit_is_refused() {
        assert!(error_of(&",".repeat(MAX_FIELDS)).starts_with("line 2 has more than 65536 fields"));
        let endless = std::io::Read::chain(&b"1,\""[..], std::io::repeat(b'a'));
        let outcome = CsvRecords::new(BufReader::new(endless)).read(&mut CsvRecord::default());
        assert!(format!("{outcome:?}").contains("line 1 is longer than 64 MiB"), "{outcome:?}");
    }

    proptest! {
        #[test]
        fn quoted_fields_are_read_back(
            rows in vec(vec("[ä\",;\t \r\n\\\\]{0,5}", 2), 1..4),
            separator in "[,;\t] ?",
            line_break in "\n|\r\n|\r",
        ) {
            let mut text = format!("a{separator}b");
            for row in &rows {
                let quote = |field: &String| format!("\"{}\"", field.replace('"', "\"\""));
                text += &line_break;
                text += &row.iter().map(quote).collect::<Vec<_>>().join(&separator);
            }
            prop_assert_eq!(split(&text).unwrap(), rows);
        }
    }
}
