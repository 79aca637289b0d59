//! Decides how a cloud's object store is reached: by the settings of its location, and otherwise by
//! those in the environment.
//!
//! A URL alone does not lead to a store. A request to S3 must name the AWS region of its bucket, and
//! each Azure account has its own containers. That region or account is the store's *scope*.

use super::ObjectStoreError;
use object_store::{
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    gcp::GoogleCloudStorageBuilder,
};

/// The library uses this region if the environment names none.
const DEFAULT_AWS_REGION: &str = "us-east-1";

/// What tells apart two stores with the same URL.
#[derive(Debug, Default)]
pub(super) struct Address {
    endpoint: Option<String>,
    /// Buckets have none, because their names are unique among all AWS regions.
    account: Option<String>,
    /// The scope from the environment, if the location names none.
    pub assumed_scope: Option<String>,
}

impl Address {
    fn new(endpoint: Option<&str>) -> Self {
        Self { endpoint: endpoint.map(str::to_owned), ..Self::default() }
    }

    pub fn is_certainly_same_as(&self, other: &Self) -> bool {
        let assumes_account =
            |store: &Self| store.account.is_some() && store.assumed_scope.is_some();
        self.endpoint == other.endpoint
            && self.account == other.account
            && !assumes_account(self)
            && !assumes_account(other)
    }
}

/// Splits `s3://BUCKET@REGION/PATH` or `az://CONTAINER@ACCOUNT/PATH` into the plain URL and the
/// scope. Other URLs stay as they are.
pub fn split_scope(url: &str) -> (String, Option<&str>) {
    if let Some((scheme @ ("s3" | "az"), rest)) = url.split_once("://")
        && let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()))
        && let Some((bucket, scope)) = authority.split_once('@')
        && !scope.is_empty()
        && scope.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        return (format!("{scheme}://{bucket}{path}"), Some(scope));
    }
    (url.to_owned(), None)
}

/// The library uses a key only if a second variable names its kind, and else stores objects without it.
pub(super) fn check_s3_encryption(
    variable: impl Fn(&str) -> Option<String>,
) -> Result<(), ObjectStoreError> {
    let chosen = variable("AWS_SERVER_SIDE_ENCRYPTION").unwrap_or_default();
    let keys = [("AWS_SSE_KMS_KEY_ID", "aws:kms"), ("AWS_SSE_CUSTOMER_KEY_BASE64", "sse-c")];
    let unused =
        keys.into_iter().find(|(key, kind)| variable(key).is_some() && !chosen.starts_with(kind));
    unused.map_or(Ok(()), |(key, kind)| Err(ObjectStoreError::UnusedKey { key, kind }))
}

pub(super) fn s3(
    mut builder: AmazonS3Builder,
    endpoint: Option<&str>,
    region: Option<&str>,
) -> (AmazonS3Builder, Address) {
    let mut address = Address::new(endpoint);
    if let Some(region) = region {
        builder = builder.with_region(region);
    } else {
        let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
        address.assumed_scope = Some(region.unwrap_or_else(|| DEFAULT_AWS_REGION.into()));
    }
    if let Some(endpoint) = endpoint {
        // This is the key that takes precedence over all others in the environment.
        builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    if is_without_tls(keys.iter().find_map(|key| builder.get_config_value(key))) {
        builder = builder.with_allow_http(true);
    }
    (builder, address)
}

pub(super) fn google(
    mut builder: GoogleCloudStorageBuilder,
    endpoint: Option<&str>,
) -> (GoogleCloudStorageBuilder, Address) {
    if let Some(endpoint) = endpoint {
        builder = builder.with_base_url(endpoint);
    }
    (builder, Address::new(endpoint))
}

pub(super) fn azure(
    mut builder: MicrosoftAzureBuilder,
    container_url: &str,
    endpoint: Option<&str>,
    account: Option<&str>,
    variable: impl Fn(&str) -> Option<String>,
) -> (MicrosoftAzureBuilder, Address) {
    let mut address = Address::new(endpoint);
    let own_account = builder.get_config_value(&AzureConfigKey::AccountName);
    if let Some(account) = account {
        address.account = Some(account.to_owned());
        builder = builder.with_account(account);
        let key_name = format!("AZURE_STORAGE_ACCOUNT_KEY_{}", account.to_ascii_uppercase());
        if let Some(key) = variable(&key_name) {
            builder = builder.with_access_key(key);
        }
        if let Some(own_account) = own_account.filter(|own| own != account)
            && let Some(own_endpoint) = builder.get_config_value(&AzureConfigKey::Endpoint)
        {
            builder = builder.with_endpoint(find_endpoint_of(account, &own_account, &own_endpoint));
        }
    } else if !container_url.contains('@') {
        address.account.clone_from(&own_account);
        address.assumed_scope = own_account;
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint.to_owned());
    }
    if is_without_tls(builder.get_config_value(&AzureConfigKey::Endpoint)) {
        builder = builder.with_allow_http(true);
    }
    (builder.with_url(container_url), address)
}

