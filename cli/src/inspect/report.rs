//! The items that inspection finds in a file, formatted as text or JSON, and the filter that
//! selects which of them are shown.

use serde_json::{Map, Value as Json};
use std::io;

/// An item in a file: its position, its content, and whether it is damaged.
#[derive(Debug, Clone, PartialEq)]
pub struct InspectedItem {
    offset: u64,
    bytes: u64,
    kind: &'static str,
    version: Option<u32>,
    shard: Option<u16>,
    error: Option<String>,
    checksum: ChecksumResult,
    depth: Depth,
    properties: Vec<(&'static str, Json)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChecksumResult {
    /// The item has no checksum of its own.
    None,
    Right,
    Wrong,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Depth {
    Record,
    /// A part of the preceding record.
    Row,
}

impl InspectedItem {
    /// Creates a record with a valid checksum. `offset` is a byte offset in the file.
    pub fn new(kind: &'static str, offset: u64, bytes: u64) -> Self {
        Self {
            offset,
            bytes,
            kind,
            version: None,
            shard: None,
            error: None,
            checksum: ChecksumResult::Right,
            depth: Depth::Record,
            properties: Vec::new(),
        }
    }

    /// Creates a part of the preceding record. It is shown only if rows are requested.
    pub fn row(kind: &'static str, offset: u64, bytes: u64) -> Self {
        let depth = Depth::Row;
        Self { depth, ..Self::new(kind, offset, bytes) }
    }

    /// Sets the version of the item's format.
    #[must_use]
    pub fn version(self, version: impl Into<u32>) -> Self {
        let version = Some(version.into());
        Self { version, ..self }
    }

    /// Marks the item as having no checksum of its own.
    #[must_use]
    pub fn without_checksum(self) -> Self {
        let checksum = ChecksumResult::None;
        Self { checksum, ..self }
    }

    /// Sets the shard to which the item belongs.
    #[must_use]
    pub fn shard(self, shard: Option<u16>) -> Self {
        Self { shard, ..self }
    }

    /// Marks the item as damaged if `error` is given.
    #[must_use]
    pub fn damaged(self, error: Option<String>) -> Self {
        match error {
            Some(_) => Self { checksum: ChecksumResult::Wrong, error, ..self },
            None => self,
        }
    }

    /// Marks the item as intact, but in a format that this program does not know.
    #[must_use]
    pub fn unreadable(self, error: String) -> Self {
        let error = Some(error);
        Self { error, ..self }
    }

    /// Adds a property.
    #[must_use]
    pub fn with_property(mut self, name: &'static str, value: impl Into<Json>) -> Self {
        self.properties.push((name, value.into()));
        self
    }

    /// Adds a numeric property that counts from 1. 0 means that there is none.
    #[must_use]
    pub fn with_number(self, name: &'static str, number: impl Into<u64>) -> Self {
        match number.into() {
            0 => self,
            number => self.with_property(name, number),
        }
    }

    /// Formats the item as a line of text.
    pub fn text(&self) -> String {
        let bytes = self.bytes;
        let kind = self.kind;
        let offset = self.offset;
        let checksum = self.checksum.padded_name();
        let mut text = format!("{offset:>10} {bytes:>8}  {kind:<9} {checksum}");
        if let Some(shard) = self.shard {
            text += &format!(" shard={shard}");
        }
        for (name, value) in &self.properties {
            text += &match value {
                Json::String(word) if is_plain(word) => format!(" {name}={word}"),
                value => format!(" {name}={value}"),
            };
        }
        if let Some(error) = &self.error {
            text += &format!("  ! {error}");
        }
        text
    }

    /// Formats the item as JSON. Missing properties are omitted.
    pub fn json(&self, file: &str) -> Json {
        let mut json = Map::new();
        let mut put = |name: &str, value: Json| json.insert(name.to_owned(), value);
        put("file", file.into());
        put("offset", self.offset.into());
        put("bytes", self.bytes.into());
        put("kind", self.kind.into());
        put("checksum", self.checksum.padded_name().trim_end().into());
        for (name, value) in &self.properties {
            put(name, value.clone());
        }
        let optional = [
            ("version", self.version.map(Json::from)),
            ("shard", self.shard.map(Json::from)),
            ("error", self.error.as_deref().map(Json::from)),
        ];
        for (name, value) in optional {
            if let Some(value) = value {
                put(name, value);
            }
        }
        Json::Object(json)
    }
}

/// Whether a value can be printed without quotes, on a terminal too.
fn is_plain(word: &str) -> bool {
    !word.contains(|one: char| one.is_whitespace() || one.is_control())
}

impl ChecksumResult {
    /// The result, padded to the same width.
    const fn padded_name(self) -> &'static str {
        match self {
            Self::None => "none ",
            Self::Right => "right",
            Self::Wrong => "wrong",
        }
    }
}

/// Selects the items to show. Damaged ones are always shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ItemFilter {
    /// Whether to show rows.
    pub rows: bool,
    /// Shows only items of this shard.
    pub shard: Option<u16>,
    /// The maximum number of items to show.
    pub limit: Option<u64>,
}

