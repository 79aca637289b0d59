//! Reads the news articles: 58 features each, with the date in the URL as the event time.

use super::{data, definitions, shop_views};
use anyhow::Context as _;
use arrow_array::RecordBatch;
use client::time_zone::DeclaredZone;
use client::{column::CellInput, definition::ViewSchema, load::arrow_value, rows::TypedRow};
use jiff::{civil::Date, tz::TimeZone};
use proto::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use wire::v1;

/// Returns the URLs of all articles, and their rows in requests of bounded size.
pub fn load_articles() -> anyhow::Result<(Vec<String>, Vec<v1::ViewRows>)> {
    let view_schema = definitions::view_schema("article_features")?;
    let mut urls = Vec::new();
    let mut writes = Vec::new();
    for batch in data::articles()? {
        let rows = read_rows(&view_schema, &batch)?;
        urls.extend(rows.iter().filter_map(|row| match row.keys.first() {
            Some(TypedValue::String(url)) => Some(url.clone()),
            _ => None,
        }));
        writes.push(shop_views::encode_rows(&view_schema, rows)?);
    }
    Ok((urls, writes))
}

fn read_rows(view_schema: &ViewSchema, batch: &RecordBatch) -> anyhow::Result<Vec<TypedRow>> {
    let schema = batch.schema();
    let fields = schema.fields().iter();
    let columns: Vec<(usize, FeatureType)> = view_schema
        .view
        .features
        .iter()
        .map(|feature| {
            // The data spells some of its columns in capitals.
            let matches = |name: &str| name.eq_ignore_ascii_case(&feature.name);
            let index = fields.clone().position(|field| matches(field.name()));
            let index = index
                .with_context(|| format!("the articles file has no column {}", feature.name))?;
            Ok((index, feature.ty))
        })
        .collect::<anyhow::Result<_>>()?;
    let urls = batch.column_by_name("url").context("the articles file has no column url")?;
    (0..batch.num_rows())
        .map(|row| {
            let key = arrow_value::read(
                urls,
                row,
                FeatureType::Scalar(ScalarType::String),
                &DeclaredZone::default(),
            )?;
            let TypedValue::String(url) = &key else {
                anyhow::bail!("an article of the articles file has no url");
            };
            let event_time = date_from_url(url)
                .with_context(|| format!("the article url {url} contains no date"))?;
            let cells = columns.iter().map(|(index, ty)| {
                arrow_value::read(batch.column(*index), row, *ty, &DeclaredZone::default())
                    .map(CellInput::Value)
            });
            Ok(TypedRow {
                cells: cells.collect::<Result<_, _>>()?,
                keys: vec![key],
                event_time: Some(event_time),
            })
        })
        .collect()
}

/// The day in a URL such as `http://host/2013/01/08/title/`: midnight UTC in microseconds since
/// 1970.
pub fn date_from_url(url: &str) -> Option<i64> {
    let parts: Vec<&str> = url.split('/').collect();
    parts.windows(3).find_map(|parts| {
        let [year, month, day] = parts else {
            return None;
        };
        let is_date = year.len() == 4 && month.len() == 2 && day.len() == 2;
        let date = is_date.then(|| {
            Date::new(year.parse().ok()?, month.parse().ok()?, day.parse().ok()?).ok()
        })??;
        let midnight = date.to_zoned_datetime(TimeZone::UTC).ok()?;
        Some(midnight.timestamp().as_microsecond())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_time_is_the_date_in_the_url() {
        let url = "http://mashable.com/2013/01/08/artist-drone-pilots-craigslist-fbi/";
        assert_eq!(date_from_url(url), Some(1_357_603_200_000_000));
        assert_eq!(date_from_url("http://host/2013/13/08/title/"), None);
        assert_eq!(date_from_url("http://host/title/"), None);
    }

    #[test]
    fn all_articles_have_58_features_and_an_event_time() {
        let (urls, writes) = load_articles().unwrap();
        assert_eq!(urls.len(), 9_874);
        let rows: usize = writes.iter().map(|rows| rows.event_times_us.len()).sum();
        assert_eq!(rows, 9_874);
        for rows in &writes {
            assert_eq!(rows.features.len(), 58);
            assert!(rows.features.iter().all(|column| column.cells.is_empty()));
        }
        let first = &writes[0].features;
        assert_eq!((first[0].feature.as_str(), first[0].i64[0]), ("n_tokens_title", 12));
        let topic = first.iter().find(|column| column.feature == "lda_00").unwrap();
        assert_eq!(topic.f64[0].to_bits(), 0.033_832_148_f64.to_bits());
    }
}
