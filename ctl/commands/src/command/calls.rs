//! The subcommands that act on running instances.

use muster_proto::v1 as pb;
use muster_view::calls::Called;

use super::placement::check_names;
use super::{Run, each_once, names_and_last};
use crate::cli::calls::{ReloadArgs, SignalArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::render::calls::CallReport;
use crate::wait::service::Instance;

const SIGNALLED: &str = "signal sent";
const RELOADED: &str = "reloaded";

/// Sends a signal to tasks.
///
/// # Errors
/// As for any call.
pub async fn signal(run: &mut Run, args: SignalArgs) -> Result<Exit, Failure> {
    let (names, signal) = names_and_last(&args.names, "the signal, as in 'signal web HUP'")?;
    let mut tasks = Vec::new();
    for (Instance { service, index }, task) in targets(run, names, args.task).await? {
        let signal = signal.to_owned();
        let all_processes = args.all;
        let request = pb::SignalRequest { service, index, task, signal, all_processes, local_only: false };
        match run.client.signal(request).await {
            Ok(reply) => tasks.extend(reply.tasks),
            Err(failure) => return Err(print_partial_results(run, tasks, SIGNALLED, failure)?),
        }
    }
    print_results(run, tasks, SIGNALLED)
}

/// Makes tasks reload their configuration.
///
/// # Errors
/// As for any call.
pub async fn reload(run: &mut Run, args: ReloadArgs) -> Result<Exit, Failure> {
    let mut tasks = Vec::new();
    for (Instance { service, index }, task) in
        targets(run, &args.targets.instances, args.targets.task).await?
    {
        let request = pb::ReloadRequest { service, index, task, local_only: false };
        match run.client.reload(request).await {
            Ok(reply) => tasks.extend(reply.tasks),
            Err(failure) => return Err(print_partial_results(run, tasks, RELOADED, failure)?),
        }
    }
    print_results(run, tasks, RELOADED)
}

/// Returns each instance or service with the selected task; an empty task name selects the default tasks.
async fn targets(
    run: &mut Run,
    names: &[String],
    task: Option<String>,
) -> Result<Vec<(Instance, String)>, Failure> {
    let names = each_once(names);
    let instances = names.iter().map(|text| Instance::parse(text)).collect::<Result<Vec<_>, _>>()?;
    check_names(run, &instances).await?;
    let task = task.unwrap_or_default();
    Ok(instances.into_iter().map(|instance| (instance, task.clone())).collect())
}

/// Prints the results that were obtained before a call failed.
fn print_partial_results(
    run: &Run,
    tasks: Vec<pb::CalledTask>,
    done: &'static str,
    failure: Failure,
) -> Result<Failure, Failure> {
    if !tasks.is_empty() {
        print_results(run, tasks, done)?;
    }
    Ok(failure)
}

/// Prints the results of a call. Fails if a task could not be called.
fn print_results(run: &Run, tasks: Vec<pb::CalledTask>, done: &'static str) -> Result<Exit, Failure> {
    for task in tasks.iter().filter(|task| task.unconfirmed) {
        run.out.warn(&format!(
            "{} on {}: task {} does not report whether its reload succeeded; \
             check 'musterctl service logs'",
            task.instance, task.node, task.task
        ));
    }
    let report = CallReport { called: Called::from(pb::CallReply { tasks }), done };
    if report.called.is_done() {
        run.out.show_outcome(&report)?;
        return Ok(Exit::Done);
    }
    run.out.show(&report)?;
    Ok(Exit::Failed)
}
