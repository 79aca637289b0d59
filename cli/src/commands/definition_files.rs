//! Reads definition files, and the files with schemas and queries that they name. A folder means all
//! definition files in it and in its subfolders, except hidden ones.

use super::exit_status::UsageError;
use anyhow::{Context as _, anyhow, ensure};
use proto::{limits::MESSAGE_BYTES, name::Name, reason::RequestError};
use registry::{
    parse_yaml_for,
    source::{SourceDefinition, is_schema_path, schema_file_name},
    yaml::check_file_size,
};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
};
use walkdir::{DirEntry, WalkDir};
use wire::v1::DefinitionFile;

/// The limit for all files of one request, which also needs room for its other fields.
const TOTAL_BYTES: u64 = (MESSAGE_BYTES - (4 << 20)) as u64;

/// Reads the files. Those of a folder are sorted by path. The files that they name stand at the end.
pub fn read(paths: &[PathBuf], project: Option<&Name>) -> anyhow::Result<Vec<DefinitionFile>> {
    let mut paths = expand_folders(paths)?;
    check_sizes(&paths)?;
    let mut files: Vec<_> =
        paths.iter().map(|path| read_one(path)).collect::<anyhow::Result<_>>()?;
    let named: BTreeSet<String> =
        files.iter().flat_map(|file| list_named_files(file, project)).collect();
    paths.extend(named.iter().map(PathBuf::from));
    check_sizes(&paths)?;
    for name in named {
        files.push(read_one(Path::new(&name))?);
    }
    Ok(files)
}

/// The files with the schemas and queries of a file. The registry reports a file that is not valid.
fn list_named_files(file: &DefinitionFile, project: Option<&Name>) -> Vec<String> {
    let mut names = Vec::new();
    for mut definitions in parse_yaml_for(&file.name, &file.text, project).unwrap_or_default() {
        let batches = definitions.batches_mut().filter(|(_, batch)| batch.has_query_file());
        names.extend(batches.map(|(_, batch)| schema_file_name(&file.name, &batch.query)));
        let schemas = definitions.sources.iter_mut().flat_map(SourceDefinition::schemas_mut);
        let paths = schemas.filter(|schema| is_schema_path(schema));
        names.extend(paths.map(|path| schema_file_name(&file.name, path)));
    }
    names
}

fn expand_folders(paths: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            files.extend(list_definition_files(path)?);
        } else {
            files.push(path.clone());
        }
    }
    Ok(files)
}

/// Hidden folders hold the files of other tools, or copies such as Jupyter's checkpoints.
fn list_definition_files(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let is_hidden = |name: &OsStr| name.as_encoded_bytes().starts_with(b".");
    let is_visible = |entry: &DirEntry| entry.depth() == 0 || !is_hidden(entry.file_name());
    let entries = WalkDir::new(folder).follow_links(true).sort_by_file_name();
    let mut files = Vec::new();
    for entry in entries.into_iter().filter_entry(is_visible) {
        match entry {
            Ok(entry) if has_definition_ending(entry.path()) && !entry.file_type().is_dir() => {
                files.push(entry.into_path());
            }
            Ok(_) => {}
            // Editors lock a file with a hidden link that leads nowhere.
            Err(error)
                if error.path().and_then(Path::file_name).is_some_and(is_hidden)
                    && error.depth() > 0 => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", folder.display()));
            }
        }
    }
    if files.is_empty() {
        let message = format!("{} contains no .yaml, .yml or .json file", folder.display());
        return Err(UsageError(message).into());
    }
    Ok(files)
}

fn has_definition_ending(path: &Path) -> bool {
    let ending = path.extension().unwrap_or_default();
    ["yaml", "yml", "json"].iter().any(|known| ending.eq_ignore_ascii_case(known))
}

/// Refuses files that are too large, before they are read and sent.
fn check_sizes(paths: &[PathBuf]) -> anyhow::Result<()> {
    let mut total = 0;
    for path in paths {
        let name = path.display().to_string();
        let bytes = fs::metadata(path).with_context(|| format!("cannot read {name}"))?.len();
        check_file_size(&name, bytes).map_err(RequestError::from)?;
        total += bytes;
    }
    ensure!(
        total <= TOTAL_BYTES,
        "the definition files have {total} bytes together, but at most {TOTAL_BYTES} are allowed; \
         apply them in several parts"
    );
    Ok(())
}

