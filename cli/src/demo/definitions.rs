//! The definition files of `examples/`, which are compiled into the program, and the views that they
//! define.

use anyhow::Context as _;
use client::definition::{ClientEntity, ClientFeature, ClientView, ViewSchema};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use wire::v1;

/// The project that all files define.
pub const PROJECT: &str = "shop";
/// The stream that feeds the windows of customers and of items.
pub const STREAM: &str = "invoice_lines";
/// The feature service for one customer and items.
pub const ITEM_SERVICE: &str = "item_ranking_v1";
/// The feature service for one customer and articles.
pub const ARTICLE_SERVICE: &str = "article_ranking_v1";

const FILES: [(&str, &str); 6] = [
    ("examples/shop/customers.yaml", include_str!("../../../examples/shop/customers.yaml")),
    ("examples/shop/items.yaml", include_str!("../../../examples/shop/items.yaml")),
    ("examples/shop/articles.yaml", include_str!("../../../examples/shop/articles.yaml")),
    ("examples/shop/services.yaml", include_str!("../../../examples/shop/services.yaml")),
    ("examples/stream/activity.yaml", include_str!("../../../examples/stream/activity.yaml")),
    ("examples/stream/purchases.yaml", include_str!("../../../examples/stream/purchases.yaml")),
];

/// The part of a definition file that the demo needs.
#[derive(Debug, Deserialize)]
struct File {
    #[serde(default)]
    entities: Vec<ClientEntity>,
    #[serde(default)]
    streams: Vec<Stream>,
    #[serde(default)]
    views: Vec<ClientView>,
}

#[derive(Debug, Deserialize)]
struct Stream {
    name: String,
    fields: Vec<ClientFeature>,
}

/// The files, in the form in which they are sent to the registry.
pub fn files() -> Vec<v1::DefinitionFile> {
    FILES
        .iter()
        .map(|(name, text)| v1::DefinitionFile {
            name: (*name).to_owned(),
            text: (*text).to_owned(),
        })
        .collect()
}

/// A change that the demo proposes, and does not apply.
pub fn proposal() -> v1::DefinitionFile {
    let text = include_str!("../../../examples/proposal/returns.yaml");
    v1::DefinitionFile { name: "examples/proposal/returns.yaml".into(), text: text.into() }
}

/// Returns a view with the join keys of its entity.
pub fn view_schema(view: &str) -> anyhow::Result<ViewSchema> {
    let files = parse_files()?;
    let view = files
        .iter()
        .flat_map(|file| &file.views)
        .find(|candidate| candidate.name == view)
        .with_context(|| format!("examples/shop defines no view {view}"))?;
    let entity = files
        .iter()
        .flat_map(|file| &file.entities)
        .find(|entity| Some(&entity.name) == view.entity.as_ref())
        .with_context(|| format!("examples/shop defines no entity of view {}", view.name))?;
    Ok(ViewSchema {
        project: PROJECT.to_owned(),
        created_revision: 0,
        view: view.clone(),
        keys: entity.keys.clone(),
    })
}

/// Returns the fields of [`STREAM`].
pub fn stream_fields() -> anyhow::Result<Vec<ClientFeature>> {
    let mut streams = parse_files()?.into_iter().flat_map(|file| file.streams);
    let stream = streams.find(|stream| stream.name == STREAM);
    Ok(stream.with_context(|| format!("examples/stream defines no stream {STREAM}"))?.fields)
}

fn parse_files() -> anyhow::Result<Vec<File>> {
    let parse = |text| {
        let mut file: Json = serde_saphyr::from_str(text)?;
        // Computed features have no `type`, and are never written.
        let views = file.get_mut("views").and_then(Json::as_array_mut).into_iter().flatten();
        views
            .filter(|view| view.get("stream").is_some())
            .for_each(|view| view["features"] = json!([]));
        anyhow::Ok(serde_json::from_value(file)?)
    };
    FILES
        .iter()
        .map(|(name, text)| parse(text).with_context(|| format!("cannot read {name}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::shop::{EVENT, customer, item};

    fn assert_defined(view: &str, key: &str, features: &[(&str, &str)]) {
        let view_schema = view_schema(view).unwrap();
        assert_eq!(view_schema.keys[0].name, key);
        assert_columns(view, view_schema.view.written_columns(), features);
    }

    fn assert_columns(target: &str, columns: &[ClientFeature], features: &[(&str, &str)]) {
        let defined: Vec<(String, String)> =
            columns.iter().map(|feature| (feature.name.clone(), feature.ty.to_string())).collect();
        let computed: Vec<(String, String)> =
            features.iter().map(|(name, ty)| ((*name).to_owned(), (*ty).to_owned())).collect();
        assert_eq!(defined, computed, "{target}");
    }

    #[test]
    fn written_columns_match_the_definitions() {
        assert_columns(STREAM, &stream_fields().unwrap(), &EVENT);
        assert_defined("customer_profile", "customer_id", &customer::PROFILE);
        assert_defined("item_catalog", "stock_code", &item::CATALOG);
        assert_eq!(view_schema("article_features").unwrap().view.features.len(), 58);
        for service in [ITEM_SERVICE, ARTICLE_SERVICE] {
            let definition = format!("- name: {service}\n");
            assert!(FILES.iter().any(|(_, text)| text.contains(&definition)));
        }
    }
}
