//! The limits of a service's expressions. Stored services are compiled again when a node starts,
//! so a later release may raise these limits, but must not lower them.

/// Computed features of one service.
pub const EXPRESSIONS: usize = 256;
/// Different operators, inputs and literals of one service. This bounds the work for each row.
pub const STEPS: usize = 4_096;
/// Nested parentheses, calls and prefix operators. This bounds the recursion of the parser.
pub const NESTING: usize = 32;
/// Operators that each need the result of the previous one, also through earlier computed
/// features.
pub const CHAIN: usize = 128;
/// Bytes of one expression: enough for a weighted sum of 100 features with long names.
pub const TEXT_BYTES: usize = 8_192;
/// Steps that create texts or lists, all of which stay in memory until the evaluation ends.
pub const TEXT_STEPS: usize = 64;
/// A longer result of `concat` is null. Otherwise each step could double the size of a text.
pub const CONCAT_BYTES: usize = 4_096;
/// A longer text in an expression field is null, so that an event stays small. No key is longer.
pub const FIELD_BYTES: usize = proto::limits::KEY_BYTES;

/// The limits of release 0.3.0, which hold until all nodes are upgraded.
pub(crate) const OLD_EXPRESSIONS: usize = 64;
pub(crate) const OLD_STEPS: usize = 1_024;
