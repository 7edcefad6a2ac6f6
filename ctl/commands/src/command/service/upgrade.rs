//! `service upgrade`: begins, rolls back or finishes a major upgrade of PostgreSQL. The cluster does the work, so the command only
//! follows it, and can be interrupted and repeated.

use std::time::Duration;

use muster_proto::v1 as pb;
use muster_view::outcome::Outcome;
use muster_view::replication::MajorUpgrade;
use muster_view::state::{HasState, ReplicaState, ReplicationState, UpgradeState};
use pb::act_on_service_request::Act;
use pb::upgrade_act::Request;

use super::promotion::submit;
use crate::cli::promotion::UpgradeArgs;
use crate::command::{Run, find_service};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::plain::one_line;
use crate::wait::{self, Verdict, replication};

/// The conversion and the copies of a large database take many hours.
const UPGRADE_TIME: Duration = Duration::from_secs(72 * 3600);

/// The result that the command waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Check,
    Upgrade,
    RollBack,
    Finish,
}

/// `service upgrade`.
pub async fn upgrade(run: &mut Run, args: &UpgradeArgs) -> Result<Exit, Failure> {
    let name = &args.service;
    let (goal, request) = if args.rollback {
        (Goal::RollBack, Request::RollBack(args.accept_loss))
    } else if args.finish {
        (Goal::Finish, Request::Finish(true))
    } else {
        let start = pb::StartUpgrade {
            version: args.version,
            bin: args.bin.clone().unwrap_or_default(),
            data: args.data.clone().unwrap_or_default(),
            archive_command: args.archive_command.clone().unwrap_or_default(),
            restore_command: args.restore_command.clone().unwrap_or_default(),
            check_only: args.check,
        };
        (if args.check { Goal::Check } else { Goal::Upgrade }, Request::Start(start))
    };
    if args.finish || args.accept_loss {
        confirm(run, name, goal).await?;
    }
    let reply = submit(run, name, Act::Upgrade(Box::new(pb::UpgradeAct { request: Some(request) }))).await?;
    if run.returns_at_once(args.detach) {
        return run.acted(reply, name, "upgrade").map(|()| Exit::Done);
    }
    run.wait_at_most(UPGRADE_TIME);
    let now = follow(run, name, goal).await?;
    let upgrade = MajorUpgrade::from(*now.upgrade.unwrap_or_default());
    let mut outcome = Outcome::awaited(reply, name, &summary(name, &upgrade));
    if matches!(goal, Goal::Check | Goal::Upgrade) {
        outcome.warnings.clone_from(&upgrade.warnings);
    }
    let down =
        now.instances.iter().filter(|replica| goal == Goal::Upgrade && replica.state() == ReplicaState::Down);
    outcome.warnings.extend(
        down.map(|replica| format!("{} is not running, and is copied when it returns", replica.instance)),
    );
    if goal == Goal::Upgrade && upgrade.state == UpgradeState::Upgraded {
        let programs = upgrade
            .to
            .version
            .map_or(format!("bin = {:?}", upgrade.to.bin), |version| format!("version = {version}"));
        outcome
            .warnings
            .push(format!("set {programs} and data = {:?} in your service file", upgrade.to.data));
    }
    run.print_outcomes(vec![outcome]).map(|()| Exit::Done)
}

/// Asks before data is given up. No answer is needed to repeat a request that has been carried out.
async fn confirm(run: &mut Run, name: &str, goal: Goal) -> Result<(), Failure> {
    let status = run.client.get_status(false).await?;
    let replication = find_service(&status, name)?.replication.clone().unwrap_or_default();
    let upgrade = MajorUpgrade::from(*replication.upgrade.unwrap_or_default());
    if !matches!(
        upgrade.state,
        UpgradeState::Converting | UpgradeState::Switching | UpgradeState::Upgraded | UpgradeState::Verifying
    ) {
        return Ok(());
    }
    run.confirm(if goal == Goal::Finish {
        format!(
            "{} will be deleted on every host of service {name}, with all files in it and the old version's WAL and tablespaces, \
             after which no rollback is possible",
            upgrade.from.data
        )
    } else {
        format!(
            "service {name} will lose everything that was written since its upgrade to {}",
            upgrade.to.name()
        )
    })?;
    // The time at the prompt does not count.
    run.client.set_limit(run.client.limit());
    Ok(())
}

