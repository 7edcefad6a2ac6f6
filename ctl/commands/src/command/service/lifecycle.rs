//! Starts, stops, restarts, scales, rolls back and removes services, and waits for the result.

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use pb::act_on_service_request::Act;

use super::{data, specs};
use crate::cli::service::{RemoveArgs, SetImageArgs, WaitingArgs};
use crate::command::{Run, each_once, find_service, listed, names_and_last};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::file;
use crate::wait::service::Running;
use crate::wait::{self, Verdict};

/// The agents' error code for a rollback to a version that does not exist.
const NO_WAY_BACK: &str = "MU1024";

/// Each service's name, with the response to the operation.
struct Replies(Vec<(String, pb::ActReply)>);

impl Replies {
    fn names(&self) -> Vec<String> {
        self.0.iter().map(|(name, _)| name.clone()).collect()
    }

    /// Prints that the operation has started.
    fn begun(self, run: &Run, message: &str) -> Result<Exit, Failure> {
        let outcome =
            |(name, reply): (String, _)| Outcome::new(reply, &name, &format!("service {name} {message}"));
        run.print_outcomes(self.0.into_iter().map(outcome).collect()).map(|()| Exit::Done)
    }

    /// Prints that the operation has completed.
    fn done(self, run: &Run, message: &str) -> Result<Exit, Failure> {
        let outcome =
            |(name, reply): (String, _)| Outcome::awaited(reply, &name, &format!("service {name} {message}"));
        run.print_outcomes(self.0.into_iter().map(outcome).collect()).map(|()| Exit::Done)
    }
}

/// Requests the same operation for all services. All names are checked before any change is made.
async fn ask(run: &mut Run, names: &[String], act: &Act) -> Result<Replies, Failure> {
    let names = each_once(names);
    if let Some(name) = names.iter().find(|name| name.contains('/')) {
        return Err(Failure::Usage(format!(
            "'{name}' is an instance, but this command applies to a whole service"
        )));
    }
    if names.len() > 1 {
        let status = run.client.get_status(false).await?;
        names.iter().try_for_each(|name| find_service(&status, name).map(drop))?;
    }
    let mut asked = Vec::new();
    for service in names {
        let request = pb::ActOnServiceRequest {
            service: service.clone(),
            act: Some(act.clone()),
            conditions: run.client.conditions(),
            ..Default::default()
        };
        match send(run, request).await {
            Ok(reply) => asked.push((service, run.client.keep_plan(reply))),
            Err(failure) => {
                if !asked.is_empty() {
                    Replies(asked).begun(run, "was processed before the error")?;
                }
                return Err(failure);
            }
        }
    }
    Ok(Replies(asked))
}

/// Sends a request, and repeats a rollback that changes the service's storage if the operator confirms that.
async fn send(run: &mut Run, request: pb::ActOnServiceRequest) -> Result<pb::ActReply, Failure> {
    match run.client.act_on_service(request.clone()).await {
        Err(failure) => data::confirm_refused(run, failure)?,
        reply => return reply,
    }
    run.client.act_on_service(pb::ActOnServiceRequest { replace_data: true, ..request }).await
}

/// Runs an operation, and waits until the services run unless they are stopped.
pub async fn act(run: &mut Run, args: &WaitingArgs, act: Act, message: &str) -> Result<Exit, Failure> {
    let asked = ask(run, &args.services, &act).await?;
    if run.returns_at_once(args.detach) {
        return asked.begun(run, message);
    }
    let mut running = Running::new(asked.names());
    if !matches!(act, Act::Wanted(_)) {
        running = running.or_stopped();
    }
    if matches!(act, Act::Scale(_) | Act::Autoscale(_)) {
        running = running.alone();
    }
    if let Some((_, first)) = asked.0.first() {
        running = running.declared(first.revision);
        if matches!(act, Act::Restart(_)) {
            running = running.since(first.revision);
        }
    }
    wait::until_for(run, &asked.names(), |status, now| running.evaluate(status, now)).await?;
    if matches!(act, Act::Rollback(_) | Act::RollbackTo(_) | Act::Rollout(_)) {
        until_files_are_current(run, &asked.names()).await?;
    }
    asked.done(run, message)
}

/// Waits for the files of the specs that are now in force.
async fn until_files_are_current(run: &mut Run, names: &[String]) -> Result<(), Failure> {
    let request = pb::ListServicesRequest { names: names.to_vec(), ..Default::default() };
    let reply = run.client.list_services(request).await?;
    // A spec of a newer version may not be readable here.
    let stored = reply.services.into_iter().filter_map(|view| specs::to_spec(view.spec?).ok());
    wait::files::until_current(run, stored.collect::<Vec<_>>().iter(), reply.revision).await
}

/// Changes the tag or digest of an image.
pub async fn set_image(run: &mut Run, args: SetImageArgs) -> Result<Exit, Failure> {
    let SetImageArgs { service, image, task, detach } = args;
    let message = format!("has the image {image}");
    let request = Act::SetImage(pb::SetImageAct { image, task: task.unwrap_or_default() });
    act(run, &WaitingArgs { services: vec![service], detach }, request, &message).await
}

