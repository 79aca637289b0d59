//! Consistency tokens of writes and lookups as base64 text, as in the HTTP API.

use super::exit_status::UsageError;
use bytes::Bytes;
use client::value_text;

#[must_use]
pub fn format(token: &[u8]) -> String {
    value_text::encode_bytes(token)
}

pub fn parse(text: &str) -> Result<Bytes, UsageError> {
    if text.starts_with("atoll_") {
        let message = "--token takes a consistency token here, and this is an access token; write it before the \
                       command, as in `atoll --token TOKEN get`, or in ATOLL_TOKEN";
        return Err(UsageError(message.to_owned()));
    }
    value_text::decode_bytes(text.trim()).map(Bytes::from).map_err(|_| {
        UsageError("--token is not a consistency token; copy the complete token that a write or lookup printed".to_owned())
    })
}
