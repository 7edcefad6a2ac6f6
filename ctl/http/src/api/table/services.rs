//! Routes for services and their instances.

use muster_core::spec::file::ServiceFile;
use muster_view::calls::Called;
use muster_view::endpoint::EndpointList;
use muster_view::event::{Event, LogLine};
use muster_view::files::FileList;
use muster_view::outcome::{Applied, Outcomes};
use muster_view::plan::Plan;
use muster_view::rollout::Progress;
use muster_view::service::{ServiceDetail, ServiceList};
use schemars::SchemaGenerator;

use super::nodes::drill;
use crate::api::parameter::Kind;
use crate::api::route::Operand::{Instance, Name, Optional, Required};
use crate::api::route::{DryRun, Input, Route, Waiting};

/// A route that calls `ActOnService`.
const fn action(id: &'static str, address: &'static str, command: &'static str) -> Route {
    Route::new(id, address, command).operator(&["ActOnService"]).named().detaches()
}

/// A route that moves an instance.
const fn placement(id: &'static str, address: &'static str, command: &'static str) -> Route {
    action(id, address, command).operator(&["Move"]).operands(&[Instance("")]).flags(&["to"]).confirms()
}

pub(super) const SERVICES: &[Route] = &[
    Route::new("apply", "POST /v1/apply", "service apply")
        .summary("Create or update the services of a service file")
        .operator(&["Apply"])
        .input(Input::ServiceFile)
        .flags(&["prune", "selector"])
        .detaches()
        .dry_run(DryRun::Command("service plan", SchemaGenerator::subschema_for::<Plan>))
        .confirms()
        .returns::<Applied>(),
    Route::new("export", "GET /v1/export", "service export")
        .summary("Return service specs as a service file in JSON")
        .viewer(&["ListServices"])
        .operands(&[Optional("service", Kind::List, "Service names [default: all]")])
        .flags(&["stale"])
        .returns::<ServiceFile>(),
    Route::new("listServices", "GET /v1/services", "service list")
        .viewer(&["GetStatus"])
        .flags(&["selector", "stale"])
        .returns::<ServiceList>(),
    Route::new("getService", "GET /v1/services/{service}", "service show")
        .viewer(&["ListServices", "ListProcesses"])
        .named()
        .flags(&["stale"])
        .returns::<ServiceDetail>(),
    Route::new("putService", "PUT /v1/services/{service}", "service apply")
        .summary("Create a service, or replace its spec")
        .operator(&["Apply"])
        .input(Input::Service)
        .flags(&["selector"])
        .detaches()
        .dry_run(DryRun::Command("service plan", SchemaGenerator::subschema_for::<Plan>))
        .confirms()
        .returns::<Applied>(),
    Route::new("listEndpoints", "GET /v1/endpoints", "service endpoints")
        .summary("List the ready endpoints of all services that have named ports")
        .viewer(&["ListEndpoints"])
        .flags(&["port", "all", "stale"])
        .returns::<EndpointList>(),
    Route::new("getEndpoints", "GET /v1/services/{service}/endpoints", "service endpoints")
        .viewer(&["ListEndpoints"])
        .named()
        .flags(&["port", "all", "stale"])
        .returns::<EndpointList>(),
    Route::new("getFiles", "GET /v1/services/{service}/files", "service files")
        .summary("Show the state of a service's files on its hosts")
        .viewer(&["ListServices", "ListFiles"])
        .named()
        .flags(&["stale"])
        .returns::<FileList>(),
    action("removeService", "DELETE /v1/services/{service}", "service remove")
        .summary("Stop a service and remove it from the cluster")
        .confirms(),
    Route::new("deleteServiceData", "DELETE /v1/services/{service}/data", "service delete-data")
        .admin(&["AdministerVolume"])
        .named()
        .detaches()
        .confirms(),
    Route::new("explainService", "GET /v1/services/{service}/explain", "service explain")
        .viewer(&["Explain"])
        .operands(&[Instance("")])
        .flags(&["stale"])
        .returns::<Plan>(),
    Route::new("getServiceHistory", "GET /v1/services/{service}/history", "service history")
        .viewer(&["Watch", "ListServices"])
        .named()
        .flags(&["limit"])
        .lists::<Event>("events"),
    Route::new("getLogs", "GET /v1/services/{service}/logs", "service logs")
        .operator(&["Logs"])
        .operands(&[Instance("")])
        .flags(&["task", "access", "tail", "since", "all-hosts", "follow"])
        .lists::<LogLine>("lines"),
    action("startService", "POST /v1/services/{service}/start", "service start"),
    action("stopService", "POST /v1/services/{service}/stop", "service stop"),
    action("restartService", "POST /v1/services/{service}/restart", "service restart"),
    action("scaleService", "POST /v1/services/{service}/scale", "service scale")
        .operands(&[Name(""), Required("count", Kind::COUNT, "Number of instances")]),
    action("resumeAutoscaling", "POST /v1/services/{service}/autoscale", "service scale")
        .summary("Resume autoscaling after a manual change of the number of instances")
        .fixed(&["--auto"]),
    placement("moveInstance", "POST /v1/services/{service}/move", "move"),
    placement("failOverInstance", "POST /v1/services/{service}/failover", "failover"),
    action("setImage", "POST /v1/services/{service}/image", "service set-image")
        .operands(&[Name(""), Required("image", Kind::Text, "Image reference with a tag or a digest")])
        .flags(&["task"]),
    action("rollBackService", "POST /v1/services/{service}/rollback", "service rollback")
        .flags(&["to"])
        .confirms(),
    Route::new("getRollout", "GET /v1/services/{service}/rollout", "service rollout status")
        .summary("Show the progress of a rollout")
        .viewer(&["GetStatus"])
        .named()
        .flags(&["stale"])
        .returns::<Progress>(),
    action("resumeRollout", "POST /v1/services/{service}/resume", "service rollout resume"),
    action("revertRollout", "POST /v1/services/{service}/revert", "service rollout revert"),
    Route::new("reloadService", "POST /v1/services/{service}/reload", "service reload")
        .operator(&["Reload"])
        .operands(&[Instance("")])
        .flags(&["task"])
        .not_deduplicated()
        .returns::<Called>(),
    Route::new("signalService", "POST /v1/services/{service}/signal", "service signal")
        .operator(&["Signal"])
        .operands(&[Instance(""), Required("signal", Kind::Text, "The signal, such as HUP or SIGHUP")])
        .flags(&["task", "all"])
        .not_deduplicated()
        .returns::<Called>(),
    Route::new("annotateService", "POST /v1/services/{service}/annotations", "service annotate")
        .summary("Set or remove annotations of a service")
        .operator(&["Annotate"])
        .operands(&[
            Name(""),
            Required("annotations", Kind::Changes, "New values by key; null removes an annotation"),
        ])
        .returns::<Outcomes>(),
    drill("drillService", "POST /v1/services/{service}/drill")
        .summary("Kill an instance, and report the recovery time")
        .operands(&[Instance("service/")]),
    action("switchOver", "POST /v1/services/{service}/switchover", "service switchover")
        .flags(&["to", "force"]),
    action("promoteInstance", "POST /v1/services/{service}/promote", "service promote")
        .flags(&["node", "accept-loss"])
        .confirms(),
    action("reinitInstance", "POST /v1/services/{service}/reinit", "service reinit").flags(&["node"]),
    action("upgradeDatabase", "POST /v1/services/{service}/upgrade", "service upgrade")
        .flags(&[
            "version",
            "bin",
            "data",
            "archive-command",
            "restore-command",
            "check",
            "rollback",
            "accept-loss",
            "finish",
        ])
        .confirms(),
    action("pauseFailover", "POST /v1/services/{service}/pause-failover", "service pause-failover")
        .waiting(Waiting::Never),
    action("resumeFailover", "POST /v1/services/{service}/resume-failover", "service resume-failover")
        .waiting(Waiting::Never),
];
