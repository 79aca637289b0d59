//! The views that one pass over the examples computes.

use crate::{
    coverage::Coverage,
    error::{Error, Result},
    spec::{self, ViewSpec},
    survey::Survey,
    table::Table,
    view::{History, View, check_column_count},
};
use arrow_array::{ArrayRef, RecordBatch};

#[derive(Debug)]
pub struct Plan {
    pub(crate) views: Vec<View>,
}

impl Plan {
    /// Takes the views as JSON, and for each view the rows of its history that erase a key, if there are any.
    pub fn new(views: &str, erasures: &[Option<RecordBatch>]) -> Result<Self> {
        let specs = spec::parse::<Vec<ViewSpec>>(views)?.into_iter().enumerate();
        let views = specs.map(|(number, spec)| {
            View::new(number, spec, erasures.get(number).and_then(Option::as_ref).map(Table))
        });
        Ok(Self { views: views.collect::<Result<_>>()? })
    }

    /// Whether any rows must be sorted for the step that merges them.
    pub fn needs_merge(&self) -> bool {
        self.views.iter().any(|view| match &view.history {
            History::Rows(rows) => rows.spec.has_replacements,
            History::Events(events) => events.needs_merge(),
        })
    }

    /// Combines what several tasks have found. Each text, like the result, has a survey for each view as JSON.
    pub fn merge_surveys(&self, texts: &[String]) -> Result<String> {
        let parts = texts.iter().map(|text| spec::parse(text)).collect::<Result<Vec<Vec<_>>>>()?;
        Ok(self.describe_surveys(parts.iter().map(Vec::as_slice)))
    }

    /// Says which of these events one step of a column reads, whatever their times.
    pub fn find_read_events(
        &self,
        view: usize,
        column: usize,
        step: usize,
        events: &RecordBatch,
    ) -> Result<ArrayRef> {
        match &self.view(view)?.history {
            History::Events(history) => history.find_read_events(column, step, Table(events)),
            History::Rows(_) => Err(Error::plan("the view has no events")),
        }
    }

    /// Returns one field of these events, which may be an expression field.
    pub fn read_field(&self, view: usize, name: &str, events: &RecordBatch) -> Result<ArrayRef> {
        match &self.view(view)?.history {
            History::Events(history) => history.read_field(name, Table(events)),
            History::Rows(_) => Err(Error::plan("the view has no events")),
        }
    }

    #[inline]
    pub(crate) fn view(&self, number: usize) -> Result<&View> {
        self.views.get(number).ok_or_else(|| Error::plan("a record belongs to an unknown view"))
    }

    pub(crate) fn new_surveys(&self) -> Vec<Survey> {
        self.views.iter().map(View::new_survey).collect()
    }

    pub(crate) fn describe_surveys<'a>(&self, parts: impl Iterator<Item = &'a [Survey]>) -> String {
        let mut surveys = self.new_surveys();
        for part in parts {
            for (survey, part) in surveys.iter_mut().zip(part) {
                survey.merge(part);
            }
        }
        serde_json::to_string(&surveys).expect("a survey has only numbers")
    }

    /// Reads the coverage of each column of each view.
    pub(crate) fn parse_coverage(&self, json: &str) -> Result<Vec<Vec<Coverage>>> {
        let mut coverage: Vec<Vec<Coverage>> = spec::parse(json)?;
        coverage.resize_with(self.views.len(), Vec::new);
        for (view, columns) in self.views.iter().zip(&coverage) {
            check_column_count(&view.common, columns.len())?;
        }
        Ok(coverage)
    }
}
