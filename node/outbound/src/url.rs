//! Validates URLs, and reduces them to the part that may be shown.

use http::Uri;

use crate::Error;

/// Parses an absolute HTTP or HTTPS URL.
///
/// # Errors
/// [`Error::Url`], which does not repeat the text.
pub fn parse_url(text: &str) -> Result<Uri, Error> {
    let malformed = |_| Error::Url("is malformed; use the form https://HOST[:PORT]/PATH");
    let url = text.parse().map_err(malformed)?;
    check(&url).map(|()| url)
}

pub(crate) fn check(url: &Uri) -> Result<(), Error> {
    let is_http = matches!(url.scheme_str(), Some("http" | "https"));
    let authority = match url.authority() {
        Some(authority) if is_http => authority,
        _ => return Err(Error::Url("must start with https:// or http://")),
    };

    if authority.as_str().contains('@') {
        return Err(Error::Url("must not contain a user name or a password before the host"));
    }
    if authority.host().is_empty() {
        return Err(Error::Url("has no host"));
    }
    // The client would connect to the default port instead.
    if authority.as_str() != authority.host() && authority.port_u16().is_none_or(|port| port == 0) {
        return Err(Error::Url("has an invalid port; use a number from 1 to 65535"));
    }
    Ok(())
}

/// Returns the scheme, host and port of a URL.
#[must_use]
pub fn origin(url: &Uri) -> String {
    let port = url.port_u16().map(|port| format!(":{port}")).unwrap_or_default();
    format!("{}://{}{port}", url.scheme_str().unwrap_or_default(), url.host().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_has_no_path_or_query() {
        for expected in
            ["https://example.com", "http://127.0.0.1:8080", "https://[::1]", "https://[::1]:8443"]
        {
            for rest in ["", "/", "/T0/token", "?key=token", "/a@b?c#d"] {
                assert_eq!(origin(&parse_url(&format!("{expected}{rest}")).unwrap()), expected);
            }
        }
    }

    #[test]
    fn an_error_does_not_repeat_the_url() {
        let without_host = ["/token", "token", "https://:80/token", "https:///token"];
        let others = ["ftp://h/token", "https://u:token@h/", "https://h:99999/token", "https://h/a token"];
        for text in without_host.into_iter().chain(others) {
            assert!(!parse_url(text).unwrap_err().to_string().contains("token"), "{text}");
        }
    }
}
