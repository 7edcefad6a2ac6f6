//! `service endpoints`.

use muster_proto::v1 as pb;
use muster_view::endpoint::{EndpointList, ServiceEndpoints};

use crate::cli::service::EndpointsArgs;
use crate::command::{Run, each_once, listed};
use crate::context::nearest_name;
use crate::exit::Exit;
use crate::failure::{Failure, ObjectKind};

/// Prints the endpoints of the named services, or of all services that have named ports.
pub async fn list(run: &mut Run, args: &EndpointsArgs) -> Result<Exit, Failure> {
    let names = each_once(&args.services);
    if names.iter().any(String::is_empty) {
        return Err(Failure::Usage("a service name is empty; omit it to list all services".to_owned()));
    }

    let mut list = EndpointList::default();
    for service in if names.is_empty() { vec![String::new()] } else { names.clone() } {
        let reply = run.client.list_endpoints(pb::ListEndpointsRequest { service, stale: run.stale }).await?;
        list.revision = list.revision.max(reply.revision);
        list.services.extend(reply.services.into_iter().map(ServiceEndpoints::from));
    }
    if let Some(port) = &args.port {
        select_port(&mut list, port, &names)?;
    }

    let mut hidden = 0;
    if !args.all {
        for service in &mut list.services {
            hidden += service.endpoints.iter().filter(|endpoint| !endpoint.ready).count();
            service.endpoints.retain(|endpoint| endpoint.ready);
        }
    }

    run.out.show(&list)?;
    if hidden > 0 {
        run.out.note(&format!("instances that are not ready: {hidden}; add --all to list them"));
    }
    Ok(Exit::Done)
}

/// Keeps one port. Each service in `names` must have it, so that a misspelled port does not look like an outage.
fn select_port(list: &mut EndpointList, port: &str, names: &[String]) -> Result<(), Failure> {
    let has_port = |service: &ServiceEndpoints| service.port_names().any(|name| name == port);
    let lacking: Vec<&ServiceEndpoints> = list.services.iter().filter(|service| !has_port(service)).collect();
    if lacking.len() == list.services.len() || !(names.is_empty() || lacking.is_empty()) {
        let owners: Vec<String> = lacking.iter().map(|service| service.service.clone()).collect();
        let owners = if names.is_empty() { "any service".to_owned() } else { listed(&owners) };
        let nearest = nearest_name(port, lacking.iter().flat_map(|service| service.port_names()));
        return Err(Failure::NoSuch { kind: ObjectKind::Port, name: format!("{port} in {owners}"), nearest });
    }
    list.services.retain(has_port);
    list.services.iter_mut().for_each(|service| service.retain_port(port));
    Ok(())
}
