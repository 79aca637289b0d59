//! Creates request ids. [`RequestId`] itself uses no clock and no randomness, so both come from
//! here.

use bytes::Bytes;
use proto::request::RequestId;

/// Returns a new id with the current time.
pub fn new_request_id() -> RequestId {
    RequestId::from_stored(*uuid::Uuid::now_v7().as_bytes())
}

/// Returns the id as a request carries it.
pub fn to_bytes(id: RequestId) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_ids_have_version_7_and_differ() {
        let first = new_request_id();
        let second = new_request_id();
        assert_eq!(RequestId::from_bytes(first.as_bytes()), Ok(first));
        assert_ne!(first, second);
    }
}
