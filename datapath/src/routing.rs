//! Where the rows are, and what the calls that carry them share.

pub mod message_header;
pub mod other_regions;
pub mod region_view;
pub mod row_encoding;
