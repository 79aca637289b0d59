//! The OpenID Connect providers that a node trusts.

use anyhow::{Context as _, bail, ensure};
use oidc::{IssuerConfig, KeySource, check_url, login::LoginClient};
use proto::name::Name;
use registry::access::RoleGrant;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf};

/// Keycloak puts this audience into the tokens of every client.
const SHARED_AUDIENCE: &str = "account";

/// A section `[[oidc]]`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct OidcSection {
    /// The issuer's identifier, which must exactly match the `iss` claim in its tokens.
    pub issuer: String,
    /// The value that a token's `aud` claim must contain.
    pub audience: String,
    /// The claim that lists the caller's groups or roles, as a string or a list of strings.
    /// `grants` maps these values to Atoll roles. Use dots for a nested claim, as in
    /// `resource_access.atoll.roles`.
    pub roles_claim: String,
    /// Maps each value of `roles_claim` to a list of Atoll roles. Write `"ROLE:PROJECT"` for a role
    /// in one project, or `"ROLE"` for a role in the whole cluster.
    pub grants: BTreeMap<String, Vec<String>>,
    /// The claim that identifies the caller in the audit log. If a token lacks this claim, Atoll
    /// uses `sub`.
    #[serde(default = "default_name_claim")]
    pub name_claim: String,
    /// The URL of the issuer's signing keys. Defaults to the URL in the issuer's discovery
    /// document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys_url: Option<String>,
    /// A file that contains the issuer's signing keys as a JSON Web Key Set. Use a file if the node
    /// cannot reach the issuer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys_file: Option<PathBuf>,
    /// A PEM file with the CA certificates that verify the issuer. Defaults to the system's trusted
    /// certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// A file with a token that the node sends when it fetches the signing keys. Some issuers, such
    /// as Kubernetes, require a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_file: Option<PathBuf>,
    /// The ID of a public client that is registered with the issuer. If set, users can log in
    /// through this issuer in the console and with `atoll login`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// The scopes to request when a user logs in.
    #[serde(default = "default_scopes")]
    pub scopes: Vec<String>,
    /// Whether a login uses the ID token instead of the access token. Turn this on if the issuer's
    /// access tokens are not JSON Web Tokens, or are meant only for the issuer itself.
    #[serde(default)]
    pub use_id_token: bool,
    /// Further parameters to send when a user logs in, such as the `audience` that Auth0 requires.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub login_parameters: BTreeMap<String, String>,
}

fn default_name_claim() -> String {
    "preferred_username".into()
}

fn default_scopes() -> Vec<String> {
    vec!["openid".into(), "profile".into()]
}

impl OidcSection {
    /// Checks and converts all sections. The error says what to change.
    pub fn to_issuers(sections: &[Self]) -> anyhow::Result<Vec<IssuerConfig>> {
        let convert = |section: &Self| {
            let count = sections.iter().filter(|other| other.issuer == section.issuer).count();
            ensure!(count == 1, "another section has the same issuer; merge their grants");
            section.to_issuer()
        };
        let in_section = |section: &Self| format!("[[oidc]] of {}", section.issuer);
        sections
            .iter()
            .map(|section| convert(section).with_context(|| in_section(section)))
            .collect()
    }

    fn to_issuer(&self) -> anyhow::Result<IssuerConfig> {
        ensure!(
            ![SHARED_AUDIENCE, ""].contains(&self.audience.as_str()),
            "audience is {:?}, which tokens for other services have too; choose one for Atoll alone",
            self.audience
        );
        ensure!(!self.grants.is_empty(), "grants is empty, so no token would have a role");
        for name in LoginClient::STANDARD_PARAMETERS {
            ensure!(
                !self.login_parameters.contains_key(name),
                "login_parameters has {name}, which Atoll sends itself; leave it out"
            );
        }
        let keys = match (&self.keys_url, &self.keys_file) {
            (Some(_), Some(_)) => bail!("give keys_url or keys_file, not both"),
            (Some(url), None) => check_url(url).map(|_| KeySource::Url(url.clone()))?,
            (None, Some(file)) => KeySource::File(file.clone()),
            (None, None) => KeySource::Discovery,
        };
        if matches!(keys, KeySource::Discovery) || self.client_id.is_some() {
            check_url(&self.issuer)?;
        }
        let parse_grants = |(value, grants): (&String, &Vec<String>)| {
            let grants: anyhow::Result<_> = grants.iter().map(|grant| parse_grant(grant)).collect();
            anyhow::Ok((value.clone(), grants.with_context(|| format!("grants of {value:?}"))?))
        };
        Ok(IssuerConfig {
            url: self.issuer.clone(),
            audience: self.audience.clone(),
            roles_claim: self.roles_claim.clone(),
            name_claim: self.name_claim.clone(),
            grants: self.grants.iter().map(parse_grants).collect::<Result<_, _>>()?,
            keys,
            ca_file: self.ca_file.clone(),
            token_file: self.token_file.clone(),
            login: self.client_id.clone().map(|client_id| LoginClient {
                client_id,
                scopes: self.scopes.join(" "),
                uses_id_token: self.use_id_token,
                parameters: self.login_parameters.clone(),
            }),
        })
    }
}

fn parse_grant(text: &str) -> anyhow::Result<RoleGrant> {
    let (role, project) =
        text.split_once(':').map_or((text, None), |(role, project)| (role, Some(project)));
    Ok(RoleGrant { role: role.parse()?, project: project.map(Name::new).transpose()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECTION: &str = r#"
        issuer = "https://id.example.com"
        audience = "atoll"
        roles_claim = "groups"
        grants = { ml = ["reader:shop", "admin"] }
    "#;

    fn parse(from: &str, to: &str) -> OidcSection {
        toml::from_str(&SECTION.replace(from, to)).unwrap()
    }

    #[test]
    fn grant_applies_to_its_project_or_else_to_the_cluster() {
        let issuers = OidcSection::to_issuers(&[parse("", "")]).unwrap();
        let projects =
            issuers[0].grants["ml"].iter().map(|grant| grant.project.as_ref().map(Name::as_str));
        assert_eq!(projects.into_iter().collect::<Vec<_>>(), [Some("shop"), None]);
    }

    #[test]
    fn unsafe_or_ambiguous_sections_are_refused() {
        let cases = [
            (vec![parse("\"atoll\"", "\"account\"")], "other services"),
            (vec![parse("https:", "http:")], "has no TLS"),
            (vec![parse("reader:shop", "reader:")], "grants of \"ml\""),
            (vec![parse("reader:shop", "viewer")], "viewer"),
            (vec![parse("ml = [\"reader:shop\", \"admin\"]", "")], "grants is empty"),
            (vec![parse("", ""), parse("groups", "sub")], "same issuer"),
        ];
        for (sections, expected) in cases {
            let error = format!("{:#}", OidcSection::to_issuers(&sections).unwrap_err());
            assert!(error.contains(expected), "{error}");
        }
    }
}
