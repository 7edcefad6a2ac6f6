//! `wait`.

use std::time::Duration;

use muster_view::wait::Reached;
use serde::Serialize;

use super::{Run, each_once};
use crate::cli::wait::{WaitArgs, WaitState};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Screen, View};
use crate::wait::service::Running;
use crate::wait::{node, service, until};

/// The default timeout.
const WAIT: Duration = Duration::from_secs(60);

impl View for Reached {
    fn table(&self, _screen: &Screen) -> String {
        match self.state {
            "quorum" => format!("{} has a quorum\n", self.what),
            state => format!("{} is {state}\n", self.what),
        }
    }

    fn names(&self) -> Vec<String> {
        vec![self.what.clone()]
    }
}

/// `wait` with several objects.
#[derive(Debug, Serialize)]
#[serde(transparent)]
struct AllReached(Vec<Reached>);

impl View for AllReached {
    fn table(&self, screen: &Screen) -> String {
        self.0.iter().map(|reached| reached.table(screen)).collect()
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().flat_map(View::names).collect()
    }
}

/// Waits until a condition holds.
///
/// # Errors
/// On timeout, with the conditions that were not met.
pub async fn wait(run: &mut Run, args: &WaitArgs) -> Result<Exit, Failure> {
    run.wait_at_most(WAIT);
    let mut reached = Vec::new();
    for what in each_once(&args.what) {
        let state = wait_for(run, &what, args.state).await?;
        reached.push(Reached { what, state });
    }
    match <[Reached; 1]>::try_from(reached) {
        Ok([only]) => run.out.show_outcome(&only)?,
        Err(all) => run.out.show_outcome(&AllReached(all))?,
    }
    Ok(Exit::Done)
}

async fn wait_for(run: &mut Run, object: &str, state: WaitState) -> Result<&'static str, Failure> {
    Ok(match (object.split_once('/'), state) {
        (Some(("service", name)), WaitState::Running) => {
            let mut running = Running::new(vec![name.to_owned()]).patient();
            until(run, |status, now| running.evaluate(status, now)).await?;
            "running"
        }
        (Some(("service", name)), WaitState::Healthy) => {
            let mut running = Running::new(vec![name.to_owned()]).healthy().patient();
            until(run, |status, now| running.evaluate(status, now)).await?;
            "healthy"
        }
        (Some(("service", name)), WaitState::Stopped) => {
            until(run, |status, _| service::stopped(status, name)).await?;
            "stopped"
        }
        (Some(("node", name)), WaitState::Alive) => {
            until(run, |status, _| node::alive(status, name)).await?;
            "alive"
        }
        (Some(("node", name)), WaitState::Drained) => {
            until(run, |status, _| node::drained(status, name, false)).await?;
            "drained"
        }
        (None, WaitState::Quorum) if object == "cluster" => {
            // The agents themselves may still be starting.
            run.client.wait_for_agent_start();
            until(run, |status, _| node::quorum(status)).await?;
            "quorum"
        }
        _ => {
            return Err(Failure::Usage(format!(
                "cannot wait for '{}': unknown kind of object, or a --for value that does not apply to it; \
                 use service/NAME --for running|healthy|stopped, \
                 node/NAME --for alive|drained, or cluster --for quorum",
                object
            )));
        }
    })
}
