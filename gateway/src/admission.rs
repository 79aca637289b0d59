//! Admission control: how many calls run at the same time, which calls wait, and which are rejected
//! at once.
//!
//! A call counts from the moment when its headers are read until its response is complete, so that
//! calls in the queue of the async runtime count too. The process is overloaded if it is busy all
//! the time and calls take long. Long calls alone are no sign of overload, because a call may wait
//! for another node.
//!
//! In addition, each project has a quota. The modules `concurrency_limit`, `queue` and `quota` only
//! decide: they read no clock and start no tasks.

mod class;
mod concurrency_limit;
mod controller;
mod layer;
mod metrics;
mod pending_requests;
mod pending_responses;
mod queue;
pub mod quota;
mod start_limiter;

pub use crate::metrics::RejectionMetrics;
pub use class::{CLASS_HEADER, EndpointLoad, RequestClass};
pub use controller::{AdmissionController, AdmissionPermit, ConcurrencyStatus};
pub(crate) use layer::{AdmissionLayer, InlineOffer};
pub(crate) use metrics::AdmissionMetrics;
pub use pending_requests::{MAX_PENDING_REQUEST_BYTES, PendingRequest, PendingRequests};
pub use pending_responses::MAX_PENDING_RESPONSE_BYTES;
pub(crate) use pending_responses::ResponseSize;
pub(crate) use start_limiter::StartLimiter;
