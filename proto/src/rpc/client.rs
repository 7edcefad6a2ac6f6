//! Calls a gRPC method by its path.

use bytes::Bytes;
use prost::Message;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{Body, StdError};
use tonic::{Request, Response, Status, Streaming};

use super::Reply;
use crate::codec::{BytesCodec, Codec, decode, encode};

/// A client of any service. `Q` and `R` are the request and the response of a method.
#[derive(Debug, Clone)]
pub(crate) struct Client<T>(pub(crate) Grpc<T>);

impl<T> Client<T>
where
    T: GrpcService<tonic::body::Body>,
    T::ResponseBody: Body<Data = Bytes> + Send + 'static,
    <T::ResponseBody as Body>::Error: Into<StdError> + Send,
{
    pub(crate) async fn unary<Q: Message, R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Reply<R> {
        let (metadata, bytes, extensions) = self.unary_bytes(path, request.map(encode)).await?.into_parts();
        Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
    }

    async fn unary_bytes(&mut self, path: &'static str, request: Request<Bytes>) -> Reply<Bytes> {
        self.ready().await?;
        self.0.unary(request, PathAndQuery::from_static(path), BytesCodec).await
    }

    pub(crate) async fn server_streaming<Q: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: Request<Q>,
    ) -> Reply<Streaming<R>> {
        self.ready().await?;
        self.0.server_streaming(request, PathAndQuery::from_static(path), Codec::default()).await
    }

    pub(crate) async fn client_streaming<Q: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item = Q> + Send + 'static>,
    ) -> Reply<R> {
        self.ready().await?;
        self.0.client_streaming(request, PathAndQuery::from_static(path), Codec::default()).await
    }

    pub(crate) async fn streaming<Q: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        path: &'static str,
        request: Request<impl Stream<Item = Q> + Send + 'static>,
    ) -> Reply<Streaming<R>> {
        self.ready().await?;
        self.0.streaming(request, PathAndQuery::from_static(path), Codec::default()).await
    }

    async fn ready(&mut self) -> Result<(), Status> {
        let ready = self.0.ready().await;
        ready.map_err(|error| Status::unknown(format!("Service was not ready: {}", error.into())))
    }
}
