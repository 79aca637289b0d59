//! The address of a gateway, as people write it.

use std::{fmt, net::IpAddr, str::FromStr};

/// `HOST:PORT` of a gateway's gRPC endpoint, with `https://` in front if it uses TLS, or `http://` if
/// it may get a token without TLS. An IPv6 host is in brackets.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct GatewayAddress {
    authority: String,
    /// `https://`, `http://` or nothing.
    scheme: &'static str,
}

const TLS_SCHEME: &str = "https://";
const PLAINTEXT_SCHEME: &str = "http://";

/// The text is not an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "gateway {given:?} {error}; write HOST:PORT or https://HOST:PORT, for example 127.0.0.1:6570"
)]
pub struct InvalidAddressError {
    given: String,
    error: &'static str,
}

impl GatewayAddress {
    /// Returns the URI for the HTTP/2 channel. It always begins with `http://`, because the
    /// connector adds TLS.
    pub fn uri(&self) -> String {
        format!("http://{}", self.authority)
    }

    /// Whether the gateway uses TLS.
    pub fn is_tls(&self) -> bool {
        self.scheme == TLS_SCHEME
    }

    /// Whether a token would cross the network in plaintext, although nobody has asked for that.
    pub fn would_expose_token(&self) -> bool {
        let is_loopback = self.host().eq_ignore_ascii_case("localhost")
            || self.host().parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        self.scheme.is_empty() && !is_loopback
    }

    /// Returns the address of another gateway, with the same scheme.
    pub fn with_authority(&self, authority: &str) -> Result<Self, InvalidAddressError> {
        format!("{}{authority}", self.scheme).parse()
    }

    /// Returns host and port, without the scheme.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the host name or address, which the gateway's certificate must contain.
    pub fn host(&self) -> &str {
        self.authority
            .rsplit_once(':')
            .map_or(self.authority.as_str(), |(host, _)| host)
            .trim_matches(['[', ']'])
    }

    /// Returns the default peer address of the gateway's node: two ports above the gRPC port.
    pub fn default_peer_address(&self) -> Option<String> {
        let (host, port) = self.authority.rsplit_once(':')?;
        let port = port.parse::<u16>().ok()?.checked_add(2)?;
        Some(format!("{host}:{port}"))
    }
}

impl FromStr for GatewayAddress {
    type Err = InvalidAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let scheme =
            [TLS_SCHEME, PLAINTEXT_SCHEME].into_iter().find(|scheme| text.starts_with(scheme));
        let (scheme, authority) = match scheme {
            Some(scheme) => (scheme, text[scheme.len()..].trim_end_matches('/')),
            None => ("", text),
        };
        match find_error(authority) {
            None => Ok(Self { authority: authority.to_owned(), scheme }),
            Some(error) => Err(InvalidAddressError { given: text.to_owned(), error }),
        }
    }
}

fn find_error(text: &str) -> Option<&'static str> {
    if text.contains("://") {
        return Some("has an unknown scheme");
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return Some("has no port");
    };
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if host.is_empty() || host.contains(['/', '@', ' ']) {
        return Some("has no usable host");
    }
    if host.contains(':') && !bracketed {
        return Some("is an IPv6 address without brackets");
    }
    match port.parse::<u16>() {
        Ok(1..) => None,
        Ok(0) | Err(_) => Some("has a port that is not a number from 1 to 65535"),
    }
}

impl fmt::Display for GatewayAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.scheme)?;
        f.write_str(&self.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_and_ip_addresses_are_accepted() {
        for good in ["127.0.0.1:6570", "eu-1.internal:6570", "[::1]:6570"] {
            let address: GatewayAddress = good.parse().unwrap();
            assert_eq!(address.uri(), format!("http://{good}"));
        }
    }

    #[test]
    fn https_prefix_enables_tls() {
        let address: GatewayAddress = "https://[::1]:6570/".parse().unwrap();
        assert!(address.is_tls());
        assert_eq!(address.to_string(), "https://[::1]:6570");
        assert_eq!((address.host(), address.authority()), ("::1", "[::1]:6570"));
        assert_eq!(address.default_peer_address().as_deref(), Some("[::1]:6572"));
    }

    #[test]
    fn invalid_address_error_gives_an_example() {
        for bad in
            ["", "host", ":6570", "host:", "host:0", "host:70000", "::1:6570", "ftp://host:6570"]
        {
            let message = bad.parse::<GatewayAddress>().unwrap_err().to_string();
            assert!(message.ends_with("for example 127.0.0.1:6570"), "{message}");
        }
    }
}
