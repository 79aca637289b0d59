//! The formats of a lookup response: JSON, or for the header `Accept` a matrix for numpy or an Arrow
//! stream.

use super::error::HttpError;
use crate::Gateway;
use axum::{
    extract::FromRequestParts,
    http::{header, request::Parts},
    response::{IntoResponse, Response},
};
use datapath::error::ApiError;
use prost::Message as _;
use proto::{conversion::value_text::encode_bytes, reason::ErrorReason};
use std::sync::Arc;
use wire::packed;

/// A longer token is not in a header, because proxies refuse responses with long headers.
const MAX_TOKEN_CHARACTERS: usize = 4 << 10;

/// The bytes of a numpy file before its header: its name, the version of the format, and the length
/// of the header.
const NPY_PREFIX: usize = 10;
/// The values of a numpy file start at a multiple of this.
const NPY_ALIGNMENT: usize = 64;

/// The format of a lookup response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LookupFormat {
    Json,
    /// A file of numpy with a matrix.
    Npy,
    /// An Arrow IPC stream.
    Arrow,
}

impl LookupFormat {
    /// All formats. The first one is the default.
    const ALL: [Self; 3] = [Self::Json, Self::Npy, Self::Arrow];

    /// The media types of the binary formats, with descriptions for the OpenAPI document.
    pub const BINARY_FORMS: &[(&str, &str)] = &[
        (
            Self::Npy.media_type(),
            "The values as a matrix in a file that numpy.load reads. All features must be numeric.",
        ),
        (
            Self::Arrow.media_type(),
            "The features as columns of an Arrow IPC stream, with their exact types.",
        ),
    ];

    const fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Npy => "application/x-npy",
            Self::Arrow => "application/vnd.apache.arrow.stream",
        }
    }

    /// Chooses the format that the header `Accept` prefers, or `None` if it accepts no format.
    fn choose(accept: &str) -> Option<Self> {
        // Of equal formats, `max_by_key` returns the last one.
        let formats = Self::ALL.into_iter().rev();
        let (quality, format) = formats
            .map(|format| (format.quality(accept), format))
            .max_by_key(|(quality, _)| *quality)?;
        (quality.0 > 0).then_some(format)
    }

    /// Returns the quality in thousandths that `accept` gives to this format, and how precisely it
    /// names the format. The most precise media range counts (RFC 9110, section 12.5.1).
    fn quality(self, accept: &str) -> (u16, u8) {
        let ranges = accept.split(',').filter_map(|range| {
            let mut parts = range.split(';').map(str::trim);
            let precision = match parts.next()?.to_ascii_lowercase().as_str() {
                "*/*" => 1,
                "application/*" => 2,
                media if media == self.media_type() => 3,
                _ => return None,
            };
            let quality = parts.find_map(|parameter| parameter.strip_prefix("q="));
            let quality = quality.map_or(Some(1.0), |text| text.parse::<f32>().ok())?;
            Some((precision, (quality * 1000.0) as u16))
        });
        let (precision, quality) = ranges.max().unwrap_or_default();
        (quality, precision)
    }

    /// Estimates the memory of a response and of its copy in this format.
    pub fn estimate_bytes(self, response: &packed::LookupResponse) -> usize {
        match self {
            Self::Json => estimate_converted_bytes(response, 16, 4),
            Self::Npy | Self::Arrow => estimate_converted_bytes(response, 1, 1),
        }
    }

    /// Creates the response in a binary format. Headers contain what else is known about the lookup.
    pub fn new_response(self, response: &packed::LookupResponse, body: Vec<u8>) -> Response {
        let headers = [
            (header::CONTENT_TYPE.as_str(), self.media_type().to_owned()),
            ("atoll-region", response.region.clone()),
            ("atoll-revision", response.revision.to_string()),
            ("atoll-stale", response.stale.to_string()),
        ];
        let token = encode_bytes(&response.token);
        let token = (token.len() <= MAX_TOKEN_CHARACTERS).then_some([("atoll-token", token)]);
        (headers, token, body).into_response()
    }
}

