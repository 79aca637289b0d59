//! Private streams, for which inline `events` are a shorthand.
//!
//! Each version of a view with inline `events` owns a stream that feeds nothing else. The stream has
//! its owner's name, but that name always leads to the owner, so users see only the view. The
//! stream's fields are the declared ones, then the join keys, and then the fields that were added later.

use super::{Stream, build::StreamInput};
use crate::{
    aggregation::{Computation, EventField, EventsDefinition},
    duration::DurationLimit,
    state::{Registry, View, ViewOptions},
};
use proto::{id::ViewId, reason::RequestError, version::OrderBy};
use std::{collections::BTreeMap, mem, sync::Arc};

impl View {
    /// The stream of a view with inline `events`.
    pub(crate) fn private_stream_id(&self) -> Option<ViewId> {
        let input = self.aggregation.as_ref()?.input.as_ref()?;
        input.is_private.then_some(input.stream)
    }

    /// The view to which this private stream belongs.
    pub(crate) fn owner_id(&self) -> Option<ViewId> {
        self.stream.as_ref()?.owner
    }

    /// Builds need the events of the longest window, even if the view wants a shorter history or none.
    pub(crate) fn settings_of_private_stream(&self) -> ViewOptions {
        let windows = self.computations().into_iter().filter_map(|computation| match computation {
            Computation::Window(computation) => Some(computation.window),
            Computation::Ratio(_) => None,
        });
        let longest = windows.chain(self.settings.history.span()).max();
        ViewOptions {
            history: longest.map_or(self.settings.history, DurationLimit::Within),
            ..self.settings.clone()
        }
    }
}

impl Registry {
    /// The views and streams that users have defined, which leaves out the private streams.
    pub fn declared_views(&self) -> impl Iterator<Item = &Arc<View>> + Clone {
        self.views.values().filter(|view| view.owner_id().is_none())
    }

    pub(crate) fn owner_of(&self, stream: &View) -> Option<&Arc<View>> {
        self.stored_view(stream.owner_id()?)
    }

    pub(crate) fn private_stream_of(&self, view: &View) -> Option<&Arc<View>> {
        self.stored_view(view.private_stream_id()?)
    }

    /// The `events` of a view as a definition file has them, so without the join keys.
    pub(crate) fn inline_events(&self, view: &View) -> Option<EventsDefinition> {
        if view.is_unconverted() {
            return view.events().cloned();
        }
        let mut events = self.private_stream_of(view)?.events()?.clone();
        let removed_entity = || Some(&self.removed_views.get(&view.id)?.entity);
        let entity = self.entities.get(&view.entity).or_else(removed_entity)?;
        events.fields.retain(|field| entity.keys.iter().all(|key| key.name != field.name));
        Some(events)
    }

    /// Moves the events and the sources of an aggregate view into a new private stream. The caller
    /// stores the changed view.
    pub fn add_private_stream(&mut self, view: &mut View) -> ViewId {
        let id = self.next_ids.view;
        self.next_ids.take_row_set();
        let has_unfinished_fill = !self.warn_of_running_builds(view).is_empty();
        let aggregation = view.aggregation.as_mut().expect("only aggregate views have events");
        let mut events = mem::take(&mut aggregation.events);
        events.fields.extend(self.entities[&view.entity].keys.iter().map(|key| EventField {
            name: key.name.clone(),
            ty: key.ty,
            expression: None,
            lookup: None,
            field: None,
            erase_with: None,
            keys: BTreeMap::new(),
            checks: None,
        }));
        aggregation.events.fields.clone_from(&events.fields);
        aggregation.events.since = events.since;
        aggregation.input =
            Some(StreamInput { is_private: true, has_unfinished_fill, ..StreamInput::new(id) });
        let stream = Stream {
            events,
            owner: Some(view.id),
            owner_entity: Some(Arc::clone(&self.entities[&view.entity])),
            sources: mem::take(&mut aggregation.sources),
            topics: mem::take(&mut aggregation.topics),
            ..self.new_stream(view.residency)
        };
        let entity = self.find_or_create_no_entity(view.project);
        let stream = View {
            version: view.version,
            stream: Some(stream),
            order_by: OrderBy::WriteTime,
            residency: view.residency,
            settings: view.settings_of_private_stream(),
            revisions: view.revisions,
            ..View::without_features(id, view.name.clone(), &entity)
        };
        self.views.insert(id, Arc::new(stream));
        id
    }

    /// Passes a change of a view's settings or windows on to its private stream, if it has one.
    pub(crate) fn update_private_stream(&mut self, view: &View) {
        let Some(stream) = view.private_stream_id().and_then(|id| self.views.get_mut(&id)) else {
            return;
        };
        let settings = view.settings_of_private_stream();
        if stream.settings != settings {
            Arc::make_mut(stream).settings = settings;
        }
    }

    /// Whether an undo of a view takes back a load. A view with inline `events` has both loads and
    /// corrections, and the later of the two is meant.
    pub fn undoes_load(&self, view: &View) -> bool {
        let Some(stream) = self.private_stream_of(view).and_then(|view| view.stream.as_ref())
        else {
            return view.stream.is_some();
        };
        let last_load = stream.loads.last().map(|load| load.completed_at);
        let input = view.aggregation.as_ref().and_then(|aggregation| aggregation.input.as_ref());
        // Undone changes count too, so that a repeated undo does not take back a second change.
        let last_correction = input.and_then(|input| input.corrected_at.values().max());
        last_load > last_correction.copied()
    }

    /// Takes back the last load of a stream, or the last correction of one of its views.
    pub(crate) fn undo_last_change(
        &mut self,
        view: &View,
        now_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        if self.undoes_load(view) {
            self.undo_load(view.private_stream_id().unwrap_or(view.id), now_millis)
        } else {
            self.undo_correction(view.id)
        }
    }
}
