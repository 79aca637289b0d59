//! Logs in with an access token.
//!
//! The cookie holds the token itself. So any gateway accepts it, and it ends when the token expires or is revoked.

use crate::{
    Console, Scheme, assets,
    format::Text as _,
    page::{self, to_url},
    request::Parameters,
};
use askama::Template;
use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts},
    response::{AppendHeaders, Html, IntoResponse as _, Redirect, Response},
};
use gateway::{access::Permission, error::ApiError, http::check_origin, local_client::LocalClient};
use proto::reason::ErrorReason;
use std::sync::Arc;

const COOKIE: &str = "atoll_token";
const COOKIE_ATTRIBUTES: &str = "Path=/console; HttpOnly; SameSite=Strict";
/// Anybody can send this form.
const MAX_FORM_BYTES: usize = 8 << 10;

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    assets: String,
    /// Where the form leads. Without it, the page says how to send another form again.
    next: Option<&'a str>,
    error: Option<ApiError>,
}

/// Identifies the caller by the cookie or, without one, by the header `authorization`.
pub fn authenticate(console: &Console, headers: &HeaderMap) -> Result<LocalClient, ApiError> {
    match find_token(headers) {
        Some(token) => authenticate_token(console, token),
        None => LocalClient::new(&console.gateway, headers),
    }
}

/// Leads a caller who is not logged in to the form, and from there back.
pub fn ask_to_log_in(request: &Parts) -> Response {
    if request.headers.contains_key("hx-request") {
        return (StatusCode::UNAUTHORIZED, [("hx-refresh", "true")]).into_response();
    }
    // After a redirect, the browser would no longer have what the user has typed.
    if request.method == Method::POST {
        let page = LoginPage { assets: assets::folder(), next: None, error: None };
        return (StatusCode::UNAUTHORIZED, Html(page::render(&page))).into_response();
    }
    let next = request.uri.path_and_query().map_or("", |it| it.as_str());
    Redirect::to(&to_url("/console/login", [("next", next)])).into_response()
}

pub async fn show(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (parameters, headers) = (Parameters::from_query(request.uri()), request.headers());
    let next = check_target(parameters.get("next"));
    let Err(failure) = authenticate(&console, headers) else {
        return Redirect::to(next).into_response();
    };
    let mut response = render(next, find_token(headers).map(|_| failure));
    // A link on another site arrives without the cookie. The reload is a request of this site, and has it.
    // Without TLS, browsers do not say where a request comes from.
    if headers.get("sec-fetch-site").is_none_or(|site| site == "cross-site")
        && parameters.get("reloaded").is_empty()
    {
        let refresh =
            format!("0; url={}", to_url("/console/login", [("next", next), ("reloaded", "1")]));
        response
            .headers_mut()
            .insert(header::REFRESH, HeaderValue::try_from(refresh).expect("it is encoded"));
    }
    response
}

pub async fn log_in(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let mut form = Parameters::default();
    if let Err(failure) = form.read_form(&request, body, MAX_FORM_BYTES).await {
        return page::respond_without_caller(&failure);
    }
    let (token, next) = (form.get("token").trim(), check_target(form.get("next")));
    let client = authenticate_token(&console, token).and_then(|client| {
        client.caller().require_in_any_project(Permission::See).map(|()| client)
    });
    let has_token = match client {
        Ok(client) => client.caller().token().is_some(),
        Err(failure) => {
            return (page::status_of(&failure), render(next, Some(failure))).into_response();
        }
    };
    // A proxy may have ended the browser's TLS.
    let origin = request.headers.get(header::ORIGIN);
    let is_secure =
        origin.map_or(console.scheme == Scheme::Https, |it| it.as_bytes().starts_with(b"https:"));
    let cookie =
        format!("{COOKIE}={token}; {COOKIE_ATTRIBUTES}{}", if is_secure { "; Secure" } else { "" });
    (AppendHeaders(has_token.then_some((header::SET_COOKIE, cookie))), Redirect::to(next))
        .into_response()
}

pub async fn log_out(request: Request) -> Response {
    if let Err(failure) = check_origin(request.method(), request.headers()) {
        return page::respond_without_caller(&failure);
    }
    let cookie = format!("{COOKIE}=; {COOKIE_ATTRIBUTES}; Max-Age=0");
    ([(header::SET_COOKIE, cookie)], Redirect::to("/console/login")).into_response()
}

fn authenticate_token(console: &Console, token: &str) -> Result<LocalClient, ApiError> {
    let value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| ApiError::new(ErrorReason::Unauthenticated, "a token has only one line"))?;
    LocalClient::new(&console.gateway, &HeaderMap::from_iter([(header::AUTHORIZATION, value)]))
}

fn find_token(headers: &HeaderMap) -> Option<&str> {
    // Other programs on the same host may have set cookies that are not text.
    let cookies = headers
        .get_all(header::COOKIE)
        .iter()
        .flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    let mut cookies = cookies.filter_map(|it| str::from_utf8(it).ok()?.trim().split_once('='));
    cookies.find(|(name, _)| *name == COOKIE).map(|(_, token)| token)
}

/// A link to the form must not lead to another site afterwards.
fn check_target(next: &str) -> &str {
    let is_page = next.starts_with("/console/") && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_page { next } else { "/console/" }
}

fn render(next: &str, error: Option<ApiError>) -> Response {
    Html(page::render(&LoginPage { assets: assets::folder(), next: Some(next), error }))
        .into_response()
}
