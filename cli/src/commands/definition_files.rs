//! Reads definition files, and the schema files that their sources name. A folder means all definition
//! files in it.

use super::exit_status::UsageError;
use anyhow::Context as _;
use proto::name::Name;
use registry::{
    parse_yaml_for,
    source::{is_schema_path, schema_file_name},
};
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};
use wire::v1::DefinitionFile;

/// Reads the files. Those of a folder are sorted by name. Schema files stand at the end.
pub fn read(paths: &[PathBuf], project: Option<&Name>) -> anyhow::Result<Vec<DefinitionFile>> {
    let mut files = read_definitions(paths)?;
    let schemas: BTreeSet<String> =
        files.iter().flat_map(|file| schema_files(file, project)).collect();
    for name in schemas {
        files.push(read_one(Path::new(&name))?);
    }
    Ok(files)
}

/// The schema files that the sources of a file name. The registry reports a file that is not valid.
fn schema_files(file: &DefinitionFile, project: Option<&Name>) -> Vec<String> {
    let definitions = parse_yaml_for(&file.name, &file.text, project).unwrap_or_default();
    definitions
        .into_iter()
        .flat_map(|file| file.sources)
        .flat_map(|source| [source.schema, source.key_schema])
        .flatten()
        .filter(|schema| is_schema_path(schema))
        .map(|path| schema_file_name(&file.name, &path))
        .collect()
}

fn read_definitions(paths: &[PathBuf]) -> anyhow::Result<Vec<DefinitionFile>> {
    let mut files = Vec::new();
    for path in paths {
        if path.is_dir() {
            let folder_files = list_definition_files(path)?;
            if folder_files.is_empty() {
                let message = format!("{} contains no .yaml, .yml or .json file", path.display());
                return Err(UsageError(message).into());
            }
            for path in folder_files {
                files.push(read_one(&path)?);
            }
        } else {
            files.push(read_one(path)?);
        }
    }
    Ok(files)
}

fn list_definition_files(folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries =
        fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?;
    let mut definition_files = Vec::new();
    for entry in entries {
        let path = entry.with_context(|| format!("cannot read {}", folder.display()))?.path();
        let ending = path.extension().and_then(|ending| ending.to_str());
        if matches!(ending, Some("yaml" | "yml" | "json")) {
            definition_files.push(path);
        }
    }
    definition_files.sort();
    Ok(definition_files)
}

fn read_one(path: &Path) -> anyhow::Result<DefinitionFile> {
    let text =
        fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(DefinitionFile { name: path.display().to_string(), text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_gives_its_definition_files_sorted_by_name() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [("b.yaml", "b"), ("a.yml", "a"), ("README.md", "no"), ("c.json", "c")]
        {
            fs::write(folder.path().join(name), text).unwrap();
        }
        let files = read(&[folder.path().to_owned()], None).unwrap();
        let texts: Vec<&str> = files.iter().map(|file| file.text.as_str()).collect();
        assert_eq!(texts, ["a", "b", "c"]);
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
    fn missing_file_is_named_in_the_error() {
        let missing = PathBuf::from("no-such-file.yaml");
        let message = read(&[missing], None).unwrap_err().to_string();
        assert_eq!(message, "cannot read no-such-file.yaml");
        let folder = tempfile::tempdir().unwrap();
        let error = read(&[folder.path().to_owned()], None).unwrap_err();
        assert!(error.is::<UsageError>());
    }
}
