//! Logs in with a token that a person enters, or that `single_sign_on` has obtained.
//!
//! The cookie holds the token itself. So any gateway accepts it, and it ends when the token expires or is revoked.

use crate::{
    Console, Scheme, assets,
    format::Text as _,
    page::{self, to_url},
    request::Parameters,
    single_sign_on,
};
use askama::Template;
use axum::{
    extract::{Request, State},
    http::{HeaderMap, HeaderValue, Method, StatusCode, header, request::Parts},
    response::{AppendHeaders, Html, IntoResponse as _, Redirect, Response},
};
use cookie::Cookie;
use datapath::error::ApiError;
use gateway::{access::Permission, http::check_origin, local_client::LocalClient};
use proto::reason::ErrorReason;
use std::sync::Arc;

const COOKIE: &str = "atoll_token";
const COOKIE_ATTRIBUTES: &str = "Path=/console; HttpOnly; SameSite=Strict";
/// Browsers drop a larger cookie without a word.
const MAX_COOKIE_BYTES: usize = 4_096;

/// Anybody can send this form.
const MAX_FORM_BYTES: usize = 8 << 10;

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    assets: String,
    /// Where the form leads. Without it, the page says how to send another form again.
    next: Option<&'a str>,
    error: Option<ApiError>,
    /// The name of each identity provider, and the address that logs in with it.
    providers: Vec<(&'a str, String)>,
}

/// Identifies the caller by the cookie or, without one, by the header `authorization`.
pub fn authenticate(console: &Console, headers: &HeaderMap) -> Result<LocalClient, ApiError> {
    match find_token(headers) {
        Some(token) => authenticate_token(console, &token),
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
        let page =
            LoginPage { assets: assets::folder(), next: None, error: None, providers: Vec::new() };
        return (StatusCode::UNAUTHORIZED, Html(page::render(&page))).into_response();
    }
    let next = request.uri.path_and_query().map_or("", |path| path.as_str());
    Redirect::to(&to_url("/console/login", [("next", next)])).into_response()
}

pub async fn show(State(console): State<Arc<Console>>, request: Request) -> Response {
    let parameters = Parameters::from_query(request.uri());
    let headers = request.headers();
    let next = check_target(parameters.get("next"));
    let Err(failure) = authenticate(&console, headers) else {
        return Redirect::to(next).into_response();
    };
    // The provider usually still knows the person, and sends a new token without asking.
    if let Some(url) =
        find_token(headers).and_then(|token| single_sign_on::find_renewal(&console, &token, next))
    {
        return ([(header::SET_COOKIE, expired_cookie())], Redirect::to(&url)).into_response();
    }
    let mut response = render(&console, next, find_token(headers).map(|_| failure));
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
    let token = form.get("token").trim();
    let next = check_target(form.get("next"));
    // A proxy may have ended the browser's TLS.
    let origin = request.headers.get(header::ORIGIN);
    let is_secure = origin
        .map_or(console.scheme == Scheme::Https, |origin| origin.as_bytes().starts_with(b"https:"));
    match create_cookie(&console, token, is_secure) {
        Ok(cookie) => {
            (AppendHeaders(cookie.map(|cookie| (header::SET_COOKIE, cookie))), Redirect::to(next))
                .into_response()
        }
        Err(failure) => refuse(&console, next, failure),
    }
}

pub async fn log_out(request: Request) -> Response {
    if let Err(failure) = check_origin(request.method(), request.headers()) {
        return page::respond_without_caller(&failure);
    }
    ([(header::SET_COOKIE, expired_cookie())], Redirect::to("/console/login")).into_response()
}

fn expired_cookie() -> String {
    format!("{COOKIE}=; {COOKIE_ATTRIBUTES}; Max-Age=0")
}

/// Checks a token, and returns the cookie that holds it. An open cluster needs none.
pub fn create_cookie(
    console: &Console,
    token: &str,
    is_secure: bool,
) -> Result<Option<String>, ApiError> {
    let client = authenticate_token(console, token)?;
    client.caller().require_in_any_project(Permission::See)?;
    if COOKIE.len() + token.len() >= MAX_COOKIE_BYTES {
        let message = format!(
            "the token has {} bytes, which is too much for a cookie; let its issuer put fewer groups or roles into it",
            token.len()
        );
        return Err(ApiError::new(ErrorReason::TooLarge, message));
    }
    let secure = if is_secure { "; Secure" } else { "" };
    Ok(client.caller().token().map(|_| format!("{COOKIE}={token}; {COOKIE_ATTRIBUTES}{secure}")))
}

/// Shows the form again, with the reason why a login has failed.
pub fn refuse(console: &Console, next: &str, failure: ApiError) -> Response {
    (page::status_of(&failure), render(console, next, Some(failure))).into_response()
}

fn authenticate_token(console: &Console, token: &str) -> Result<LocalClient, ApiError> {
    let value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| ApiError::new(ErrorReason::Unauthenticated, "a token has only one line"))?;
    LocalClient::new(
        &console.gateway,
        &[(header::AUTHORIZATION, value)].into_iter().collect::<HeaderMap>(),
    )
}

fn find_token(headers: &HeaderMap) -> Option<String> {
    find_cookie(headers, COOKIE)
}

pub fn find_cookie(headers: &HeaderMap, name: &str) -> Option<String> {
    // Other programs on the same host may have set cookies that are not text.
    let lines = headers.get_all(header::COOKIE).iter();
    let lines = lines.map(|line| String::from_utf8_lossy(line.as_bytes()));
    let cookie =
        lines.flat_map(Cookie::split_parse).flatten().find(|cookie| cookie.name() == name)?;
    Some(cookie.value().to_owned())
}

/// A link to the form must not lead to another site afterwards.
pub fn check_target(next: &str) -> &str {
    let is_page = next.starts_with("/console/") && next.bytes().all(|byte| byte.is_ascii_graphic());
    if is_page { next } else { "/console/" }
}

fn render(console: &Console, next: &str, error: Option<ApiError>) -> Response {
    let providers = single_sign_on::list_providers(console, next);
    Html(page::render(&LoginPage { assets: assets::folder(), next: Some(next), error, providers }))
        .into_response()
}
