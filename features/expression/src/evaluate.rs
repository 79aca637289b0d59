//! Runs a program over the rows of a lookup, with one loop over the rows for each step.

mod calendar;
mod lists;
mod texts;
mod vectors;

use crate::{
    Arena, Column, Operator, Program, Step,
    column::{
        Value, column_type, combine, count_rows, normalize, order, value_in_row, with_value_type,
    },
};
use lists::Lists;
use proto::{
    types::{FeatureType, ScalarType},
    value::TypedValue,
};
use std::{cmp::Ordering, hint::select_unpredictable, iter};
use vectors::Vectors;

/// For up to this many literals after `in`, a scan is faster than a binary search.
const SCANNED_LITERALS: usize = 8;
const RADIANS_PER_DEGREE: f64 = 0.017_453_292_519_943_295;
const EARTH_DIAMETER_KM: f64 = 12_742.017_6;

/// What expressions know about a lookup apart from their inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Context {
    /// The value of `now()`, in microseconds since 1970.
    pub now_micros: i64,
    /// Whether expressions see the defaults of the computed features that they name.
    pub include_defaults: bool,
}

impl Program {
    /// Computes a column for each output, without the output's own default. An output that
    /// depends only on shared columns has one value.
    ///
    /// `inputs` must have a column of the right type for each of [`Self::inputs`], and all columns
    /// that are not shared must have the same length.
    pub fn evaluate<'a>(
        &'a self,
        inputs: Vec<Column<'a>>,
        context: Context,
        arena: &'a Arena,
    ) -> Vec<Column<'a>> {
        let mut inputs: Vec<_> = inputs.into_iter().map(Some).collect();
        let mut remaining_uses = self.use_counts.clone();
        let mut is_last_use = |step: usize| {
            remaining_uses[step] -= 1;
            remaining_uses[step] == 0
        };
        let mut columns = Vec::with_capacity(self.steps().len());
        for step in self.steps() {
            let operation = Operation { program: self, step, columns: &columns, arena };
            columns.push(Some(operation.run(&mut inputs, context)));
            // Otherwise 4,096 steps over 10,000 rows would occupy up to 650 MB.
            for &operand in &step.operands {
                if is_last_use(operand) {
                    columns[operand] = None;
                }
            }
        }
        self.outputs()
            .iter()
            .map(|output| {
                let column = &mut columns[output.step];
                let column = if is_last_use(output.step) { column.take() } else { column.clone() };
                column.expect("a column is kept until its last use")
            })
            .collect()
    }
}

/// One step, with the results of the earlier steps.
struct Operation<'run, 'a> {
    program: &'a Program,
    step: &'a Step,
    columns: &'run [Option<Column<'a>>],
    arena: &'a Arena,
}