/// Resumes autoscaling.
pub async fn autoscale(run: &mut Run, services: Vec<String>, detach: bool) -> Result<Exit, Failure> {
    if let [_, .., last] = services.as_slice()
        && last.parse::<u32>().is_ok()
        && find_service(&run.client.get_status(false).await?, last).is_err()
    {
        return Err(Failure::Usage("specify either a number of instances or --auto, not both".to_owned()));
    }
    act(run, &WaitingArgs { services, detach }, Act::Autoscale(true), "is scaled automatically again").await
}

/// Changes the number of instances.
pub async fn scale(run: &mut Run, names: &[String], detach: bool) -> Result<Exit, Failure> {
    let (services, count) = names_and_last(names, "the number of instances, as in 'scale web 5'")?;
    let count: u32 =
        count.parse().map_err(|_| Failure::Usage(format!("'{count}' is not a valid number of instances")))?;
    let services = services.to_vec();
    act(run, &WaitingArgs { services, detach }, Act::Scale(count), &format!("is scaled to {count}")).await
}

/// Pauses or resumes automatic failover, which takes effect at once.
pub async fn pause_failover(run: &mut Run, names: &[String], is_paused: bool) -> Result<Exit, Failure> {
    let asked = ask(run, names, &Act::PauseFailover(is_paused)).await?;
    asked.begun(run, if is_paused { "has its failover paused" } else { "has its failover resumed" })
}

/// Rolls back to a previous version of the spec.
pub async fn rollback(run: &mut Run, args: &WaitingArgs, to: Option<u64>) -> Result<Exit, Failure> {
    let Some(made) = to else {
        return act(run, args, Act::Rollback(true), "is rolled back to its previous spec").await;
    };
    let [service] = args.services.as_slice() else {
        return Err(Failure::Usage(
            "--to selects a revision of one service; specify exactly one service".to_owned(),
        ));
    };
    let (view, _) = specs::fetch(run, service).await?;
    let kept: Vec<u64> = view.kept.iter().map(|kept| kept.made).filter(|made| *made > 0).collect();
    if made != view.made && !kept.contains(&made) {
        let kept: Vec<String> = kept.iter().map(ToString::to_string).collect();
        let others = if kept.is_empty() { "none".to_owned() } else { listed(&kept) };
        return Err(Failure::Remote {
            code: NO_WAY_BACK.to_owned(),
            message: format!(
                "service {service} has no spec with revision {made} to roll back to; available revisions: {others}"
            ),
            hint: Some(format!("'musterctl service history {service}' shows the changes in each revision")),
            exit: Exit::Refused,
            reason: None,
        });
    }
    act(run, args, Act::RollbackTo(made), &format!("is rolled back to revision {made}")).await
}

/// Stops services and keeps their specs.
pub async fn stop(run: &mut Run, args: &WaitingArgs) -> Result<Exit, Failure> {
    let asked = ask(run, &args.services, &Act::Wanted(false)).await?;
    if run.returns_at_once(args.detach) {
        return asked.begun(run, "is being stopped");
    }
    let names = asked.names();
    let evaluate =
        |status: &_, _| Verdict::all(names.iter().map(|name| wait::service::stopped(status, name)));
    wait::until(run, evaluate).await?;
    asked.done(run, "is stopped")
}

/// Stops and removes services.
pub async fn remove(run: &mut Run, args: &RemoveArgs) -> Result<Exit, Failure> {
    let mut names = args.services.clone();
    if !args.files.is_empty() {
        let declared = file::load(&args.files)?;
        let status = run.client.get_status(false).await?;
        for name in declared.iter().map(|declared| declared.spec.name.to_string()) {
            if find_service(&status, &name).is_ok() {
                names.push(name);
            } else {
                run.out.note(&format!("there is no service {name}"));
            }
        }
        if names.is_empty() {
            return Replies(Vec::new()).done(run, "");
        }
    }
    let names = each_once(&names);
    let noun = if names.len() == 1 { "service" } else { "services" };
    run.confirm(format!("{noun} {} will be stopped and removed", listed(&names)))?;
    let asked = ask(run, &names, &Act::Remove(true)).await?;
    if run.returns_at_once(args.detach) {
        return asked.begun(run, "is being removed");
    }
    until_gone(run, &names).await?;
    asked.done(run, "is removed")
}

/// Removes services whose removal the operator has confirmed, and returns the warnings.
pub async fn prune(run: &mut Run, names: &[String]) -> Result<Vec<String>, Failure> {
    let Replies(replies) = ask(run, names, &Act::Remove(true)).await?;
    Ok(replies.into_iter().flat_map(|(_, reply)| reply.warnings).collect())
}

async fn until_gone(run: &mut Run, names: &[String]) -> Result<(), Failure> {
    let evaluate = |status: &_, _| Verdict::all(names.iter().map(|name| wait::service::gone(status, name)));
    wait::until(run, evaluate).await.map(drop)
}
