//! Loads settings from the defaults, a file and the environment, and records the source of each
//! key. The file overrides the defaults, and the environment overrides the file.

use super::{NodeConfig, node::is_same_key};
use anyhow::bail;
use serde::de::DeserializeOwned;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};
use toml::{Table, Value};

/// Environment variables with this prefix override a node's file: `ATOLL_SECTION__KEY`.
const PREFIX: &str = "ATOLL_";
/// Environment variables of the client, which share the prefix.
const CLIENT_VARIABLES: [&str; 6] = [
    "ATOLL_GATEWAY",
    "ATOLL_TOKEN",
    "ATOLL_TOKEN_FILE",
    "ATOLL_CA_FILE",
    "ATOLL_CLIENT_CERTIFICATE_FILE",
    "ATOLL_CLIENT_KEY_FILE",
];

/// Begins the source of a key that a variable has set.
const ENVIRONMENT: &str = "environment";
/// The sections with user names and passwords.
const CREDENTIALS: &str = "credentials";

/// The settings could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("read settings from {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    /// The text is not TOML, or has an unknown key or an invalid value.
    #[error("invalid settings in {path}: {message}")]
    Invalid {
        path: PathBuf,
        /// The error, and what to change.
        message: String,
    },
}

/// Reads settings from a file; variables of the `environment` override its keys. Returns the
/// settings with the source of each key.
pub fn load<T: DeserializeOwned>(
    path: &Path,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<(T, BTreeMap<String, String>), ConfigError> {
    let text = std::fs::read_to_string(path)
        .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    let invalid = |message: String| ConfigError::Invalid { path: path.to_owned(), message };
    let mut table: Table = toml::from_str(&text).map_err(|error| invalid(one_line(&error)))?;
    refuse_passwords(&table).map_err(|error| invalid(error.to_string()))?;
    let mut sources = BTreeMap::new();
    record_sources("", &table, &path.display().to_string(), &mut sources);
    set_from_environment(&mut table, environment, &mut sources);
    let settings = deserialize(table, &sources, path)?;
    Ok((settings, sources))
}

/// Converts the table. An error names the variable that set the key, if one did, and else `path`.
fn deserialize<T: DeserializeOwned>(
    table: Table,
    sources: &BTreeMap<String, String>,
    path: &Path,
) -> Result<T, ConfigError> {
    serde_path_to_error::deserialize(table).map_err(|error| {
        let source = sources.get(&error.path().to_string());
        let variable = source.filter(|source| source.starts_with(ENVIRONMENT));
        ConfigError::Invalid {
            path: variable.map_or(path, Path::new).to_owned(),
            message: one_line(error.inner()),
        }
    })
}

/// Lets variables of the `environment` override settings that come from no file.
pub fn override_settings(
    settings: &NodeConfig,
    mut sources: BTreeMap<String, String>,
    environment: impl Iterator<Item = (String, String)>,
) -> Result<(NodeConfig, BTreeMap<String, String>), ConfigError> {
    let mut table = Table::try_from(settings).expect("settings are a table");
    set_from_environment(&mut table, environment, &mut sources);
    let settings = deserialize(table, &sources, Path::new("the environment"))?;
    Ok((settings, sources))
}

/// Sets the keys that variables of the environment name, and records them as their source.
fn set_from_environment(
    table: &mut Table,
    environment: impl Iterator<Item = (String, String)>,
    sources: &mut BTreeMap<String, String>,
) {
    for (variable, text) in environment {
        if let Some(key) = parse_key(&variable) {
            // A password of digits is still text.
            let is_secret = key.first().is_some_and(|section| section == CREDENTIALS);
            let value = if is_secret { Value::String(text) } else { parse_value(&text) };
            let key = set_key(table, &key, value);
            sources.insert(key, format!("{ENVIRONMENT} {variable}"));
        }
    }
}

/// Formats the effective settings as a file, each key with its source in a comment.
pub fn print_with_sources(settings: &NodeConfig, sources: &BTreeMap<String, String>) -> String {
    let table = Table::try_from(settings).expect("settings are a table");
    let mut out = String::new();
    for (section, values) in &table {
        if let Value::Table(values) = values {
            print_section(section, values, sources, &mut out);
        }
        // A list of sections comes from one source as a whole.
        for values in values.as_array().into_iter().flatten().filter_map(Value::as_table) {
            let source = sources.get(section).map_or("default", String::as_str);
            out.push_str(&format!("[[{section}]]  # {source}\n"));
            out.extend(values.iter().map(|(key, value)| format!("{key} = {value}\n")));
        }
    }
    out
}

fn print_section(
    section: &str,
    values: &Table,
    sources: &BTreeMap<String, String>,
    out: &mut String,
) {
    let path = |key: &str| format!("{section}.{key}");
    if values.values().any(|value| !value.is_table()) || values.is_empty() {
        out.push_str(&format!("[{section}]\n"));
    }
    for (key, value) in values {
        if !value.is_table() {
            let source = sources.get(&path(key)).map_or("default", String::as_str);
            out.push_str(&format!("{key} = {value}  # {source}\n"));
        }
    }
    for (key, value) in values {
        if let Value::Table(inner) = value {
            print_section(&path(key), inner, sources, out);
        }
    }
}

/// Rejects passwords in the settings file, which many people can read. A secret belongs in a file
/// of its own or in the environment.
fn refuse_passwords(table: &Table) -> anyhow::Result<()> {
    let sections = table.get(CREDENTIALS).and_then(Value::as_table);
    let mut sections = sections.into_iter().flatten();
    let has_password = |section: &Value| section.get("password").is_some();
    match sections.find(|(_, section)| has_password(section)) {
        Some((name, _)) => bail!(
            "credentials.{name}.password must not be in the settings file; put it into a file of its own and name that in credentials.{name}.password_file, \
             or set {PREFIX}CREDENTIALS__{}__PASSWORD in the environment",
            name.to_uppercase().replace('-', "_")
        ),
        None => Ok(()),
    }
}

fn one_line(error: &toml::de::Error) -> String {
    error.to_string().split_whitespace().collect::<Vec<_>>().join(" ")
}

fn parse_key(variable: &str) -> Option<Vec<String>> {
    let rest = variable.strip_prefix(PREFIX).filter(|_| !CLIENT_VARIABLES.contains(&variable))?;
    rest.contains("__").then(|| rest.split("__").map(str::to_lowercase).collect())
}

/// Parses a value as TOML, or uses the text itself where that fails.
fn parse_value(text: &str) -> Value {
    let parsed: Option<Table> = toml::from_str(&format!("value = {text}")).ok();
    parsed
        .and_then(|mut table| table.remove("value"))
        .unwrap_or_else(|| Value::String(text.to_owned()))
}

/// Sets a key, in an existing section if one has the same name. Returns the full name of the key.
fn set_key(table: &mut Table, key: &[String], value: Value) -> String {
    match key {
        [] => String::new(),
        [last] => {
            table.insert(last.clone(), value);
            last.clone()
        }
        [section, rest @ ..] => {
            let existing_section = table.keys().find(|known| is_same_key(known, section));
            let section = existing_section.unwrap_or(section).clone();
            let inner = table.entry(&section).or_insert_with(|| Value::Table(Table::new()));
            if !inner.is_table() {
                *inner = Value::Table(Table::new());
            }
            let inner = inner.as_table_mut().expect("it was made a table");
            format!("{section}.{}", set_key(inner, rest, value))
        }
    }
}

fn record_sources(
    prefix: &str,
    table: &Table,
    source: &str,
    sources: &mut BTreeMap<String, String>,
) {
    for (key, value) in table {
        let path = if prefix.is_empty() { key.clone() } else { format!("{prefix}.{key}") };
        match value {
            Value::Table(inner) => record_sources(&path, inner, source, sources),
            _ => {
                sources.insert(path, source.to_owned());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ByteSize, ClusterConfig};
    use std::io::Write;

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    const NODE: &str = "[node]\nname = \"eu-1\"\nregion = \"eu\"\ndata_dir = \"/tmp/x\"\n[store]\nmax_bytes = \"1GiB\"\n";

    fn environment(pairs: &[(&str, &str)]) -> impl Iterator<Item = (String, String)> {
        pairs
            .iter()
            .map(|(key, value)| ((*key).into(), (*value).into()))
            .collect::<Vec<_>>()
            .into_iter()
    }

    #[test]
    fn environment_overrides_file_and_file_overrides_defaults() {
        let pairs = [
            ("ATOLL_NODE__NAME", "eu-9"),
            ("ATOLL_GATEWAY", "x"),
            ("ATOLL_CLUSTER__SEEDS", "[\"a:1\"]"),
        ];
        let (settings, sources): (NodeConfig, _) =
            load(file(NODE).path(), environment(&pairs)).unwrap();
        assert_eq!((settings.node.name.as_str(), settings.cluster.seeds.len()), ("eu-9", 1));
        assert_eq!(settings.store.max_bytes, ByteSize(1 << 30));
        let printed = print_with_sources(&settings, &sources);
        assert!(printed.contains("name = \"eu-9\"  # environment ATOLL_NODE__NAME"), "{printed}");
        assert!(printed.contains("segment_bytes = \"64MiB\"  # default"), "{printed}");
    }

    #[test]
    fn invalid_value_is_blamed_on_its_source() {
        let error_of = |text: &str, pairs| {
            let loaded = load::<NodeConfig>(file(text).path(), environment(pairs));
            loaded.unwrap_err().to_string()
        };
        let error = error_of(NODE, &[("ATOLL_NODE__MEMORY", "plenty")]);
        assert!(error.contains("in environment ATOLL_NODE__MEMORY:"), "{error}");
        let error = error_of(&NODE.replace("1GiB", "plenty"), &[("ATOLL_NODE__MEMORY", "1GiB")]);
        assert!(!error.contains("environment") && error.contains("store.max_bytes"), "{error}");
    }

    const CREDENTIALS: &str =
        "[credentials.kafka-eu]\nusername = \"atoll\"\npassword_file = \"/etc/atoll/kafka-eu\"\n";

    #[test]
    fn credentials_come_from_the_file_and_the_environment_and_passwords_are_not_printed() {
        let pairs = [
            ("ATOLL_CREDENTIALS__KAFKA_EU__USERNAME", "other"),
            ("ATOLL_CREDENTIALS__KAFKA_EU__PASSWORD", "12345"),
            ("ATOLL_CREDENTIALS__KAFKA_US__USERNAME", "third"),
        ];
        let file = file(&format!("{NODE}{CREDENTIALS}"));
        let (settings, sources): (NodeConfig, _) = load(file.path(), environment(&pairs)).unwrap();
        let eu = settings.find_credentials("kafka-eu").unwrap();
        assert_eq!(eu.username.as_deref(), Some("other"));
        assert_eq!(eu.password.as_ref().map(|password| password.0.as_str()), Some("12345"));
        assert_eq!(settings.credentials.len(), 2);
        let us = settings.find_credentials("kafka-us").unwrap();
        assert_eq!(us.username.as_deref(), Some("third"));
        let printed = print_with_sources(&settings, &sources);
        let expected = "[credentials.kafka-eu]\npassword_file = \"/etc/atoll/kafka-eu\"  # ";
        assert!(printed.contains(expected), "{printed}");
        let expected = "username = \"other\"  # environment ATOLL_CREDENTIALS__KAFKA_EU__USERNAME";
        assert!(printed.contains(expected), "{printed}");
        assert!(!printed.contains("12345"), "{printed}");
    }

    #[test]
    fn password_in_settings_file_is_refused_with_the_right_way() {
        let text = format!("{NODE}{CREDENTIALS}password = \"hunter2\"\n");
        let error = load::<NodeConfig>(file(&text).path(), environment(&[])).unwrap_err();
        let error = error.to_string();
        assert!(
            error.contains("ATOLL_CREDENTIALS__KAFKA_EU__PASSWORD") && !error.contains("hunter2"),
            "{error}"
        );
    }

    #[test]
    fn error_names_the_unknown_key() {
        let error =
            load::<NodeConfig>(file(&format!("{NODE}colour = 1\n")).path(), environment(&[]))
                .unwrap_err();
        assert!(error.to_string().contains("colour"), "{error}");
    }

    #[test]
    fn invalid_cluster_settings_are_refused_with_what_to_change() {
        let text =
            "[cluster]\nname = \"c\"\n[[region]]\nname = \"eu\"\ncopies = 2\nmin_in_sync = 3\n";
        let (settings, _): (ClusterConfig, _) = load(file(text).path(), environment(&[])).unwrap();
        assert!(settings.check().unwrap_err().to_string().contains("min_in_sync from 1 to copies"));
        ClusterConfig::single().check().unwrap();
    }
}
