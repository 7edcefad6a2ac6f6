//! Plans the installation of Muster and of the other programs.

use super::{Action, Plan, Request, needed_programs, staying};
use crate::setup::facts::Host;
use crate::setup::firewall;
use crate::setup::package::{self, Comparison, Relation};
use crate::setup::programs::{self, Program};

pub(super) fn plan(plan: &mut Plan, request: &Request, hosts: &[Host]) {
    let needed = needed_programs(request, hosts);
    plan.obstacles.extend(programs::version_obstacle(&needed, hosts));
    for (index, host) in staying(hosts).filter(|(_, host)| host.facts.is_debian()) {
        plan_muster(plan, request, index, host);
        let mut programs = needed.clone();
        for program in request.inherited(hosts, host) {
            // The operator has not asked for it, so it does not keep the host from joining.
            match program.obstacles(host).first() {
                None => programs.push(program),
                Some(cause) => {
                    let name = program.describe(&host.facts);
                    plan.warn(host, [format!("it does not get {name}, which a member has: {cause}")]);
                }
            }
        }
        for program in &programs {
            let is_ready = program.is_ready(&host.facts);
            if !is_ready {
                plan.refuse(host, &program.obstacles(host));
                plan.steps.push((index, Action::Install(program.clone())));
            }
            // A late release of an older HAProxy can work, so an existing or rebuilt cluster may keep it.
            match program.outdated(&host.facts) {
                Some(cause) if !is_ready && request.rebuild.is_none() && needed.contains(program) => {
                    plan.refuse(host, &[cause]);
                }
                outdated => plan.warn(host, outdated),
            }
            plan.warn(host, program.restart_warning(&host.facts));
        }
        if !host.is_member() {
            let tunnel = programs.contains(&Program::wireguard());
            let docker = programs.iter().any(Program::is_docker);
            plan.warn(host, firewall::ufw_warning(&host.facts, tunnel, docker));
        }
    }
}

/// The upgrade of the members is planned before.
fn plan_muster(plan: &mut Plan, request: &Request, index: usize, host: &Host) {
    if request.upgrade && host.is_member() {
        return;
    }
    if !host.facts.has_muster() {
        match request.package(host) {
            Some(package) => plan.steps.push((index, Action::InstallMuster(package.clone()))),
            None => plan.refuse(host, &[format!("it lacks Muster; {}", package::remedy(host))]),
        }
    } else if !request.upgrade {
        plan.warn(host, Comparison::of(&host.facts).and_then(|it| it.difference()));
    } else {
        match package::for_upgrade(request, host) {
            Ok((_, Relation::Same)) => {}
            Ok((package, _)) => plan.steps.push((index, Action::InstallMuster(package.clone()))),
            Err(obstacle) => plan.refuse(host, &[obstacle]),
        }
    }
}
