//! Removes credentials from the header `Muster-Command`, which proxies and CI jobs log.

use axum::http::Uri;

/// The replacement of a credential.
const MASK: &str = "***";
/// The marks of API tokens, join tokens, signing keys and private keys, in lower case. They are masked in any parameter.
const MARKS: [&str; 5] = ["musterapi1", "muster1.", "whsec_", "age-secret-key-", "private key-----"];
/// The length of the ID of an API token. That of a join token is shorter, and every token is longer.
const MAX_TOKEN_ID_BYTES: usize = 16;

fn unless_marked(text: &str) -> String {
    let lower = text.to_ascii_lowercase();
    if MARKS.iter().any(|mark| lower.contains(mark)) { MASK } else { text }.to_owned()
}

/// Returns an operand for display.
pub(super) fn operand(subcommand: &str, text: &str) -> String {
    let may_be_token = subcommand.ends_with("token revoke") && text.len() > MAX_TOKEN_ID_BYTES;
    unless_marked(if may_be_token { MASK } else { text })
}

/// Returns the value of a flag for display.
pub(super) fn flag_value(flag: &str, value: &str) -> String {
    let shown = match flag {
        "--url" => origin(value).map(|origin| format!("{origin}/{MASK}")),
        // A client may send the value of a secret in place of its name.
        "--param" | "--secret" => key(value).map(|key| format!("{key}={MASK}")),
        "--recipient" => value.starts_with("age1").then(|| value.to_owned()),
        "--archive-command" | "--restore-command" => None,
        _ => Some(value.to_owned()),
    };
    unless_marked(shown.as_deref().unwrap_or(MASK))
}

/// Returns a word of a hook's or a backup's command for display. Only the program is shown.
pub(super) fn program_word(is_first: bool, word: &str) -> String {
    unless_marked(if is_first && !word.contains([' ', ':', '=']) { word } else { MASK })
}

/// The key of `KEY=VALUE`. Base64 text also contains `=`, but only at its end.
fn key(assignment: &str) -> Option<&str> {
    let (key, _) = assignment.trim_end_matches('=').split_once('=')?;
    key.bytes()
        .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-".contains(&byte))
        .then_some(key)
}

/// The scheme, host and port of a URL. With user information, an unescaped password could be taken for the host.
fn origin(url: &str) -> Option<String> {
    let url: Uri = Some(url).filter(|url| !url.contains('@'))?.parse().ok()?;
    Some(format!("{}://{}", url.scheme_str()?, url.authority()?))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;
    use serde_json::{Map, Value, json};

    use super::*;
    use crate::api::body::Payload;
    use crate::api::parameter::{Kind, Parameter, Place};
    use crate::api::request::{Request, translate};
    use crate::api::route::Route;
    use crate::api::table;

    /// The parameters with text that is no credential. Mask a new parameter, or add it here.
    const PUBLIC: &str = "after agent allow annotations as bin confirm_off data description device directory event for from \
        host image kind labels lose lose_zone name node object port reason selector service settings signal since task \
        ticks to user volume";
    /// The parts of a path that are no credentials.
    const PUBLIC_IN_PATH: &str = "device hook host job node secret service user";

    /// Returns the header of a request with `text` in one parameter, or in the path if that is `None`.
    fn header(route: &Route, target: Option<&str>, text: &str) -> String {
        let value = |parameter: &Parameter, text: &str| match parameter.kind {
            Kind::List => json!([text, text]),
            Kind::Changes | Kind::Settings => json!({ "key": text }),
            Kind::Integer(_) => json!(1),
            Kind::Duration => json!("1s"),
            Kind::Boolean | Kind::Switch => json!(true),
            Kind::Text | Kind::Instance => json!(text),
        };
        let (mut query, mut body) = (form_urlencoded::Serializer::new(String::new()), Map::new());
        for parameter in route.parameters() {
            let is_target = target == Some(parameter.name.as_str());
            let text = parameter.choices.first().map_or(if is_target { text } else { "x" }, String::as_str);
            match parameter.place {
                _ if !is_target && !parameter.required => {}
                Place::Body => drop(body.insert(parameter.name.clone(), value(&parameter, text))),
                Place::Query => drop(query.append_pair(&parameter.name, text)),
            }
        }
        let name = if target.is_none() { text } else { "x" };
        let request = Request {
            path: route.path().replace(&format!("{{{}}}", route.path_parameter().unwrap_or_default()), name),
            query: query.finish(),
            headers: HeaderMap::new(),
            payload: Payload::Json(Value::Object(body).to_string().into()),
        };
        translate(route, "user", request).unwrap().line.display()
    }

    #[test]
    fn no_route_repeats_a_credential() {
        let is_in = |list: &str, name: &str| list.split_whitespace().any(|known| known == name);
        let marked =
            ["musterapi1.0.Hunter2", "muster1.a.Hunter2", "AGE-SECRET-KEY-1Hunter2", "whsec_Hunter2"];
        let unmarked =
            ["password=Hunter2", "https://example.org/Hunter2?a=Hunter2", "https://u:Hunter2@example.org"];
        let mut leaks = std::collections::BTreeSet::new();
        for route in table::routes() {
            let mut check = |target: Option<&str>, texts: &[&str]| {
                if texts.iter().any(|text| header(route, target, text).contains("Hunter2")) {
                    leaks.insert(format!("{}: {}", route.address, target.unwrap_or("the path")));
                }
            };
            if let Some(name) = route.path_parameter() {
                check(None, &marked);
                check(None, if is_in(PUBLIC_IN_PATH, name) { &[] } else { &["Hunter2Hunter2Hunter2"] });
            }
            for Parameter { name, kind, choices, .. } in route.parameters() {
                if matches!(kind, Kind::Text | Kind::List | Kind::Changes | Kind::Settings)
                    && choices.is_empty()
                {
                    check(Some(&name), &marked);
                    check(Some(&name), if is_in(PUBLIC, &name) { &[] } else { &unmarked });
                }
            }
        }
        assert!(leaks.is_empty(), "{leaks:#?}");
    }

    #[test]
    fn the_parts_that_identify_a_value_are_kept() {
        assert_eq!(flag_value("--url", "https://example.org:8443/in/T0KEN"), "https://example.org:8443/***");
        assert_eq!(flag_value("--param", "password=a=b"), "password=***");
        assert_eq!(flag_value("--secret", "c2vjcmv0=="), MASK);
        assert_eq!(flag_value("--recipient", "age1abc"), "age1abc");
        assert_eq!(operand("user token revoke", "3f9c0a7be41d5c28"), "3f9c0a7be41d5c28");
        assert_eq!(
            [true, false].map(|is_first| program_word(is_first, "/bin/notify")),
            ["/bin/notify", MASK]
        );
    }
}
