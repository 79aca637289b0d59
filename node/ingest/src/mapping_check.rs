//! Compares new definitions with the records of their topics, for `atoll plan` and `atoll apply`: how
//! each feature is taken from a record, and which values will be refused.

#![allow(
    clippy::disallowed_methods,
    reason = "its timers use the runtime's clock, which tests and the simulator control"
)]

use super::{
    assignment::{FedView, SourceReadPlan, plan_source},
    connector::SourceConnector,
    decoder::{SourceDecoder, new_record_decoder},
    sample::read_sample,
};
use crate::record::{
    FieldProblem, FieldReport, IngestOutcome, MappingReport, RecordExplanation, SkipReason,
    schema_registry::RegisteredSchema,
};
use anyhow::{anyhow, bail};
use datapath::write::event_time_limits::is_too_old;
use futures::{StreamExt as _, stream};
use proto::{
    duration::format_in_words,
    hlc::Hlc,
    id::SourcePartition,
    plural::counted,
    reason::{ErrorReason, RequestError},
    time::EventTime,
    version::OrderBy,
};
use registry::{Catalog, Registry, source::SourceStart};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, timeout_at};
use wire::v1;

/// The number of records of a topic that are decoded.
const SAMPLE_RECORDS: usize = 20;
/// The timeout for the schemas and records of all sources. The whole command has 10 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(6);
/// The number of sources that are checked at the same time.
const CONCURRENT_SOURCES: usize = 8;

/// The mappings that change, and why some cannot be used.
#[derive(Debug, Default)]
pub struct CheckedMappings {
    pub mappings: Vec<v1::SourceMapping>,
    pub refusals: Vec<RequestError>,
}

/// The newest records of a topic.
struct DecodedSample {
    /// The partition and offset of each record.
    places: Vec<(SourcePartition, u64)>,
    /// What each record does to a view, by the label of the view.
    explanations: BTreeMap<String, Vec<RecordExplanation>>,
    /// The decoder that has read them.
    decoder: SourceDecoder,
    now: EventTime,
}

/// Checks each view that a source feeds and that is new or differs in `next`. It also decodes the
/// newest records, in the projects for which `reads_records` is true. A broker or schema registry that
/// does not answer prevents nothing.
pub async fn check_mappings(
    connector: &SourceConnector,
    present: &Catalog,
    next: &Registry,
    reads_records: impl Fn(&str) -> bool,
) -> CheckedMappings {
    let next = Catalog::from_registry(next, present);
    let deadline = Instant::now() + CHECK_TIMEOUT;
    let now = EventTime::saturating(connector.clock.now().wall_micros);
    let mut checks = Vec::new();
    let mut checked = CheckedMappings::default();
    // The views that join a source which is being read, each with its project.
    let mut late_views = BTreeSet::new();
    for source in next.registry().sources.values() {
        let plan = plan_source(&next, source);
        let present_source = present.registry().sources.get(&source.id);
        let present_plan = present_source.map(|source| plan_source(present, source));
        if present_plan.as_ref() != Some(&plan) && !plan.views.is_empty() {
            let reads_records = reads_records(plan.project.as_str());
            let fed_views = present_plan.map_or_default(|plan| plan.views);
            let is_late = |view: &&FedView| {
                !fed_views.is_empty() && fed_views.iter().all(|fed| fed.id != view.id)
            };
            let stays_read = plan.views.iter().any(|view| !is_late(&view));
            for view in plan.views.iter().filter(is_late) {
                match view.events_since {
                    None => drop(late_views.insert((plan.project.to_string(), view.label.clone()))),
                    Some(_) if stays_read && !plan.future_views(now, &next).contains(&view.id) => {
                        let problem = format!(
                            "may have read past `events.since`; choose a time more than {} ahead, \
                             or define a second source with the same topic",
                            format_in_words(next.max_future())
                        );
                        checked.refusals.push(refuse_since(view, &plan, &problem));
                    }
                    Some(_) => {}
                }
            }
            checked.refusals.extend(check_start(&plan, &fed_views, now));
            checks.push(check_source(connector, &next, plan, reads_records, deadline));
        }
    }
    let mut results = stream::iter(checks).buffered(CONCURRENT_SOURCES);
    while let Some(result) = results.next().await {
        checked.mappings.extend(result.mappings);
        checked.refusals.extend(result.refusals);
    }
    for mapping in &mut checked.mappings {
        if late_views.contains(&(mapping.project.clone(), mapping.view.clone())) {
            mapping.warnings.push(format!(
                "the source is being read, so the view gets only new records; for the earlier ones, run `atoll ingest replay {} --from TIME`",
                mapping.source
            ));
        }
    }
    checked
}

