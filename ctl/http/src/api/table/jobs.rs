//! Routes for jobs.

use muster_view::event::LogLine;
use muster_view::job::{JobHistory, JobList, RequestedRun};

use crate::api::parameter::Kind;
use crate::api::route::Operand::{Name, Optional};
use crate::api::route::{Route, Waiting};

const RUN_ID: Kind = Kind::Integer(i64::MAX.unsigned_abs());

pub(super) const JOBS: &[Route] = &[
    Route::new("listJobs", "GET /v1/jobs", "job list")
        .viewer(&["GetStatus"])
        .flags(&["stale"])
        .returns::<JobList>(),
    Route::new("getJobHistory", "GET /v1/jobs/{job}/history", "job history")
        .viewer(&["GetJob"])
        .named()
        .flags(&["stale"])
        .returns::<JobHistory>(),
    Route::new("getJobLogs", "GET /v1/jobs/{job}/logs", "job logs")
        .operator(&["GetJob", "Logs"])
        .operands(&[
            Name(""),
            Optional("run", RUN_ID, "Run ID [default: the run in progress, or else the latest]"),
        ])
        .flags(&["task", "tail", "follow"])
        .lists::<LogLine>("lines"),
    Route::new("runJob", "POST /v1/jobs/{job}/run", "job run")
        .summary("Start a run of a job")
        .operator(&["ActOnJob"])
        .named()
        .waiting(Waiting::WithFlag)
        .returns::<RequestedRun>(),
    Route::new("cancelJob", "POST /v1/jobs/{job}/cancel", "job cancel")
        .operator(&["ActOnJob"])
        .operands(&[Name(""), Optional("run", RUN_ID, "Run ID [default: all unfinished runs]")])
        .detaches(),
    Route::new("rewindJob", "POST /v1/jobs/{job}/rewind", "job rewind")
        .operator(&["ActOnJob"])
        .named()
        .flags(&["to"])
        .confirms(),
];
