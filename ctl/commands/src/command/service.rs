//! `service …`: manages services.

use muster_core::id::ServiceName;
use muster_core::spec::file::schema;
use muster_core::spec::labels::Selector;
use muster_core::spec::lint;
use muster_core::spec::route::exposure::open_paths;
use muster_proto::v1 as pb;
use muster_view::outcome::{Outcome, Outcomes, Validated, ValidatedService};
use muster_view::plan::Plan;
use muster_view::service::ServiceList;
use muster_view::status::Status;
use pb::act_on_service_request::Act;

use super::template::{self, template};
use super::{Run, apply, assignments, calls, each_once, exec, history, logs, rollout};
use crate::cli::Verb;
use crate::cli::service::ServiceVerb;
use crate::context::nearest_name;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::file;
use crate::host_check;
use crate::output::Printer;
use crate::render::plan::Explanation;
use crate::wait::service::Instance;

pub mod data;
mod endpoints;
mod files;
pub mod lifecycle;
pub mod promotion;
mod restore;
pub mod specs;
mod upgrade;

/// Runs the subcommands that need no cluster. Returns `None` for any other.
pub fn without_cluster(verb: &Verb, out: Printer) -> Option<Result<Exit, Failure>> {
    match verb {
        Verb::Service { verb: ServiceVerb::Init { driver, name } } => Some(init(driver, name, out)),
        Verb::Service { verb: ServiceVerb::Schema } => {
            Some(out.put(&format!("{:#}\n", schema::document().as_value())).map(|()| Exit::Done))
        }
        Verb::Service { verb: ServiceVerb::Validate(args) } => Some(validate(&args.files, out)),
        _ => None,
    }
}

fn init(driver: &str, name: &str, out: Printer) -> Result<Exit, Failure> {
    ServiceName::new(name).map_err(|error| Failure::Usage(error.to_string()))?;
    let text = template(driver, name).ok_or_else(|| {
        let near = nearest_name(driver, template::names().into_iter());
        let near = near.map(|near| format!("; did you mean {near}?")).unwrap_or_default();
        Failure::Usage(format!(
            "there is no driver '{driver}'{near}; available: {}",
            template::names().join(", ")
        ))
    })?;
    out.put(&text)?;
    Ok(Exit::Done)
}

fn validate(files: &[String], out: Printer) -> Result<Exit, Failure> {
    validate_services(file::load(files)?, out)
}

pub(super) fn validate_services(found: Vec<file::Declared>, out: Printer) -> Result<Exit, Failure> {
    if let Some(objection) = found.iter().find_map(file::Declared::objection) {
        return Err(objection.into());
    }
    for declared in &found {
        host_check::check(&declared.spec).map_err(|error| declared.refused(error))?;
    }
    let remarks = |spec| lint::warnings(spec).into_iter().chain(host_check::remarks(spec));
    found.iter().flat_map(|declared| remarks(&declared.spec)).for_each(|remark| out.warn(&remark));
    for path in open_paths(&found.iter().map(|declared| &declared.spec).collect::<Vec<_>>()) {
        out.warn(&path.to_string());
    }
    let services = found
        .into_iter()
        .map(|declared| ValidatedService { file: declared.file, name: declared.spec.name.to_string() })
        .collect();
    out.show_outcome(&Validated { services })?;
    Ok(Exit::Done)
}

async fn list(run: &mut Run, selector: Option<Selector>) -> Result<Exit, Failure> {
    let mut services = Status::from(run.status().await?).services;
    services.retain(|service| service.generated_for.is_none());
    if let Some(selector) = selector {
        services.retain(|service| selector.matches(&service.labels));
        if services.is_empty() && !run.out.is_structured() {
            run.out.note(&format!("no service matches the selector '{selector}'"));
            return Ok(Exit::Done);
        }
    }
    run.out.show(&ServiceList { services })?;
    Ok(Exit::Done)
}

