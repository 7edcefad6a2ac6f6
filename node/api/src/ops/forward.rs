//! Forwards requests to other agents. No other module of the API calls a peer.
//!
//! An operation that needs the leader's state runs through [`Operations::on_leader`]. One that concerns the tasks of a
//! given node runs through [`Operations::on_node`]. Both send the request over gRPC, whichever transport delivered it,
//! and name the original caller in its metadata. The table in `methods.rs` maps each request type to its gRPC method.
//!
//! A write that needs nothing but its command is not forwarded as a request: the proposer delivers the command.

mod leader;
mod node;

use std::future::Future;

use muster_auth::principal::FORWARDED_KEY;
use muster_cluster::peers::{PeerError, Peers};
use muster_core::audit::Actor;
use muster_core::id::NodeId;
use muster_proto::v1;
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

pub(super) use self::leader::{CallKind, LEADER_WAIT};
pub(super) use self::node::logs_on_node;
use super::{CallContext, OpError, OpResult, Operations};
use crate::methods::cluster_methods;

/// The metadata key of the original caller's name.
pub(crate) const ACTOR_KEY: &str = "muster-actor";
/// The metadata key of the original caller's address.
pub(crate) const FROM_KEY: &str = "muster-from";
/// The metadata key of the original caller's role.
pub(crate) const ROLE_KEY: &str = "muster-role";
/// The metadata key of the time that a client waits.
pub(crate) const TIMEOUT_KEY: &str = "grpc-timeout";

/// A request that can be sent to another agent.
pub(super) trait Forwardable: Clone + Send + Sync {
    /// The response of the gRPC method.
    type Response: Send;

    /// Calls the gRPC method on a node, once.
    fn send(
        peers: &Peers,
        node: NodeId,
        request: Request<Self>,
    ) -> impl Future<Output = Result<Self::Response, Status>> + Send;
}

macro_rules! forwardable {
    ($($service:ident.$method:ident($request:ident) -> $response:ident;)*) => { $(
        impl Forwardable for v1::$request {
            type Response = v1::$response;

            async fn send(peers: &Peers, node: NodeId, request: Request<Self>) -> Result<v1::$response, Status> {
                let mut client = peers.$service(node).map_err(unavailable)?;
                Ok(client.$method(request).await?.into_inner())
            }
        }
    )* };
}

macro_rules! forwardable_in_cluster {
    ($($group:ident { $($method:ident($request:ident) -> $response:ident;)* })*) => {
        forwardable! { $($(cluster.$method($request) -> $response;)*)* }
    };
}

cluster_methods!(forwardable_in_cluster);

forwardable! {
    cluster.r#move(MoveRequest) -> ActReply;
    joining.join(JoinRequest) -> JoinReply;
    link.relay_fenced(RelayFencedRequest) -> RelayFencedReply;
}

impl Operations {
    /// Forwards a request to a node once, and relays its response or error unchanged.
    pub(super) async fn forward_to<Q: Forwardable>(
        &self,
        context: &CallContext,
        node: NodeId,
        request: Q,
    ) -> OpResult<Q::Response> {
        self.send(context, node, request).await.map_err(OpError::Relayed)
    }

    async fn send<Q: Forwardable>(
        &self,
        context: &CallContext,
        node: NodeId,
        request: Q,
    ) -> Result<Q::Response, Status> {
        Q::send(&self.handles.peers, node, forwarded_request(context, request)).await
    }
}

/// Wraps a message in a gRPC request that is marked as forwarded and names the original caller.
pub(crate) fn forwarded_request<T>(context: &CallContext, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(context.timeout);
    let metadata = request.metadata_mut();
    metadata.insert(FORWARDED_KEY, MetadataValue::from_static("1"));
    let Actor { name, role, from, .. } = &context.actor;
    for (key, text) in [(ACTOR_KEY, name.as_str()), (ROLE_KEY, role.as_str()), (FROM_KEY, from)] {
        if let Ok(text) = MetadataValue::try_from(text) {
            metadata.insert(key, text);
        }
    }
    request
}

/// A node without a usable address is treated like one whose connection fails.
fn unavailable(error: PeerError) -> Status {
    Status::unavailable(error.to_string())
}
