//! The gRPC adapter of the `Joining` service, which hosts call without a certificate.

use muster_proto::v1;
use muster_proto::v1::joining_server::Joining;
use tonic::Request;

use super::context::context_of;
use super::{Adapter, GrpcResult, respond};

#[tonic::async_trait]
impl Joining for Adapter {
    async fn join(&self, request: Request<v1::JoinRequest>) -> GrpcResult<v1::JoinReply> {
        respond(self.0.join(&context_of(&request), request.into_inner()).await)
    }

    async fn rejoin(&self, request: Request<v1::RejoinRequest>) -> GrpcResult<v1::JoinReply> {
        respond(self.0.rejoin(&context_of(&request), request.into_inner()).await)
    }

    async fn exchange_notices(
        &self,
        request: Request<v1::ExchangeNoticesRequest>,
    ) -> GrpcResult<v1::ExchangeNoticesReply> {
        respond(Ok(self.0.exchange_notices(request.get_ref())))
    }
}
