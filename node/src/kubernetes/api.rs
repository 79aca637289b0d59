//! Calls the Kubernetes API server as the pod's service account. A node makes five kinds of calls, and
//! reads a few fields of each answer.

use anyhow::Context as _;
use net::https::{self, HttpsError};
use reqwest::{Method, StatusCode, header::CONTENT_TYPE};
use serde_json::Value;
use std::{env, path::Path};

const ACCOUNT_FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

#[derive(Debug, Clone)]
pub struct ApiServer {
    url: String,
    pub namespace: String,
}

#[derive(Debug, thiserror::Error)]
pub enum ApiServerError {
    #[error("the Kubernetes API server does not answer: {0}")]
    Unreachable(#[from] HttpsError),
    #[error("the Kubernetes API server answers {0}: {1}")]
    Refused(StatusCode, String),
}

impl ApiServerError {
    pub fn has_status(&self, status: StatusCode) -> bool {
        matches!(self, Self::Refused(found, _) if *found == status)
    }
}

impl ApiServer {
    pub fn from_environment() -> anyhow::Result<Self> {
        let outside = "the settings have [kubernetes], but this process does not run in a pod with a service account";
        let host = env::var("KUBERNETES_SERVICE_HOST").context(outside)?;
        let port = env::var("KUBERNETES_SERVICE_PORT").context(outside)?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let namespace =
            https::read_file(&Path::new(ACCOUNT_FOLDER).join("namespace")).context(outside)?;
        Ok(Self { url: format!("https://{host}:{port}"), namespace })
    }

    pub async fn get(&self, path: &str) -> Result<Value, ApiServerError> {
        self.call(Method::GET, path, None).await
    }

    /// Applies a JSON merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, ApiServerError> {
        self.call(Method::PATCH, path, Some(patch)).await
    }

    pub async fn delete(&self, path: &str) -> Result<Value, ApiServerError> {
        self.call(Method::DELETE, path, None).await
    }

    /// Reads the account's files each time, because the kubelet replaces them.
    async fn call(
        &self,
        method: Method,
        path: &str,
        patch: Option<&Value>,
    ) -> Result<Value, ApiServerError> {
        let folder = Path::new(ACCOUNT_FOLDER);
        let client = https::new_client(Some(&folder.join("ca.crt")))?;
        let mut request = client.request(method, format!("{}{path}", self.url));
        request = request.bearer_auth(https::read_file(&folder.join("token"))?);
        if let Some(patch) = patch {
            request = request
                .header(CONTENT_TYPE, "application/merge-patch+json")
                .body(patch.to_string());
        }
        let (status, body) = https::send(request).await?;
        match serde_json::from_slice::<Value>(&body) {
            Ok(object) if status.is_success() => Ok(object),
            Ok(failure) => {
                let message = failure["message"].as_str().unwrap_or_default();
                Err(ApiServerError::Refused(status, message.to_owned()))
            }
            Err(_) => Err(ApiServerError::Refused(status, "the answer is not JSON".into())),
        }
    }
}
