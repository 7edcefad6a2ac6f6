//! Commands that configure hooks and record their progress.

use std::sync::Arc;

use super::{Applied, Effect};
use crate::event::{Event, EventKind};
use crate::id::NodeName;
use crate::refusal::Refusal;
use crate::state::State;
use crate::state::hook::{Hook, HookCommand, HookConfig, MAX_HOOK_BYTES, MAX_HOOK_MESSAGE_BYTES, MAX_HOOKS};

impl State {
    pub(super) fn change_hooks(&mut self, command: &HookCommand, events: &mut Vec<Event>) -> Applied {
        match command {
            HookCommand::Put(config) => self.put_hook(config, events),
            HookCommand::Remove(name) => {
                self.hooks.remove(name).ok_or_else(|| Refusal::NoSuchHook(name.clone()))?;
                events.push(self.hook_event(EventKind::HookChanged, name, "was removed"));
                Ok(Effect::CHANGED)
            }
            HookCommand::Progress { name, created, cursor, last_delivery, failure, gave_up } => {
                let mut messages = failure.iter().map(|failure| &failure.message).chain(gave_up);
                if messages.any(|message| message.len() > MAX_HOOK_MESSAGE_BYTES) {
                    let resource = "bytes in the failure message of a hook";
                    return Err(Refusal::Limit { resource, limit: MAX_HOOK_MESSAGE_BYTES });
                }
                let is_current = |hook: &&Hook| hook.created == *created && hook.cursor <= *cursor;
                let Some(known) = self.hooks.get(name).filter(is_current) else { return Ok(Effect::NONE) };
                if known.cursor < *cursor
                    && let Some(why) = gave_up
                {
                    events.push(self.hook_event(EventKind::HookAbandoned, name, &format!("gave up: {why}")));
                }
                let last_delivery = known.last_delivery.max(*last_delivery);
                let hook = Hook { cursor: *cursor, last_delivery, failure: failure.clone(), ..known.clone() };
                self.hooks.insert(name.clone(), hook);
                Ok(Effect::CHANGED)
            }
        }
    }

    fn put_hook(&mut self, config: &Arc<HookConfig>, events: &mut Vec<Event>) -> Applied {
        if config.bytes() > MAX_HOOK_BYTES {
            return Err(Refusal::Limit {
                resource: "bytes in the settings of a hook",
                limit: MAX_HOOK_BYTES,
            });
        }
        if NodeName::new(&config.name).is_err() {
            let why = "its name must follow the rules for node names".to_owned();
            return Err(Refusal::InvalidSetting { object: "hook", why });
        }
        if let Some(secret) = config.secret().filter(|secret| !self.secrets.contains_key(*secret)) {
            return Err(Refusal::NoSuchSecret(secret.clone()));
        }
        let name = &config.name;
        let config = Arc::clone(config);
        let (hook, message) = match self.hooks.get(name) {
            Some(known) if known.config == config => return Ok(Effect::NONE),
            Some(known) => (Hook { config, failure: None, ..known.clone() }, "was changed"),
            None if self.hooks.len() >= MAX_HOOKS => {
                return Err(Refusal::Limit { resource: "hooks", limit: MAX_HOOKS });
            }
            None => {
                let created = self.revision;
                let cursor = (self.revision.0, u32::MAX);
                (Hook { config, created, cursor, last_delivery: None, failure: None }, "was added")
            }
        };
        self.hooks.insert(name.clone(), hook);
        events.push(self.hook_event(EventKind::HookChanged, name, message));
        Ok(Effect::CHANGED)
    }

    fn hook_event(&self, kind: EventKind, name: &str, message: &str) -> Event {
        self.event(kind, format!("hook {name} {message}")).with("hook", name)
    }
}
