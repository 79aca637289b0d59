//! Where a client gets the token of each call: a fixed text, a file, or a function.

use crate::gateway_error::ClientSetupError;
use anyhow::{Context as _, ensure};
use std::{fmt, path::PathBuf, pin::Pin, sync::Arc, time::Duration};
use tokio::{sync::Mutex, time::Instant};
use tonic::metadata::{Ascii, MetadataValue};

/// How long a token is used before its source is asked again.
const REUSE_FOR: Duration = Duration::from_secs(1);

type TokenFuture = Pin<Box<dyn Future<Output = anyhow::Result<String>> + Send>>;

/// The source of tokens. Clones share the last token.
#[derive(Clone)]
pub struct TokenSource(SourceKind);

#[derive(Clone)]
enum SourceKind {
    Fixed(MetadataValue<Ascii>),
    Callback(Arc<CachedCallback>),
}

struct CachedCallback {
    fetch: Box<dyn Fn() -> TokenFuture + Send + Sync>,
    last: Mutex<Option<(MetadataValue<Ascii>, Instant)>>,
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSource")
    }
}

impl TokenSource {
    pub fn fixed(token: &str) -> Result<Self, ClientSetupError> {
        Ok(Self(SourceKind::Fixed(to_header(token)?)))
    }

    /// Reads a file that another program renews, such as the token of a service account.
    pub fn file(path: PathBuf) -> Self {
        Self::callback(move || {
            let read = || {
                let text = std::fs::read_to_string(&path)?;
                ensure!(!text.trim().is_empty(), "it is empty");
                Ok(text.trim().to_owned())
            };
            let token =
                read().with_context(|| format!("cannot read the token in {}", path.display()));
            std::future::ready(token)
        })
    }

    /// Calls `fetch` at most once a second. If that fails, the previous token stays in use: it may still
    /// be valid.
    pub fn callback<F>(fetch: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = anyhow::Result<String>> + Send + 'static,
    {
        let fetch = Box::new(move || Box::pin(fetch()) as TokenFuture);
        Self(SourceKind::Callback(Arc::new(CachedCallback { fetch, last: Mutex::default() })))
    }

    /// The value of the header `authorization`.
    pub(crate) async fn header(&self) -> anyhow::Result<MetadataValue<Ascii>> {
        let callback = match &self.0 {
            SourceKind::Fixed(header) => return Ok(header.clone()),
            SourceKind::Callback(callback) => callback,
        };
        let mut last = callback.last.lock().await;
        if let Some((header, _)) = last.as_ref().filter(|(_, at)| at.elapsed() < REUSE_FOR) {
            return Ok(header.clone());
        }
        let fetched = (callback.fetch)().await.and_then(|token| Ok(to_header(&token)?));
        let header = fetched.or_else(|error| last.take().map(|(header, _)| header).ok_or(error))?;
        *last = Some((header.clone(), Instant::now()));
        Ok(header)
    }
}

fn to_header(token: &str) -> Result<MetadataValue<Ascii>, ClientSetupError> {
    format!("Bearer {token}").parse().map_err(|_| ClientSetupError::Token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn file_is_read_again_and_a_half_written_one_changes_nothing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let source = TokenSource::file(file.path().into());
        assert!(format!("{:#}", source.header().await.unwrap_err()).ends_with("it is empty"));
        for (text, header) in [("one\n", "Bearer one"), ("", "Bearer one"), ("two", "Bearer two")] {
            std::fs::write(&file, text).unwrap();
            tokio::time::advance(REUSE_FOR).await;
            assert_eq!(source.header().await.unwrap(), header);
        }
    }
}