/// Runs a `service` subcommand.
///
/// # Errors
/// As for any call.
pub async fn service(run: &mut Run, verb: ServiceVerb) -> Result<Exit, Failure> {
    match verb {
        ServiceVerb::List { selector } => list(run, selector).await,
        ServiceVerb::Status { services } if services.is_empty() => list(run, None).await,
        ServiceVerb::Show { services } | ServiceVerb::Status { services } => {
            specs::show(run, &services).await
        }
        ServiceVerb::Endpoints(args) => endpoints::list(run, &args).await,
        ServiceVerb::Files { service } => files::list(run, &service).await,
        ServiceVerb::Export { services } => specs::export(run, &services).await,
        ServiceVerb::Apply { files, scope, dry_run: true, .. } => {
            apply::plan(run, &files.files, &scope, false).await.map(|_| Exit::Done)
        }
        ServiceVerb::Apply { files, if_revision, scope, detach, dry_run: false } => {
            apply::apply(
                run,
                &files.files,
                apply::ApplyOptions { if_revision, scope, detach, replaced_data: Vec::new() },
            )
            .await
        }
        ServiceVerb::Plan { files, scope, fail_on_drift } => {
            apply::plan(run, &files.files, &scope, fail_on_drift).await
        }
        ServiceVerb::Edit(args) => apply::edit(run, &args).await,
        ServiceVerb::Rollback { which, to } => lifecycle::rollback(run, &which.args, to).await,
        ServiceVerb::SetImage(args) => lifecycle::set_image(run, args.args).await,
        ServiceVerb::Rollout { verb } => rollout::rollout(run, verb).await,
        ServiceVerb::Start(args) => lifecycle::act(run, &args.args, Act::Wanted(true), "is started").await,
        ServiceVerb::Restart(args) => {
            lifecycle::act(run, &args.args, Act::Restart(true), "is restarted").await
        }
        ServiceVerb::Scale { names, auto: true, detach, .. } => {
            lifecycle::autoscale(run, names, detach).await
        }
        ServiceVerb::Scale { names, detach, .. } => lifecycle::scale(run, &names, detach).await,
        ServiceVerb::Switchover(args) => promotion::switchover(run, &args).await,
        ServiceVerb::Promote(args) => promotion::promote(run, &args).await,
        ServiceVerb::Reinit(args) => promotion::reinit(run, &args).await,
        ServiceVerb::Upgrade(args) => upgrade::upgrade(run, &args).await,
        ServiceVerb::Restore(args) => restore::restore(run, &args).await,
        ServiceVerb::PauseFailover(args) => lifecycle::pause_failover(run, &args.services, true).await,
        ServiceVerb::ResumeFailover(args) => lifecycle::pause_failover(run, &args.services, false).await,
        ServiceVerb::Stop(args) => lifecycle::stop(run, &args.args).await,
        ServiceVerb::Remove(args) => lifecycle::remove(run, &args).await,
        ServiceVerb::DeleteData(args) => data::delete(run, &args).await,
        ServiceVerb::Logs { instances, task, access, follow, all_hosts, tail, since } => {
            logs::logs(run, logs::Wanted { instances, task, access, follow, all_hosts, tail, since }).await
        }
        ServiceVerb::Exec(args) => exec::exec(run, args).await,
        ServiceVerb::Reload(args) => calls::reload(run, args).await,
        ServiceVerb::Signal(args) => calls::signal(run, args).await,
        ServiceVerb::Explain { instances } => explain(run, &instances).await,
        ServiceVerb::History { services, limit } => history::history(run, &services, limit).await,
        ServiceVerb::Annotate { service, annotations } => annotate(run, &service, &annotations).await,
        ServiceVerb::Import { .. }
        | ServiceVerb::Init { .. }
        | ServiceVerb::Schema
        | ServiceVerb::Validate(_) => Err(super::only_in_program()),
    }
}

async fn explain(run: &mut Run, instances: &[String]) -> Result<Exit, Failure> {
    let instances: Vec<Instance> =
        instances.iter().map(|text| Instance::parse(text)).collect::<Result<_, _>>()?;
    let names: Vec<String> = instances.iter().map(|instance| instance.service.clone()).collect();
    let mut all = Plan::default();
    for Instance { service, index } in instances {
        let request = pb::ExplainRequest { service, index, stale: run.stale };
        all.add(Plan::from(run.client.explain(request).await?));
    }
    // The specs are needed only for this host's warnings; the explanation is shown without them too.
    let views = specs::fetch_all(run, &each_once(&names)).await.map(|(views, _)| views).unwrap_or_default();
    // A spec of a newer version may not be readable here.
    let specs = views.into_iter().filter_map(|view| specs::to_spec(view.spec?).ok());
    specs.flat_map(|spec| host_check::remarks_in_short(&spec)).for_each(|remark| run.out.note(&remark));
    run.out.show(&Explanation(all))?;
    Ok(Exit::Done)
}

async fn annotate(run: &mut Run, service: &str, annotations: &[String]) -> Result<Exit, Failure> {
    let (services, changes) = assignments(service, annotations)?;
    let mut outcomes = Vec::new();
    for service in &services {
        for (key, value) in &changes {
            let message = match value {
                Some(value) => format!("{service}: {key} is {value}"),
                None => format!("{service}: {key} is removed"),
            };
            let service = service.clone();
            let key = key.clone();
            let value = value.clone();
            let request = pb::AnnotateRequest { service: service.clone(), key, value, ..Default::default() };
            let reply = run.client.annotate(request).await?;
            outcomes.push(Outcome::new(reply, &service, &message));
        }
    }
    run.out.show_outcome(&Outcomes(outcomes))?;
    Ok(Exit::Done)
}
