//! The simulations, and tests of their checkers.
//!
//! They are modules of one program, because each further program is compiled and linked separately.

mod gateways;
mod histories;
mod programs;
mod region;
mod regions;
mod streams;
