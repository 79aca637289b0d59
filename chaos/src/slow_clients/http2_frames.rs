//! A minimal HTTP/2 encoder for misbehaving clients, which send frames that no library would send.

/// The first bytes of every connection.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The frame type of message data.
pub const DATA: u8 = 0;
/// The frame type that starts a call.
pub const HEADERS: u8 = 1;
/// The frame type of connection settings.
pub const SETTINGS: u8 = 4;
/// The frame type that enlarges a flow control window.
pub const WINDOW_UPDATE: u8 = 8;
/// The flag of the last frame of a stream.
pub const END_STREAM: u8 = 1;
/// The flag of the last frame with headers.
pub const END_HEADERS: u8 = 4;
/// The default maximum payload of a frame.
const FRAME_BYTES: usize = 16 << 10;
/// The largest flow control window.
const MAX_WINDOW: u32 = i32::MAX as u32;

/// Encodes a frame.
pub fn encode_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a frame is small");
    let mut bytes = length.to_be_bytes()[1..].to_vec();
    bytes.extend([kind, flags]);
    bytes.extend(stream.to_be_bytes());
    bytes.extend(payload);
    bytes
}

/// Encodes the start of a connection, with the largest possible flow control windows.
pub fn encode_connection_start() -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    let mut window_setting = vec![0, 4];
    window_setting.extend(MAX_WINDOW.to_be_bytes());
    bytes.extend(encode_frame(SETTINGS, 0, 0, &window_setting));
    let default_window = (64 << 10) - 1;
    bytes.extend(encode_frame(WINDOW_UPDATE, 0, 0, &(MAX_WINDOW - default_window).to_be_bytes()));
    bytes
}

/// Encodes the headers of a call, without compression.
pub fn encode_headers(path: &str) -> Vec<u8> {
    let mut block = Vec::new();
    let headers = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "gateway"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    for (name, value) in headers {
        append_header(&mut block, name, value);
    }
    block
}

/// Appends a header to a header block.
pub fn append_header(block: &mut Vec<u8>, name: &str, value: &str) {
    block.push(0);
    for text in [name, value] {
        append_length(block, text.len());
        block.extend(text.as_bytes());
    }
}

/// Appends a length as an HPACK integer with a 7-bit prefix.
fn append_length(block: &mut Vec<u8>, length: usize) {
    if length < 127 {
        block.push(length as u8);
        return;
    }
    block.push(127);
    let mut remaining = length - 127;
    while remaining >= 128 {
        block.push((remaining % 128) as u8 | 128);
        remaining /= 128;
    }
    block.push(remaining as u8);
}

/// Encodes a gRPC message with its length, in as many frames as necessary. The last frame gets
/// `flags`.
pub fn encode_message(stream: u32, payload: &[u8], flags: u8) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a message is far below 4 GiB");
    let mut body = vec![0];
    body.extend(length.to_be_bytes());
    body.extend(payload);
    let mut bytes = Vec::new();
    let frames = body.chunks(FRAME_BYTES);
    let last = frames.len() - 1;
    for (index, part) in frames.enumerate() {
        let flags = if index == last { flags } else { 0 };
        bytes.extend(encode_frame(DATA, flags, stream, part));
    }
    bytes
}

/// Encodes a complete call.
pub fn encode_call(stream: u32, path: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = encode_frame(HEADERS, END_HEADERS, stream, &encode_headers(path));
    bytes.extend(encode_message(stream, body, END_STREAM));
    bytes
}
