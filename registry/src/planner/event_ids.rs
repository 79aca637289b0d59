//! The `event_id` and the `max_late` of a stream. A stream can get an id later, but never loses it.

use super::draft::PlanDraft;
use crate::{
    aggregation::EventField,
    state::{View, feature_id},
    stream::{Stream, StreamDefinition, ids::DEFAULT_MAX_LATE},
};
use proto::{
    id::{FeatureId, SourceId},
    name::Name,
    reason::ErrorReason,
    suggestion::suggest_names,
    types::ScalarType,
};
use std::{collections::BTreeMap, time::Duration};

const MIN_MAX_LATE: Duration = Duration::from_secs(1);

impl PlanDraft {
    /// `earlier_topics` are those that the stream has read without an id.
    pub(super) fn resolve_event_ids(
        &mut self,
        stream: &mut Stream,
        definition: &StreamDefinition,
        earlier_topics: &BTreeMap<String, SourceId>,
        object: &str,
    ) {
        if let Some(name) = &definition.event_id {
            match (find_id_field(&stream.events.fields, name), &stream.ids) {
                (Ok(field), None) => {
                    stream.ids = Some(self.registry.new_event_ids(field, earlier_topics));
                }
                (Ok(field), Some(ids)) if field == ids.field => {}
                (Ok(_), Some(_)) => {
                    let message = format!(
                        "{object}: its event_id cannot change, because copies of earlier events \
                         would count again; define another stream"
                    );
                    return self.refuse(ErrorReason::IncompatibleChange, object, message);
                }
                (Err(problem), _) => {
                    let message = format!("{object}: {problem}");
                    return self.refuse(ErrorReason::InvalidDefinition, object, message);
                }
            }
        }
        let wanted = definition.max_late.as_ref();
        let problem = match &mut stream.ids {
            None if wanted.is_some() => {
                "max_late says how long the ids of events are kept; add an event_id, or remove max_late"
            }
            None => return,
            Some(_) if wanted.is_some_and(|span| span.duration() < MIN_MAX_LATE) => {
                "max_late must be at least 1s"
            }
            Some(ids) => {
                ids.max_late = self.resolve_fixed_setting(wanted, &ids.max_late, DEFAULT_MAX_LATE);
                return;
            }
        };
        self.refuse(ErrorReason::InvalidDefinition, object, format!("{object}: {problem}"));
    }

    pub(super) fn alter_event_ids(
        &mut self,
        view: &mut View,
        present: &View,
        definition: &StreamDefinition,
        object: &str,
    ) {
        let before = present.stream.as_ref().expect("the caller has found a stream");
        let stream = view.stream.as_mut().expect("the caller has found a stream");
        self.resolve_event_ids(stream, definition, &before.topics, object);
        if let Some((before, ids)) = before.ids.as_ref().zip(stream.ids.as_mut())
            && before.max_late.duration() != ids.max_late.duration()
        {
            ids.max_late_changed_at = self.registry.next_revision();
        }
        let project = present.project;
        let [from, to] =
            [before, &*stream].map(|stream| stream.id_field().map_or_default(ToString::to_string));
        self.add_setting_change(project, object, "event_id", from, to);
        let [from, to] = [before, &*stream]
            .map(|stream| stream.ids.as_ref().map_or_default(|ids| ids.max_late.to_string()));
        self.add_setting_change(project, object, "max_late", from, to);
    }
}

fn find_id_field(fields: &[EventField], name: &Name) -> Result<FeatureId, String> {
    let Some(index) = fields.iter().position(|field| field.name == *name) else {
        let names = fields.iter().map(|field| field.name.as_str());
        let hint = suggest_names(name.as_str(), names, "fields");
        return Err(format!("its event_id {name} is none of its fields; {hint}"));
    };
    if fields[index].is_derived() {
        return Err(format!(
            "its event_id {name} is a derived field, but writers must send the id of an event"
        ));
    }
    match fields[index].ty {
        ScalarType::String | ScalarType::Bytes | ScalarType::Int32 | ScalarType::Int64 => {
            Ok(feature_id(index))
        }
        ty @ (ScalarType::Bool
        | ScalarType::Float32
        | ScalarType::Float64
        | ScalarType::Timestamp) => Err(format!(
            "its event_id {name} has the type {}, but an id must be a string, bytes or an integer",
            ty.as_str()
        )),
    }
}
