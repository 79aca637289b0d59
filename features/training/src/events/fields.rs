//! The fields of a stream that a view reads: stored ones, and those that expressions compute.

use crate::{
    error::{Error, Result},
    table::Table,
};
use arrow_array::ArrayRef;
use columns::{ColumnBuilder, ColumnReader, data_type};
use expression::{Arena, ComputedFields, EventProgram, FieldSource};
use proto::{
    id::FeatureId,
    name::EVENT_TIME,
    types::{FeatureType, ScalarType},
};
use std::collections::BTreeMap;

/// Each field has its index as its id.
#[derive(Debug)]
pub(super) struct Fields {
    fields: Vec<Field>,
    program: Option<EventProgram>,
}

#[derive(Debug)]
struct Field {
    name: String,
    ty: ScalarType,
    is_computed: bool,
}

const fn to_id(index: usize) -> FeatureId {
    FeatureId(index as u16)
}

impl Fields {
    pub fn new(
        types: Vec<(String, ScalarType)>,
        expressions: &BTreeMap<String, String>,
    ) -> Result<Self> {
        let program =
            if expressions.is_empty() { None } else { Some(compile(&types, expressions)?) };
        let to_field = |(name, ty): (String, _)| Field {
            is_computed: expressions.contains_key(&name),
            name,
            ty,
        };
        Ok(Self { fields: types.into_iter().map(to_field).collect(), program })
    }

    pub const fn count(&self) -> usize {
        self.fields.len()
    }

    pub fn position(&self, name: &str) -> Option<usize> {
        self.fields.iter().position(|field| field.name == name)
    }

    pub fn find(&self, name: &str) -> Result<usize> {
        self.position(name).ok_or_else(|| Error::plan(format!("the events have no field {name}")))
    }

    pub fn type_of(&self, index: usize) -> ScalarType {
        self.fields[index].ty
    }

    pub fn is_computed(&self, index: usize) -> bool {
        self.fields[index].is_computed
    }

    /// Opens the column of each stored field.
    pub fn open(&self, table: Table<'_>) -> Result<Vec<Option<ColumnReader>>> {
        let open = |field: &Field| {
            if field.is_computed {
                Ok(None)
            } else {
                table.scalars(&field.name, field.ty).map(Some)
            }
        };
        self.fields.iter().map(open).collect()
    }

    /// Computes the expression fields of all rows. `stored` is the result of [`Self::open`].
    pub fn read<'a>(
        &'a self,
        table: Table<'_>,
        stored: &'a [Option<ColumnReader>],
        arena: &'a Arena,
    ) -> Result<FieldValues<'a>> {
        let Some(program) = &self.program else {
            return Ok(FieldValues { stored, computed: ComputedFields::default() });
        };
        let times = table.required(EVENT_TIME)?;
        let value_of = |field: FeatureId, row| stored[usize::from(field.0)].as_ref()?.value(row);
        let computed = program.evaluate(table.row_count(), |row| times[row], value_of, arena);
        Ok(FieldValues { stored, computed })
    }

    /// Computes the expression fields of one event again, after an erasure has blanked their inputs.
    pub fn compute_again<'a>(
        &'a self,
        time: i64,
        values: &mut [Option<&'a [u8]>],
        arena: &'a Arena,
    ) {
        let Some(program) = &self.program else { return };
        let computed =
            program.evaluate(1, |_| time, |field, _| values[usize::from(field.0)], arena);
        for (index, _) in self.fields.iter().enumerate().filter(|(_, field)| field.is_computed) {
            values[index] = computed.value(to_id(index), 0);
        }
    }

    /// The values of one field in all rows.
    pub fn read_column(&self, name: &str, table: Table<'_>) -> Result<ArrayRef> {
        let index = self.find(name)?;
        let (stored, arena) = (self.open(table)?, Arena::default());
        let values = self.read(table, &stored, &arena)?;
        let ty = FeatureType::Scalar(self.type_of(index));
        let mut builder = ColumnBuilder::new(ty);
        for row in 0..table.row_count() {
            builder.push_optional(values.value(index, row))?;
        }
        Ok(builder.take(&data_type(ty))?)
    }
}

fn compile(
    types: &[(String, ScalarType)],
    expressions: &BTreeMap<String, String>,
) -> Result<EventProgram> {
    let sources = types.iter().enumerate().map(|(index, (name, ty))| {
        let text = expressions.get(name);
        let source = text.map_or(FieldSource::Stored(*ty), |text| FieldSource::Expression(text));
        (to_id(index), name.as_str(), source)
    });
    let program = EventProgram::compile(&sources.collect::<Vec<_>>())
        .map_err(|error| Error::Plan(error.message))?;
    for (index, (name, ty)) in types.iter().enumerate() {
        if program.type_of(to_id(index)).is_some_and(|computed| computed != *ty) {
            return Err(Error::plan(format!("the field {name} is read as {}", ty.as_str())));
        }
    }
    Ok(program)
}

/// The fields in the rows of one batch.
pub(super) struct FieldValues<'a> {
    stored: &'a [Option<ColumnReader>],
    computed: ComputedFields<'a>,
}

impl<'a> FieldValues<'a> {
    #[inline]
    pub fn value(&self, field: usize, row: usize) -> Option<&'a [u8]> {
        match &self.stored[field] {
            Some(column) => column.value(row),
            None => self.computed.value(to_id(field), row),
        }
    }
}
