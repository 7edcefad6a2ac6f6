//! API tokens and logins: their creation, their limits, and everything that invalidates them.

use std::time::Duration;

use muster_core::command::{
    AuthorityKey, CertificateHolder, Command, NewAuthority, NewCertificate, UserRole,
};
use muster_core::id::UserName;
use muster_core::refusal::Refusal;
use muster_core::state::bearer::{
    BearerCommand, BearerGrant, BearerKind, BearerOwner, MAX_LOGINS_PER_OWNER, bearer_id,
};
use muster_core::time::Timestamp;

use crate::levels;
use crate::world::World;

fn ann() -> UserName {
    UserName::new("ann").unwrap()
}

fn grant(number: u8, kind: BearerKind, role: UserRole) -> BearerGrant {
    let (owner, not_after) = (BearerOwner::User(ann()), Timestamp(u64::MAX));
    BearerGrant { hash: [number; 32], kind, owner, role, scope: None, description: String::new(), not_after }
}

fn create(grant: BearerGrant) -> Command {
    Command::Bearer(BearerCommand::Create { grant, create_user: true })
}

fn redeem(code: u8, login: u8) -> Command {
    Command::Bearer(BearerCommand::Redeem { code: [code; 32], login: [login; 32] })
}

fn is_valid(world: &World, number: u8) -> bool {
    let token = world.state.bearer_with_hash(&[number; 32]);
    token.is_some_and(|token| world.state.check_bearer(token, world.now).is_ok())
}

fn certificate(role: UserRole) -> Command {
    Command::IssueCertificate(NewCertificate::User { name: ann(), role, life: Duration::from_secs(60) })
}

#[test]
fn a_token_ends_with_the_credentials_of_its_user_and_never_returns() {
    let endings = [
        Command::Bearer(BearerCommand::Revoke(bearer_id(&[1; 32]))),
        Command::RemoveUser { name: ann() },
        Command::PutUser { name: ann(), role: UserRole::Admin },
        Command::RevokeCertificates(CertificateHolder::User(ann())),
        certificate(UserRole::Viewer),
        certificate(UserRole::Admin),
    ];
    for ending in endings {
        let mut world = World::new(1, 1);
        world.must(create(grant(1, BearerKind::Api, UserRole::Operator)));
        world.must(certificate(UserRole::Operator));
        assert!(is_valid(&world, 1), "a certificate with the same role leaves the token alone");
        world.must(ending.clone());
        assert!(!is_valid(&world, 1), "{ending:?}");
        world.must(certificate(UserRole::Operator));
        assert!(!is_valid(&world, 1), "{ending:?}");
        world.must(create(grant(2, BearerKind::Api, UserRole::Operator)));
        assert!(is_valid(&world, 2));
        assert_eq!(world.state.bearers.len(), 1, "invalid tokens are removed");
    }
}

#[test]
fn putting_a_user_with_the_same_role_keeps_the_tokens() {
    let mut world = World::new(1, 1);
    let put = Command::PutUser { name: ann(), role: UserRole::Operator };
    assert_eq!(world.must(put.clone()).events.len(), 1);
    world.must(create(grant(1, BearerKind::Api, UserRole::Operator)));
    assert!(world.must(put).events.is_empty());
    assert!(is_valid(&world, 1));
}

#[test]
fn a_token_cannot_outrank_its_user_and_matches_only_its_whole_hash() {
    let mut world = World::new(1, 1);
    world.must(create(grant(1, BearerKind::Api, UserRole::Viewer)));
    let refusal = world.apply(create(grant(2, BearerKind::Api, UserRole::Admin))).reply.unwrap_err();
    assert!(refusal.to_string().contains("user ann has the role viewer"), "{refusal}");
    let mut same_id = [1; 32];
    same_id[31] = 0;
    assert_eq!(world.state.bearer_with_hash(&same_id), None);
    let clash = BearerGrant { hash: same_id, ..grant(1, BearerKind::Api, UserRole::Viewer) };
    assert!(world.apply(create(clash)).reply.is_err());
    assert!(is_valid(&world, 1));
}

#[test]
fn a_login_code_works_once_and_for_a_minute_and_its_login_for_eight_hours() {
    let mut world = World::new(1, 1);
    world.must(create(grant(1, BearerKind::LoginCode, UserRole::Viewer)));
    world.must(create(grant(2, BearerKind::LoginCode, UserRole::Viewer)));
    world.must(redeem(1, 3));
    assert_eq!(world.apply(redeem(1, 4)).reply, Err(Refusal::InvalidLoginCode));
    assert_eq!(
        world.apply(redeem(3, 4)).reply,
        Err(Refusal::InvalidLoginCode),
        "a login cannot renew itself"
    );
    world.wait(Duration::from_secs(60));
    assert_eq!(world.apply(redeem(2, 4)).reply, Err(Refusal::InvalidLoginCode));
    world.wait(Duration::from_secs(8 * 3600 - 61));
    assert!(is_valid(&world, 3));
    world.wait(Duration::from_secs(1));
    assert!(!is_valid(&world, 3));
}

#[test]
fn a_login_ends_with_the_credential_that_requested_its_code() {
    let mut world = World::new(1, 1);
    let not_after = world.now.plus(Duration::from_secs(600));
    world.must(create(BearerGrant { not_after, ..grant(1, BearerKind::LoginCode, UserRole::Viewer) }));
    world.must(redeem(1, 2));
    assert_eq!(world.state.bearer_with_hash(&[2; 32]).unwrap().expires(), not_after);
}

#[test]
fn further_logins_replace_the_oldest_of_their_owner_but_no_api_token() {
    let mut world = World::new(1, 1);
    world.must(create(grant(0, BearerKind::Api, UserRole::Viewer)));
    let last = u8::try_from(MAX_LOGINS_PER_OWNER).unwrap() + 1;
    for number in (1..=last).rev() {
        world.must(create(grant(number, BearerKind::Login, UserRole::Viewer)));
    }
    assert!((0..last).all(|number| is_valid(&world, number)) && !is_valid(&world, last));
}

#[test]
fn tokens_need_their_feature_level() {
    let mut world = World::with_features(1, 1, levels::RECOVERED);
    assert!(world.apply(create(grant(1, BearerKind::Api, UserRole::Viewer))).reply.is_err());
    assert!(world.state.users.is_empty());
}

#[test]
fn the_end_of_a_ca_rotation_revokes_logins_and_if_forced_all_tokens() {
    for forced in [false, true] {
        let mut world = World::new(1, 1);
        while world.state.authorities.len() < 2 {
            let (certificate, key) = ([1].into(), AuthorityKey([2].into()));
            world.must(Command::AddAuthority(NewAuthority { certificate, introduction: None, key }));
        }
        let node = *world.state.nodes.keys().next().unwrap();
        world.must(Command::IssueCertificate(NewCertificate::Node { node, token_hash: None }));
        world.must(create(grant(1, BearerKind::Api, UserRole::Admin)));
        world.must(create(grant(2, BearerKind::Login, UserRole::Admin)));
        world.must(Command::RetireAuthority { forced });
        assert_eq!([is_valid(&world, 1), is_valid(&world, 2)], [!forced, false]);
    }
}
