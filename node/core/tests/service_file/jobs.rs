//! Jobs and task dependencies in a service file.

use muster_core::spec::file::{Named, ServiceFile};
use muster_core::spec::job::{JobSpec, Missed, OnLost, Overlap};
use muster_core::spec::{Restart, ServiceSpec};
use proptest::prelude::*;
use proptest::sample::select;

use super::read;

fn file(service_keys: &str, task_keys: &str) -> String {
    format!(
        "[[service]]\nname = \"report\"\n{service_keys}\n\
         [[service.task]]\nname = \"fetch\"\nexec = {{ command = [\"/bin/true\"] }}\n\
         [[service.task]]\nname = \"send\"\nexec = {{ command = [\"/bin/true\"] }}\n{task_keys}\n"
    )
}

fn job(service_keys: &str, task_keys: &str) -> String {
    file(&format!("mode = \"job\"\n{service_keys}"), task_keys)
}

fn printed(specs: &[ServiceSpec]) -> String {
    toml::to_string(&specs.iter().collect::<ServiceFile>()).expect("a spec can be printed")
}

#[test]
fn a_job_runs_each_task_once_and_at_most_once_by_default() {
    let specs = read(&job("", "")).unwrap();
    assert_eq!(specs[0].job, Some(JobSpec::default()));
    assert!(specs[0].tasks.iter().all(|task| task.restart == Restart::Once));
    assert!(!printed(&specs).contains("once"));
    let retried = read(&job("on_lost = \"retry\"", "")).unwrap();
    assert_eq!(retried[0].job.as_ref().map(JobSpec::attempts), Some(3));
}

#[test]
fn an_empty_list_of_dependencies_differs_from_none() {
    let specs = read(&file("", "after = []")).unwrap();
    assert_eq!((&specs[0].tasks[0].after, &specs[0].tasks[1].after), (&None, &Some([].into())));
    assert_eq!(read(&printed(&specs)).unwrap(), specs);
}

#[test]
fn mistakes_are_named() {
    for (text, expected) in [
        (file("schedule = \"@daily\"", ""), "schedule: applies only to jobs"),
        (file("", "after = [\"send\"]"), "task.send.after: 'send' is not an earlier task"),
        (job("zone = \"Europe/Oslo\"", ""), "zone: has no effect without a schedule"),
        (job("schedule = \"\\u001b[2J\"", ""), "schedule: is empty, too long or not plain text"),
        (job("count = 2", ""), "count: a job never runs twice at once"),
        (job("attempts = 0", ""), "attempts: is out of range"),
        (job("attempts = 11", ""), "attempts: is out of range"),
        (job("attempts = 1\non_lost = \"retry\"", ""), "on_lost: cannot retry"),
        (job("timeout = \"8d\"", ""), "timeout: is out of range"),
        (job("on_quorum_loss = \"continue\"", ""), "on_quorum_loss: "),
        (job("restart = { attempts = 5 }", ""), "restart: does not apply to a job"),
        (job("port = [{ name = \"http\", port = 80 }]", ""), "port: does not apply to a job"),
        (job("", "restart = \"always\""), "task.send.restart: does not apply to a job"),
        (job("", "health = { tcp = \"127.0.0.1:1\" }"), "task.send.health: does not apply to a job"),
        (
            job("", "[[service.task]]\nname = \"ip\"\nvip = { address = \"10.0.0.1\" }"),
            "task.ip.vip: does not run to completion",
        ),
    ] {
        let error = read(&text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}\nlacks: {expected}");
    }
}

proptest! {
    #[test]
    fn jobs_round_trip(
        missed in select(Missed::NAMES),
        overlap in select(Overlap::NAMES),
        on_lost in select(OnLost::NAMES),
        zone in select(vec!["UTC", "Europe/Oslo"]),
        attempts in 2..=10u32,
        timeout in 1..100_000u32,
    ) {
        let keys = format!(
            "schedule = \"0 3 * * *\"\nzone = \"{zone}\"\nmissed = \"{missed}\"\noverlap = \"{overlap}\"\n\
             on_lost = \"{on_lost}\"\nattempts = {attempts}\ntimeout = \"{timeout}s\""
        );
        let specs = read(&job(&keys, "after = [\"fetch\"]")).unwrap();
        prop_assert_eq!(read(&printed(&specs)).unwrap(), specs);
    }
}
