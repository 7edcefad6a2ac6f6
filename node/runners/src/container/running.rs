//! Watches a started container until it exits, and passes the task's signals to it.

use std::future::pending;
use std::time::Duration;

use hyper::Method;
use muster_base::notify;
use muster_core::spec::driver::container::{NO_ENGINE, NOT_PREPARED};
use nix::sys::signal::{Signal, raise};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::leftovers::{self, remove};
use super::main_process::{Found, MainProcess};
use super::output::Output;
use super::release::PidFile;
use super::signals::{self, Signals};
use super::{HoldError, RETRY_PAUSE, ask, failed, forget_udp_flows, init_system, limits};
use crate::engine::{Engine, EngineError, EngineRequest, Kind, escaped};
use crate::task_clock;

/// How long after the exit the engine may take to report the status and deliver the last output.
const STATUS_TIME: Duration = Duration::from_secs(5);
/// Longer than any container runs.
const FOR_EVER: Duration = Duration::from_secs(1 << 32);
/// The exit status of a task if that of its container is unknown.
const UNKNOWN: i32 = 1;
/// Set in the environment of a job's tasks.
const RUN_VARIABLE: &str = "MUSTER_RUN";
/// The condition of a wait for a container that has been started.
const NOT_RUNNING: &str = "not-running";

/// The PID namespace in which a container was started.
pub(super) enum Place {
    /// The task's.
    Task,
    /// The task's, because the kernel cannot provide a nested one.
    TaskOnOldKernel,
    /// One inside the task's.
    Nested,
    /// One of the engine's.
    Engine(PidFile),
}

/// A container that was started.
pub(super) struct StartedContainer {
    pub engine: Engine,
    pub id: String,
    /// The description that was sent to the engine.
    pub description: Value,
    pub output: Output,
    /// Its exit status, if the engine reports it.
    pub status: JoinHandle<Option<i32>>,
    pub place: Place,
}

/// The exit of a task does not depend on the engine. If this fails, the next start removes the container.
pub(super) async fn remove_ended(engine: &Engine, id: &str) {
    let _left = task_clock::timeout(STATUS_TIME, remove(engine, id)).await;
}

impl StartedContainer {
    /// Returns its exit status. `holder` is the container whose network it uses.
    pub async fn until_its_end(self, signals: &mut Signals, holder: Option<&str>) -> Result<i32, HoldError> {
        // A job's run reports its exit status unchanged. The readiness notification lets the agent distinguish it from a failure
        // to start.
        let is_job = std::env::var_os(RUN_VARIABLE).is_some();
        if is_job {
            notify::ready();
        }

        let has_lost_network = self.watch(signals, holder).await?;
        let Self { engine, id, description, output, status, place } = self;
        let last_lines = output.finish(STATUS_TIME).await;
        // The container has exited even if its status is unknown.
        let Ok(Ok(Some(status))) = task_clock::timeout(STATUS_TIME, status).await else {
            if is_job {
                eprintln!("muster: {} did not report the container's exit status", engine.kind.name());
                // The agent records the attempt of a killed runner as lost.
                raise(Signal::SIGKILL).map_err(failed("report the lost exit status"))?;
            }
            return Ok(UNKNOWN);
        };
        if description["HostConfig"]["AutoRemove"] == json!(false) {
            remove_ended(&engine, &id).await;
        }
        if has_lost_network {
            return Err(HoldError::NetworkLost);
        }

        let advice = match place {
            Place::Task => Some(HoldError::NotPid1),
            Place::TaskOnOldKernel => Some(HoldError::NoNestedNamespace),
            Place::Nested | Place::Engine(_) => None,
        };
        if let Some(advice) = advice
            && status != 0
            && init_system::demands_pid_1(&last_lines)
        {
            if !is_job {
                return Err(advice);
            }
            eprintln!("muster: {advice}");
        }

        if !is_job && (NO_ENGINE..=NOT_PREPARED).contains(&status) {
            // The agent would take it for a failure to start, and the container's output for the reason.
            eprintln!("muster: the container exited with status {status}, which is reported as {UNKNOWN}");
            return Ok(UNKNOWN);
        }
        Ok(status)
    }

    /// Waits for its exit. Returns whether it was stopped because the holder of its network had stopped.
    async fn watch(&self, signals: &mut Signals, holder: Option<&str>) -> Result<bool, HoldError> {
        let Self { engine, id, description, .. } = self;
        let known = match ask(
            engine,
            "inspecting the container",
            Method::GET,
            &format!("/containers/{id}/json"),
            None,
        )
        .await
        {
            // It has already exited and been removed.
            Err(error) if error.is_not_found() => Value::Null,
            known => known?,
        };
        if known["State"]["Running"] != json!(true) {
            return Ok(false);
        }
        for note in limits::dropped(description, &known) {
            eprintln!("muster: {note}");
        }
        let number = known["State"]["Pid"].as_i64().unwrap_or_default();
        let process = if let Place::Engine(file) = &self.place {
            file.write(number).map_err(failed("write the container's PID file"))?;
            None
        } else {
            match MainProcess::find(number, matches!(self.place, Place::Nested))
                .map_err(failed("watch the container"))?
            {
                Found::Here(process) => Some(process),
                Found::Gone => return Ok(false),
                Found::Elsewhere => {
                    // Kill it first, because podman's removal would wait for the full stop timeout.
                    let _ended = signal_with_engine(*engine, id.clone(), "SIGKILL".to_owned()).await;
                    remove(engine, id).await?;
                    return Err(HoldError::Astray(engine.kind));
                }
            }
        };
        notify::ready();
        forget_udp_flows(description);
        if engine.kind == Kind::Docker {
            tokio::spawn(leftovers::remove_exited(*engine));
        }
        let stop = signals::of_image(&known["Config"]["StopSignal"]);
        self.forward(signals, process.as_ref(), stop, holder).await.map_err(failed("watch the container"))
    }

