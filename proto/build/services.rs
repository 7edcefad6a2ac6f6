//! Generates a typed client and server for each gRPC service, as thin layers over `src/rpc/`.
//!
//! tonic's own generator instantiates its whole stack for every method, which makes up a quarter of the API's code.

use heck::ToSnakeCase;
use prost_build::{Method, Service, ServiceGenerator};

/// The generator that prost calls for each service.
pub struct Generator;

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, code: &mut String) {
        code.push_str(&client(&service));
        code.push_str(&server(&service));
    }
}

/// The name of the functions in `src/rpc/` that handle a method.
fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (false, true) => "server_streaming",
        (true, false) => "client_streaming",
        (true, true) => "streaming",
    }
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}.{}/{}", service.package, service.proto_name, method.proto_name)
}

fn documentation(method: &Method) -> String {
    let mut text = String::new();
    method.comments.append_with_indent(0, &mut text);
    text
}

fn client(service: &Service) -> String {
    let name = &service.name;
    let module = name.to_snake_case();
    let methods: String = service.methods.iter().map(|method| client_method(service, method)).collect();

    format!(
        "pub mod {module}_client {{
            #[derive(Debug, Clone)]
            pub struct {name}Client<T>(crate::rpc::Client<T>);

            impl<T> {name}Client<T>
            where
                T: tonic::client::GrpcService<tonic::body::Body>,
                T::ResponseBody: tonic::codegen::Body<Data = bytes::Bytes> + Send + 'static,
                <T::ResponseBody as tonic::codegen::Body>::Error: Into<tonic::codegen::StdError> + Send,
            {{
                pub fn new(transport: T) -> Self {{
                    Self(crate::rpc::Client(tonic::client::Grpc::new(transport)))
                }}
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                    Self(crate::rpc::Client((self.0).0.max_decoding_message_size(bytes)))
                }}
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
                    Self(crate::rpc::Client((self.0).0.max_encoding_message_size(bytes)))
                }}
                {methods}
            }}
        }}"
    )
}

fn client_method(service: &Service, method: &Method) -> String {
    let Method { name, input_type, output_type, .. } = method;
    let (request, conversion) = if method.client_streaming {
        (format!("impl tonic::IntoStreamingRequest<Message = super::{input_type}>"), "into_streaming_request")
    } else {
        (format!("impl tonic::IntoRequest<super::{input_type}>"), "into_request")
    };
    let response = if method.server_streaming {
        format!("tonic::Streaming<super::{output_type}>")
    } else {
        format!("super::{output_type}")
    };

    format!(
        "{documentation}
        pub async fn {name}(&mut self, request: {request}) -> crate::rpc::Reply<{response}> {{
            self.0.{kind}({path:?}, request.{conversion}()).await
        }}",
        documentation = documentation(method),
        kind = kind(method),
        path = path(service, method),
    )
}

fn server(service: &Service) -> String {
    let Service { name, package, proto_name, .. } = service;
    let module = name.to_snake_case();
    let methods: String = service.methods.iter().map(trait_method).collect();
    let routes: String = service.methods.iter().map(|method| route(service, method)).collect();

    format!(
        "pub mod {module}_server {{
            #[tonic::async_trait]
            pub trait {name}: Send + Sync + 'static {{
                {methods}
            }}

            pub type {name}Server<T> = crate::rpc::Server<T, {name}Routes>;

            #[derive(Debug)]
            pub struct {name}Routes;

            impl<T: {name}> crate::rpc::Routes<T> for {name}Routes {{
                const SERVICE_NAME: &'static str = \"{package}.{proto_name}\";

                fn dispatch(call: crate::rpc::Call<T>) -> crate::rpc::HttpResponse {{
                    match call.path() {{
                        {routes}
                        _ => call.unimplemented(),
                    }}
                }}
            }}
        }}"
    )
}

fn trait_method(method: &Method) -> String {
    let Method { name, proto_name, input_type, output_type, .. } = method;
    let request = if method.client_streaming {
        format!("tonic::Streaming<super::{input_type}>")
    } else {
        format!("super::{input_type}")
    };
    let (stream_type, response) = if method.server_streaming {
        let item = format!("Result<super::{output_type}, tonic::Status>");
        let stream = format!("tonic::codegen::tokio_stream::Stream<Item = {item}>");
        (format!("type {proto_name}Stream: {stream} + Send + 'static;"), format!("Self::{proto_name}Stream"))
    } else {
        (String::new(), format!("super::{output_type}"))
    };

    format!(
        "{stream_type}
        {documentation}
        async fn {name}(&self, request: tonic::Request<{request}>) -> crate::rpc::Reply<{response}>;",
        documentation = documentation(method),
    )
}

fn route(service: &Service, method: &Method) -> String {
    let path = path(service, method);
    format!("{path:?} => call.{}(|service, request| service.{}(request)),", kind(method), method.name)
}