impl<'a> Operation<'_, 'a> {
    fn run(&self, inputs: &mut [Option<Column<'a>>], context: Context) -> Column<'a> {
        /// Calls a generic method for the type of an operand.
        macro_rules! for_type_of {
            ($operand:literal, $method:ident($($argument:expr)?)) => {
                with_value_type!(column_type(self.operand_type($operand)), T => {
                    self.$method::<T>($($argument)?)
                })
            };
        }
        match &self.step.operator {
            Operator::Input(index) => {
                let mut column = inputs[*index].take().expect("only one step reads each input");
                if let Column::Floats(values) = &mut column {
                    values.iter_mut().for_each(|value| *value = normalize(*value));
                }
                column
            }
            Operator::Literal(value) => create_literal(value, self.step.ty),
            Operator::Now => Column::Integers(vec![Some(context.now_micros)]),
            Operator::ToFloat => self.convert_to_float(),
            Operator::Add => self.combine_floats(|left, right| left + right),
            Operator::Subtract => self.combine_floats(|left, right| left - right),
            Operator::Multiply => self.combine_floats(|left, right| left * right),
            Operator::Divide => self.combine_floats(|left, right| left / right),
            Operator::Negate => self.map_floats(|value| -value),
            Operator::Abs => self.map(f64::abs),
            Operator::Floor => self.map(f64::floor),
            Operator::Sqrt => self.map(f64::sqrt),
            Operator::Ln => self.map_floats(|value| round_to_float32(libm::log(value))),
            Operator::Log2 => self.map_floats(|value| round_to_float32(libm::log2(value))),
            Operator::Log10 => self.map_floats(|value| round_to_float32(libm::log10(value))),
            Operator::Exp => self.map_floats(|value| round_to_float32(libm::exp(value))),
            Operator::Pow => self.combine_floats(power),
            Operator::DistanceKm => self.measure_distances(),
            Operator::Least => for_type_of!(0, prefer(PartialOrd::lt)),
            Operator::Greatest => for_type_of!(0, prefer(PartialOrd::gt)),
            Operator::Equal => for_type_of!(0, compare(PartialEq::eq)),
            Operator::NotEqual => for_type_of!(0, compare(PartialEq::ne)),
            Operator::Less => for_type_of!(0, compare(PartialOrd::lt)),
            Operator::LessOrEqual => for_type_of!(0, compare(PartialOrd::le)),
            Operator::Greater => for_type_of!(0, compare(PartialOrd::gt)),
            Operator::GreaterOrEqual => for_type_of!(0, compare(PartialOrd::ge)),
            Operator::In => for_type_of!(0, find_in_literals()),
            Operator::And => self.combine(connect::<false>),
            Operator::Or => self.combine(connect::<true>),
            Operator::Not => self.map(|value: Option<bool>| value.map(|value| !value)),
            Operator::IsNull => for_type_of!(0, find_nulls()),
            Operator::If => for_type_of!(1, choose_branch()),
            Operator::WithDefault if !context.include_defaults => self.column(0).clone(),
            Operator::Coalesce | Operator::WithDefault => for_type_of!(0, coalesce()),
            Operator::Seconds => self.combine(calendar::seconds_between),
            Operator::Hour => self.map(|time: Option<i64>| time.map(calendar::hour)),
            Operator::Weekday => self.map(|time: Option<i64>| time.map(calendar::weekday)),
            Operator::Day => self.map(|time: Option<i64>| calendar::day(time?)),
            Operator::Week => self.map(|time: Option<i64>| calendar::week(time?)),
            Operator::Month => self.map(|time: Option<i64>| calendar::month(time?)),
            Operator::InZone => {
                Column::Integers(calendar::shift_to_zones(self.values(0), self.values(1)))
            }
            Operator::Int => self.map(truncate),
            Operator::Sin => self.map_floats(|value| round_to_float32(libm::sin(value))),
            Operator::Cos => self.map_floats(|value| round_to_float32(libm::cos(value))),
            Operator::TextLength => self.map(texts::count_characters),
            Operator::Contains => self.combine(texts::contains),
            Operator::StartsWith => self.combine(texts::starts_with),
            Operator::Substring => {
                Column::Bytes(texts::substrings(self.values(0), self.values(1), self.values(2)))
            }
            Operator::Split => {
                Column::Bytes(texts::split(self.values(0), self.values(1), self.arena))
            }
            Operator::Concat => {
                let parts = (0..self.step.operands.len()).map(|operand| self.values(operand));
                Column::Bytes(texts::concat(&parts.collect::<Vec<_>>(), self.arena))
            }
            Operator::Lower => self.map(|text| texts::lower(text, self.arena)),
            Operator::ToText => {
                self.map(|number: Option<i64>| self.arena.store(number?.to_string().as_bytes()))
            }
            Operator::Dot => Column::Floats(self.vectors(0).dot(self.vectors(1))),
            Operator::Cosine => Column::Floats(self.vectors(0).cosine(self.vectors(1))),
            Operator::Length => Column::Integers(self.lists(0).lengths()),
            Operator::Element => with_value_type!(self.lists(0).element, T => {
                T::into_column(self.lists(0).elements(self.values(1)))
            }),
            Operator::CountOf => with_value_type!(self.lists(0).element, T => {
                Column::Integers(self.lists(0).counts::<T>(self.values(1)))
            }),
            Operator::Position => with_value_type!(self.lists(0).element, T => {
                Column::Integers(self.lists(0).positions::<T>(self.values(1)))
            }),
            Operator::Overlap => with_value_type!(self.lists(0).element, T => {
                Column::Integers(self.lists(0).overlaps::<T>(self.lists(1)))
            }),
            Operator::Median => Column::Floats(self.lists(0).medians()),
            Operator::Sum => Column::Floats(self.lists(0).sums()),
            Operator::Mean => Column::Floats(self.lists(0).means()),
            Operator::Min => with_value_type!(self.lists(0).element, T => {
                T::into_column(self.lists(0).extremes(Ordering::Less))
            }),
            Operator::Max => with_value_type!(self.lists(0).element, T => {
                T::into_column(self.lists(0).extremes(Ordering::Greater))
            }),
            Operator::CountDistinct => with_value_type!(self.lists(0).element, T => {
                Column::Integers(self.lists(0).distinct_counts::<T>())
            }),
            Operator::Frequent => with_value_type!(self.lists(0).element, T => {
                T::into_column(self.lists(0).frequent_values(self.values(1)))
            }),
        }
    }

    /// The type of an operand's column. Lists keep their stored type, which is not widened.
    fn operand_type(&self, operand: usize) -> FeatureType {
        let step = &self.program.steps()[self.step.operands[operand]];
        if let Operator::Input(index) = step.operator {
            self.program.inputs()[index].ty
        } else {
            step.ty
        }
    }

    fn column(&self, operand: usize) -> &Column<'a> {
        let column = &self.columns[self.step.operands[operand]];
        column.as_ref().expect("a column is kept until its last use")
    }

    fn values<T: Value<'a>>(&self, operand: usize) -> &[T] {
        T::from_column(self.column(operand)).expect("each column has the type of its step")
    }

    fn lists(&self, operand: usize) -> Lists<'_, 'a> {
        let FeatureType::List(element) = self.operand_type(operand) else {
            unreachable!("the compiler checked that the operand is a list");
        };
        Lists { element, values: self.values(operand) }
    }

    fn vectors(&self, operand: usize) -> Vectors<'_> {
        let FeatureType::Vector(element, dimension) = self.operand_type(operand) else {
            unreachable!("the compiler checked that the operand is a vector");
        };
        Vectors { element, dimension: dimension as usize, values: self.values(operand) }
    }

    fn map<T: Value<'a>, R: Value<'a>>(&self, apply: impl Fn(T) -> R) -> Column<'a> {
        R::into_column(self.values(0).iter().map(|value| apply(*value)).collect())
    }

    fn combine<T: Value<'a>, R: Value<'a>>(&self, apply: impl Fn(T, T) -> R) -> Column<'a> {
        R::into_column(combine(self.values(0), self.values(1), apply))
    }

    fn map_floats(&self, apply: impl Fn(f64) -> f64) -> Column<'a> {
        self.map(|value| normalize(apply(value)))
    }

    fn combine_floats(&self, apply: impl Fn(f64, f64) -> f64) -> Column<'a> {
        self.combine(|left, right| normalize(apply(left, right)))
    }

    fn convert_to_float(&self) -> Column<'a> {
        if matches!(self.column(0), Column::Bools(_)) {
            self.map(|value: Option<bool>| value.map_or(f64::NULL, f64::from))
        } else {
            self.map(|value: Option<i64>| value.map_or(f64::NULL, |value| value as f64))
        }
    }

    fn measure_distances(&self) -> Column<'a> {
        let degrees = [0, 1, 2, 3].map(|operand| self.values::<f64>(operand));
        let rows = 0..count_rows(degrees.map(<[f64]>::len));
        let measure = |row| distance_km(degrees.map(|values| value_in_row(values, row)));
        Column::Floats(rows.map(measure).collect())
    }

    fn compare<T: Value<'a>>(
        &self,
        holds: impl Fn(&T::Present, &T::Present) -> bool,
    ) -> Column<'a> {
        self.combine(|left: T, right: T| Some(holds(&left.present()?, &right.present()?)))
    }

    fn prefer<T: Value<'a>>(
        &self,
        is_better: impl Fn(&T::Present, &T::Present) -> bool,
    ) -> Column<'a> {
        self.combine(|left: T, right: T| match (left.present(), right.present()) {
            (Some(first), Some(second)) => {
                select_unpredictable(is_better(&first, &second), left, right)
            }
            _ => T::NULL,
        })
    }

    fn find_in_literals<T: Value<'a>>(&self) -> Column<'a> {
        let mut literals: Vec<T::Present> = (1..self.step.operands.len())
            .filter_map(|operand| self.values::<T>(operand)[0].present())
            .collect();
        if literals.len() <= SCANNED_LITERALS {
            return self.map(|value: T| Some(literals.contains(&value.present()?)));
        }
        literals.sort_unstable_by(order);
        self.map(|value: T| {
            let value = value.present()?;
            Some(literals.binary_search_by(|literal| order(literal, &value)).is_ok())
        })
    }

    fn find_nulls<T: Value<'a>>(&self) -> Column<'a> {
        self.map(|value: T| Some(value.present().is_none()))
    }

    fn coalesce<T: Value<'a>>(&self) -> Column<'a> {
        self.combine(|first: T, second: T| if first.present().is_some() { first } else { second })
    }

    fn choose_branch<T: Value<'a>>(&self) -> Column<'a> {
        let conditions = self.values::<Option<bool>>(0);
        let then = self.values::<T>(1);
        let otherwise = self.values::<T>(2);
        let choose = |condition: Option<bool>, then: T, otherwise: T| {
            select_unpredictable(condition == Some(true), then, otherwise)
        };
        T::into_column(match (conditions, then, otherwise) {
            (&[shared], _, _) => {
                combine(then, otherwise, move |then, otherwise| choose(shared, then, otherwise))
            }
            (_, &[shared], _) => combine(conditions, otherwise, move |condition, otherwise| {
                choose(condition, shared, otherwise)
            }),
            (_, _, &[shared]) => {
                combine(conditions, then, move |condition, then| choose(condition, then, shared))
            }
            _ => iter::zip(conditions, iter::zip(then, otherwise))
                .map(|(condition, (then, otherwise))| choose(*condition, *then, *otherwise))
                .collect(),
        })
    }
}

