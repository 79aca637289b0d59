//! The schema of the workload: two views of one entity with an integer key. No feature combines
//! regions.

use crate::history::{HistoryOrderBy, RequestedCells, RowKey, ViewRule};
use proto::{
    id::{EntityId, FeatureId, ViewId},
    key::EntityKey,
    schema::Column,
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkloadView {
    /// Its values expire.
    State,
    /// Its values do not expire.
    Notes,
}

/// The schema of the workload, with the ids that a cluster assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkloadSchema {
    pub entity: EntityId,
    /// The id of [`WorkloadView::State`].
    pub state: ViewId,
    /// The id of [`WorkloadView::Notes`].
    pub notes: ViewId,
    /// The TTL of [`WorkloadView::State`].
    pub ttl: Duration,
    /// The maximum age of events of [`WorkloadView::Notes`]. After this time its tombstones are
    /// collected.
    pub notes_max_late: Option<Duration>,
}

impl WorkloadView {
    pub const ALL: [Self; 2] = [Self::State, Self::Notes];

    /// The name of the view in [`WorkloadSchema::definition`].
    pub const fn name(self) -> &'static str {
        match self {
            Self::State => "probe_state",
            Self::Notes => "probe_notes",
        }
    }

    /// Its features in the order of their ids.
    pub const fn features(self) -> &'static [(&'static str, ScalarType)] {
        match self {
            Self::State => &[
                ("count", ScalarType::Int64),
                ("level", ScalarType::Float64),
                ("label", ScalarType::String),
                ("score", ScalarType::Float64),
            ],
            Self::Notes => &[("revision", ScalarType::Int64), ("text", ScalarType::String)],
        }
    }
}

impl WorkloadSchema {
    /// The project of [`Self::definition`].
    pub const PROJECT: &'static str = "probes";

    /// The join key of the entity.
    pub const KEY: &'static str = "probe_id";

    /// The schema as a definition file.
    pub fn definition(&self) -> String {
        let mut text = format!(
            "project: {}\nentities:\n  - name: probe\n    keys: [{{ name: {}, type: int64 }}]\nviews:\n",
            Self::PROJECT,
            Self::KEY
        );
        for view in WorkloadView::ALL {
            let ttl = match view {
                WorkloadView::State => format!("{}s", self.ttl.as_secs()),
                WorkloadView::Notes => "none".to_owned(),
            };
            let max_late = match (view, self.notes_max_late) {
                (WorkloadView::Notes, Some(late)) => format!("{}s", late.as_secs()),
                (WorkloadView::State | WorkloadView::Notes, _) => "none".to_owned(),
            };
            text += &format!(
                "  - name: {}\n    version: 1\n    entity: probe\n    ttl: {ttl}\n    max_late: {max_late}\n    features:\n",
                view.name()
            );
            for (name, scalar) in view.features() {
                text += &format!("      - {{ name: {name}, type: {} }}\n", scalar.as_str());
            }
        }
        text
    }

    pub const fn view_id(&self, view: WorkloadView) -> ViewId {
        match view {
            WorkloadView::State => self.state,
            WorkloadView::Notes => self.notes,
        }
    }

    /// The rules of the views for the header of a history.
    pub fn view_rules(&self) -> Vec<ViewRule> {
        let rule = |view: WorkloadView| {
            let columns =
                view.features().iter().map(|(_, scalar)| Column::new(FeatureType::Scalar(*scalar)));
            let ttl = u64::try_from(self.ttl.as_micros()).unwrap_or(u64::MAX);
            ViewRule {
                view: self.view_id(view),
                entity: self.entity,
                columns: columns.collect(),
                defaults: Vec::new(),
                order_by: HistoryOrderBy::EventTime,
                ttl: (view == WorkloadView::State).then_some(ttl),
                purge_after: None,
            }
        };
        WorkloadView::ALL.map(rule).into()
    }

    /// The row of an entity key in a view.
    pub fn row(&self, view: WorkloadView, key_number: u64) -> RowKey {
        let mut key = EntityKey::new();
        key.push_number(key_number as i64).expect("a nine-byte key is below every key size limit");
        RowKey::new(self.view_id(view), &key)
    }

    /// The number of the entity key from which [`Self::row`] created `row`.
    ///
    /// # Panics
    /// If `row` was created in another way.
    pub fn key_number(&self, row: &RowKey) -> u64 {
        let values = EntityKey::from_canonical(row.key.as_slice()).values(&[ScalarType::Int64]);
        match values.as_deref() {
            Ok([TypedValue::Int64(number)]) => number.cast_unsigned(),
            _ => panic!("{row} is not a row of the workload"),
        }
    }

    /// All cells of the row of an entity key.
    pub fn all_cells(&self, view: WorkloadView, key_number: u64) -> RequestedCells {
        let features = (0..view.features().len() as u16).map(FeatureId).collect();
        RequestedCells { row: self.row(view, key_number), features }
    }
}
