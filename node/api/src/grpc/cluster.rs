//! The gRPC adapters of the `Cluster` service, which operators call.

use futures::{StreamExt, TryStreamExt};
use muster_proto::v1;
use muster_proto::v1::cluster_server::Cluster;
use tonic::{Request, Streaming};

use super::context::context_of;
use super::{Adapter, GrpcResult, GrpcStream, respond, respond_stream};
use crate::methods::cluster_methods;
use crate::ops::scope::Scoped;
use crate::ops::{CallContext, OpError, OpResult};

impl Adapter {
    /// Returns the context of a call, and its request as far as the caller's scope allows it.
    fn scoped<Q: Scoped>(&self, request: Request<Q>) -> OpResult<(CallContext, Q)> {
        let context = context_of(&request);
        let request = self.0.within_scope(&context, request.into_inner())?;
        Ok((context, request))
    }
}

/// Generates the whole `impl`, because `async_trait` cannot rewrite methods that a macro inside it generates.
macro_rules! adapters {
    (
        plain { $($plain:ident($plain_in:ident) -> $plain_out:ident;)* }
        recorded { $($recorded:ident($recorded_in:ident) -> $recorded_out:ident;)* }
        scoped { $($scoped:ident($scoped_in:ident) -> $scoped_out:ident;)* }
        scoped_recorded { $($both:ident($both_in:ident) -> $both_out:ident;)* }
    ) => {
        #[tonic::async_trait]
        impl Cluster for Adapter {
            type WatchStream = GrpcStream<v1::Event>;
            type LogsStream = GrpcStream<v1::LogLine>;
            type SaveSnapshotStream = GrpcStream<v1::SnapshotChunk>;
            type ExecStream = GrpcStream<v1::ExecOutput>;
            type ExecInTerminalStream = GrpcStream<v1::ExecOutput>;

            $(async fn $plain(&self, request: Request<v1::$plain_in>) -> GrpcResult<v1::$plain_out> {
                let context = context_of(&request);
                let request = request.into_inner();
                respond(self.0.$plain(&context, request).await)
            })*

            $(async fn $recorded(&self, request: Request<v1::$recorded_in>) -> GrpcResult<v1::$recorded_out> {
                let context = context_of(&request);
                let request = request.into_inner();
                respond(self.0.or_recorded(request.request, self.0.$recorded(&context, request).await))
            })*

            $(async fn $scoped(&self, request: Request<v1::$scoped_in>) -> GrpcResult<v1::$scoped_out> {
                let (context, request) = self.scoped(request)?;
                respond(self.0.$scoped(&context, request).await)
            })*

            $(async fn $both(&self, request: Request<v1::$both_in>) -> GrpcResult<v1::$both_out> {
                let (context, request) = self.scoped(request)?;
                respond(self.0.or_recorded(request.request, self.0.$both(&context, request).await))
            })*

            async fn r#move(&self, request: Request<v1::MoveRequest>) -> GrpcResult<v1::ActReply> {
                let context = context_of(&request);
                let request = request.into_inner();
                respond(self.0.or_recorded(request.request, self.0.move_instance(&context, request).await))
            }

            async fn save_snapshot(
                &self,
                request: Request<v1::SaveSnapshotRequest>,
            ) -> GrpcResult<Self::SaveSnapshotStream> {
                respond_stream(self.0.save_snapshot(&context_of(&request), request.into_inner()).await)
            }

            async fn watch(&self, request: Request<v1::WatchRequest>) -> GrpcResult<Self::WatchStream> {
                let (context, request) = self.scoped(request)?;
                respond_stream(self.0.watch(&context, request))
            }

            async fn logs(&self, request: Request<v1::LogsRequest>) -> GrpcResult<Self::LogsStream> {
                let (context, request) = self.scoped(request)?;
                respond_stream(self.0.logs(&context, request).await)
            }

            async fn exec(&self, request: Request<Streaming<v1::ExecInput>>) -> GrpcResult<Self::ExecStream> {
                let context = context_of(&request);
                let input = request.into_inner().map_err(OpError::Relayed);
                respond_stream(self.0.exec(&context, input.boxed()).await)
            }

            /// A separate method, so that an agent without terminal support rejects the call.
            async fn exec_in_terminal(
                &self,
                request: Request<Streaming<v1::ExecInput>>,
            ) -> GrpcResult<Self::ExecInTerminalStream> {
                self.exec(request).await
            }
        }
    };
}

cluster_methods!(adapters);