fn create_literal(value: &TypedValue, ty: FeatureType) -> Column<'_> {
    match value {
        TypedValue::Null => Column::from_stored(ty, iter::once(None)),
        TypedValue::Bool(value) => Column::Bools(vec![Some(*value)]),
        TypedValue::Int64(value) | TypedValue::Timestamp(value) => {
            Column::Integers(vec![Some(*value)])
        }
        TypedValue::Float64(value) => Column::Floats(vec![*value]),
        TypedValue::String(value) => Column::Bytes(vec![Some(value.as_bytes())]),
        TypedValue::Bytes(value) => Column::Bytes(vec![Some(value)]),
        TypedValue::Int32(_)
        | TypedValue::Float32(_)
        | TypedValue::List(_)
        | TypedValue::Float32Vector(_)
        | TypedValue::Float16Vector(_)
        | TypedValue::Int8Vector(_) => unreachable!("a literal is a widened scalar"),
    }
}

/// SQL's `and` and `or`. An operand that is `DECISIVE` gives the result even beside a null.
fn connect<const DECISIVE: bool>(left: Option<bool>, right: Option<bool>) -> Option<bool> {
    let is_decided = (left == Some(DECISIVE)) | (right == Some(DECISIVE));
    select_unpredictable(is_decided, Some(DECISIVE), left.and(right))
}

