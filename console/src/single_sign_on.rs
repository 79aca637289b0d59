//! Logs in with an identity provider, by the authorization code flow with PKCE.
//!
//! A short-lived cookie holds all state of a login, so any gateway can complete it.

use crate::{
    Console, Scheme,
    login::{self, check_target, find_cookie},
    page::to_url,
    request::Parameters,
};
use axum::{
    extract::{Request, State},
    http::{header, request::Parts},
    response::{AppendHeaders, IntoResponse as _, Redirect, Response},
};
use datapath::error::ApiError;
use oidc::{
    Issuer,
    login::{LoginFlow, new_secret},
};
use proto::reason::ErrorReason;
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};
use tokio::{sync::Semaphore, time::sleep};

/// The provider must allow this path as a redirect URI.
pub const CALLBACK_PATH: &str = "/console/login/callback";

const COOKIE: &str = "atoll_login";

/// The browser returns from another site, so `Strict` would hold the cookie back.
const COOKIE_ATTRIBUTES: &str = "Path=/console/login; HttpOnly; SameSite=Lax";

const LOGIN_SECONDS: u32 = 900;

/// Anybody can make a gateway call the provider, so this limits such calls.
static REDEMPTIONS: Semaphore = Semaphore::const_new(16);

/// A token that is signed with a new key is checked again this often, while the key is fetched.
const KEY_ATTEMPTS: usize = 20;
const KEY_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A login between its two requests.
#[derive(Serialize, Deserialize)]
struct PendingLogin {
    issuer: String,
    state: String,
    code_verifier: String,
    redirect_uri: String,
    next: String,
}

/// The host name of each provider that offers logins, and the address that starts one.
pub fn list_providers<'a>(console: &'a Console, next: &str) -> Vec<(&'a str, String)> {
    let issuers: Vec<_> = console
        .gateway
        .guard()
        .oidc()
        .issuers()
        .iter()
        .filter(|issuer| issuer.config.login.is_some())
        .collect();
    let location =
        |issuer: &'a Issuer| issuer.config.url.split_once("://").map_or("", |(_, rest)| rest);
    let host = |issuer| location(issuer).split('/').next().unwrap_or_default();
    let describe = |issuer: &&'a Arc<Issuer>| {
        let is_unique = issuers.iter().filter(|other| host(other) == host(issuer)).count() == 1;
        (if is_unique { host(issuer) } else { location(issuer) }, start_url(issuer, next))
    };
    issuers.iter().map(describe).collect()
}

/// The address that replaces a token, if it claims to be from a provider that offers logins.
pub fn find_renewal(console: &Console, token: &str, next: &str) -> Option<String> {
    let issuer = console.gateway.guard().oidc().find_issuer(token).ok()?;
    issuer.config.login.is_some().then(|| start_url(issuer, next))
}

fn start_url(issuer: &Issuer, next: &str) -> String {
    to_url("/console/login/oidc", [("issuer", issuer.config.url.as_str()), ("next", next)])
}

/// Leads the browser to the provider.
pub async fn start(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (request, _) = request.into_parts();
    let parameters = Parameters::from_query(&request.uri);
    let login = PendingLogin {
        issuer: parameters.get("issuer").to_owned(),
        state: new_secret(),
        code_verifier: new_secret(),
        redirect_uri: format!("{}{CALLBACK_PATH}", find_origin(&console, &request)),
        next: check_target(parameters.get("next")).to_owned(),
    };
    let url = open_flow(&console, &login.issuer).and_then(|flow| {
        flow.authorization_url(&login.redirect_uri, &login.state, &login.code_verifier)
            .map_err(unavailable)
    });
    let value = serde_urlencoded::to_string(&login).expect("all fields are text");
    let secure = if login.is_secure() { "; Secure" } else { "" };
    let cookie = format!("{COOKIE}={value}; {COOKIE_ATTRIBUTES}; Max-Age={LOGIN_SECONDS}{secure}");
    match url {
        Ok(url) => ([(header::SET_COOKIE, cookie)], Redirect::to(&url)).into_response(),
        Err(failure) => login::refuse(&console, &login.next, failure),
    }
}