/// Refuses the new views that would lack the events between their `since` and the start of the source.
fn check_start(plan: &SourceReadPlan, fed_views: &[FedView], now: EventTime) -> Vec<RequestError> {
    if plan.source.settings.start == SourceStart::Earliest {
        return Vec::new();
    }
    let start = plan.source.start_millis().map_or(now.micros(), |millis| millis * 1_000);
    let has_gap = |view: &&FedView| {
        let is_new = fed_views.iter().all(|fed| fed.id != view.id);
        is_new && view.events_since.is_some_and(|since| (1..start).contains(&since.micros()))
    };
    let problem = "starts later than `events.since`, and nothing could add the events in between; choose a later \
                   `since`, or an earlier `start`";
    plan.views.iter().filter(has_gap).map(|view| refuse_since(view, plan, problem)).collect()
}

fn refuse_since(view: &FedView, plan: &SourceReadPlan, problem: &str) -> RequestError {
    let object = view.object_name.clone();
    let message = format!("{object}: source {} {problem}", plan.source.name);
    RequestError::for_field(ErrorReason::InvalidDefinition, object, message)
}

async fn check_source(
    connector: &SourceConnector,
    catalog: &Catalog,
    plan: SourceReadPlan,
    reads_records: bool,
    deadline: Instant,
) -> CheckedMappings {
    let sample = async {
        if plan.source.region != connector.region {
            // Its brokers may be unknown here.
            bail!("another region reads the source; send the command to that region");
        }
        if !reads_records {
            bail!("that needs a token with the roles registrar and reader");
        }
        decode_sample(connector, catalog, &plan).await
    };
    let (schema, sample) = tokio::join!(
        timeout_at(deadline, find_newest_schema(connector, &plan)),
        timeout_at(deadline, sample)
    );
    let schema =
        schema.unwrap_or_else(|_| Err(anyhow!("the schema registry did not answer in time")));
    let sample = sample.unwrap_or_else(|_| {
        let topic = &plan.source.settings.topic;
        Err(anyhow!("topic {topic} did not answer in time; check the brokers of the source"))
    });
    let mut checked = CheckedMappings::default();
    for view in &plan.views {
        check_mapping(catalog, &plan, view, &schema, &sample, &mut checked);
    }
    checked
}

async fn decode_sample(
    connector: &SourceConnector,
    catalog: &Catalog,
    plan: &SourceReadPlan,
) -> anyhow::Result<DecodedSample> {
    let topic = connector.open_topic(plan)?;
    let decoder = connector.open_decoder(plan)?;
    let records = read_sample(&*topic, None, SAMPLE_RECORDS).await?;
    if records.is_empty() {
        bail!("topic {} returned no records", plan.source.settings.topic);
    }
    let now = EventTime::saturating(connector.clock.now().wall_micros);
    let contents: Vec<_> = records.iter().map(|(_, record)| record).collect();
    let mut explanations = BTreeMap::<String, Vec<_>>::new();
    for (view, explanation) in decoder.explain(&contents, catalog, now).await?.into_iter().flatten()
    {
        explanations.entry(view).or_default().push(explanation);
    }
    Ok(DecodedSample {
        places: records.iter().map(|(partition, record)| (*partition, record.offset)).collect(),
        explanations,
        decoder,
        now,
    })
}

impl DecodedSample {
    /// Returns a warning if the view would serve none of the rows.
    fn warn_about_old_rows(&self, view: &FedView, catalog: &Catalog) -> Option<String> {
        let stored_view = catalog.view(view.id)?;
        let now = Hlc::from_millis(self.now.micros() / 1_000);
        let are_too_old: Vec<bool> = self.explanations[&view.label]
            .iter()
            .filter_map(|explanation| match &explanation.outcome {
                IngestOutcome::Write(row) => {
                    Some(row.event_time.is_some_and(|time| is_too_old(time, stored_view, now)))
                }
                IngestOutcome::Skip(SkipReason::TooLate) => Some(true),
                _ => None,
            })
            .collect();
        let are_all_too_old = !are_too_old.is_empty() && !are_too_old.contains(&false);
        (are_all_too_old && stored_view.definition.order_by == OrderBy::EventTime).then(|| {
            format!(
                "all recent rows ({} checked) are already expired by the view's ttl or max_late; check from.event_time, and \
                 the source's time_zone",
                are_too_old.len()
            )
        })
    }

