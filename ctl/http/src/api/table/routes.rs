//! The operations on the HTTP routes of services.

use muster_view::route::RouteList;

use crate::api::route::{Route, Waiting};

pub(super) const ROUTES: &[Route] = &[
    Route::new("listRoutes", "GET /v1/routes", "route list")
        .viewer(&["ListRoutes"])
        .flags(&["service", "host", "stale"])
        .returns::<RouteList>(),
    Route::new("renewCertificateOfHost", "POST /v1/routes/{host}/renew", "route renew")
        .summary("Order a certificate for a host now")
        .operator(&["RenewRoute"])
        .named()
        .detaches(),
    Route::new("revokeCertificateOfHost", "POST /v1/routes/{host}/revoke", "route revoke")
        .admin(&["ActOnAcme"])
        .named()
        .flags(&["key-compromise"])
        .waiting(Waiting::Always)
        .confirms(),
    Route::new("rotateAccountKey", "POST /v1/acme/rotate-account-key", "route rotate-account-key")
        .admin(&["ActOnAcme"])
        .waiting(Waiting::Always),
];