fn read_one(path: &Path) -> anyhow::Result<DefinitionFile> {
    let name = path.display().to_string();
    let bytes = fs::read(path).with_context(|| format!("cannot read {name}"))?;
    let text = String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        anyhow!("{name}:{line}: the text is not UTF-8; save the file with the encoding UTF-8")
    })?;
    Ok(DefinitionFile { name, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_gives_its_visible_definition_files_sorted_by_path() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("b.yaml", "b"),
            ("a.yml", "a"),
            ("README.md", "no"),
            ("c.json", "c"),
            ("team/deep/d.YAML", "d"),
            ("team/.ipynb_checkpoints/d.yaml", "no"),
            ("._a.yml", "no"),
        ] {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        std::os::unix::fs::symlink("nowhere", folder.path().join(".#b.yaml")).unwrap();
        let files = read(&[folder.path().to_owned()], None).unwrap();
        let texts: Vec<&str> = files.iter().map(|file| file.text.as_str()).collect();
        assert_eq!(texts, ["a", "b", "c", "d"]);
    }

    #[test]
    fn files_above_the_limits_are_refused_before_they_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let create = |name: &str, bytes| {
            fs::File::create(folder.path().join(name)).unwrap().set_len(bytes).unwrap();
        };
        let refusal = || read(&[folder.path().to_owned()], None).unwrap_err().to_string();
        (0..8).for_each(|number| create(&format!("{number}.yaml"), 8 << 20));
        assert!(refusal().contains("have 67108864 bytes together"), "{}", refusal());
        create("0.yaml", 1 << 40);
        assert!(
            refusal().contains("0.yaml:1:1: the file has 1099511627776 bytes"),
            "{}",
            refusal()
        );
    }

    #[test]
    fn text_in_another_encoding_is_refused_with_its_line() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a.yaml"), b"project: p\n# d\xe9cor\n").unwrap();
        let message = read(&[folder.path().to_owned()], None).unwrap_err().to_string();
        assert!(message.contains("a.yaml:2: the text is not UTF-8"), "{message}");
    }

    #[test]
    fn schema_files_of_sources_are_read_too() {
        let folder = tempfile::tempdir().unwrap();
        let definitions = "project: p\nsources:\n  - { name: clicks, topic: t, schema: schemas/click.avsc }\n  \
                           - { name: views, topic: t, schema: '{\"type\": \"string\"}' }\n";
        fs::write(folder.path().join("shop.yaml"), definitions).unwrap();
        fs::create_dir(folder.path().join("schemas")).unwrap();
        fs::write(folder.path().join("schemas/click.avsc"), "\"long\"").unwrap();
        let files = read(&[folder.path().join("shop.yaml")], None).unwrap();
        assert_eq!(files.len(), 2);
        assert!(files[1].name.ends_with("/schemas/click.avsc"));
        assert_eq!(files[1].text, "\"long\"");
    }

    #[test]
    fn query_files_are_read_too() {
        let folder = tempfile::tempdir().unwrap();
        let definitions = "project: p\nviews:\n  - name: sales\n    features: [{ name: a, type: int64 }]\n    \
                           batch: { connection: warehouse, query: daily sales.sql }\n";
        fs::write(folder.path().join("shop.yaml"), definitions).unwrap();
        fs::write(folder.path().join("daily sales.sql"), "SELECT 1 AS a").unwrap();
        let files = read(&[folder.path().to_owned()], None).unwrap();
        let texts: Vec<&str> = files.iter().map(|file| file.text.as_str()).collect();
        assert_eq!(texts, [definitions, "SELECT 1 AS a"]);
    }

    #[test]
    fn missing_file_is_named_in_the_error() {
        let missing = PathBuf::from("no-such-file.yaml");
        let message = read(&[missing], None).unwrap_err().to_string();
        assert_eq!(message, "cannot read no-such-file.yaml");
        let folder = tempfile::tempdir().unwrap();
        let error = read(&[folder.path().to_owned()], None).unwrap_err();
        assert!(error.is::<UsageError>());
    }
}
