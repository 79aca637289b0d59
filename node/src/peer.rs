//! The calls and messages between nodes, and their dispatch to handlers.

pub mod dispatcher;
pub mod encoding;
pub mod message_header;
pub mod methods;
