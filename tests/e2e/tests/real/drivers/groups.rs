//! Tasks of several drivers in one instance, and placement constraints between services with different drivers.

use muster_harness::{Cluster, HarnessError, Host, processes, stamps, wait};
use muster_test_support::PATIENCE;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::vip::holder;
use crate::stage::TestResult;

const SERVICE: &str = "group";

fn address_task(address: &str) -> String {
    format!("[[service.task]]\nname = \"address\"\n[service.task.vip]\naddress = {address:?}\n")
}

/// Depending on `on_failure`, a failed task restarts the tasks after it, restarts all tasks, or moves the instance. Other
/// services follow their affinity or anti-affinity to this one.
pub fn restart_policies(cluster: &mut Cluster) -> TestResult {
    let apply = |cluster: &Cluster, on_failure: &str| {
        let (muster, stamps) = (&cluster.binaries().muster, cluster.stamps().directory());
        let server = stamps::service(muster, stamps, SERVICE, "");
        let (head, server) =
            server.split_once("[[service.task]]").ok_or_else(|| HarnessError::broken("no task"))?;
        let address = address_task("10.77.0.51");
        cluster.api().apply(&format!("{head}{address}[[service.task]]\non_failure = {on_failure:?}{server}"))
    };
    apply(cluster, "restart")?;
    let run = cluster.stamps().running(SERVICE, PATIENCE)?;
    let old = holds(cluster, SERVICE)?;
    end(cluster, SERVICE, &run.node, "stamp")?;
    let (run, _) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    if holds(cluster, SERVICE)? != old {
        return Err(HarnessError::broken("the address was touched, which came before what failed"));
    }
    end(cluster, SERVICE, &run.node, "hold-address")?;
    let (run, _) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    let new = holds(cluster, SERVICE)?;
    if (&new.0, new.1 == old.1) != (&old.0, false) || run.node != old.0 {
        return Err(HarnessError::broken(format!(
            "{old:?} became {new:?}, and its server is on {}",
            run.node
        )));
    }

    apply(cluster, "restart-all")?;
    let (run, _) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    let old = holds(cluster, SERVICE)?;
    end(cluster, SERVICE, &run.node, "stamp")?;
    let (run, _) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    if holds(cluster, SERVICE)?.1 == old.1 {
        return Err(HarnessError::broken("the address was not started anew with the rest"));
    }

    belong(cluster, &run.node)?;
    apply(cluster, "move")?;
    let (run, _) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    end(cluster, SERVICE, &run.node, "stamp")?;
    let (moved, _) = cluster.stamps().next_run(SERVICE, &run, PATIENCE)?;
    if moved.node == run.node {
        return Err(HarnessError::broken("it did not move"));
    }
    cluster.stamps().check_no_overlap(SERVICE)?;
    cluster.api().remove_service(SERVICE)
}

/// Checks `with`, `after` and `apart` for services that consist only of a virtual IP, relative to one with a process.
fn belong(cluster: &Cluster, node: &str) -> TestResult {
    let others = [("beside", "with", "10.77.0.52"), ("away", "apart", "10.77.0.53")];
    let file = others.map(|(name, key, address)| {
        let placement = format!("[service.placement]\n{key} = [{SERVICE:?}]\nafter = [{SERVICE:?}]\n");
        format!("[[service]]\nname = {name:?}\n{placement}{}", address_task(address))
    });
    cluster.api().apply(&file.concat())?;
    for (name, key, _) in others {
        let at = holds(cluster, name)?.0;
        if (at == node) != (key == "with") {
            return Err(HarnessError::broken(format!("{name} ({key}) is on {at}, and {SERVICE} on {node}")));
        }
    }
    others.iter().try_for_each(|(name, _, _)| cluster.api().remove_service(name))
}

/// The host and the process that hold a service's virtual IP.
fn holds(cluster: &Cluster, service: &str) -> Result<(String, Pid), HarnessError> {
    wait::until(PATIENCE, &format!("{service} to hold its address"), || {
        let held = |host: &Host| Some((host.name().to_owned(), holder(host, service).ok().flatten()?));
        cluster.hosts().iter().find_map(held).ok_or_else(|| "nobody does".to_owned())
    })
}

/// Kills the process of a service that has this word in its command line.
pub(super) fn end(cluster: &Cluster, service: &str, node: &str, word: &str) -> TestResult {
    let host = cluster.hosts().iter().find(|host| host.name() == node);
    let all = host.map(|host| processes::inside(host.namespace())).transpose()?.unwrap_or_default();
    let is_it = |pid: &Pid| {
        processes::environment(*pid, "MUSTER_SERVICE").as_deref() == Some(service)
            && processes::arguments(*pid).any(|argument| argument == word)
    };
    let found =
        all.into_iter().find(is_it).ok_or_else(|| HarnessError::broken(format!("no {word} on {node}")))?;
    processes::signal(found, Signal::SIGKILL);
    Ok(())
}
