//! Fetches service specs from the cluster, for `service show` and `service export`.

use muster_core::spec::ServiceSpec;
use muster_core::spec::file::{ServiceEntry, ServiceFile};
use muster_core::state::features;
use muster_proto::v1 as pb;
use muster_view::service::{Service, ServiceDetail};
use muster_view::state::{HasState, ServiceState};
use muster_view::usage::Usage;

use crate::command::{Run, each_once, find_service, listed};
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};
use crate::render::Several;
use crate::render::service::Exported;
use crate::time_format;

/// Returns a service's spec, its status and its previous specs.
pub async fn fetch(run: &mut Run, name: &str) -> Result<(pb::ServiceView, u64), Failure> {
    let (mut views, revision) = fetch_all(run, &[name.to_owned()]).await?;
    let view = views.pop().ok_or_else(|| Failure::NoSuch {
        kind: ObjectKind::Service,
        name: name.to_owned(),
        nearest: None,
    })?;
    Ok((view, revision))
}

/// The same for several services, in the given order.
pub async fn fetch_all(run: &mut Run, names: &[String]) -> Result<(Vec<pb::ServiceView>, u64), Failure> {
    let request = pb::ListServicesRequest {
        names: names.to_vec(),
        stale: run.stale,
        with_kept: true,
        ..Default::default()
    };
    let reply = run.client.list_services(request).await?;
    let mut views = Vec::new();
    for name in names {
        let is_named = |view: &&pb::ServiceView| view.spec.as_ref().is_some_and(|spec| spec.name == *name);
        let Some(view) = reply.services.iter().find(is_named) else {
            // The status is needed only to suggest a similar name.
            let status = run.status().await?;
            find_service(&status, name)?;
            return Err(Failure::NoSuch { kind: ObjectKind::Service, name: name.clone(), nearest: None });
        };
        views.push(view.clone());
    }
    Ok((views, reply.revision))
}

/// Converts specs to a service file.
pub fn to_file<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> Result<String, Failure> {
    let file = ServiceFile::from_iter(specs);
    toml::to_string(&file).map_err(|error| Failure::Unreadable(error.to_string()))
}

/// Converts a spec that the cluster has stored.
pub fn to_spec(wire: pb::ServiceSpec) -> Result<ServiceSpec, Failure> {
    muster_wire::spec_from_proto(wire).map_err(|error| Failure::Unreadable(error.to_string()))
}

/// Returns a spec that may be applied again. Fails if it has keys that this version would drop.
pub fn complete_spec(view: pb::ServiceView) -> Result<ServiceSpec, Failure> {
    let spec = view.spec.unwrap_or_default();
    if view.feature_level > features::HIGHEST {
        return Err(Failure::Unreadable(format!(
            "service {} has keys that this musterctl does not support; upgrade musterctl",
            spec.name
        )));
    }
    to_spec(spec)
}

/// Shows the details of services.
pub async fn show(run: &mut Run, names: &[String]) -> Result<Exit, Failure> {
    let (views, revision) = fetch_all(run, &each_once(names)).await?;
    let mut details = views.into_iter().map(detail).collect::<Result<Vec<_>, _>>()?;
    for detail in &mut details {
        add_processes(run, &mut detail.service, revision).await;
    }
    match <[ServiceDetail; 1]>::try_from(details) {
        Ok([only]) => {
            run.out.show(&only)?;
            if !run.out.is_structured()
                && let Some(output) = crate::wait::service::output::last_output(run, &only.service).await
            {
                run.out.note(&format!("\n{output}"));
            }
        }
        Err(all) => run.out.show(&Several(all))?,
    }
    Ok(Exit::Done)
}

/// Adds the processes if they are available.
async fn add_processes(run: &mut Run, service: &mut Service, revision: u64) {
    let asked = pb::ListProcessesRequest {
        service: service.name.clone(),
        revision,
        measure: true,
        ..Default::default()
    };
    let Ok(reply) = run.client.list_processes(asked).await else { return };
    service.take_processes(reply.processes);
    for instance in &mut service.instances {
        instance.usage = Usage::of_instance(&reply.usage, instance);
    }
    for host in reply.unheard {
        run.out.note(&format!("{host} did not report its processes"));
    }
}

fn detail(view: pb::ServiceView) -> Result<ServiceDetail, Failure> {
    // A spec of a newer version may not be readable here; the status still is.
    let spec = view.spec.and_then(|spec| to_spec(spec).ok());
    Ok(ServiceDetail {
        service: view.status.unwrap_or_default().into(),
        file: spec.as_ref().map(|spec| to_file([spec])).transpose()?.unwrap_or_default(),
        only_database: spec.as_ref().and_then(ServiceSpec::only_database),
        local_address: spec.as_ref().and_then(ServiceSpec::local_engine_url),
        spec: spec.as_ref().map(ServiceEntry::from),
        annotations: view.annotations.into_iter().collect(),
        created: (view.created_ms > 0).then(|| time_format::iso(view.created_ms)),
        former: view.former,
        kept: view.kept.iter().map(|kept| kept.made).filter(|made| *made > 0).collect(),
        restore: view.restore.map(Into::into),
        volume_set: view.volume_set.map(Into::into),
    })
}

/// Prints the specs of these services, or of all, as a service file.
pub async fn export(run: &mut Run, names: &[String]) -> Result<Exit, Failure> {
    let views = if names.is_empty() {
        let request = pb::ListServicesRequest { stale: run.stale, ..Default::default() };
        let mut views = run.client.list_services(request).await?.services;
        views.retain(|view| view.status.as_ref().is_none_or(|status| status.generated_for.is_empty()));
        views
    } else {
        fetch_all(run, &each_once(names)).await?.0
    };
    let is_stopped =
        |view: &&pb::ServiceView| view.status.as_ref().is_some_and(|s| s.state() == ServiceState::Stopped);
    let stopped = views.iter().filter(is_stopped).filter_map(|view| Some(view.spec.as_ref()?.name.clone()));
    let stopped: Vec<String> = stopped.collect();
    let specs = views.into_iter().map(complete_spec);
    let specs = specs.collect::<Result<Vec<_>, _>>()?;
    let exported = Exported { file: specs.iter().collect(), text: to_file(&specs)? };
    run.out.show_file(&exported, &exported.text)?;
    if !stopped.is_empty() {
        let stopped = listed(&stopped);
        run.out.note(&format!("these services are stopped, but will start if the file is applied to a cluster that does not have \
             them: {stopped}"));
    }
    Ok(Exit::Done)
}
