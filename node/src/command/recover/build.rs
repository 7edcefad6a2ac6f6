//! Writes the files of the recovered cluster's first member.

use std::sync::Arc;

use muster_auth::notice;
use muster_auth::store::Store;
use muster_auth::token::Token;
use muster_cluster::raft::offline;
use muster_cluster::secrets::{self, Keyring, SecretError};
use muster_core::command::{AuthorityKey, NewAuthority, Role, TokenGrant};
use muster_core::id::{CertificateId, ClusterId, NodeId};
use muster_core::state::State;
use muster_core::state::apply::RecoveryInputs;
use muster_core::state::secret::Secret;
use muster_storage::directory::{DataDirectory, DirectoryError, Identity};
use muster_storage::keys;
use muster_storage::seal::SealingKey;
use muster_storage::seed::Seed;
use muster_storage::superseded::Superseded;
use muster_tls::Authority;

use super::plan::Plan;
use super::{RecoverError, kit};
use crate::command::CommandError;
use crate::command::init::{TOKEN_TTL, TOKEN_USES, node_credentials};
use crate::node::NodeError;

/// The join tokens for the other hosts.
pub(super) struct Tokens {
    /// For hosts that may join the control plane.
    pub(super) any_role: String,
    /// For workers, which must not obtain the cluster's keys.
    pub(super) worker: String,
}

/// Writes the new membership next to the old one, which remains valid. A copy gets no tokens.
pub(super) fn stage(directory: &DataDirectory, plan: &Plan) -> Result<Option<Tokens>, CommandError> {
    let staged = directory.stage().map_err(|error| NodeError::from(DirectoryError::from(error)))?;
    let keyring = Keyring::open(&staged).map_err(NodeError::from)?;
    for key in plan.source.keys.iter().filter_map(|key| SealingKey::from_bytes(key.bytes())) {
        keyring.keep(key).map_err(NodeError::from)?;
    }
    let cluster = if plan.is_copy { random_cluster_id()? } else { plan.source.cluster.id };
    let authority = Authority::generate(cluster, plan.now).map_err(NodeError::from)?;
    let mut source = plan.source.state.clone();
    if let Some(kit) = &plan.source.kit {
        kit::use_store(kit, &mut source, &keyring)?;
    }
    let (mut state, me) = recovered_state(plan, &source, cluster, &authority)?;
    if plan.is_copy {
        reseal(&source, &mut state, &keyring).map_err(RecoverError::from)?;
    }
    let mut token = |role| add_token(plan, &mut state, &authority, role);
    let tokens = if plan.is_copy {
        None
    } else {
        Some(Tokens { any_role: token(Role::Auto)?, worker: token(Role::Worker)? })
    };
    let identity = Identity {
        cluster_id: cluster.to_string(),
        cluster_name: plan.source.cluster.name.clone(),
        node_id: me.0,
        node_name: plan.name.to_string(),
        incarnation: plan.base.0,
        machine_id: directory.machine_id().to_owned(),
    };
    let write = || -> Result<(), NodeError> {
        Store::new(&staged).save(&node_credentials(
            &authority,
            cluster,
            (me, CertificateId(plan.base.0)),
            plan.now,
        )?)?;
        offline::create(&staged.join("raft"), Arc::new(keys::storage_key(&staged)?), &state, me)?;
        let seed = Seed { timing: plan.source.cluster.timing, peers: Vec::new(), bootstrap: None };
        Ok(seed.write(&staged).and_then(|()| identity.write(&staged)).map_err(DirectoryError::from)?)
    };
    write()?;
    Ok(tokens)
}

fn random_cluster_id() -> Result<ClusterId, NodeError> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)?;
    Ok(ClusterId(u128::from_be_bytes(id)))
}

fn recovered_state(
    plan: &Plan,
    source: &State,
    cluster: ClusterId,
    authority: &Authority,
) -> Result<(State, NodeId), CommandError> {
    let superseded = Superseded {
        incarnation: plan.base.0,
        time_ms: plan.now.0,
        addresses: plan.description.addresses.clone(),
    };
    // A copy must not be able to stop the original.
    let notice = if plan.is_copy {
        Vec::new()
    } else {
        notice::sign(cluster, &superseded, &plan.old_authorities, &plan.earlier_notices)
            .map_err(NodeError::from)?
    };

    let inputs = RecoveryInputs {
        base: plan.base,
        now: plan.now,
        name: plan.name.clone(),
        description: plan.description.clone(),
        is_same_host: plan.is_same_host,
        authority: NewAuthority {
            certificate: authority.certificate().der().as_ref().into(),
            introduction: None,
            key: AuthorityKey(authority.key_der().into()),
        },
        source: plan.source.description.clone(),
        notice: notice.into(),
        copy: plan.is_copy.then_some(cluster),
    };
    let (mut state, me) = source.clone().recovered(inputs).map_err(RecoverError::from)?;
    if !plan.is_copy
        && let Some(restore) = &mut state.restore
    {
        let known = &plan.source.known;
        Arc::make_mut(restore).learn(&known.hosts, &known.voters).map_err(RecoverError::from)?;
    }
    if plan.are_others_off {
        state.confirm_all_off().map_err(RecoverError::from)?;
    }
    if plan.source.kit.is_some() {
        state.restore_all_data(&source.data_backups);
    }
    Ok((state, me))
}

/// Encrypts the secrets for the ID of the copy.
fn reseal(original: &State, copy: &mut State, keyring: &Keyring) -> Result<(), SecretError> {
    for (name, secret) in &original.secrets {
        let value = secrets::open(original, keyring, name, secret)?;
        let key = keyring.get(secret.key).ok_or(SecretError::NoKey(secret.key))?;
        let sealed = secrets::seal(copy, (secret.key, &key), name, &value)?;
        copy.secrets.insert(name.clone(), Secret { sealed, ..Secret::clone(secret) }.into());
    }
    Ok(())
}

/// Creates a token with one use for each old host, and spare uses for retries.
fn add_token(plan: &Plan, state: &mut State, authority: &Authority, role: Role) -> Result<String, NodeError> {
    let token = Token::generate(authority.certificate().pin())?;
    let uses = u32::try_from(plan.source.known.hosts.len()).unwrap_or(u32::MAX).saturating_add(TOKEN_USES);
    let grant = TokenGrant {
        id: token.id.clone(),
        hash: token.hash(),
        role,
        expires: plan.now.plus(TOKEN_TTL),
        uses,
    };
    state.tokens.insert(token.id, grant);
    Ok(token.text)
}