/// Receives the browser from the provider.
pub async fn finish(State(console): State<Arc<Console>>, request: Request) -> Response {
    let (request, _) = request.into_parts();
    let parameters = Parameters::from_query(&request.uri);
    let login = find_cookie(&request.headers, COOKIE)
        .and_then(|cookie| serde_urlencoded::from_str(&cookie).ok());
    let Some(login) = login.filter(|login: &PendingLogin| login.state == parameters.get("state"))
    else {
        let message = "this login did not begin in this tab, or it took too long; log in again";
        return login::refuse(
            &console,
            "/console/",
            ApiError::new(ErrorReason::Unauthenticated, message),
        );
    };
    let next = check_target(&login.next);
    let cookie = match redeem(&console, &login, &parameters).await {
        Ok(cookie) => cookie,
        Err(failure) => return login::refuse(&console, next, failure),
    };
    let cookies = cookie.into_iter().chain([format!("{COOKIE}=; {COOKIE_ATTRIBUTES}; Max-Age=0")]);
    // After a redirect, the browser would still count the request as one from the provider's site, and
    // hold the token's cookie back.
    let refresh = [(header::REFRESH, format!("0; url={next}"))];
    (AppendHeaders(cookies.map(|cookie| (header::SET_COOKIE, cookie))), refresh, "Logging in")
        .into_response()
}

/// Exchanges the code for a token, and returns the cookie that holds it.
async fn redeem(
    console: &Console,
    login: &PendingLogin,
    parameters: &Parameters,
) -> Result<Option<String>, ApiError> {
    let refuse = |message: String| ApiError::new(ErrorReason::Unauthenticated, message);
    // Another provider must not get the code (RFC 9207).
    if !["", login.issuer.as_str()].contains(&parameters.get("iss")) {
        return Err(refuse(format!("the answer is not from {}; log in again", login.issuer)));
    }
    let error = parameters.get("error");
    let description = parameters.get("error_description");
    if !error.is_empty() {
        return Err(refuse(format!("the identity provider refuses with {error}: {description}")));
    }
    let _permit =
        REDEMPTIONS.try_acquire().map_err(|_| unavailable("too many logins are in progress"))?;
    let flow = open_flow(console, &login.issuer)?;
    let tokens =
        flow.redeem_code(parameters.get("code"), &login.redirect_uri, &login.code_verifier).await;
    let token = tokens.map_err(|error| refuse(format!("{error:#}")))?.token;
    for _ in 1..KEY_ATTEMPTS {
        match login::create_cookie(console, &token, login.is_secure()) {
            Err(failure) if failure.reason == ErrorReason::NotReady => {
                sleep(KEY_RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
    login::create_cookie(console, &token, login.is_secure())
}

impl PendingLogin {
    fn is_secure(&self) -> bool {
        self.redirect_uri.starts_with("https:")
    }
}

fn open_flow<'a>(console: &'a Console, url: &str) -> Result<LoginFlow<'a>, ApiError> {
    let issuer =
        console.gateway.guard().oidc().issuers().iter().find(|issuer| issuer.config.url == url);
    let Some((issuer, client)) =
        issuer.and_then(|issuer| Some((issuer, issuer.config.login.as_ref()?)))
    else {
        return Err(ApiError::new(
            ErrorReason::InvalidRequest,
            "this gateway offers no login with that provider",
        ));
    };
    let endpoints = issuer.endpoints().map_err(unavailable)?;
    Ok(LoginFlow { http: issuer.new_client().map_err(unavailable)?, endpoints, client })
}

/// The console's address as the browser sees it. The provider compares it with those that it allows, so a
/// forged header gains nothing.
fn find_origin(console: &Console, request: &Parts) -> String {
    let header = |name| Some(request.headers.get(name)?.to_str().ok()?.split(',').next()?.trim());
    let own_scheme = if console.scheme == Scheme::Https { "https" } else { "http" };
    let host = header("x-forwarded-host").or_else(|| header("host"));
    let host = host.or_else(|| Some(request.uri.authority()?.as_str())).unwrap_or_default();
    format!("{}://{host}", header("x-forwarded-proto").unwrap_or(own_scheme))
}

fn unavailable(reason: impl std::fmt::Display) -> ApiError {
    ApiError::new(
        ErrorReason::NotReady,
        format!("the identity provider cannot be used now: {reason:#}"),
    )
}
