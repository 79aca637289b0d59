//! The request for a page: who asks, and with which parameters.

use crate::{Console, format::Now, login, page};
use axum::{
    body::{Body, to_bytes},
    extract::{RawPathParams, Request},
    http::{Method, Uri, request::Parts},
    response::Response,
};
use datapath::error::ApiError;
use gateway::{access::Permission, http::check_origin, local_client::LocalClient};
use proto::reason::ErrorReason;
use serde::de::DeserializeOwned;
use std::{str::FromStr, sync::Arc, time::Duration};
use tokio::time::timeout;
use wire::v1;

/// Larger definitions belong in files.
const MAX_FORM_BYTES: usize = 2 << 20;
const FORM_TIMEOUT: Duration = Duration::from_secs(30);

pub struct PageRequest {
    pub console: Arc<Console>,
    /// Calls the API as whoever is logged in.
    pub client: LocalClient,
    pub uri: Uri,
    /// Those of the path, of the query and of a form, in this order.
    pub parameters: Parameters,
}

#[derive(Debug, Default)]
pub struct Parameters(Vec<(String, String)>);

impl PageRequest {
    /// Returns the response instead if the caller is not logged in, or the form is refused.
    pub async fn read(
        console: Arc<Console>,
        path: &RawPathParams,
        request: Request,
    ) -> Result<Self, Response> {
        let (request, body) = request.into_parts();
        let client = login::authenticate(&console, &request.headers).map_err(|failure| {
            match failure.reason {
                ErrorReason::Unauthenticated => login::ask_to_log_in(&request),
                _ => page::respond_without_caller(&failure),
            }
        })?;
        let mut parameters =
            Parameters(path.iter().map(|(name, value)| (name.into(), value.into())).collect());
        parameters.0.extend(Parameters::from_query(&request.uri).0);
        if request.method == Method::POST {
            let read = parameters.read_form(&request, body, MAX_FORM_BYTES).await;
            read.map_err(|failure| page::respond_without_caller(&failure))?;
        }
        Ok(Self { console, client, uri: request.uri, parameters })
    }

    /// A parameter; empty if it is absent.
    pub fn get(&self, name: &str) -> &str {
        self.parameters.get(name)
    }

    /// A parameter that is a number; `None` if it is absent.
    pub fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, ApiError> {
        let text = Some(self.get(name)).filter(|text| !text.is_empty());
        let invalid = |_| {
            ApiError::for_field(
                ErrorReason::InvalidRequest,
                name,
                format!("{name} in this address is not a valid number"),
            )
        };
        text.map(str::parse).transpose().map_err(invalid)
    }

    pub fn now(&self) -> Now {
        Now(self.client.now_micros())
    }

    /// Whether to offer what needs a permission in a project. The API checks it again.
    pub fn can(&self, permission: Permission, project: &str) -> bool {
        self.client.caller().require_in_project(permission, project).is_ok()
    }

    pub fn can_in_cluster(&self, permission: Permission) -> bool {
        self.client.caller().require_in_cluster(permission).is_ok()
    }

    /// The names of the projects that the caller may see.
    pub async fn list_projects(&self) -> Result<Vec<String>, ApiError> {
        let projects = self.client.list(v1::ListRequest::default()).await?.objects;
        let mut names: Vec<_> = projects.into_iter().map(|project| project.name).collect();
        names.sort();
        Ok(names)
    }

    /// An object of the registry, with its parsed definition.
    pub async fn get_object<D: DeserializeOwned>(
        &self,
        project: &str,
        kind: &str,
        name: &str,
    ) -> Result<(v1::RegistryObject, D), ApiError> {
        let request = v1::GetRequest {
            project: project.into(),
            object: kind.into(),
            name: name.into(),
            include_streams: true,
            in_file_order: false,
        };
        let object = self.client.get(request).await?;
        if object.object != kind {
            let message = format!("{name} is a {} and not a {kind}", object.object);
            return Err(ApiError::new(ErrorReason::UnknownView, message));
        }
        let definition = serde_json::from_str(&object.definition).map_err(|error| {
            ApiError::internal(format!("the definition of {name} cannot be read: {error}"))
        })?;
        Ok((object, definition))
    }
}

impl Parameters {
    pub fn from_query(uri: &Uri) -> Self {
        Self(serde_urlencoded::from_str(uri.query().unwrap_or_default()).unwrap_or_default())
    }

    /// Adds the fields of a form, unless a page of another site has sent it.
    pub async fn read_form(
        &mut self,
        request: &Parts,
        body: Body,
        max_bytes: usize,
    ) -> Result<(), ApiError> {
        check_origin(&request.method, &request.headers)?;
        let too_slow = |_| {
            ApiError::new(ErrorReason::TooSlow, "the form did not arrive in time; send it again")
        };
        let too_large = |_| {
            let message = format!(
                "a form may have {max_bytes} bytes; apply larger definitions with `atoll apply`"
            );
            ApiError::new(ErrorReason::TooLarge, message)
        };
        let bytes = timeout(FORM_TIMEOUT, to_bytes(body, max_bytes))
            .await
            .map_err(too_slow)?
            .map_err(too_large)?;
        self.0.extend(serde_urlencoded::from_bytes::<Vec<_>>(&bytes).unwrap_or_default());
        Ok(())
    }

    pub fn get(&self, name: &str) -> &str {
        self.iter().find(|(other, _)| *other == name).map_or("", |(_, value)| value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}
