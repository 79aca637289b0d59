//! The expressions of computed features, such as `cosine(profile:embedding, content:embedding)`,
//! and those of a stream's fields, such as `quantity * price`.
//!
//! The registry's [`Compiler`] turns all expressions of a service into one [`Program`], which is a
//! flat list of typed steps. A lookup evaluates the steps one [`Column`] at a time. A training set
//! gets the steps in its plan, and evaluates them with this crate too. An [`EventProgram`] computes
//! the fields of a stream in the same way.
//! `docs/reference/definitions.md` describes the language.
//!
//! Only compilation can fail. An operator that has no result for its operands returns null.
//!
//! Nodes compile the stored expressions again when they load the definitions. A later release must
//! therefore never change an operator's meaning, or lower a limit of the language.
//!
//! We have a language of our own because CEL evaluates one row at a time, and DataFusion and
//! Arrow's kernels lack our rules for nulls.

mod arena;
mod column;
mod compile;
mod evaluate;
mod event;
pub mod limits;
mod program;

pub use arena::Arena;
pub use column::Column;
pub use compile::{CompileError, Compiler, InvalidPlanError, PlannedStep, list_names};
pub use evaluate::Context;
pub use event::{ComputedFields, EventProgram, FieldError, FieldSource};
pub use program::{Input, Operator, Output, Program, Step};
