//! The limits of a service's expressions. Stored services are compiled again when a node starts,
//! so a later release may raise these limits, but must not lower them.

/// Computed features of one service.
pub const EXPRESSIONS: usize = 64;
/// Different operators, inputs and literals of one service. This bounds the work for each row.
pub const STEPS: usize = 1_024;
/// Nested parentheses, calls and prefix operators. This bounds the recursion of the parser.
pub const NESTING: usize = 32;
/// Operators that each need the result of the previous one, also through earlier computed
/// features.
pub const CHAIN: usize = 128;
/// Bytes of one expression: enough for a weighted sum of 100 features with long names.
pub const TEXT_BYTES: usize = 8_192;
