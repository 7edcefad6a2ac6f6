//! Queries a resource agent on this host for the parameters that it accepts.

use std::process::Stdio;

use muster_core::spec::OcfSpec;
use muster_core::spec::validate::SpecError;
use muster_unit_ocf::agent::{MetaData, ROOT, path_of};

use crate::local;

/// Checks that the agent accepts the specified parameters. An agent that is not installed here passes.
pub(super) fn check(ocf: &OcfSpec, at: &str) -> Result<(), SpecError> {
    let Some(meta_data) = meta_data(ocf.agent()) else { return Ok(()) };
    let judged =
        MetaData::parse(&meta_data).and_then(|meta| meta.check(ocf.parameters.keys().map(String::as_str)));
    judged.map_err(|misfit| SpecError {
        path: format!("{at}.parameters"),
        problem: format!(
            "the parameters do not match the metadata of {} on this host: {misfit}",
            ocf.agent()
        ),
        remedy: "run '/usr/lib/ocf/resource.d/PROVIDER/AGENT meta-data' with OCF_ROOT=/usr/lib/ocf for a \
             description of each parameter",
    })
}

fn meta_data(agent: &str) -> Option<String> {
    let mut command = local::command(path_of(agent)).ok()?;
    let command = command.arg("meta-data").env("OCF_ROOT", ROOT).stdin(Stdio::null()).stderr(Stdio::null());
    let output = command.output().ok().filter(|output| output.status.success())?;
    String::from_utf8(output.stdout).ok()
}
