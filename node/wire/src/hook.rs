//! Hooks and their commands.

use std::sync::Arc;
use std::time::Duration;

use muster_core::id::Revision;
use muster_core::state::hook::{Hook, HookCommand, HookConfig, HookFailure, HookTarget};
use muster_core::time::Timestamp;
use muster_proto::v1::{self, hook_command::Kind, hook_config::Target};

use crate::error::{DecodeError, required, secret_name, to_ms};

/// Converts the settings of a hook to their message.
#[must_use]
pub fn hook_config_to_proto(config: &HookConfig) -> v1::HookConfig {
    let target = match config.target.clone() {
        HookTarget::Webhook { url, secret, ca_pem } => {
            Target::Webhook(v1::HookWebhook { url, secret: secret.to_string(), ca_pem })
        }
        HookTarget::Command(arguments) => Target::Command(v1::HookProgram { arguments }),
    };
    v1::HookConfig {
        name: config.name.clone(),
        target: Some(target),
        events: config.events.clone(),
        services: config.services.clone(),
        timeout_ms: to_ms(config.timeout),
        retry_for_ms: to_ms(config.retry_for),
    }
}

/// Converts a message to the settings of a hook.
///
/// # Errors
/// If the target is missing, or the name of the secret is invalid.
pub fn hook_config_from_proto(config: v1::HookConfig) -> Result<HookConfig, DecodeError> {
    let target = match required(config.target, "hook.target")? {
        Target::Webhook(v1::HookWebhook { url, secret, ca_pem }) => {
            HookTarget::Webhook { url, secret: secret_name(&secret, "hook.secret")?, ca_pem }
        }
        Target::Command(program) => HookTarget::Command(program.arguments),
    };
    let timeout = Duration::from_millis(config.timeout_ms);
    Ok(HookConfig {
        name: config.name,
        target,
        events: config.events,
        services: config.services,
        timeout,
        retry_for: Duration::from_millis(config.retry_for_ms),
    })
}

pub(crate) fn command_to_proto(command: &HookCommand) -> v1::HookCommand {
    let kind = match command {
        HookCommand::Put(config) => Kind::Put(hook_config_to_proto(config)),
        HookCommand::Remove(name) => Kind::Remove(name.clone()),
        HookCommand::Progress { name, created, cursor, last_delivery, failure, gave_up } => {
            let position = Some(position_to_proto(*created, *cursor, *last_delivery, failure.as_ref()));
            Kind::Progress(v1::HookProgress { name: name.clone(), position, gave_up: gave_up.clone() })
        }
    };
    v1::HookCommand { kind: Some(kind) }
}

pub(crate) fn command_from_proto(command: v1::HookCommand) -> Result<HookCommand, DecodeError> {
    Ok(match command.kind.ok_or(DecodeError::UnknownCommand)? {
        Kind::Put(config) => HookCommand::Put(Arc::new(hook_config_from_proto(config)?)),
        Kind::Remove(name) => HookCommand::Remove(name),
        Kind::Progress(progress) => {
            let position = required(progress.position, "hook.position")?;
            HookCommand::Progress {
                name: progress.name,
                created: Revision(position.created),
                cursor: (position.revision, position.seq),
                last_delivery: position.last_delivery_ms.map(Timestamp),
                failure: position.failure.map(failure_from_proto),
                gave_up: progress.gave_up,
            }
        }
    })
}

pub(crate) fn hook_to_proto(hook: &Hook) -> v1::StoredHook {
    let position = position_to_proto(hook.created, hook.cursor, hook.last_delivery, hook.failure.as_ref());
    v1::StoredHook { config: Some(hook_config_to_proto(&hook.config)), position: Some(position) }
}

pub(crate) fn hook_from_proto(stored: v1::StoredHook) -> Result<Hook, DecodeError> {
    let position = required(stored.position, "hook.position")?;
    Ok(Hook {
        config: Arc::new(hook_config_from_proto(required(stored.config, "hook.config")?)?),
        created: Revision(position.created),
        cursor: (position.revision, position.seq),
        last_delivery: position.last_delivery_ms.map(Timestamp),
        failure: position.failure.map(failure_from_proto),
    })
}

fn position_to_proto(
    created: Revision,
    (revision, seq): (u64, u32),
    last_delivery: Option<Timestamp>,
    failure: Option<&HookFailure>,
) -> v1::HookPosition {
    let failure = failure.map(|it| v1::HookFailure { since_ms: it.since.0, message: it.message.clone() });
    let last_delivery_ms = last_delivery.map(|at| at.0);
    v1::HookPosition { created: created.0, revision, seq, last_delivery_ms, failure }
}

fn failure_from_proto(failure: v1::HookFailure) -> HookFailure {
    HookFailure { since: Timestamp(failure.since_ms), message: failure.message }
}
