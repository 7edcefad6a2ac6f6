//! Validates an ID token, and maps its claims to a name and a role.

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Validation};
use muster_config::ui::OidcSection;
use muster_core::command::UserRole;
use serde_json::Value;

/// The tolerated difference between the clocks of the provider and the agent, in seconds.
const CLOCK_SKEW_S: u64 = 60;
/// The longest user name that is taken from a claim.
const MAX_NAME_BYTES: usize = 200;

/// Why an ID token is not accepted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    /// The provider may have replaced its keys.
    #[error("it is not signed with a key that the provider publishes")]
    UnknownKey,
    #[error("{0}")]
    Invalid(String),
}

fn invalid(error: &jsonwebtoken::errors::Error) -> TokenError {
    let known = [
        (ErrorKind::ExpiredSignature, "it has expired; compare the clocks of the agent and the provider"),
        (
            ErrorKind::ImmatureSignature,
            "it is not valid yet; compare the clocks of the agent and the provider",
        ),
        (ErrorKind::InvalidIssuer, "its issuer is not ui.oidc.issuer"),
        (ErrorKind::InvalidAudience, "its audience is not ui.oidc.client_id"),
    ];
    let reason = known.into_iter().find(|(kind, _)| kind == error.kind());
    TokenError::Invalid(reason.map_or_else(|| error.to_string(), |(_, reason)| reason.to_owned()))
}

/// Returns the claims of `token` if the provider issued it to this client for the attempt with this `nonce`.
pub(super) fn verify(
    token: &str,
    keys: &[Jwk],
    config: &OidcSection,
    nonce: &str,
) -> Result<Value, TokenError> {
    let header = jsonwebtoken::decode_header(token).map_err(|error| invalid(&error))?;
    let mut validation = Validation::new(header.alg);
    validation.set_issuer(&[&config.issuer]);
    validation.set_audience(&[&config.client_id]);
    validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
    validation.validate_nbf = true;
    validation.leeway = CLOCK_SKEW_S;
    let candidates = keys
        .iter()
        .filter(|key| header.kid.is_none() || key.common.key_id == header.kid)
        .filter(|key| {
            key.common.public_key_use.as_ref().is_none_or(|usage| *usage == PublicKeyUse::Signature)
        })
        .filter_map(|key| DecodingKey::from_jwk(key).ok())
        .filter(|key| key.family() == header.alg.family());
    for key in candidates {
        match jsonwebtoken::decode::<Value>(token, &key, &validation) {
            Ok(data) => return check_binding(&data.claims, config, nonce).map(|()| data.claims),
            Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
            Err(error) => return Err(invalid(&error)),
        }
    }
    Err(TokenError::UnknownKey)
}

/// Checks the claims that OpenID Connect adds to those of a JWT.
fn check_binding(claims: &Value, config: &OidcSection, nonce: &str) -> Result<(), TokenError> {
    let has_other_audiences = claims["aud"].as_array().is_some_and(|audiences| audiences.len() > 1);
    let reason = if claims["nonce"] != nonce {
        "its nonce belongs to another login attempt"
    } else if !claims["iat"].is_number() {
        "it lacks the required claim iat"
    } else if (has_other_audiences || !claims["azp"].is_null()) && claims["azp"] != config.client_id {
        "it was issued to another client"
    } else if !config.acr.is_empty() && !config.acr.iter().any(|acr| claims["acr"] == *acr) {
        "the authentication method is not one that ui.oidc.acr requires; log in with a stronger one"
    } else {
        return Ok(());
    };
    Err(TokenError::Invalid(reason.to_owned()))
}

/// Returns the claim with this name, or the nested claim at this dotted path.
fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    claims.get(name).or_else(|| name.split('.').try_fold(claims, |value, key| value.get(key)))
}

/// Returns whether the claims include the name and the groups.
pub(super) fn are_complete(claims: &Value, config: &OidcSection) -> bool {
    claim(claims, &config.name_claim).is_some() && claim(claims, &config.groups_claim).is_some()
}

/// Adds the claims of a UserInfo response that the ID token lacks. Returns `false` if it describes another user.
pub(super) fn merge(claims: &mut Value, user_info: Value) -> bool {
    let is_same_user = user_info["sub"] == claims["sub"];
    if is_same_user
        && let Value::Object(claims) = claims
        && let Value::Object(extra) = user_info
    {
        for (name, value) in extra {
            claims.entry(name).or_insert(value);
        }
    }
    is_same_user
}

/// Returns the user's name for the audit trail. Its prefix distinguishes it from the names of the cluster's own users.
pub(super) fn name(claims: &Value, config: &OidcSection) -> Option<String> {
    let is_unverified = claims["email_verified"] == false || claims["email_verified"] == "false";
    let is_unverified_email = config.name_claim == "email" && is_unverified;
    let preferred = if is_unverified_email { None } else { claim(claims, &config.name_claim) };

    let is_usable =
        |name: &&str| (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control);
    let name = preferred.into_iter().chain(claims.get("sub")).filter_map(Value::as_str).find(is_usable)?;
    Some(format!("oidc:{name}"))
}

/// Returns the user's groups.
pub(super) fn groups<'a>(claims: &'a Value, config: &OidcSection) -> Vec<&'a str> {
    match claim(claims, &config.groups_claim) {
        Some(Value::Array(groups)) => groups.iter().filter_map(Value::as_str).collect(),
        other => other.and_then(Value::as_str).into_iter().collect(),
    }
}

/// Returns the highest role of the user's groups.
pub(super) fn role(claims: &Value, config: &OidcSection) -> Option<UserRole> {
    config.roles.role_of(&groups(claims, config))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_unverified_or_unprintable_name_is_replaced_by_the_subject() {
        let name = |claims| name(&claims, &OidcSection::default());
        assert_eq!(name(json!({"sub": "1", "email": "a@b"})).unwrap(), "oidc:a@b");
        assert_eq!(name(json!({"sub": "1", "email": "a@b", "email_verified": false})).unwrap(), "oidc:1");
        assert_eq!(name(json!({"sub": "1", "email": "a\nb"})).unwrap(), "oidc:1");
        assert_eq!(name(json!({"sub": ""})), None);
    }

    #[test]
    fn groups_may_be_nested_or_a_single_string() {
        let config = OidcSection { groups_claim: "realm.roles".to_owned(), ..OidcSection::default() };
        assert_eq!(groups(&json!({"realm": {"roles": ["a", 1, "b"]}}), &config), ["a", "b"]);
        assert_eq!(groups(&json!({"realm.roles": "a"}), &config), ["a"]);
        assert!(groups(&json!({"groups": ["a"]}), &config).is_empty());
    }

    #[test]
    fn user_info_neither_overrides_the_token_nor_describes_another_user() {
        let mut claims = json!({"sub": "1", "email": "a@b"});
        assert!(!merge(&mut claims, json!({"sub": "2", "groups": ["admins"]})));
        assert!(merge(&mut claims, json!({"sub": "1", "email": "c@d", "groups": ["staff"]})));
        assert_eq!(claims, json!({"sub": "1", "email": "a@b", "groups": ["staff"]}));
    }
}
