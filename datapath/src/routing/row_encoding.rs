//! The encoding of the calls that carry rows.

use bytes::Bytes;
use peer::{Encoding, PeerDecodeError};

/// The hand-written formats of lookups and writes.
pub struct RowEncoding;

/// A message that stays encoded while it travels, because only its user can encode or decode it: that needs the
/// layouts of views, or the request that it answers.
pub trait EncodedRows {
    fn from_bytes(bytes: Bytes) -> Self;
    fn bytes(&self) -> &Bytes;
}

impl<T: EncodedRows> Encoding<T> for RowEncoding {
    fn encode(message: &T) -> Bytes {
        message.bytes().clone()
    }

    fn decode(bytes: Bytes) -> Result<T, PeerDecodeError> {
        Ok(T::from_bytes(bytes))
    }
}

/// Defines such a message.
macro_rules! encoded_rows {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        pub struct $name(bytes::Bytes);

        impl $crate::routing::row_encoding::EncodedRows for $name {
            fn from_bytes(bytes: bytes::Bytes) -> Self {
                Self(bytes)
            }

            fn bytes(&self) -> &bytes::Bytes {
                &self.0
            }
        }
    };
}
pub(crate) use encoded_rows;
