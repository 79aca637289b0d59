//! Keeps foreign input from ending the process.
//!
//! A panic is a broken invariant, and the program's panic hook then aborts. The exception is a panic
//! within [`catch_decoder_panic`]: a decoder, often that of a library, has met input that it cannot
//! handle, and only that input is refused.

use std::{
    cell::Cell,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
};

thread_local! {
    static IS_DECODING: Cell<bool> = const { Cell::new(false) };
}

/// A decoder panicked with this message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the decoder failed on this input ({0}); this is a bug in Atoll, please report it")]
pub struct DecoderPanicError(String);

/// Runs a decoder of foreign input, and returns its panic as an error. `decode` must take no lock,
/// and the caller must discard whatever it has changed.
pub fn catch_decoder_panic<T>(decode: impl FnOnce() -> T) -> Result<T, DecoderPanicError> {
    let was_decoding = IS_DECODING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(decode));
    IS_DECODING.set(was_decoding);
    result.map_err(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or_else(|| payload.downcast_ref::<&str>().copied());
        DecoderPanicError(message.unwrap_or("no message").to_owned())
    })
}

/// Like [`catch_decoder_panic`], for a decoder that yields to other tasks between its steps.
pub async fn catch_async_decoder_panic<T>(
    decode: impl Future<Output = T>,
) -> Result<T, DecoderPanicError> {
    let mut decode = pin!(decode);
    poll_fn(|context| match catch_decoder_panic(|| decode.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

/// Whether a panic of this thread would now be caught by [`catch_decoder_panic`].
pub fn is_decoding() -> bool {
    IS_DECODING.get()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Waker};

    #[test]
    fn async_decoder_is_guarded_only_while_it_runs() {
        let mut steps = [Poll::<()>::Pending].into_iter();
        let decoder = poll_fn(|_| steps.next().expect("injected panic"));
        let mut guarded = pin!(catch_async_decoder_panic(decoder));
        let mut context = Context::from_waker(Waker::noop());
        assert!(guarded.as_mut().poll(&mut context).is_pending());
        assert!(!is_decoding());
        let refusal = DecoderPanicError("injected panic".into());
        assert_eq!(guarded.poll(&mut context), Poll::Ready(Err(refusal)));
    }
}
