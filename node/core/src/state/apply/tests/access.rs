//! Tests of admission and trust: tokens, CAs and certificate lifetimes.

use super::*;
use crate::command::{AuthorityKey, NewAuthority};
use crate::state::apply::{LONGEST_USER_LIFE, NODE_CERTIFICATE_LIFE};

#[test]
fn a_token_is_valid_until_it_expires_or_is_used_up() {
    let mut cluster = Cluster::new(1);
    let grant = |id: &str, hash: u8, seconds: u64, uses| TokenGrant {
        id: id.to_owned(),
        hash: [hash; 32],
        role: Role::Auto,
        expires: Timestamp(1_000_000 + seconds * 1000),
        uses,
    };
    cluster.must(Command::CreateToken(grant("short", 1, 10, 1)));
    cluster.must(Command::CreateToken(grant("long", 2, 11, 1)));
    assert_eq!(cluster.state.check_token(&[3; 32]), Err(Refusal::TokenUnknown));
    assert_eq!(cluster.state.check_token(&[1; 32]), Ok(()));
    cluster.join([1; 32], Role::Worker, features::HIGHEST);
    assert_eq!(cluster.state.check_token(&[1; 32]), Err(Refusal::TokenUsedUp("short".to_owned())));
    cluster.wait(10);
    cluster.must(Command::SetTiming(Timing::WAN));
    assert_eq!(cluster.state.check_token(&[1; 32]), Err(Refusal::TokenExpired("short".to_owned())));
    assert_eq!(cluster.state.check_token(&[2; 32]), Ok(()));
    // Creating another token removes the expired ones, and only those.
    cluster.must(Command::CreateToken(grant("next", 4, 20, 1)));
    assert_eq!(cluster.state.tokens.keys().collect::<Vec<_>>(), ["long", "next", "t"]);
    cluster.must(Command::RevokeToken { id: "next".to_owned() });
    assert_eq!(cluster.state.check_token(&[4; 32]), Err(Refusal::TokenUnknown));
}

#[test]
fn ca_certificate_size_is_limited() {
    let mut cluster = Cluster::new(1);
    let authority = |bytes: usize| {
        let certificate = vec![1; bytes].into();
        Command::AddAuthority(NewAuthority { certificate, introduction: None, key: AuthorityKey([2].into()) })
    };
    let limit = Refusal::Limit { resource: "bytes of a CA's certificate", limit: 4096 };
    assert_eq!(cluster.refuses(authority(4097)), limit);
    cluster.must(authority(4096));
    cluster.must(authority(1));
}

#[test]
fn certificates_live_a_month_and_a_leap_year_at_most() {
    let days = |life: Duration| (life.as_secs() / 86_400, life.as_secs() % 86_400);
    assert_eq!((days(NODE_CERTIFICATE_LIFE), days(LONGEST_USER_LIFE)), ((30, 0), (366, 0)));
}
