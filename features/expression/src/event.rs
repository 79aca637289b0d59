//! The expression fields of a stream. They are never stored, so followers, builds and training sets
//! all compute them from the stored fields with one [`EventProgram`].

use crate::{
    Arena, Column, Compiler, Context, Input, Program, column::value_in_row, limits::FIELD_BYTES,
    list_names,
};
use proto::{
    cell_list::{CellList, CellListBuilder},
    id::FeatureId,
    name::EVENT_TIME,
    time::EventTime,
    types::{FeatureType, ScalarType},
};

/// Where a field gets its values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldSource<'a> {
    Stored(ScalarType),
    Expression(&'a str),
}

/// Why the expression of a field is refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    pub field: FeatureId,
    pub message: String,
}

/// Computes the expression fields of events.
#[derive(Debug, Clone, PartialEq)]
pub struct EventProgram {
    program: Program,
    /// The field of each input, or `None` for the event time.
    inputs: Vec<Option<FeatureId>>,
    /// The field of each output.
    outputs: Vec<FeatureId>,
}

/// The id, the name and the source of a field.
type Field<'a> = (FeatureId, &'a str, FieldSource<'a>);

impl EventProgram {
    /// Expressions can read the other fields in any order, as long as they form no cycle.
    pub fn compile(fields: &[(FeatureId, &str, FieldSource<'_>)]) -> Result<Self, FieldError> {
        let stored = fields.iter().filter_map(|(_, name, source)| match source {
            FieldSource::Stored(ty) => Some((*name, *ty)),
            FieldSource::Expression(_) => None,
        });
        let available = stored
            .chain([(EVENT_TIME, ScalarType::Timestamp)])
            .map(|(name, ty)| Input { name: name.to_owned(), ty: FeatureType::Scalar(ty) });
        let mut builder = ProgramBuilder {
            fields,
            compiler: Compiler::for_events(available.collect()),
            outputs: Vec::new(),
            path: Vec::new(),
        };
        fields.iter().try_for_each(|field| builder.add(*field))?;
        let program = builder.compiler.finish();
        let find_field = |input: &Input| {
            fields.iter().find(|(_, name, _)| *name == input.name).map(|(id, ..)| *id)
        };
        let inputs = program.inputs().iter().map(find_field).collect();
        Ok(Self { program, inputs, outputs: builder.outputs })
    }

    /// Returns `None` for a stored field.
    pub fn type_of(&self, field: FeatureId) -> Option<ScalarType> {
        let output = self.outputs.iter().position(|own| *own == field)?;
        Some(self.program.outputs()[output].ty)
    }

    /// `time_of` returns the event time of a row in microseconds, and `value_of` a stored field.
    pub fn evaluate<'a>(
        &'a self,
        row_count: usize,
        time_of: impl Fn(usize) -> i64,
        value_of: impl Fn(FeatureId, usize) -> Option<&'a [u8]>,
        arena: &'a Arena,
    ) -> ComputedFields<'a> {
        let inputs = self.program.inputs().iter().zip(&self.inputs).map(|(input, field)| {
            let rows = 0..row_count;
            match field {
                Some(field) => Column::from_stored(input.ty, rows.map(|row| value_of(*field, row))),
                None => Column::Integers(rows.map(|row| Some(time_of(row))).collect()),
            }
        });
        let context = Context { now_micros: 0, include_defaults: false };
        let results = self.program.evaluate(inputs.collect(), context, arena);
        let mut columns = Vec::new();
        for (field, result) in self.outputs.iter().zip(results) {
            let mut values = result.into_stored(arena);
            for value in &mut values {
                value.take_if(|bytes| bytes.len() > FIELD_BYTES);
            }
            let index = usize::from(field.0);
            columns.resize(columns.len().max(index + 1), None);
            columns[index] = Some(values);
        }
        ComputedFields(columns)
    }

    /// Returns the cells of each event together with those of the expression fields.
    pub fn complete_events(&self, events: &[(EventTime, &CellList)]) -> Vec<CellList> {
        let arena = Arena::default();
        let time_of = |row: usize| events[row].0.micros().cast_signed();
        let value_of = |field, row: usize| events[row].1.iter().find(|(id, _)| *id == field)?.1;
        let computed = self.evaluate(events.len(), time_of, value_of, &arena);
        let mut fields = self.outputs.clone();
        fields.sort_unstable();
        let stored_count = events.first().map_or(0, |(_, cells)| cells.count().into());
        let mut builder = CellListBuilder::new(events.len(), stored_count + fields.len());
        let complete = |(row, (_, cells)): (usize, &(EventTime, &CellList))| {
            let mut stored = cells.iter().peekable();
            for &field in &fields {
                while let Some((id, value)) = stored.next_if(|(id, _)| *id < field) {
                    builder.push(id, value);
                }
                builder.push(field, computed.value(field, row));
            }
            stored.for_each(|(id, value)| builder.push(id, value));
            builder.finish_row()
        };
        events.iter().enumerate().map(complete).collect()
    }
}

/// The values of the expression fields in some events, in their stored encoding.
#[derive(Debug, Default)]
pub struct ComputedFields<'a>(Vec<Option<Vec<Option<&'a [u8]>>>>);

impl<'a> ComputedFields<'a> {
    /// Returns `None` for a null, and for a field that is not computed.
    #[inline]
    pub fn value(&self, field: FeatureId, row: usize) -> Option<&'a [u8]> {
        value_in_row(self.0.get(usize::from(field.0))?.as_ref()?, row)
    }
}

struct ProgramBuilder<'a> {
    fields: &'a [Field<'a>],
    compiler: Compiler,
    outputs: Vec<FeatureId>,
    /// The fields that wait for their inputs, each for the next one.
    path: Vec<&'a str>,
}

impl<'a> ProgramBuilder<'a> {
    /// Compiles a field after the expressions that it reads.
    fn add(&mut self, (field, name, source): Field<'a>) -> Result<(), FieldError> {
        let FieldSource::Expression(text) = source else { return Ok(()) };
        if self.outputs.contains(&field) {
            return Ok(());
        }
        if let Some(start) = self.path.iter().position(|waiting| *waiting == name) {
            let message = format!(
                "its expression depends on itself ({} → {name}); compute it from other fields",
                self.path[start..].join(" → ")
            );
            return Err(FieldError { field, message });
        }
        self.path.push(name);
        for input in list_names(text) {
            if let Some(input) = self.fields.iter().find(|(_, name, _)| *name == input) {
                self.add(*input)?;
            }
        }
        self.path.pop();
        let compiled = self.compiler.add(name, text);
        compiled.map_err(|error| FieldError { field, message: error.to_string() })?;
        self.outputs.push(field);
        Ok(())
    }
}
