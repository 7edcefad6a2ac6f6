//! The replicated state of hooks: their settings and their cursors.

use std::sync::Arc;
use std::time::Duration;

use muster_core::command::Command;
use muster_core::event::EventKind;
use muster_core::id::{Revision, SecretName};
use muster_core::refusal::Refusal;
use muster_core::state::hook::{HookCommand, HookConfig, HookTarget, MAX_HOOK_BYTES, MAX_HOOKS};

use crate::world::World;

fn put(name: &str, target: HookTarget) -> Command {
    let (name, timeout, retry_for) = (name.to_owned(), Duration::from_secs(5), Duration::from_secs(60));
    let config = HookConfig { name, target, events: Vec::new(), services: Vec::new(), timeout, retry_for };
    Command::Hook(HookCommand::Put(Arc::new(config)))
}

fn program(path: &str) -> HookTarget {
    HookTarget::Command(vec![path.to_owned()])
}

fn give_up(created: Revision, revision: u64) -> Command {
    let (name, gave_up) = ("pager".to_owned(), Some("the receiver is down".to_owned()));
    let cursor = (revision, 0);
    Command::Hook(HookCommand::Progress {
        name,
        created,
        cursor,
        last_delivery: None,
        failure: None,
        gave_up,
    })
}

#[test]
fn a_cursor_only_advances_and_survives_a_change_but_not_a_removal() {
    let mut world = World::new(1, 1);
    let created = world.must(put("pager", program("/a"))).reply.unwrap().revision;
    assert!(!world.must(put("pager", program("/a"))).reply.unwrap().changed);
    let ahead = created.0 + 2;
    let kinds = |world: &mut World, revision| {
        world.must(give_up(created, revision)).events.iter().map(|event| event.kind).collect::<Vec<_>>()
    };
    assert_eq!(kinds(&mut world, ahead), [EventKind::HookAbandoned]);
    assert_eq!(kinds(&mut world, ahead), [], "a repeated proposal is reported once");
    assert_eq!(kinds(&mut world, ahead - 1), []);
    world.must(put("pager", program("/b")));
    assert_eq!(world.state.hooks["pager"].cursor, (ahead, 0));

    world.must(Command::Hook(HookCommand::Remove("pager".to_owned())));
    let again = world.must(put("pager", program("/b"))).reply.unwrap().revision;
    assert_eq!(kinds(&mut world, again.0 + 100), [], "the progress belongs to the removed hook");
    assert_eq!(world.state.hooks["pager"].cursor, (again.0, u32::MAX));
}

#[test]
fn hooks_are_limited_and_need_their_secret() {
    let mut world = World::new(1, 1);
    let secret = SecretName::new("key").unwrap();
    let webhook =
        HookTarget::Webhook { url: "https://a.example".into(), secret: secret.clone(), ca_pem: None };
    assert_eq!(world.apply(put("web", webhook)).reply, Err(Refusal::NoSuchSecret(secret)));
    assert!(world.apply(put("no name", program("/a"))).reply.is_err());
    assert!(world.apply(put("large", program(&"a".repeat(MAX_HOOK_BYTES)))).reply.is_err());
    for number in 0..MAX_HOOKS {
        world.must(put(&format!("hook{number}"), program("/a")));
    }
    let limit = Refusal::Limit { resource: "hooks", limit: MAX_HOOKS };
    assert_eq!(world.apply(put("more", program("/a"))).reply, Err(limit));
    world.must(put("hook0", program("/b")));
}
