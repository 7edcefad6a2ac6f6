//! Serves a gRPC service: passes each HTTP request to the method that its path names.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::tokio_stream::Stream;
use tonic::codegen::{BoxFuture, Service, StdError, http};
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status, Streaming};

use super::Reply;
use crate::codec::{BytesCodec, Codec, decode, encode};

/// The future HTTP response to a call.
pub type HttpResponse = BoxFuture<http::Response<Body>, Infallible>;

/// A method of the service `T`, with its request `Q` and its response `R`.
type Method<T, Q, R> = for<'a> fn(&'a T, Request<Q>) -> Pin<Box<dyn Future<Output = Reply<R>> + Send + 'a>>;

/// The generated table of a service's methods, which `T` implements.
pub trait Routes<T> {
    /// The service's name, with its package.
    const SERVICE_NAME: &'static str;

    /// Passes a call to its method.
    fn dispatch(call: Call<T>) -> HttpResponse;
}

/// The server of the service that `T` implements and `R` describes.
pub struct Server<T, R> {
    service: Arc<T>,
    limits: Limits,
    routes: PhantomData<R>,
}

impl<T, R> Server<T, R> {
    /// Creates a server with tonic's default limits.
    pub fn new(service: T) -> Self {
        Self { service: Arc::new(service), limits: Limits::default(), routes: PhantomData }
    }

    /// Limits the size of a request.
    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.request_bytes = Some(bytes);
        self
    }

    /// Limits the size of a response.
    #[must_use]
    pub fn max_encoding_message_size(mut self, bytes: usize) -> Self {
        self.limits.response_bytes = Some(bytes);
        self
    }
}

impl<T, R> Clone for Server<T, R> {
    fn clone(&self) -> Self {
        Self { service: Arc::clone(&self.service), limits: self.limits, routes: PhantomData }
    }
}

impl<T, R: Routes<T>> NamedService for Server<T, R> {
    const NAME: &'static str = R::SERVICE_NAME;
}

impl<T, R: Routes<T>, B> Service<http::Request<B>> for Server<T, R>
where
    B: tonic::codegen::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<StdError>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = HttpResponse;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> HttpResponse {
        let service = Arc::clone(&self.service);
        R::dispatch(Call { service, limits: self.limits, request: request.map(Body::new) })
    }
}

#[derive(Clone, Copy, Default)]
struct Limits {
    request_bytes: Option<usize>,
    response_bytes: Option<usize>,
}

impl Limits {
    fn grpc<C: tonic::codec::Codec>(self, codec: C) -> Grpc<C> {
        Grpc::new(codec).apply_max_message_size_config(self.request_bytes, self.response_bytes)
    }
}

/// A request that has not yet been passed to a method.
pub struct Call<T> {
    service: Arc<T>,
    limits: Limits,
    request: http::Request<Body>,
}

impl<T: Send + Sync + 'static> Call<T> {
    pub(crate) fn path(&self) -> &str {
        self.request.uri().path()
    }

    pub(crate) fn unimplemented(self) -> HttpResponse {
        Box::pin(std::future::ready(Ok(Status::unimplemented("").into_http())))
    }

    pub(crate) fn unary<Q, R>(self, method: Method<T, Q, R>) -> HttpResponse
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
    {
        let Self { service, limits, request } = self;
        let handler = Handler(Box::new(move |request: Request<Bytes>| {
            let service = Arc::clone(&service);
            Box::pin(async move {
                let (metadata, extensions, bytes) = request.into_parts();
                let request = Request::from_parts(metadata, extensions, decode(bytes)?);
                Ok(method(&service, request).await?.map(encode))
            })
        }));
        unary_bytes(handler, limits, request)
    }

    pub(crate) fn server_streaming<Q, R, S>(self, method: Method<T, Q, S>) -> HttpResponse
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let handler = Handler::new(self.service, method);
        let mut grpc = self.limits.grpc(Codec::<R, Q>::default());
        Box::pin(async move { Ok(grpc.server_streaming(handler, self.request).await) })
    }

    pub(crate) fn client_streaming<Q, R>(self, method: Method<T, Streaming<Q>, R>) -> HttpResponse
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
    {
        let handler = Handler::new(self.service, method);
        let mut grpc = self.limits.grpc(Codec::<R, Q>::default());
        Box::pin(async move { Ok(grpc.client_streaming(handler, self.request).await) })
    }

    pub(crate) fn streaming<Q, R, S>(self, method: Method<T, Streaming<Q>, S>) -> HttpResponse
    where
        Q: Message + Default + 'static,
        R: Message + 'static,
        S: Stream<Item = Result<R, Status>> + Send + 'static,
    {
        let handler = Handler::new(self.service, method);
        let mut grpc = self.limits.grpc(Codec::<R, Q>::default());
        Box::pin(async move { Ok(grpc.streaming(handler, self.request).await) })
    }
}

fn unary_bytes(handler: Handler<Bytes, Bytes>, limits: Limits, request: http::Request<Body>) -> HttpResponse {
    Box::pin(async move { Ok(limits.grpc(BytesCodec).unary(handler, request).await) })
}

type ReplyFuture<R> = BoxFuture<Response<R>, Status>;

/// A method, as the tower service that tonic calls.
struct Handler<Q, R>(Box<dyn Fn(Request<Q>) -> ReplyFuture<R> + Send>);

impl<Q: Send + 'static, R: 'static> Handler<Q, R> {
    fn new<T: Send + Sync + 'static>(service: Arc<T>, method: Method<T, Q, R>) -> Self {
        Self(Box::new(move |request| {
            let service = Arc::clone(&service);
            Box::pin(async move { method(&service, request).await })
        }))
    }
}

impl<Q, R> Service<Request<Q>> for Handler<Q, R> {
    type Response = Response<R>;
    type Error = Status;
    type Future = ReplyFuture<R>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> ReplyFuture<R> {
        (self.0)(request)
    }
}
