//! Handles requests from the mount holders and DRBD's handler.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use muster_base::clock;
use muster_base::submit::SubmitError;
use muster_core::command::Command;
use muster_core::id::{Generation, ServiceName};
use muster_core::refusal::Refusal;
use muster_core::state::slot::Phase;
use muster_core::volume::{Denied, HostCommand};
use muster_runners::volume::protocol::{Answer, Question, SOCKET};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

use super::copy::HandlerCall;
use super::{Host, RETRY_PAUSE, view};

/// The time limit of a request. Its sender retries.
const ANSWER_TIME: Duration = Duration::from_secs(8);
/// V14: the time that DRBD gets to reconnect after a suspension, before the peer is excluded. It tries every 2 to 4 s.
const RECONNECTION_TIME: Duration = Duration::from_secs(5);
/// A request consists of two names and a number.
const MAX_QUESTION_BYTES: u64 = 1024;
/// Several for each service that can have volumes.
const MAX_CONNECTIONS: usize = 1024;

pub(super) async fn serve(host: &Arc<Host>) {
    let mut connections = JoinSet::new();
    loop {
        let Err(error) = accept(host, &mut connections).await;
        tracing::warn!(%error, "cannot listen on {SOCKET}; volumes cannot be promoted on this host");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn accept(host: &Arc<Host>, connections: &mut JoinSet<()>) -> io::Result<std::convert::Infallible> {
    let path = host.run_dir.join(SOCKET);
    let _absent = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;

    loop {
        let (stream, _) = listener.accept().await?;
        while connections.try_join_next().is_some() {}
        if connections.len() < MAX_CONNECTIONS {
            let host = Arc::clone(host);
            connections.spawn(async move {
                // The sender repeats a request that got no answer.
                let _answered = tokio::time::timeout(ANSWER_TIME, converse(&host, stream)).await;
            });
        }
    }
}

async fn converse(host: &Host, mut stream: UnixStream) -> io::Result<()> {
    let mut question = Vec::new();
    (&mut stream).take(MAX_QUESTION_BYTES).read_to_end(&mut question).await?;

    let answer = match serde_json::from_slice(&question)? {
        Question::Resource(service) => resource(host, &service).await,
        Question::Exclude(service, generation) => exclude(host, &service, generation).await,
        Question::BeginFormat(service, generation, volume) => {
            commit(host, &service, HostCommand::BeginFormat(generation, volume)).await
        }
        Question::FinishFormat(service, generation, volume) => {
            commit(host, &service, HostCommand::FinishFormat(generation, volume)).await
        }
        Question::BeginRestore(service, generation, volume) => {
            commit(host, &service, HostCommand::BeginRestore(generation, volume)).await
        }
        Question::FinishRestore(service, generation, volume) => {
            commit(host, &service, HostCommand::FinishRestore(generation, volume)).await
        }
    };

    stream.write_all(&serde_json::to_vec(&answer)?).await
}

fn no_copy(service: &ServiceName) -> Answer {
    Answer::Refused(format!("this host has no copy of the volumes of {service}"))
}

async fn resource(host: &Host, service: &ServiceName) -> Answer {
    let Some(identity) = host.await_identity().await else {
        return Answer::Wait("the agent is stopping".to_owned());
    };

    match view::resource(&host.state(), service, &host.settings, identity.endpoint) {
        Some(resource) => Answer::Resource(Box::new(resource)),
        None => no_copy(service),
    }
}

/// V3. With `when_alone = "wait"`, the handler asks until the peer is back, so those requests stay out of the log.
async fn exclude(host: &Host, service: &ServiceName, generation: Generation) -> Answer {
    let now = clock::monotonic();
    let earlier =
        host.handler_calls.borrow().get(service).filter(|call| call.generation == generation).copied();
    let frozen_at = if host.agent.guard_view().is_suspended() {
        Some(now)
    } else {
        earlier.and_then(|call| call.frozen_at)
    };

    // V6: the instance is killed if the handler stops asking, or is refused.
    let record_call = |is_refused| {
        let call = HandlerCall { time: clock::monotonic(), generation, is_refused, frozen_at };
        host.handler_calls.send_modify(|calls| {
            calls.insert(service.clone(), call);
        });
    };
    record_call(false);

    let state = host.state();
    let waits = state.services.get(service).is_some_and(|declared| declared.spec.waits_for_both_copies())
        && state.volumes.sets.get(service).is_some_and(|set| set.waits_for_peer(host.settings.node));
    let placement = state.volume_placement(service).filter(|placement| placement.generation == generation);
    let answer = match placement.map(|placement| placement.phase) {
        Some(Phase::Active) | None if waits => Answer::Wait(Denied::Waits.to_string()),
        // Its tasks cannot exit while their writes are suspended.
        Some(_) if waits => Answer::Refused(Denied::Waits.to_string()),
        // V14: the peer is probably intact, and the service could not fail over to it after an exclusion.
        Some(_) if frozen_at.is_some_and(|at| now < at + RECONNECTION_TIME) => {
            Answer::Wait("the other copy may reconnect after the network outage".to_owned())
        }
        Some(_) | None => commit(host, service, HostCommand::Exclude(generation)).await,
    };

    if let Answer::Refused(why) = &answer {
        tracing::warn!(%service, "the volumes may not be written without the other copy: {why}");
        record_call(true);
        host.observe_now.notify_one();
    }
    answer
}

/// Whether the leader refused with [`Denied::Waits`]. Its refusal has only the text.
fn is_wait_for_peer(why: &str) -> bool {
    why == Denied::Waits.to_string()
}

async fn commit(host: &Host, service: &ServiceName, command: HostCommand) -> Answer {
    let state = host.state();
    let Some(copy) = state.volumes.sets.get(service).and_then(|set| set.copy_on(host.settings.node)) else {
        // An agent that has just started may not have its state yet.
        let is_recent = host.identity.borrow().is_some();
        return if is_recent { no_copy(service) } else { Answer::Wait("the agent is starting".to_owned()) };
    };

    match host.submit.submit(Command::Volume(Host::command(copy.id, service, command))).await {
        Ok(_) => Answer::Done,
        Err(SubmitError::Refused(Refusal::Volume { why, .. })) if is_wait_for_peer(&why) => Answer::Wait(why),
        Err(SubmitError::Refused(refusal @ (Refusal::Volume { .. } | Refusal::NoSuchVolume(_)))) => {
            Answer::Refused(refusal.to_string())
        }
        Err(error) => Answer::Wait(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_for_the_peer_is_recognised_in_the_wording_of_the_previous_release() {
        assert!(is_wait_for_peer("writes wait for the other copy, because of when_alone = \"wait\""));
        assert!(is_wait_for_peer(&Denied::Waits.to_string()));
        assert!(!is_wait_for_peer(&Denied::NotCurrent.to_string()));
    }
}
