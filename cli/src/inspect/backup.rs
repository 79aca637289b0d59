//! Reads the files of a backup: the manifest, the definitions, the objects with rows, and the
//! progress records of an incomplete backup.
//!
//! The checksum of the definitions is in the manifest, so it can be verified only if the manifest
//! is given too. Each row has a checksum of its own.

use super::{InspectedItem, InspectionReport, rows};
use bytes::Bytes;
use client::value_text::format_micros;
use proto::{codec::decode_skipping_corruption, record::RecordView};
use registry::Registry;
use serde_json::{Value as Json, json};
use shards::backup::{
    manifest::{BackupManifest, BackupObject, BackupPart, MANIFEST},
    objects::{parse_checked_record, parse_shard, strip_header},
};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

/// The objects that the given manifests list, with their sizes and checksums.
#[derive(Debug, Default)]
pub struct ManifestObjects(BTreeMap<PathBuf, BackupObject>);

impl ManifestObjects {
    /// Reads the manifests among these files.
    pub fn from_manifests(paths: &[PathBuf]) -> Self {
        let mut backup_objects = BTreeMap::new();
        let manifests = paths.iter().filter(|path| path.ends_with(MANIFEST));
        for path in manifests {
            let Some((manifest, _)) =
                fs::read(path).ok().and_then(|text| BackupManifest::open(&text).ok())
            else {
                continue;
            };
            let folder = path.parent().unwrap_or(Path::new(""));
            let objects =
                manifest.parts.into_iter().flat_map(|part| part.objects).chain([manifest.registry]);
            backup_objects.extend(objects.map(|object| (folder.join(&object.name), object)));
        }
        Self(backup_objects)
    }

    /// Compares an object with the manifest's entry for it. Returns the difference, if there is
    /// one.
    fn difference(&self, path: &Path, bytes: &[u8]) -> Option<String> {
        let expected = self.0.get(path)?;
        let is_same =
            expected.bytes == bytes.len() as u64 && expected.crc32c == crc32c::crc32c(bytes);
        (!is_same).then(|| "its length or checksum differs from the manifest".into())
    }
}

/// Adds the content of a backup's file to the report.
pub fn read(
    path: &Path,
    objects: &ManifestObjects,
    report: &mut InspectionReport<'_>,
) -> io::Result<()> {
    let bytes = Bytes::from(fs::read(path)?);
    let shard = parse_shard(&path.to_string_lossy());
    if let Some(records) = strip_header(&bytes) {
        add_object(path, objects, &bytes, &records, report);
    } else if shard.is_some() {
        let item = InspectedItem::new("object", 0, bytes.len() as u64);
        report.add(item.damaged(Some("it does not start like an object with rows".into())));
    } else if path.ends_with(MANIFEST) {
        add_manifest(&bytes, report);
    } else if path.extension().is_some_and(|ending| ending == "json") {
        add_incomplete_part(&bytes, report);
    } else {
        add_definitions(path, objects, &bytes, report);
    }
    Ok(())
}

/// Adds an object with rows. Reading continues after damaged records.
fn add_object(
    path: &Path,
    objects: &ManifestObjects,
    all: &Bytes,
    records: &Bytes,
    report: &mut InspectionReport<'_>,
) {
    let shard = parse_shard(&path.to_string_lossy());
    let shard = shard.and_then(|shard| u16::try_from(shard).ok());
    let records_offset = all.len() - records.len();
    let decoded_records: Vec<_> =
        decode_skipping_corruption(records, 16, parse_checked_record).collect();
    let item =
        with_object_checksum(InspectedItem::new("object", 0, all.len() as u64), path, objects, all);
    report.add(
        item.version(all[4])
            .shard(shard)
            .with_property("rows", decoded_records.iter().filter(|(_, row)| row.is_ok()).count()),
    );
    for (range, record) in decoded_records {
        let (offset, bytes) = ((records_offset + range.start) as u64, range.len() as u64);
        let item = match RecordView::parse(&records[range]) {
            Ok(record) => rows::row(offset, bytes, &record),
            Err(_) => InspectedItem::row("bytes", offset, bytes),
        };
        let error = record.err().map(|error| error.to_string());
        report.add(item.shard(shard).damaged(error));
    }
}

