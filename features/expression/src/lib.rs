//! The expressions of computed features, such as `cosine(profile:embedding, content:embedding)`.
//!
//! The registry's [`Compiler`] turns all expressions of a service into one [`Program`], which is a
//! flat list of typed steps. A lookup evaluates the steps one [`Column`] at a time. A training set
//! translates the same steps to SQL, so a change to an [`Operator`] needs the same change in the
//! Python client. `docs/reference/definitions.md` describes the language.
//!
//! Only compilation can fail. An operator that has no result for its operands returns null.

mod column;
mod compile;
mod evaluate;
pub mod limits;
mod program;

pub use column::Column;
pub use compile::{CompileError, Compiler};
pub use evaluate::Context;
pub use program::{Input, Operator, Output, Program, Step};
