//! Checks service specs against the systemd units and resource agents installed on this host. Other hosts may have
//! different versions, or none.

mod agent;

use muster_core::spec::driver::unit::OUTLIVES_REMEDY;
use muster_core::spec::validate::SpecError;
use muster_core::spec::{Driver, ServiceSpec, TaskSpec, delegate};
use muster_unit_ocf::unit::run_plan::Kind;
use muster_unit_ocf::unit::{RunPlan, Unsupported};

use crate::local;

/// Checks that the service could run on this host.
///
/// # Errors
/// The error of the first task that is known to be unable to run here.
pub fn check(spec: &ServiceSpec) -> Result<(), SpecError> {
    spec.tasks.iter().try_for_each(|task| {
        if let Driver::Ocf(ocf) = &task.driver {
            agent::check(ocf, &format!("task.{}.ocf", task.name))?;
        }
        let why = match unit_of(task) {
            None => return Ok(()),
            Some(Err(unfit)) => unfit.to_string(),
            Some(Ok(work)) => match work.commands().find_map(|command| delegate::delegated_call(&command)) {
                Some((call, to)) => format!("'{call}' delegates its work to {to}"),
                None if delegate::applies_to(spec) => return check_kernel_work(task, &work),
                None => return Ok(()),
            },
        };
        Err(SpecError {
            path: format!("task.{}.unit.name", task.name),
            problem: format!("the unit on this host cannot run without systemd: {why}"),
            remedy: "override the setting in a drop-in with 'systemctl edit', or run the unit's program with \
                 [service.task.exec]",
        })
    })
}

/// Refuses a unit that starts a server in the kernel.
fn check_kernel_work(task: &TaskSpec, work: &RunPlan) -> Result<(), SpecError> {
    let Some(call) = work.commands().find_map(|command| delegate::kernel_work(&command)) else {
        return Ok(());
    };
    let cause = format!("'{call}' in this host's {} delegates its work to the kernel", work.name);
    Err(delegate::refusal(format!("task.{}.unit.name", task.name), &cause, OUTLIVES_REMEDY))
}

/// Warnings about units of an exclusive service whose work outlives the task, judging by this host's unit files.
fn outliving_work(spec: &ServiceSpec) -> Vec<String> {
    if !delegate::applies_to(spec) {
        return Vec::new();
    }

    let of_task = |task: &TaskSpec| {
        let work = unit_of(task)?.ok()?;
        if let Err(error) = check_kernel_work(task, &work) {
            return Some(format!("service {}: {error}", spec.name));
        }
        (work.kind == Kind::Oneshot && work.remain_after_exit).then(|| {
            format!(
                "service {}: task {}: {} stays active without a process (Type=oneshot, RemainAfterExit=yes), and its ExecStop \
                 does not run when this host loses its lease: whatever it sets up could be active on two hosts; \
                 {OUTLIVES_REMEDY}",
                spec.name, task.name, work.name
            )
        })
    };
    spec.tasks.iter().filter_map(of_task).collect()
}

/// Warnings about units with a PID file, which the host's tools cannot use.
fn pid_files(spec: &ServiceSpec) -> Vec<String> {
    let of_task = |task: &TaskSpec| {
        let path = unit_of(task)?.ok()?.pid_file?;
        let service = &spec.name;
        let task = &task.name;
        Some(format!(
            "service {service}: task {task}: PIDFile={path} holds a process ID of the task's namespace, so tools on the host \
             that signal it, such as a logrotate script, miss the process; use 'musterctl service signal {service} SIGNAL \
             --task {task}' there"
        ))
    };
    spec.tasks.iter().filter_map(of_task).collect()
}

/// The settings that are ignored, one line for each task, followed by [`outliving_work`] and [`pid_files`].
pub fn remarks(spec: &ServiceSpec) -> Vec<String> {
    [lines(spec, |work| work.left_out.join(", ")), outliving_work(spec), pid_files(spec)].concat()
}

/// [`remarks`], and a warning for each unit that this host cannot read, because its ignored settings are then unknown.
pub fn warnings_before_apply(spec: &ServiceSpec) -> Vec<String> {
    let unchecked = spec.tasks.iter().filter_map(|task| {
        let Driver::Unit(unit) = &task.driver else { return None };
        let service = &spec.name;
        let name = unit.name();
        unit_of(task).is_none().then(|| {
            format!(
                "service {service}: task {}: {name} was not checked for ignored settings; run 'musterctl service validate' on a \
                 host that has the unit",
                task.name
            )
        })
    });
    remarks(spec).into_iter().chain(unchecked).collect()
}

/// The first few ignored settings of each task.
pub fn remarks_in_short(spec: &ServiceSpec) -> Vec<String> {
    lines(spec, RunPlan::ignored_summary)
}

fn lines(spec: &ServiceSpec, describe: fn(&RunPlan) -> String) -> Vec<String> {
    let of_task = |task: &TaskSpec| {
        let work = unit_of(task)?.ok().filter(|work| !work.left_out.is_empty())?;
        let left_out = describe(&work);
        Some(format!(
            "service {}: task {}: {} runs without these settings: {left_out}",
            spec.name, task.name, work.name
        ))
    };
    spec.tasks.iter().filter_map(of_task).collect()
}

/// The unit of a task, if this host has it.
fn unit_of(task: &TaskSpec) -> Option<Result<RunPlan, Unsupported>> {
    let Driver::Unit(unit) = &task.driver else { return None };
    local::unit(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declared(unit: &str) -> ServiceSpec {
        let text = format!(
            "[[service]]\nname = \"a\"\n[[service.task]]\nname = \"main\"\n[service.task.unit]\nname = {unit:?}\n"
        );
        crate::file::parse("a.toml", &text).unwrap().remove(0).spec
    }

    #[test]
    fn unit_file_is_checked_if_this_host_has_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.service");
        let spec = declared(path.to_str().unwrap());
        assert!(check(&spec).is_ok() && remarks(&spec).is_empty(), "it is not here");
        assert!(matches!(&warnings_before_apply(&spec)[..], [only] if only.contains("was not checked")));
        std::fs::write(&path, "[Service]\nExecStart=/bin/a\nPrivateTmp=yes\nPrivateIPC=yes\nRemoveIPC=yes\n")
            .unwrap();
        assert!(check(&spec).is_ok());
        assert_eq!(
            remarks(&spec),
            ["service a: task main: a.service runs without these settings: PrivateIPC, RemoveIPC"]
        );
        std::fs::write(&path, "[Service]\nExecStart=/bin/a\nType=dbus\n").unwrap();
        let refused = check(&spec).unwrap_err();
        assert_eq!(refused.path, "task.main.unit.name");
        assert!(refused.problem.contains("systemd: Type=dbus: the unit is ready once"), "{refused}");
        std::fs::write(&path, "[Service]\nExecStart=/usr/bin/docker run redis\n").unwrap();
        let refused = check(&spec).unwrap_err();
        assert!(
            refused.problem.contains("'docker run' delegates its work to the container engine's daemon"),
            "{refused}"
        );
    }
}
