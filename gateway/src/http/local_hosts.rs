//! Protects a server without access control from DNS rebinding. A web page can point its own host
//! name to 127.0.0.1, and the browser then treats the server as part of that page's origin. Only the
//! `Host` header of such a request shows the difference.

use super::error::HttpError;
use axum::{
    Router,
    extract::{Request, State},
    http::{header::HOST, uri::Authority},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse as _, Response},
};
use datapath::error::ApiError;
use proto::reason::ErrorReason;
use std::{net::IpAddr, sync::Arc};

/// Refuses the requests for other hosts than `localhost`, IP addresses and `names`.
pub fn accept_only_local_hosts(router: Router, names: Vec<String>) -> Router {
    router.layer(from_fn_with_state(Arc::new(names), check_host))
}

async fn check_host(
    State(names): State<Arc<Vec<String>>>,
    request: Request,
    next: Next,
) -> Response {
    // HTTP/2 has the host in the URI. Browsers always name a host.
    let authority = request.uri().authority().map(|authority| authority.as_str().as_bytes());
    let authority = authority.or_else(|| Some(request.headers().get(HOST)?.as_bytes()));
    if authority.is_none_or(|authority| is_local(authority, &names)) {
        return next.run(request).await;
    }
    let message = "this server requires no token, so it answers only requests for localhost, an IP \
         address or its advertised name; use such a host, or set advertise.http to the one you use";
    HttpError::from(ApiError::new(ErrorReason::Forbidden, message)).into_response()
}

fn is_local(authority: &[u8], names: &[String]) -> bool {
    let Ok(authority) = Authority::try_from(authority) else {
        return false;
    };
    let host = authority.host().trim_matches(['[', ']']).trim_end_matches('.');
    let top_label = host.rsplit_once('.').map_or(host, |(_, label)| label);
    host.parse::<IpAddr>().is_ok()
        || top_label.eq_ignore_ascii_case("localhost")
        || names.iter().any(|name| name.eq_ignore_ascii_case(host))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::{body::Body, routing::get};
    use tower::ServiceExt as _;

    #[tokio::test]
    async fn only_local_and_advertised_hosts_are_answered() {
        let router = Router::new().route("/", get(|| async { "rows" }));
        let router = accept_only_local_hosts(router, vec!["atoll.test".into()]);
        for (host, status) in [
            ("localhost:6571", 200),
            ("shop.localhost", 200),
            ("127.0.0.1:6571", 200),
            ("[::1]:6571", 200),
            ("Atoll.test.:443", 200),
            ("other.test:6571", 403),
            ("localhost.other.test", 403),
            ("127.0.0.1.other.test", 403),
        ] {
            let in_header = Request::builder().uri("/").header(HOST, host);
            let in_uri = Request::builder().uri(format!("http://{host}/"));
            for request in [in_header, in_uri] {
                let response = router.clone().oneshot(request.body(Body::empty()).unwrap());
                assert_eq!(response.await.unwrap().status().as_u16(), status, "{host}");
            }
        }
    }
}
