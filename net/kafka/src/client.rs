//! Creates clients, and supplies each one that logs in with OAUTHBEARER with fresh tokens.
//!
//! A thread does that, and not the token callback of `rdkafka`. The callback runs only while a client
//! is polled, so administrative requests would never get a token, and it cannot pass extensions.

use crate::{BrokerConfig, BrokerCredentials, TokenLogin, token::Token};
use anyhow::ensure;
use jiff::Timestamp;
use rdkafka::{
    ClientConfig, ClientContext,
    admin::AdminClient,
    bindings as c,
    client::Client,
    config::FromClientConfigAndContext,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext, StreamConsumer},
    error::{KafkaError, KafkaResult},
    producer::{BaseProducer, Producer as _, ProducerContext, ThreadedProducer},
};
use std::{
    ffi::{CString, c_char},
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

/// The pause after a failed attempt to get a token.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often the thread looks whether its client still exists, or needs a token.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A producer, a consumer or an admin client.
pub trait KafkaClient<C: ClientContext>:
    FromClientConfigAndContext<C> + Send + Sync + 'static
{
    fn library_client(&self) -> &Client<C>;
}

impl<C: ClientContext + 'static> KafkaClient<C> for AdminClient<C> {
    fn library_client(&self) -> &Client<C> {
        self.inner()
    }
}

impl<C: ConsumerContext + 'static> KafkaClient<C> for BaseConsumer<C> {
    fn library_client(&self) -> &Client<C> {
        self.client()
    }
}

impl<C: ConsumerContext + 'static> KafkaClient<C> for StreamConsumer<C> {
    fn library_client(&self) -> &Client<C> {
        self.client()
    }
}

impl<C: ProducerContext + 'static> KafkaClient<C> for BaseProducer<C> {
    fn library_client(&self) -> &Client<C> {
        self.client()
    }
}

impl<C: ProducerContext + 'static> KafkaClient<C> for ThreadedProducer<C> {
    fn library_client(&self) -> &Client<C> {
        self.client()
    }
}

impl BrokerConfig {
    /// Creates a client whose settings come from [`Self::config`]. Does not wait for the brokers or
    /// for a token. The client reports a missing token like any other error of its connections.
    pub fn connect<C: ClientContext + 'static, T: KafkaClient<C>>(
        &self,
        config: &ClientConfig,
        context: C,
    ) -> KafkaResult<Arc<T>> {
        let client: Arc<T> = Arc::new(config.create_with_context(context)?);
        if let Some(BrokerCredentials::Token(login)) = self.security.credentials() {
            let login = TokenLogin::clone(login);
            let weak_client = Arc::downgrade(&client);
            let thread = thread::Builder::new().name("kafka-token".into());
            let started = thread.spawn(move || renew_tokens::<C, T>(&login, &weak_client));
            started.map_err(|error| KafkaError::ClientCreation(error.to_string()))?;
        }
        Ok(client)
    }
}

/// Replaces a client's token after half of its lifetime, until the client is dropped.
fn renew_tokens<C: ClientContext, T: KafkaClient<C>>(login: &TokenLogin, client: &Weak<T>) {
    let mut renew_at = Instant::now();
    while client.strong_count() > 0 {
        if Instant::now() >= renew_at {
            let token = login.source.fetch();
            let Some(client) = client.upgrade() else {
                return;
            };
            let client = client.library_client();
            let lifetime = token.and_then(|token| {
                set_token(client, &token, &login.extensions).map(|()| token.lifetime)
            });
            if let Err(error) = &lifetime {
                report_missing_token(client, &format!("{error:#}"));
            }
            renew_at = Instant::now() + lifetime.map_or(RETRY_INTERVAL, |lifetime| lifetime / 2);
        }
        thread::sleep(CHECK_INTERVAL);
    }
}

#[expect(unsafe_code, reason = "calls a C function with raw pointers")]
fn set_token<C: ClientContext>(
    client: &Client<C>,
    token: &Token,
    extensions: &[(String, String)],
) -> anyhow::Result<()> {
    let value = CString::new(token.value.0.as_str())?;
    let texts = extensions.iter().flat_map(|(key, value)| [key.as_str(), value.as_str()]);
    let texts: Vec<CString> = texts.map(CString::new).collect::<Result<_, _>>()?;
    let mut pointers: Vec<_> = texts.iter().map(|text| text.as_ptr()).collect();
    let expires_at = Timestamp::now().checked_add(token.lifetime)?;
    // The library's reason would repeat the token, so it is not shown.
    let mut reason: [c_char; 1] = [0];
    // SAFETY: all pointers are valid during the call, all texts end with a null byte, and the library
    // copies them. The function may be called from any thread.
    let code = unsafe {
        c::rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            value.as_ptr(),
            expires_at.as_millisecond(),
            c"atoll".as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            reason.as_mut_ptr(),
            reason.len(),
        )
    };
    ensure!(
        code == c::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR,
        "the token has expired, or it or token_extensions contains a character that Kafka does not allow"
    );
    Ok(())
}

/// Makes the client report an error. It keeps the token that it has.
#[expect(unsafe_code, reason = "calls a C function with raw pointers")]
fn report_missing_token<C: ClientContext>(client: &Client<C>, reason: &str) {
    let reason = CString::new(reason.replace('\0', " ")).expect("it has no null byte");
    // SAFETY: both pointers are valid during the call, and the library copies the text.
    unsafe {
        c::rd_kafka_oauthbearer_set_token_failure(client.native_ptr(), reason.as_ptr());
    }
}
