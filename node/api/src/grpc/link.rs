//! The gRPC adapters of the `NodeLink` service, which agents call.

use muster_proto::v1;
use muster_proto::v1::node_link_server::NodeLink;
use tonic::Request;

use super::context::context_of;
use super::{Adapter, GrpcResult, GrpcStream, respond, respond_stream};

#[tonic::async_trait]
impl NodeLink for Adapter {
    type FollowStream = GrpcStream<v1::FollowItem>;

    async fn follow(&self, request: Request<v1::FollowRequest>) -> GrpcResult<Self::FollowStream> {
        respond_stream(self.0.follow(&context_of(&request), request.into_inner()))
    }

    async fn forward(&self, request: Request<v1::ForwardRequest>) -> GrpcResult<v1::StoredReply> {
        respond(self.0.propose_forwarded(&context_of(&request), request.into_inner()).await)
    }

    async fn lease_ages(&self, request: Request<v1::LeaseAgesRequest>) -> GrpcResult<v1::LeaseAgesReply> {
        respond(self.0.lease_ages(&context_of(&request), request.into_inner()))
    }

    async fn promise_close(
        &self,
        request: Request<v1::PromiseCloseRequest>,
    ) -> GrpcResult<v1::PromiseCloseReply> {
        respond(self.0.promise_close(&context_of(&request), request.into_inner()).await)
    }

    async fn relay_fenced(
        &self,
        request: Request<v1::RelayFencedRequest>,
    ) -> GrpcResult<v1::RelayFencedReply> {
        respond(self.0.relay_fenced(&context_of(&request), request.into_inner()).await)
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> GrpcResult<v1::IssuedCertificate> {
        respond(self.0.renew_node_certificate(&context_of(&request), request.into_inner()).await)
    }

    async fn get_secrets(&self, request: Request<v1::GetSecretsRequest>) -> GrpcResult<v1::GetSecretsReply> {
        respond(self.0.get_secrets(&context_of(&request), request.into_inner()).await)
    }

    async fn get_secret_key(
        &self,
        request: Request<v1::GetSecretKeyRequest>,
    ) -> GrpcResult<v1::GetSecretKeyReply> {
        respond(self.0.get_secret_key(&context_of(&request), request.into_inner()))
    }

    async fn await_routing(
        &self,
        request: Request<v1::AwaitRoutingRequest>,
    ) -> GrpcResult<v1::AwaitRoutingReply> {
        respond(self.0.await_routing(&context_of(&request), request.into_inner()).await)
    }

    async fn store_client_list(
        &self,
        request: Request<v1::StoreClientListRequest>,
    ) -> GrpcResult<v1::StoreClientListReply> {
        respond(self.0.store_client_list(&context_of(&request), request.into_inner()).await)
    }

    async fn get_usage(&self, request: Request<v1::GetUsageRequest>) -> GrpcResult<v1::GetUsageReply> {
        respond(self.0.get_usage(&context_of(&request), request.into_inner()).await)
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> GrpcResult<v1::LeaveReply> {
        respond(self.0.leave(&context_of(&request), request.into_inner()).await)
    }
}