    /// Forwards signals until it exits. Without `process`, only the engine can reach it.
    async fn forward(
        &self,
        signals: &mut Signals,
        process: Option<&MainProcess>,
        stop: Result<Signal, String>,
        holder: Option<&str>,
    ) -> std::io::Result<bool> {
        let exit = async {
            match process {
                Some(process) => return process.until_its_end().await,
                None => wait(self.engine, &self.id, NOT_RUNNING).await,
            };
            Ok(())
        };
        let holder_exit = async {
            match holder {
                Some(holder) => wait(self.engine, holder, NOT_RUNNING).await,
                None => pending().await,
            }
        };
        let grace = Duration::from_secs(self.description["StopTimeout"].as_u64().unwrap_or_default().max(1));
        tokio::pin!(exit, holder_exit);
        let mut has_lost_network = false;
        loop {
            let signal = tokio::select! {
                exited = &mut exit => return exited.map(|()| has_lost_network),
                () = task_clock::sleep(grace), if has_lost_network => Ok(Signal::SIGKILL),
                signal = signals.next() => if signal == Signal::SIGTERM { stop.clone() } else { Ok(signal) },
                _ = &mut holder_exit, if !has_lost_network => {
                    has_lost_network = true;
                    stop.clone()
                }
            };
            if let Some(process) = process
                && let Ok(signal) = &signal
            {
                process.signal(*signal)?;
            } else {
                let name = signal.map_or_else(|name| name, |signal| signal.as_str().to_owned());
                // If this fails, the stop timeout applies.
                tokio::spawn(signal_with_engine(self.engine, self.id.clone(), name));
            }
        }
    }
}

async fn signal_with_engine(engine: Engine, id: String, signal: String) -> Result<Value, EngineError> {
    let path = format!("/containers/{id}/kill?signal={}", escaped(&signal));
    ask(&engine, "signalling the container", Method::POST, &path, None).await
}

/// Waits for the exit of a container that is about to be started. Returns its status, if the engine reports it.
pub(super) async fn status(engine: Engine, id: String) -> Option<i32> {
    wait(engine, &id, "next-exit").await
}

async fn wait(engine: Engine, id: &str, mut condition: &'static str) -> Option<i32> {
    loop {
        let path = format!("/containers/{id}/wait?condition={condition}");
        let question = EngineRequest {
            step: "waiting for the container to exit",
            method: Method::POST,
            path: &path,
            body: None,
            limit: FOR_EVER,
        };
        match engine.ask(question).await {
            Ok(answer) => {
                return answer["StatusCode"].as_i64().and_then(|status| i32::try_from(status).ok());
            }
            Err(error) if error.is_not_found() => return None,
            // The engine is restarting.
            Err(_) => task_clock::sleep(RETRY_PAUSE).await,
        }
        condition = NOT_RUNNING;
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::process::Stdio;

    use super::*;

    /// The engine names a process of another PID namespace.
    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "it takes such a process")]
    async fn a_container_outside_of_its_task_is_removed() {
        let mut unshare = std::process::Command::new("unshare");
        unshare.args(["-Urpf", "sh", "-c", "read pid rest < /proc/self/stat; echo $pid; read end"]);
        let mut other = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let pid = BufReader::new(other.stdout.take().unwrap()).lines().next();
        let Some(pid) = pid.map(|pid| pid.unwrap().parse::<i64>().unwrap()) else {
            other.wait().unwrap();
            return muster_test_support::skip_or_panic("user namespaces are not available");
        };
        let (asked, last) = tokio::sync::watch::channel(String::new());
        let routes = axum::Router::new().fallback(move |method: Method, uri: hyper::Uri| async move {
            if method == Method::DELETE {
                asked.send_replace(uri.to_string());
            }
            json!({ "State": { "Running": true, "Pid": pid } }).to_string()
        });
        let (engine, _folder) = crate::engine::stand_in(routes).await;
        let (output, status) = (Output::attach(engine, "a").await.unwrap(), tokio::spawn(async { None }));
        let begun = StartedContainer {
            engine,
            id: "a".into(),
            description: Value::Null,
            output,
            status,
            place: Place::Task,
        };
        let ended = begun.until_its_end(&mut Signals::default(), None).await;
        other.wait().unwrap();
        assert!(matches!(ended, Err(HoldError::Astray(_))), "{ended:?}");
        assert_eq!(*last.borrow(), "/containers/a?force=1");
    }
}
