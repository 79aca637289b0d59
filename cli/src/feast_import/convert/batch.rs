//! Turns the table or the query of a view's batch source into `batch`.

use crate::feast_import::registry::{DataSource, SqlOptions, ViewMeta};
use jiff::{Timestamp, tz::Offset};
use proto::name::{EVENT_TIME, Name};
use serde_json::{Value, json};

pub(super) const ADVICE: &str = "Feast does not record a schedule, so each `batch` has daily periods; \
     check its `start`, and set `ready_after` to the time that the warehouse needs to complete a day";
const YEAR_SECONDS: i64 = 365 * 86_400;

/// Returns `None` for a source that is no table and no query, such as a file. `columns` has the names of
/// the join keys and the features in Feast.
pub(super) fn convert_batch_source<'a>(
    source: &DataSource,
    meta: &ViewMeta,
    columns: impl Iterator<Item = &'a String>,
) -> Option<Value> {
    let relation = find_relation(source).filter(|_| !source.timestamp_field.is_empty())?;
    let mark = if source.bigquery.is_some() || source.spark.is_some() { '`' } else { '"' };
    let find_column = |name: &str| {
        let mapped = source.field_mapping.iter().find(|(_, in_feast)| *in_feast == name);
        quote(mapped.map_or(name, |(column, _)| column), mark)
    };
    let select = |name: &str, in_atoll: &str| match (find_column(name), quote(in_atoll, mark)) {
        (column, alias) if column == alias => column,
        (column, alias) => format!("{column} AS {alias}"),
    };
    let mut selected: Vec<_> =
        columns.map(|name| select(name, Name::from_foreign(name).as_str())).collect();
    selected.push(select(&source.timestamp_field, EVENT_TIME));
    let time = find_column(&source.timestamp_field);
    let mut query = format!(
        "SELECT {}\nFROM {relation}\nWHERE {time} >= $start AND {time} < $end\n",
        selected.join(", ")
    );
    if !source.created_timestamp_column.is_empty() {
        // Of two rows with the same key and time, the later one wins.
        query += &format!("ORDER BY {}\n", find_column(&source.created_timestamp_column));
    }
    Some(json!({
        "connection": "warehouse",
        "query": query,
        "event_time": EVENT_TIME,
        "start": choose_start(meta)?,
        "every": "1d",
    }))
}

/// Returns what follows `FROM`. Each kind of source names its table as Feast does.
fn find_relation(source: &DataSource) -> Option<String> {
    let custom = source.custom.as_ref();
    let custom: Option<SqlOptions> =
        custom.and_then(|options| serde_json::from_slice(&options.configuration).ok());
    let DataSource { bigquery, redshift, snowflake, spark, trino, athena, .. } = source;
    let kinds = [bigquery, redshift, snowflake, spark, trino, athena, &custom];
    let options = kinds.into_iter().flatten().next()?;
    let table = options.table();
    if table.is_empty() {
        let query = options.query().trim().trim_end_matches(';');
        return (!query.is_empty()).then(|| format!("(\n{query}\n) AS source"));
    }
    if bigquery.is_some() {
        return Some(quote(&table.replace(':', "."), '`'));
    }
    if redshift.is_none() && snowflake.is_none() && athena.is_none() {
        return Some(table.to_owned());
    }
    let database = if snowflake.is_some() { options.database() } else { "" };
    let parts = [database, options.schema(), table].into_iter().filter(|part| !part.is_empty());
    Some(parts.map(|part| quote(part, '"')).collect::<Vec<_>>().join("."))
}

fn quote(name: &str, mark: char) -> String {
    format!("{mark}{}{mark}", name.replace(mark, &format!("{mark}{mark}")))
}

/// The day a year before the view's creation, or the first one that Feast has materialized.
fn choose_start(meta: &ViewMeta) -> Option<String> {
    let starts = meta.materializations.iter().filter_map(|period| Some(period.start?.seconds));
    // A start in 1970 stands for no limit.
    let starts = starts.filter(|seconds| *seconds > YEAR_SECONDS);
    let seconds = starts.fold(meta.created_at?.seconds - YEAR_SECONDS, i64::min);
    Some(Offset::UTC.to_datetime(Timestamp::from_second(seconds).ok()?).date().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_warehouse_names_its_table_in_its_own_way() {
        let options = |table: &str| {
            let [table, schema, database] =
                [table, "PUBLIC", "SHOP"].map(|name| Some(name.to_owned()));
            Some(SqlOptions { table, query: None, schema, database })
        };
        let sources = [
            DataSource { snowflake: options("a\"b"), ..Default::default() },
            DataSource { redshift: options("stats"), ..Default::default() },
            DataSource { bigquery: options("shop:marts.stats"), ..Default::default() },
            DataSource { spark: options("marts.stats"), ..Default::default() },
        ];
        let expected = [
            r#""SHOP"."PUBLIC"."a""b""#,
            r#""PUBLIC"."stats""#,
            "`shop.marts.stats`",
            "marts.stats",
        ];
        assert_eq!(sources.map(|source| find_relation(&source).unwrap()), expected);
        assert_eq!(find_relation(&DataSource { spark: options(""), ..Default::default() }), None);
    }
}
