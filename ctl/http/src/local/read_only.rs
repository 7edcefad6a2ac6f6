//! Limits a connection to the calls of the viewer role, whatever the role of its certificate.

use axum::http::Request;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataValue;
use tower::ServiceExt;

use crate::Transport;

pub(super) const CODE: &str = "MU2030";
pub(super) const MESSAGE: &str =
    "this dashboard is read-only, and the request needs more than the viewer role";
pub(super) const HINT: &str = "start 'musterctl ui' without --read-only";

/// The methods that a viewer may call, except those that issue credentials. A new method is refused until it is listed.
const ALLOWED: [&str; 16] = [
    "Explain",
    "GetCaller",
    "GetDataBackups",
    "GetJob",
    "GetRaft",
    "GetRestore",
    "GetStatus",
    "ListCertificates",
    "ListEndpoints",
    "ListFiles",
    "ListProcesses",
    "ListRecoveries",
    "ListRoutes",
    "ListServices",
    "Simulate",
    "Watch",
];

pub(super) fn filter(transport: Transport) -> Transport {
    Transport::new(tower::service_fn(move |request: Request<Body>| {
        let transport = transport.clone();
        async move {
            let method = request.uri().path().strip_prefix("/muster.v1.Cluster/");
            if method.is_some_and(|method| ALLOWED.contains(&method)) {
                return transport.oneshot(request).await;
            }
            let mut status = Status::permission_denied(MESSAGE);
            status.metadata_mut().insert("muster-code", MetadataValue::from_static(CODE));
            status.metadata_mut().insert("muster-hint", MetadataValue::from_static(HINT));
            Ok(status.into_http())
        }
    }))
}