impl FromRequestParts<Arc<Gateway>> for LookupFormat {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Gateway>) -> Result<Self, HttpError> {
        let values: Vec<&str> = parts
            .headers
            .get_all(header::ACCEPT)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        let accept = values.join(",");
        if accept.trim().is_empty() {
            return Ok(Self::Json);
        }
        Self::choose(&accept).ok_or_else(|| {
            let message = format!(
                "a lookup cannot be answered as {accept}; accept {}",
                Self::ALL.map(Self::media_type).join(", ")
            );
            ApiError::for_field(ErrorReason::NotAcceptable, "accept", message).into()
        })
    }
}

/// The size of an event time as text, with the string that holds it.
const TIME_TEXT_BYTES: usize = 64;

/// Estimates the memory of a response and of a copy in which each value takes `bytes_per_value`
/// more, and numbers take `number_factor` times their size.
pub fn estimate_converted_bytes(
    response: &packed::LookupResponse,
    bytes_per_value: usize,
    number_factor: usize,
) -> usize {
    let column_bytes = |column: &packed::Column| {
        let is_text = matches!(column.r#type(), packed::Type::String | packed::Type::Bytes);
        let factor = if is_text { 1 } else { number_factor };
        let row_count = if column.shared { 1 } else { response.row_count as usize };
        let time_bytes = if column.times == 0 { 0 } else { TIME_TEXT_BYTES };
        column.encoded_len() * (1 + factor) + row_count * (bytes_per_value + time_bytes)
    };
    2 * response.matrix.len() + response.columns.iter().map(column_bytes).sum::<usize>()
}

/// Encodes the matrix of a response as a file of numpy, in version 1.0 of its format.
pub fn encode_npy(
    response: &packed::LookupResponse,
    matrix_type: packed::MatrixType,
    row_count: usize,
) -> Vec<u8> {
    let row_length: u32 =
        response.columns.iter().map(|column| column.dimension.max(column.max_length).max(1)).sum();
    let number_type = match matrix_type {
        packed::MatrixType::Float64 => "<f8",
        packed::MatrixType::Float32 | packed::MatrixType::NoMatrix => "<f4",
    };
    let mut header = format!(
        "{{'descr': '{number_type}', 'fortran_order': False, 'shape': ({row_count}, {row_length}), }}"
    );
    let end = (NPY_PREFIX + header.len() + 1).next_multiple_of(NPY_ALIGNMENT);
    header.extend(std::iter::repeat_n(' ', end - NPY_PREFIX - header.len() - 1));
    header.push('\n');
    let header_length = u16::try_from(header.len()).expect("the header has two numbers");
    let mut file = Vec::with_capacity(end + response.matrix.len());
    file.extend_from_slice(b"\x93NUMPY\x01\x00");
    file.extend_from_slice(&header_length.to_le_bytes());
    file.extend_from_slice(header.as_bytes());
    file.extend_from_slice(&response.matrix);
    file
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_header_chooses_the_format() {
        use LookupFormat::{Arrow, Json, Npy};
        for (accept, expected) in [
            ("*/*", Some(Json)),
            ("text/html, application/xml;q=0.9, */*;q=0.8", Some(Json)),
            ("application/*", Some(Json)),
            ("application/x-npy", Some(Npy)),
            ("Application/X-NPY, */*", Some(Npy)),
            ("application/x-npy;q=0.5, application/json", Some(Json)),
            ("application/x-npy; q=0, application/*;q=0.1", Some(Json)),
            ("application/json;q=0.1, application/vnd.apache.arrow.stream", Some(Arrow)),
            ("text/csv", None),
            ("application/json;q=0", None),
        ] {
            assert_eq!(LookupFormat::choose(accept), expected, "{accept}");
        }
    }
}
