//! The time limit of a request body. A sender that stalls or sends a byte now and then must not
//! hold memory, capacity and a connection for ever.

use datapath::error::ApiError;
use proto::reason::ErrorReason;
use std::time::Duration;

/// The time limit of a small body. A usual one takes milliseconds.
pub const MIN_TIME_LIMIT: Duration = Duration::from_secs(10);
/// A body gets one more second whenever this many bytes have arrived, so the largest one gets a
/// little over four minutes.
const BYTES_PER_SECOND: usize = 256 << 10;

/// Returns the time limit, counted from the start of the body, for the next bytes of a body of
/// which `received_bytes` have arrived.
pub const fn time_limit(received_bytes: usize) -> Duration {
    MIN_TIME_LIMIT.saturating_add(Duration::from_secs((received_bytes / BYTES_PER_SECOND) as u64))
}

/// Creates the error for a body that exceeds its time limit.
pub fn timeout_error(received_bytes: usize) -> ApiError {
    let message = format!(
        "the request body arrived too slowly: {received_bytes} bytes in {} s; a body gets {} s and one more for each {} KiB",
        time_limit(received_bytes).as_secs(),
        MIN_TIME_LIMIT.as_secs(),
        BYTES_PER_SECOND >> 10
    );
    ApiError::new(ErrorReason::TooSlow, message)
}