/// Verifies an object with the checksum in its manifest, if the manifest was given.
fn with_object_checksum(
    item: InspectedItem,
    path: &Path,
    objects: &ManifestObjects,
    bytes: &[u8],
) -> InspectedItem {
    let item = item.with_property("crc32c", crc32c::crc32c(bytes));
    if objects.0.contains_key(path) {
        item.damaged(objects.difference(path, bytes))
    } else {
        item.without_checksum()
    }
}

fn add_manifest(text: &[u8], report: &mut InspectionReport<'_>) {
    let item = InspectedItem::new("manifest", 0, text.len() as u64);
    let (manifest, id) = match BackupManifest::open(text) {
        Ok(read) => read,
        Err(error) => return report.add(item.damaged(Some(error.to_string()))),
    };
    let time = |micros: u64| format_micros(micros.cast_signed());
    report.add(
        item.version(manifest.format)
            .with_property("backup", id)
            .with_property("cluster", manifest.cluster.name.as_str())
            .with_property("cluster_id", manifest.cluster.id.as_str())
            .with_property("began_at", time(manifest.began_at_us))
            .with_property("ended_at", time(manifest.ended_at_us))
            .with_property("revision", manifest.revision)
            .with_property("parts", manifest.parts.len())
            .with_property("rows", manifest.rows())
            .with_property("objects_bytes", manifest.bytes())
            .with_property("definitions", object_json(&manifest.registry)),
    );
    for part in &manifest.parts {
        report.add(describe_part(part));
    }
}

fn describe_part(part: &BackupPart) -> InspectedItem {
    let bytes = part.objects.iter().map(|object| object.bytes).sum();
    let streams: Vec<Json> = part.streams.iter()
        .map(|stream| {
            json!({ "origin": stream.origin, "incarnation": stream.incarnation, "sequence": stream.sequence })
        })
        .collect();
    let objects: Vec<Json> = part.objects.iter().map(object_json).collect();
    InspectedItem::new("part", 0, bytes)
        .without_offset()
        .shard(u16::try_from(part.shard).ok())
        .with_property("residency", part.residency)
        .with_property("region", part.region.as_str())
        .with_property("position", part.position)
        .with_property("rows", part.rows)
        .with_property("streams", streams)
        .with_property("objects", objects)
}

fn object_json(object: &BackupObject) -> Json {
    json!({ "name": object.name, "bytes": object.bytes, "crc32c": object.crc32c })
}

/// A finished part of an incomplete backup.
fn add_incomplete_part(text: &[u8], report: &mut InspectionReport<'_>) {
    report.add(match serde_json::from_slice::<BackupPart>(text) {
        Ok(part) => describe_part(&part).without_checksum(),
        Err(error) => {
            let item = InspectedItem::new("part", 0, text.len() as u64);
            item.damaged(Some(error.to_string()))
        }
    });
}

fn add_definitions(
    path: &Path,
    objects: &ManifestObjects,
    bytes: &[u8],
    report: &mut InspectionReport<'_>,
) {
    let item = InspectedItem::new("registry", 0, bytes.len() as u64);
    let item = with_object_checksum(item, path, objects, bytes);
    let text = std::str::from_utf8(bytes).map_err(anyhow::Error::from);
    let read = text.and_then(|text| Ok(Registry::from_backup(text)?));
    report.add(match read {
        Ok(registry) => item
            .with_property("revision", registry.revision.0)
            .with_property("projects", registry.projects.len())
            .with_property("views", registry.views.len())
            .with_property("services", registry.services.len()),
        Err(error) => item.damaged(Some(error.to_string())),
    });
}
