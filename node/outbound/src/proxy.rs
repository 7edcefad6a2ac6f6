//! Opens the TCP connections of a client: directly, or through the proxy that `HTTPS_PROXY` names.

use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::rt::TokioIo;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use tokio::net::TcpStream;
use tower::{BoxError, Service};

use crate::resolve::Resolver;
use crate::{innermost, origin, parse_url};

/// The spellings of the variable with the proxy's URL, and of that with its exceptions.
pub const PROXY_VARIABLES: [[&str; 2]; 2] = [["HTTPS_PROXY", "https_proxy"], ["NO_PROXY", "no_proxy"]];

/// An invalid URL fails each request that needs it, because a direct connection may be forbidden.
const INVALID: &str = "HTTPS_PROXY is invalid; use the form http://[USER:PASSWORD@]HOST:PORT";

#[derive(Clone)]
pub(crate) struct Connector {
    tcp: HttpConnector<Resolver>,
    /// Empty without a proxy. It may contain a password.
    url: String,
    exceptions: String,
}

impl Connector {
    pub(crate) fn direct(tcp: HttpConnector<Resolver>) -> Self {
        Self { tcp, url: String::new(), exceptions: String::new() }
    }

    pub(crate) fn from_environment(tcp: HttpConnector<Resolver>) -> Self {
        let [url, exceptions] = PROXY_VARIABLES.map(|names| {
            let mut values = names.into_iter().filter_map(|name| std::env::var(name).ok());
            values.find(|value| !value.is_empty()).unwrap_or_default()
        });
        Self { tcp, url, exceptions }
    }

    /// `HttpConnector` is always ready, so it is called without a poll.
    async fn connect(mut self, target: Uri) -> Result<TokioIo<TcpStream>, BoxError> {
        let is_direct = self.url.is_empty()
            || target.scheme_str() != Some("https")
            || is_exempt(target.host().unwrap_or_default(), &self.exceptions);
        if is_direct {
            return Ok(self.tcp.call(target).await?);
        }
        let (proxy, authorization) = parse(&self.url).ok_or(INVALID)?;
        let name = origin(&proxy);
        let mut tunnel = Tunnel::new(proxy, self.tcp);
        if let Some(authorization) = authorization {
            tunnel = tunnel.with_auth(authorization);
        }
        let connecting = tunnel.call(target);
        connecting
            .await
            .map_err(|error| BoxError::from(format!("the proxy {name} failed: {}", innermost(&error))))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<TokioIo<TcpStream>, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        Box::pin(self.clone().connect(target))
    }
}

/// Returns the proxy's URL without its credentials, and the value of `Proxy-Authorization`.
fn parse(text: &str) -> Option<(Uri, Option<HeaderValue>)> {
    let rest = match text.trim().split_once("://") {
        Some((scheme, rest)) => scheme.eq_ignore_ascii_case("http").then_some(rest)?,
        None => text.trim(),
    };
    let (user, address) = rest.rsplit_once('@').map_or((None, rest), |(user, address)| (Some(user), address));
    let authorization = user.map(|user| {
        let user: Vec<u8> = percent_decode_str(user).collect();
        HeaderValue::from_str(&format!("Basic {}", BASE64_STANDARD.encode(user)))
    });
    Some((parse_url(&format!("http://{address}")).ok()?, authorization.transpose().ok()?))
}

/// Whether a host is this host, or matches a list of domains, addresses and networks, or `*`.
fn is_exempt(host: &str, exceptions: &str) -> bool {
    let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
    let address = host.parse::<IpAddr>().ok();
    let matches = |entry: &str| match address {
        _ if entry == "*" => true,
        Some(address) => contains(entry, address),
        None => {
            let domain = entry.trim_start_matches(['*', '.']).to_ascii_lowercase();
            !domain.is_empty()
                && host
                    .strip_suffix(domain.as_str())
                    .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        }
    };
    exceptions.split([',', ' ']).chain(["localhost", "127.0.0.0/8", "::1"]).any(matches)
}

/// Whether an entry is this address, or a network that contains it.
fn contains(entry: &str, address: IpAddr) -> bool {
    let entry = entry.replace(['[', ']'], "");
    entry.parse() == Ok(address) || entry.parse::<IpNet>().is_ok_and(|network| network.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_become_a_header() {
        let (url, authorization) = parse("http://a:b%40c@proxy:3128/").unwrap();
        assert_eq!(origin(&url), "http://proxy:3128");
        assert_eq!(authorization.unwrap(), "Basic YTpiQGM=");
        assert!(parse("proxy:3128").unwrap().1.is_none());
        assert!(parse("socks5://proxy:1080").is_none() && parse("http://proxy:99999").is_none());
    }

    #[test]
    fn exceptions_are_domains_addresses_and_networks() {
        let list = ".example.com, Internal,10.0.0.0/8,192.0.2.1,2001:db8::/32,";
        for host in
            ["example.com", "a.example.com", "ca.internal", "10.1.2.3", "192.0.2.1", "[2001:db8::1]", "[::1]"]
        {
            assert!(is_exempt(host, list), "{host}");
        }
        for host in ["badexample.com", "example.org.", "11.0.0.1", "192.0.2.10", "[2001:db9::1]"] {
            assert!(!is_exempt(host, list) && is_exempt(host, "*"), "{host}");
        }
    }
}