fn round_to_float32(value: f64) -> f64 {
    f64::from(value as f32)
}

fn truncate(value: f64) -> Option<i64> {
    const LIMIT: f64 = -(i64::MIN as f64);
    if (-LIMIT..LIMIT).contains(&value) { Some(value as i64) } else { None }
}

fn power(base: f64, exponent: f64) -> f64 {
    // In IEEE 754, both `pow(NaN, 0)` and `pow(1, NaN)` are 1.
    if base.is_nan() || exponent.is_nan() {
        return f64::NULL;
    }
    round_to_float32(libm::pow(base, exponent))
}

/// The haversine formula.
fn distance_km([from_latitude, from_longitude, to_latitude, to_longitude]: [f64; 4]) -> f64 {
    let is_place =
        |latitude: f64, longitude: f64| latitude.abs() <= 90.0 && longitude.abs() <= 180.0;
    if !is_place(from_latitude, from_longitude) || !is_place(to_latitude, to_longitude) {
        return f64::NULL;
    }
    let north = libm::sin((to_latitude - from_latitude) * RADIANS_PER_DEGREE / 2.0);
    let east = libm::sin((to_longitude - from_longitude) * RADIANS_PER_DEGREE / 2.0);
    let scale =
        libm::cos(from_latitude * RADIANS_PER_DEGREE) * libm::cos(to_latitude * RADIANS_PER_DEGREE);
    let haversine = north * north + scale * east * east;
    round_to_float32(EARTH_DIAMETER_KM * libm::asin(haversine.min(1.0).sqrt()))
}
