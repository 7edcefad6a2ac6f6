//! The data of services: the confirmation of changes that separate them from it, and `service delete-data`.

use muster_core::id::ServiceName;
use muster_core::problem::kind;
use muster_core::repository::JobKind;
use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use pb::administer_volume_request::Act;

use crate::cli::service::WaitingArgs;
use crate::command::{Run, each_once, find_service};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::wait::{self, Verdict};

/// The agents' error code for a change that needs `replace_data` or `leave_data`.
const REPLACES_DATA: &str = "MU1090";

/// Asks the operator if the cluster has refused a request because it separates a task from its data, and returns any other
/// failure. The caller then repeats the request with the confirmation.
pub fn confirm_refused(run: &mut Run, failure: Failure) -> Result<(), Failure> {
    let Failure::Remote { code, message, .. } = &failure else { return Err(failure) };
    if code != REPLACES_DATA {
        return Err(failure);
    }
    confirm_replacement(run, message)
}

/// Asks the operator whether tasks may continue without their data. With `--yes`, it warns instead.
pub fn confirm_replacement(run: &mut Run, description: &str) -> Result<(), Failure> {
    run.confirm(format!("{description}; the present data is kept, but no longer used"))?;
    if !run.is_interactive() {
        run.out.warn(description);
    }
    // The time at the prompt does not count.
    run.client.set_limit(run.client.limit());
    Ok(())
}

/// Deletes the data of removed services on all hosts.
pub async fn delete(run: &mut Run, args: &WaitingArgs) -> Result<Exit, Failure> {
    let names = each_once(&args.services);
    let status = run.client.get_status(false).await?;
    if let Some(name) = names.iter().find(|name| find_service(&status, name).is_ok()) {
        return Err(Failure::Usage(format!(
            "service {name} still uses its data; first run 'musterctl service remove {name}'"
        )));
    }
    run.confirm(format!(
        "the databases, volumes and local data of {} will be deleted on all hosts; only a backup can bring them back",
        names.join(", ")
    ))?;
    run.client.set_limit(run.client.limit());

    // The backup job of a removed service may still be stopping.
    let services = names.iter().filter_map(|name| ServiceName::new(name).ok());
    let jobs: Vec<ServiceName> = services.map(|service| JobKind::Backup.job_name(&service)).collect();
    wait::until(run, |status, _| {
        Verdict::all(jobs.iter().map(|job| wait::service::gone(status, job.as_str())))
    })
    .await?;

    let mut replies = Vec::new();
    for name in &names {
        let act = Some(Act::DeleteData(true));
        let request = pb::AdministerVolumeRequest { service: name.clone(), act, ..Default::default() };
        replies.push((name, run.client.administer_volume(request).await?));
    }
    if !args.detach {
        wait::until(run, |status, _| Verdict::all(names.iter().map(|name| deleted(status, name)))).await?;
    }

    let mut outcomes = Vec::new();
    for (name, reply) in replies {
        let is_done = reply.changed && !args.detach;
        let message = format!("the data of {name} is deleted");
        outcomes.push(if is_done {
            Outcome::awaited(reply, name, &message)
        } else {
            Outcome::new(reply, name, "")
        });
    }
    run.print_outcomes(outcomes)?;
    Ok(Exit::Done)
}

fn deleted(status: &pb::ClusterStatus, name: &str) -> Verdict {
    match status.problems.iter().find(|it| it.service == name && it.kind == kind::DATA_DELETING) {
        Some(problem) => Verdict::Waiting(vec![problem.message.clone()]),
        None => Verdict::Done,
    }
}
