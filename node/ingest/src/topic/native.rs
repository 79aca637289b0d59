//! What only the C interface of librdkafka provides: the id of a topic, the high watermark of a
//! partition, and the leader epoch and the headers of any record.
//!
//! The id tells a topic from one that was deleted and created again under the same name. Offsets of
//! the old topic would skip records of the new one without an error.

use super::{SourceTopicError, TopicDescription, TopicLookup};
use anyhow::bail;
use bytes::Bytes;
use raft::placement::source::TopicIdentity;
use rdkafka::{
    bindings as c,
    client::{Client, ClientContext},
    message::BorrowedMessage,
};
use std::{
    ffi::{CStr, CString, c_char},
    time::Duration,
};

/// The timeout of the request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The brokers have answered that the topic does not exist.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UnknownTopicError(String);

/// Describes a topic. Blocks the thread.
pub(super) fn describe_topic<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
) -> Result<TopicLookup, SourceTopicError> {
    let invalid_name = |_| SourceTopicError(format!("{topic:?} is not the name of a topic"));
    let name = CString::new(topic).map_err(invalid_name)?;
    match request_description(client, &name) {
        Ok((id, partitions)) => Ok(TopicLookup::Found(TopicDescription {
            identity: TopicIdentity { name: topic.to_owned(), id },
            partitions: u32::try_from(partitions).unwrap_or(u32::MAX),
        })),
        Err(cause) => {
            let error = SourceTopicError(format!("topic {topic} cannot be described: {cause}"));
            if cause.is::<UnknownTopicError>() {
                Ok(TopicLookup::Missing(error))
            } else {
                Err(error)
            }
        }
    }
}

/// Returns the id of a topic and the number of its partitions, or an error for people.
#[expect(unsafe_code, reason = "calls C functions with raw pointers")]
fn request_description<C: ClientContext>(
    client: &Client<C>,
    name: &CStr,
) -> anyhow::Result<(String, usize)> {
    let handle = client.native_ptr();
    let mut names = [name.as_ptr()];
    let timeout = i32::try_from(TIMEOUT.as_millis()).expect("the timeout is short");
    // SAFETY: `handle` belongs to `client`, which outlives this function. The C functions copy the
    // names. Everything that they allocate is destroyed below, the event last, because the
    // description is a part of it.
    unsafe {
        let topics = c::rd_kafka_TopicCollection_of_topic_names(names.as_mut_ptr(), names.len());
        let options = c::rd_kafka_AdminOptions_new(
            handle,
            c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS,
        );
        let mut reason: [c_char; 256] = [0; 256];
        // The only error is a timeout out of range.
        c::rd_kafka_AdminOptions_set_request_timeout(
            options,
            timeout,
            reason.as_mut_ptr(),
            reason.len(),
        );
        let queue = c::rd_kafka_queue_new(handle);
        c::rd_kafka_DescribeTopics(handle, topics, options, queue);
        // The library answers by its own timeout.
        let event = c::rd_kafka_queue_poll(queue, 2 * timeout);
        let described = read_event(event);
        if !event.is_null() {
            c::rd_kafka_event_destroy(event);
        }
        c::rd_kafka_queue_destroy(queue);
        c::rd_kafka_AdminOptions_destroy(options);
        c::rd_kafka_TopicCollection_destroy(topics);
        described
    }
}

/// Reads the id and the number of partitions from the response to a request for one topic.
///
/// # Safety
/// `event` is null or an event of the library.
#[expect(unsafe_code, reason = "calls C functions with raw pointers")]
unsafe fn read_event(event: *mut c::rd_kafka_event_t) -> anyhow::Result<(String, usize)> {
    if event.is_null() {
        bail!("the brokers did not answer in time");
    }
    // SAFETY: the library returns null or pointers to memory of the event, which the caller keeps.
    // Texts end with a null byte.
    unsafe {
        let to_text = |text: *const c_char| CStr::from_ptr(text).to_string_lossy().into_owned();
        if c::rd_kafka_event_error(event) != c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR {
            bail!(to_text(c::rd_kafka_event_error_string(event)));
        }
        let result = c::rd_kafka_event_DescribeTopics_result(event);
        let mut count = 0;
        let topics = c::rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
        if count != 1 {
            bail!("the brokers described {count} topics instead of one");
        }
        let topic = *topics;
        let error = c::rd_kafka_TopicDescription_error(topic);
        if !error.is_null()
            && c::rd_kafka_error_code(error) != c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR
        {
            let message = to_text(c::rd_kafka_error_string(error));
            if c::rd_kafka_error_code(error)
                == c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_UNKNOWN_TOPIC_OR_PART
            {
                bail!(UnknownTopicError(message));
            }
            bail!(message);
        }
        let mut partitions = 0;
        c::rd_kafka_TopicDescription_partitions(topic, &raw mut partitions);
        let id = c::rd_kafka_TopicDescription_topic_id(topic);
        Ok((to_text(c::rd_kafka_Uuid_base64str(id)), partitions))
    }
}

/// The high watermark in the last response to a fetch. A request for it would return the start of the
/// oldest open transaction instead, because the consumer reads only committed records.
#[expect(unsafe_code, reason = "calls C functions with raw pointers")]
pub(super) fn read_high_watermark<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    partition: i32,
) -> Option<u64> {
    let name = CString::new(topic).ok()?;
    let mut low = -1;
    let mut high = -1;
    // SAFETY: all pointers are valid during the call, and the library keeps none. After an error, it has
    // not changed `high`.
    unsafe {
        c::rd_kafka_get_watermark_offsets(
            client.native_ptr(),
            name.as_ptr(),
            partition,
            &raw mut low,
            &raw mut high,
        );
    }
    u64::try_from(high).ok()
}

/// The epoch of the leader that wrote a record. Old and some managed brokers report none.
#[expect(unsafe_code, reason = "calls a C function with a raw pointer")]
pub(super) fn read_leader_epoch(message: &BorrowedMessage<'_>) -> Option<i32> {
    // SAFETY: `message` keeps the pointer valid during the call.
    let epoch = unsafe { c::rd_kafka_message_leader_epoch(message.ptr()) };
    (epoch >= 0).then_some(epoch)
}

/// Copies the headers of a record. The iterator of `rdkafka` 0.39 panics on some records, and a record
/// of another program must never stop a node.
#[expect(unsafe_code, reason = "calls C functions with raw pointers")]
pub(super) fn read_headers(message: &BorrowedMessage<'_>) -> Vec<(String, Option<Bytes>)> {
    const OK: c::rd_kafka_resp_err_t = c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR;
    let mut copies = Vec::new();
    let mut headers = std::ptr::null_mut();
    let mut name = std::ptr::null();
    let mut value = std::ptr::null();
    let mut size = 0;
    // SAFETY: the headers belong to `message`, which outlives this function. A name ends with a null
    // byte, and a value is null or has `size` bytes.
    unsafe {
        if c::rd_kafka_message_headers(message.ptr(), &raw mut headers) != OK {
            return copies;
        }
        while c::rd_kafka_header_get_all(
            headers,
            copies.len(),
            &raw mut name,
            &raw mut value,
            &raw mut size,
        ) == OK
        {
            let bytes =
                (!value.is_null()).then(|| std::slice::from_raw_parts(value.cast::<u8>(), size));
            let name = CStr::from_ptr(name).to_string_lossy().into_owned();
            copies.push((name, bytes.map(Bytes::copy_from_slice)));
        }
    }
    copies
}
