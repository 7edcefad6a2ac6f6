//! `muster recover --follow`: retires this host's membership in the old cluster and joins the recovered one (LEASES.md R18).

use std::time::Duration;

use muster_auth::store::Store;
use muster_auth::token;
use muster_base::clock;
use muster_proto::v1;
use muster_proto::v1::joining_client::JoiningClient;
use muster_storage::directory::{DataDirectory, DirectoryError, Identity};
use muster_storage::superseded::Superseded;
use muster_storage::switch::FOLLOW_FILE;
use muster_storage::{FileError, durable};
use muster_tls::{KeyPair, Pinned};
use prost::Message;
use tonic::transport::Channel;

use super::{Recover, RecoverError, source};
use crate::command::{CommandError, join, print_line};
use crate::node::NodeError;

/// The maximum size of the reported hosts. A request of an unauthenticated host is limited to 64 KiB.
const MAX_REPORT_BYTES: usize = 48 << 10;
/// The exit status of refusals that are temporary, such as the rate limit for joins.
const EXIT_TRY_AGAIN: u8 = 75;
/// The time for which such refusals are retried, and the pause between attempts.
const RETRY_LIMIT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn run(args: &Recover) -> Result<(), CommandError> {
    let config = super::load_config(args)?;
    let _agent = super::stop_agent(args, &config).await?;
    let mut directory = super::open_directory(&config)?;
    directory.check_switch().map_err(NodeError::from)?;
    let record = match directory.identity() {
        Some(identity) => record_of(identity, &directory)?,
        None => read_record(&directory)?,
    };
    let name = record.join.as_ref().map(|join| join.name.clone()).unwrap_or_default();
    let token = args.token.clone().map_or_else(|| join::ask_for_token("muster recover"), Ok)?;
    let pinned =
        Pinned::new(token::pin(&token).ok_or(CommandError::MalformedToken)?).map_err(NodeError::from)?;
    let addresses = join::own_addresses(&config, &args.follow).await?;
    let key = KeyPair::generate().map_err(NodeError::from)?;
    let join = join::request_for(&config, &name, addresses, &token, key.request().map_err(NodeError::from)?);
    let request = v1::RejoinRequest { join: Some(join), ..record.clone() };

    rejoin(&pinned, &args.follow, v1::RejoinRequest { check_only: true, ..request.clone() }).await?;
    if args.dry_run {
        print_line(&format!(
            "the recovered cluster would accept node {name}\n\ndry run: nothing was changed"
        ));
        return Ok(());
    }
    if directory.identity().is_some() {
        let stage = || durable::replace_file(&directory.stage()?.join(FOLLOW_FILE), &record.encode_to_vec());
        stage().map_err(file_error)?;
        super::switch(&mut directory)?;
    }
    super::end_old_session(&config).await?;
    let reply = rejoin(&pinned, &args.follow, request).await?;
    join::save_credentials(&Store::new(directory.path()), key, &reply)?;
    let identity = join::claim(&config, &mut directory, name, reply)?;
    durable::remove_if_present(&directory.path().join(FOLLOW_FILE)).map_err(file_error)?;
    drop(directory);
    print_line(&format!(
        "node {} follows the recovered cluster '{}'",
        identity.node_name, identity.cluster_name
    ));
    super::start(args, &config).await
}

fn file_error(error: FileError) -> NodeError {
    DirectoryError::from(error).into()
}

/// Collects the facts about the old membership that a rerun needs once the membership is retired. The result has no token.
fn record_of(identity: &Identity, directory: &DataDirectory) -> Result<v1::RejoinRequest, NodeError> {
    let cluster = u128::from_str_radix(&identity.cluster_id, 16)
        .map_err(|_| NodeError::NoCluster(directory.path().to_owned()))?;
    let superseded = Superseded::read(directory.path())?.map_or(0, |superseded| superseded.incarnation);
    let known = source::replay_if_readable(directory).map(|replayed| replayed.known).unwrap_or_default();
    let mut record = v1::RejoinRequest {
        join: Some(v1::JoinRequest { name: identity.node_name.clone(), ..Default::default() }),
        cluster_id: cluster.to_be_bytes().to_vec().into(),
        min_incarnation: superseded.max(identity.incarnation.saturating_add(1)),
        hosts: muster_wire::old_hosts_to_proto(&known.hosts),
        voters: muster_wire::voter_sets_to_proto(&known.voters),
        check_only: false,
    };
    if record.encoded_len() > MAX_REPORT_BYTES {
        // The hold depends on the names. Addresses only speed up the notice.
        record.hosts.iter_mut().for_each(|host| host.addresses.clear());
    }
    Ok(record)
}

fn read_record(directory: &DataDirectory) -> Result<v1::RejoinRequest, CommandError> {
    let path = directory.path().join(FOLLOW_FILE);
    match std::fs::read(&path) {
        Ok(bytes) => v1::RejoinRequest::decode(bytes.as_slice()).map_err(|error| {
            NodeError::from(DirectoryError::Damaged { path, detail: error.to_string() }).into()
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Err(RecoverError::NoMembership(directory.path().to_owned()).into())
        }
        Err(error) => Err(file_error(FileError::of("read", path)(error)).into()),
    }
}

async fn rejoin(
    pinned: &Pinned,
    agents: &[String],
    request: v1::RejoinRequest,
) -> Result<v1::JoinReply, CommandError> {
    let until = clock::monotonic() + RETRY_LIMIT;
    let call = |mut client: JoiningClient<Channel>| {
        let request = request.clone();
        async move { client.rejoin(request).await }
    };
    loop {
        match join::ask(pinned, agents, &call).await {
            Err(CommandError::Refused { exit: EXIT_TRY_AGAIN, message, .. })
                if clock::monotonic() < until =>
            {
                crate::command::note(&format!("{message}; retrying"));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            outcome => return outcome,
        }
    }
}
