//! Routes for replicated volumes.

use muster_view::volume::{VolumeList, VolumeSet};

use crate::api::route::Operand::Volume;
use crate::api::route::Route;

pub(super) const VOLUMES: &[Route] = &[
    Route::new("listVolumes", "GET /v1/volumes", "volume list")
        .viewer(&["GetStatus"])
        .flags(&["stale"])
        .returns::<VolumeList>(),
    Route::new("getVolumes", "GET /v1/volumes/{service}", "volume show")
        .viewer(&["GetStatus"])
        .named()
        .flags(&["stale"])
        .returns::<VolumeSet>(),
    Route::new("moveVolumes", "POST /v1/volumes/{service}/move", "volume move")
        .operator(&["ActOnVolume"])
        .named()
        .flags(&["from", "to"])
        .detaches(),
    Route::new("promoteVolumes", "POST /v1/volumes/{service}/promote", "volume promote")
        .admin(&["AdministerVolume"])
        .named()
        .flags(&["node", "accept-loss"])
        .detaches()
        .confirms(),
    Route::new("snapshotVolume", "POST /v1/volumes/{service}/snapshot", "volume snapshot")
        .operator(&["ActOnVolume"])
        .operands(&[Volume])
        .flags(&["remove"])
        .detaches(),
    Route::new("restoreVolume", "POST /v1/volumes/{service}/restore", "volume restore")
        .admin(&["AdministerVolume"])
        .operands(&[Volume])
        .detaches()
        .confirms(),
    Route::new("verifyVolumes", "POST /v1/volumes/{service}/verify", "volume verify")
        .operator(&["ActOnVolume"])
        .named()
        .flags(&["forget"])
        .detaches()
        .confirms(),
    Route::new("importVolume", "POST /v1/volumes/{service}/import", "volume import")
        .admin(&["AdministerVolume"])
        .operands(&[Volume])
        .flags(&["node", "from"]),
    Route::new("removeVolumes", "DELETE /v1/volumes/{service}", "volume remove")
        .admin(&["AdministerVolume"])
        .named()
        .confirms(),
];