/// Waits for the goal, and prints a line for each phase.
async fn follow(run: &mut Run, name: &str, goal: Goal) -> Result<pb::ReplicationStatus, Failure> {
    let mut shown = "";
    loop {
        let mut next = None;
        let status = wait::until(run, |status, _| {
            let service = match find_service(status, name) {
                Ok(service) => service,
                Err(failure) => return Verdict::Over(failure),
            };
            match assess(service, goal) {
                Err(message) => {
                    let hint = format!("'musterctl service show {name}' lists the instances, and 'musterctl service logs {name}' has the details");
                    Verdict::Over(Failure::Ended { message, hint: Some(hint) })
                }
                Ok(Some((phase, missing))) if phase == shown => Verdict::Waiting(missing),
                Ok(phase) => {
                    next = phase.map(|(phase, _)| phase);
                    Verdict::Done
                }
            }
        })
        .await?;
        let Some(phase) = next else {
            return Ok(find_service(&status, name)?.replication.clone().unwrap_or_default());
        };
        run.out.note(&one_line(&format!("{name}: {phase}")));
        shown = phase;
    }
}

/// The current phase with the conditions that it waits for; `None` once the goal is reached.
fn assess(service: &pb::ServiceStatus, goal: Goal) -> Result<Option<(&'static str, Vec<String>)>, String> {
    use UpgradeState as State;
    let name = &service.name;
    let mut now = service.replication.clone().unwrap_or_default();
    let upgrade = now.upgrade.take().unwrap_or_default();
    let primary = || vec![format!("a primary of {name}: {}", now.obstacle)];
    let is_down = now.state() != ReplicationState::Serving && service.wanted > 0;
    Ok(Some(match (upgrade.state(), goal) {
        (State::Checking, _) => ("checking the hosts", vec![format!("the checks of {name}")]),
        (State::Converting | State::Switching, _) => {
            let progress = if upgrade.progress.is_empty() { "running" } else { upgrade.progress.as_str() };
            ("converting the data; the database is stopped", vec![format!("the conversion: {progress}")])
        }
        (State::Verifying | State::Reverting, _) => {
            ("stopping the new version", vec![format!("the primary of {name} to stop")])
        }
        (State::Failed | State::RolledBack, Goal::RollBack) if is_down => {
            ("starting the old version", primary())
        }
        (State::Checked, Goal::Check | Goal::RollBack)
        | (State::Failed | State::RolledBack, Goal::RollBack) => return Ok(None),
        (State::Failed, _) => {
            return Err(format!(
                "service {name} was not upgraded, and keeps its old version: {}",
                upgrade.failure
            ));
        }
        (State::Upgraded, Goal::RollBack) => {
            return Err(format!("service {name} was not rolled back: {}", upgrade.failure));
        }
        (State::Finished, Goal::Finish) if !upgrade.failure.is_empty() => {
            return Err(format!(
                "the old data of service {name} was not deleted everywhere: {}",
                upgrade.failure
            ));
        }
        (State::Finished, Goal::Finish) if !upgrade.deleting.is_empty() => (
            "deleting the old data",
            upgrade.deleting.iter().map(|node| format!("{node} to delete its old data")).collect(),
        ),
        (State::Upgraded, Goal::Upgrade) if is_down => {
            let copies = now.instances.iter().filter(|replica| replica.state() == ReplicaState::Copying);
            let copies = copies.map(|replica| format!("{} ({})", replica.instance, replica.message));
            ("starting the new version, and copying the standbys", copies.chain(primary()).collect())
        }
        (State::Upgraded, Goal::Upgrade) if service.wanted > 0 => {
            now.instances.retain(|replica| !replica.read_only && replica.state() != ReplicaState::Down);
            let missing = replication::missing(name, &now);
            return Ok((!missing.is_empty())
                .then_some(("the database accepts writes; copying the remaining standbys", missing)));
        }
        (State::Upgraded | State::Finished, _) => return Ok(None),
        (state, _) => {
            return Err(format!(
                "another request has changed the upgrade of service {name}, which is now {state}"
            ));
        }
    }))
}

fn summary(name: &str, upgrade: &MajorUpgrade) -> String {
    let from = &upgrade.from;
    let to = &upgrade.to;
    match upgrade.state {
        UpgradeState::Checked => {
            format!("service {name} can be upgraded to {}, with its data in {}", to.name(), to.data)
        }
        UpgradeState::Upgraded => format!(
            "service {name} runs {}; {} is kept until you run 'musterctl service upgrade {name} --finish'",
            to.name(),
            from.data
        ),
        UpgradeState::RolledBack => {
            format!(
                "service {name} runs {} again; the data of the new version is kept as {}.abandoned-*",
                from.name(),
                to.data
            )
        }
        UpgradeState::Finished => format!("{} was deleted on the hosts of service {name}", from.data),
        _ => format!("the upgrade of service {name} was cancelled, and it keeps {}", from.name()),
    }
}
