//! All conversions between the core's types and the wire format. They are total: input from a peer or from disk becomes either
//! a core type or a [`DecodeError`] that names the field. Nothing is guessed.
//!
//! Architecture invariant: no other package builds or reads the messages of `log.proto` field by field.

#![forbid(unsafe_code)]

mod audit;
mod backup;
mod bearer;
mod command;
mod data;
mod error;
mod event;
mod failover;
mod fence;
mod hook;
mod host_report;
mod image;
mod ingress;
mod job;
mod lease;
mod log_positions;
mod node;
mod plan;
mod promotion;
mod proposal;
mod reply;
mod repository;
mod restore;
mod scaling;
mod secret;
mod session;
mod slot;
mod snapshot;
mod spec;
mod task_file;
mod trust;
mod volume;
mod voting;

pub use audit::{audit_from_proto, audit_to_proto};
pub use backup::{
    failed_backup_to_proto, saved_backup_from_proto, saved_backup_to_proto, schedule_from_proto,
    schedule_to_proto,
};
pub use bearer::{scope_from_proto, scope_to_proto};
pub use error::DecodeError;
pub use event::event_to_proto;
pub use fence::{device_config_from_proto, device_config_to_proto, watchdog_to_proto};
pub use hook::{hook_config_from_proto, hook_config_to_proto};
pub use job::job_spec_to_proto;
pub use lease::{age_from_proto, age_to_proto};
pub use log_positions::{LogPositions, TAIL_LINES};
pub use node::{
    description_from_proto, description_to_proto, drain_options_from_proto, drain_options_to_proto,
    node_change_from_proto, node_change_to_proto, resources_from_proto, resources_to_proto, role_from_proto,
    role_to_proto, timing_from_proto, timing_to_proto, token_from_proto, token_to_proto,
};
pub use plan::{plan_from_proto, plan_to_proto};
pub use proposal::redact::{carries_secret, redact_proposal};
pub use proposal::{
    decode_proposal, encode_proposal, proposal_from_proto, proposal_to_proto, request_from_proto,
    request_to_proto,
};
pub use reply::{declared_from_proto, declared_to_proto, reply_from_proto, reply_to_proto};
pub use restore::{old_hosts_from_proto, old_hosts_to_proto, voter_sets_from_proto, voter_sets_to_proto};
pub use scaling::scale_to_proto;
pub use secret::{MAX_SEALED_BYTES, secret_key_id_from_bytes, secret_key_id_to_bytes};
pub use session::{enforcement_from_proto, enforcement_to_proto};
pub use slot::{instance_state_from_proto, instance_state_to_proto, slot_from_proto, slot_to_proto};
pub use snapshot::read::StateReader;
pub use snapshot::write::write_state;
pub use snapshot::{STATE_VERSION, SessionKeys, SnapshotError};
pub use spec::port::named_port_to_proto;
pub use spec::{spec_from_proto, spec_to_proto};
pub use trust::{user_role_from_proto, user_role_to_proto};
pub use voting::pin_from_proto;