/// The number of items that were found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct InspectionCounts {
    pub records: u64,
    /// Rows and other parts of records.
    pub rows: u64,
    /// Records and rows that are damaged.
    pub damaged: u64,
}

/// Receives all items, shows those that match the filter, and counts all of them.
pub struct InspectionReport<'a> {
    filter: ItemFilter,
    show: &'a mut dyn FnMut(&InspectedItem) -> io::Result<()>,
    shown: u64,
    counts: InspectionCounts,
    show_error: Option<io::Error>,
}

impl<'a> InspectionReport<'a> {
    /// Creates a report that shows items with `show`.
    pub fn new(
        filter: ItemFilter,
        show: &'a mut dyn FnMut(&InspectedItem) -> io::Result<()>,
    ) -> Self {
        Self { filter, show, shown: 0, counts: InspectionCounts::default(), show_error: None }
    }

    /// Adds an item.
    pub fn add(&mut self, item: InspectedItem) {
        let is_damaged = item.error.is_some();
        self.counts.damaged += u64::from(is_damaged);
        match item.depth {
            Depth::Record => self.counts.records += 1,
            Depth::Row => self.counts.rows += 1,
        }
        let matches_shard = match (self.filter.shard, item.shard) {
            (None, _) => true,
            // A damaged item may belong to any shard.
            (Some(_), None) => is_damaged,
            (Some(requested), Some(shard)) => requested == shard,
        };
        let matches_depth = is_damaged || item.depth == Depth::Record || self.filter.rows;
        if matches_shard && matches_depth && !self.is_full() {
            self.shown += 1;
            self.show_error = (self.show)(&item).err();
        }
    }

    /// Whether no further items will be shown.
    fn is_full(&self) -> bool {
        self.show_error.is_some() || self.filter.limit.is_some_and(|limit| self.shown >= limit)
    }

    /// Returns the counts, or the error with which showing an item failed.
    pub fn end(self) -> io::Result<InspectionCounts> {
        self.show_error.map_or(Ok(self.counts), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: ItemFilter = ItemFilter { rows: true, shard: None, limit: None };

    /// Returns the items that the filter selects, and the counts.
    fn inspect(
        filter: ItemFilter,
        read: impl FnOnce(&mut InspectionReport<'_>),
    ) -> (Vec<Json>, InspectionCounts) {
        let mut shown = Vec::new();
        let mut show = |item: &InspectedItem| {
            assert!(!item.text().is_empty());
            shown.push(item.json("a file"));
            Ok(())
        };
        let mut report = InspectionReport::new(filter, &mut show);
        read(&mut report);
        let counts = report.end().unwrap();
        (shown, counts)
    }

    #[test]
    fn filter_selects_items_but_all_are_counted() {
        let item = |shard| InspectedItem::new("entry", 0, 1).shard(Some(shard));
        let all = |report: &mut InspectionReport<'_>| {
            report.add(InspectedItem::new("segment", 0, 64));
            for shard in [3, 4, 3, 3] {
                report.add(item(shard));
                report.add(InspectedItem::row("row", 0, 1).shard(Some(shard)));
            }
            report.add(InspectedItem::new("bytes", 0, 1).damaged(Some("lost".into())));
        };
        let (shown, counts) = inspect(ItemFilter::default(), all);
        assert_eq!(shown.len(), 6);
        let expected = InspectionCounts { records: 6, rows: 4, damaged: 1 };
        assert_eq!(counts, expected);
        let of_shard = ItemFilter { shard: Some(3), ..ROWS };
        // The damaged item may belong to any shard.
        assert_eq!(inspect(of_shard, all).0.len(), 7);
        let few = ItemFilter { limit: Some(2), ..of_shard };
        let (shown, counts) = inspect(few, all);
        assert_eq!((shown.len(), counts), (2, expected));
    }
}
