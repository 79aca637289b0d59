//! The expressions of computed features, such as `cosine(profile:embedding, content:embedding)`.
//!
//! The registry's [`Compiler`] turns all expressions of a service into one [`Program`], which is a
//! flat list of typed steps. A lookup evaluates the steps one [`Column`] at a time. A training set
//! translates the same steps to SQL, so a change to an [`Operator`] needs the same change in the
//! Python client. `docs/reference/definitions.md` describes the language.
//!
//! Only compilation can fail. An operator that has no result for its operands returns null.
//!
//! Nodes compile the stored expressions again when they load the definitions. A later release must
//! therefore never change an operator's meaning, or lower a limit of the language. String functions
//! and time zones are left out, because each is another way for three engines to differ.
//!
//! DataFusion would add a third SQL dialect, CEL evaluates one row at a time, Arrow's kernels lack
//! our rules for nulls, and Python or WebAssembly cannot be turned into SQL. Calling this crate
//! from Python would need an extension on every Spark executor, in the server's version.

mod column;
mod compile;
mod evaluate;
pub mod limits;
mod program;

pub use column::Column;
pub use compile::{CompileError, Compiler};
pub use evaluate::Context;
pub use program::{Input, Operator, Output, Program, Step};