/// An Azure endpoint serves a single account, whose name begins the host or ends the path.
fn find_endpoint_of(account: &str, own_account: &str, own_endpoint: &str) -> String {
    let own_endpoint = own_endpoint.trim_end_matches('/');
    if let Some(server) = own_endpoint.strip_suffix(&format!("/{own_account}")) {
        return format!("{server}/{account}");
    }
    match own_endpoint.split_once(&format!("://{own_account}.")) {
        Some((scheme, domain)) => format!("{scheme}://{account}.{domain}"),
        None => format!("https://{account}.blob.core.windows.net"),
    }
}

/// Whether an endpoint, such as a development server on this machine, is used without TLS.
fn is_without_tls(endpoint: Option<String>) -> bool {
    endpoint.is_some_and(|endpoint| endpoint.starts_with("http://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_is_taken_only_from_the_name_of_a_bucket_or_container() {
        assert_eq!(split_scope("s3://a@eu-west-1/b"), ("s3://a/b".into(), Some("eu-west-1")));
        assert_eq!(split_scope("az://a@shop"), ("az://a".into(), Some("shop")));
        for url in ["s3://a/b@c", "file:///a@b", "az://a@shop.blob.core.windows.net/b"] {
            assert_eq!(split_scope(url), (url.into(), None));
        }
    }

    #[test]
    fn another_account_gets_its_own_endpoint_and_key() {
        for (own_endpoint, expected) in [
            ("http://127.0.0.1:1/eu", "http://127.0.0.1:1/us"),
            ("https://eu.blob.core.chinacloudapi.cn/", "https://us.blob.core.chinacloudapi.cn"),
            ("https://files.example.com", "https://us.blob.core.windows.net"),
        ] {
            let own = MicrosoftAzureBuilder::new().with_account("eu").with_access_key("own");
            let own = own.with_endpoint(own_endpoint.into());
            let variable =
                |name: &str| (name == "AZURE_STORAGE_ACCOUNT_KEY_US").then(|| "other".into());
            let (builder, _) = azure(own, "az://a", None, Some("us"), variable);
            let keys =
                [AzureConfigKey::AccountName, AzureConfigKey::Endpoint, AzureConfigKey::AccessKey];
            assert_eq!(
                keys.map(|key| builder.get_config_value(&key).unwrap()),
                ["us", expected, "other"]
            );
        }
    }

    #[test]
    fn containers_are_the_same_only_if_both_name_the_same_account() {
        let address = |account| {
            let own = MicrosoftAzureBuilder::new().with_account("eu");
            azure(own, "az://a", None, account, |_| None).1
        };
        assert!(address(Some("eu")).is_certainly_same_as(&address(Some("eu"))));
        assert!(!address(Some("eu")).is_certainly_same_as(&address(Some("us"))));
        assert!(!address(Some("eu")).is_certainly_same_as(&address(None)));
        assert_eq!(address(None).assumed_scope.as_deref(), Some("eu"));
    }
}