    /// Returns a warning if rows would lose to the ones before them. That is right for late events, and
    /// wrong for the updates of a table, so the user has to say which they are.
    fn warn_about_late_rows(&self, view: &FedView, catalog: &Catalog) -> Option<String> {
        let field = &view.mapping.event_time.as_ref()?.field;
        let mut newest_by_key = BTreeMap::new();
        let mut count = 0;
        for explanation in
            self.explanations[&view.label].iter().filter(|explanation| !explanation.is_window())
        {
            match &explanation.outcome {
                IngestOutcome::Write(row) => {
                    let newest = newest_by_key.entry(row.key.as_bytes()).or_default();
                    count += usize::from(row.event_time < *newest);
                    *newest = row.event_time.max(*newest);
                }
                IngestOutcome::Delete { key, .. } => drop(newest_by_key.remove(key.as_bytes())),
                _ => {}
            }
        }
        (count > 0 && catalog.view(view.id)?.definition.order_by == OrderBy::EventTime).then(|| {
            format!(
                "{} would be ignored for having an older event time in {field} than an earlier \
                 row of the same key; if the last row of a key must win, as in a Top-N, remove \
                 from.event_time",
                counted(count, "recent row")
            )
        })
    }

    /// Returns a warning if the view would refuse some records.
    fn warn_about_refusals(&self, view: &str) -> Option<String> {
        let records = self.places.iter().zip(&self.explanations[view]);
        let mut refusals = records.filter_map(|(place, explanation)| {
            let IngestOutcome::Refuse(error) = &explanation.outcome else {
                return None;
            };
            Some((place, error))
        });
        let ((partition, offset), error) = refusals.next()?;
        let field = match error.field.as_str() {
            "" => String::new(),
            field => format!(", field {field}"),
        };
        Some(format!(
            "{} of {} recent records would be refused, for example partition {partition}, offset {offset}{field}: {}",
            1 + refusals.count(),
            self.places.len(),
            error.message
        ))
    }
}

/// The newest schema of a topic, or why it is not known.
async fn find_newest_schema(
    connector: &SourceConnector,
    plan: &SourceReadPlan,
) -> anyhow::Result<Option<RegisteredSchema>> {
    let options = &plan.source.settings;
    let Some(name) = &options.registry else {
        return Ok(None);
    };
    let registry = connector.open_schema_registry(name)?;
    let newest = registry.newest(&options.topic).await;
    newest.map_err(|error| error.refusal().into())
}

fn check_mapping(
    catalog: &Catalog,
    plan: &SourceReadPlan,
    view: &FedView,
    schema: &anyhow::Result<Option<RegisteredSchema>>,
    sample: &anyhow::Result<DecodedSample>,
    checked: &mut CheckedMappings,
) {
    let object = view.object_name.clone();
    let decoder = match new_record_decoder(plan, view) {
        Ok(decoder) => decoder,
        Err(error) => {
            let message = format!("{}: {}", error.field, error.message);
            let refusal = RequestError::for_field(error.reason, object, message);
            return checked.refusals.push(refusal);
        }
    };
    if let Ok(sample) = sample {
        decoder.record_key_check(sample.decoder.key_check(view.id));
    }
    let records = sample.as_ref();
    let records = records.map_or(&[][..], |sample| &sample.explanations[&view.label]);
    let now = sample.as_ref().map_or(EventTime::MAX, |sample| sample.now);
    let MappingReport { format, fields, mut warnings } =
        decoder.check(schema.as_ref().ok().and_then(Option::as_ref), records, now);
    if let Err(error) = schema {
        warnings.push(format!("the fields were not compared with a schema: {error}"));
    }
    match sample {
        Ok(sample) => {
            warnings.extend(sample.warn_about_refusals(&view.label));
            warnings.extend(sample.warn_about_old_rows(view, catalog));
            warnings.extend(sample.warn_about_late_rows(view, catalog));
        }
        Err(reason) => warnings.push(format!("no records were checked: {reason}")),
    }
    for field in &fields {
        if let Some(FieldProblem::Refused(problem)) = &field.problem {
            let message = format!(
                "{}: {} cannot be taken from {}: {problem}",
                if view.events_since.is_some() { "events" } else { "from" },
                field.name,
                field.field
            );
            let refusal =
                RequestError::for_field(ErrorReason::InvalidDefinition, object.clone(), message);
            checked.refusals.push(refusal);
        }
    }
    checked.mappings.push(v1::SourceMapping {
        project: plan.project.to_string(),
        source: plan.source.name.to_string(),
        view: view.label.clone(),
        format,
        is_stream: view.kind_name == "stream",
        fields: fields.into_iter().map(mapped_field).collect(),
        warnings,
    });
}

fn mapped_field(report: FieldReport) -> v1::MappedField {
    let problem = report.problem.map(|problem| match problem {
        FieldProblem::Refused(problem) | FieldProblem::Partial(problem) => problem,
    });
    v1::MappedField {
        name: report.name,
        r#type: report.ty,
        field: report.field,
        field_type: report.field_type,
        problem: problem.unwrap_or_default(),
    }
}
