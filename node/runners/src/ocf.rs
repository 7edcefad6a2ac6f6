//! Runs an OCF resource agent as Pacemaker would: start, monitor periodically, stop.

mod environment;

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use muster_guard::protocol::{ExitHow, TaskSpec};
use muster_guard::within::Step;
use muster_unit_ocf::agent::{MetaData, path_of};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use self::environment::ProcessEnvironment;
use crate::foreground::children::{Children, News};
use crate::foreground::reloads::Reloads;
use crate::foreground::{ForegroundError, after, describe_exit, failed};
use crate::task_clock::{self, Instant};
use muster_base::notify;

/// The variable that holds the time limit of `monitor` in milliseconds, if the service sets one.
pub const MONITOR_TIMEOUT: &str = "MUSTER_MONITOR_TIMEOUT_MS";
/// The defaults if an agent does not specify the timeout of an action or the monitor interval.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);
/// The exit of one of the resource's processes triggers an immediate `monitor`, but at most once in this interval.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

// The exit statuses of agents (OCF resource agent API 1.1).
const SUCCESS: i32 = 0;
const NOT_RUNNING: i32 = 7;
const RUNNING_PROMOTED: i32 = 8;
/// The resource runs, but is more likely to fail.
const DEGRADED: i32 = 190;
const DEGRADED_PROMOTED: i32 = 191;
/// Wrong arguments, not implemented, no permission, not installed, not configured: a retry would fail too.
const UNFIT: [i32; 5] = [2, 3, 4, 5, 6];

/// Starts the resource, monitors it, and stops it when this process is asked to stop. `interval` is the monitor interval, by
/// default the agent's advice. `stop_time` is the minimum timeout of `stop`. `log` receives messages for operators.
///
/// # Errors
/// [`ForegroundError`].
pub fn run(
    name: &str,
    interval: Option<Duration>,
    stop_time: Duration,
    log: fn(&str),
) -> Result<(), ForegroundError> {
    let children = Children::begin().map_err(failed("monitor child processes"))?;
    let environment =
        ProcessEnvironment::make(name).map_err(failed("create a directory for the resource agent"))?;
    let mut agent = Agent {
        path: path_of(name),
        environment,
        children,
        reloads: Reloads::listen(log),
        meta: MetaData::default(),
        interval: Duration::ZERO,
        monitor_timeout: std::env::var(MONITOR_TIMEOUT)
            .ok()
            .and_then(|ms| ms.parse().ok())
            .map(Duration::from_millis),
        stop_time,
        log,
        stops: false,
    };
    let outcome = agent.learn(interval).and_then(|()| agent.live());
    agent.children.kill_all().map_err(failed("kill the remaining processes"))?;
    match outcome {
        Ok(()) | Err(Halt::Stop) => Ok(()),
        Err(Halt::Unfit(why)) => Err(ForegroundError::Misused { agent: name.to_owned(), why }),
        Err(Halt::NotUp(why)) => Err(ForegroundError::NotUp(why)),
        Err(Halt::Ended(why)) => {
            log(&why);
            Err(ForegroundError::Ended(1))
        }
        Err(Halt::System(source)) => Err(failed("monitor child processes")(source)),
    }
}

/// The reason why the runner stops.
enum Halt {
    /// This process was asked to stop.
    Stop,
    /// The agent cannot be used with this configuration.
    Unfit(String),
    /// It did not start.
    NotUp(String),
    /// It was running, and has stopped.
    Ended(String),
    System(io::Error),
}

impl From<io::Error> for Halt {
    fn from(error: io::Error) -> Self {
        Self::System(error)
    }
}

struct Agent {
    path: PathBuf,
    environment: ProcessEnvironment,
    children: Children,
    reloads: Reloads,
    meta: MetaData,
    interval: Duration,
    monitor_timeout: Option<Duration>,
    stop_time: Duration,
    log: fn(&str),
    /// Whether a stop is in progress; further stop requests are then ignored.
    stops: bool,
}

impl Agent {
    /// Reads the agent's meta-data, and checks the parameters against it.
    fn learn(&mut self, interval: Option<Duration>) -> Result<(), Halt> {
        let path = self.environment.folder.join("meta-data");
        let pid = self.begin("meta-data", &File::create(&path)?)?;
        self.until_ended(pid, after(Some(DEFAULT_TIMEOUT)))?;
        let unfit = |error: muster_unit_ocf::agent::MetaDataError| Halt::Unfit(error.to_string());
        self.meta = MetaData::parse(&String::from_utf8_lossy(&fs::read(&path)?)).map_err(unfit)?;
        self.meta.check(self.environment.parameters.iter().map(String::as_str)).map_err(unfit)?;
        let advised = self.meta.action("monitor").and_then(|action| action.interval);
        self.interval = interval.or(advised.filter(|time| !time.is_zero())).unwrap_or(DEFAULT_INTERVAL);
        Ok(())
    }

    fn live(&mut self) -> Result<(), Halt> {
        match self.act("monitor")? {
            Some(ExitHow::Code(NOT_RUNNING)) => {}
            Some(ExitHow::Code(SUCCESS | RUNNING_PROMOTED | DEGRADED | DEGRADED_PROMOTED)) => {
                let why = "the resource is already running on this host, outside this task: stop it first";
                return Err(Halt::NotUp(why.to_owned()));
            }
            how @ Some(ExitHow::Code(status)) if UNFIT.contains(&status) => {
                return Err(Halt::Unfit(failure("its monitor action", how)));
            }
            // An earlier run left the resource partly started.
            Some(_) | None => {
                self.act("stop")?;
            }
        }
        let outcome = self.start().and_then(|()| self.watch());
        self.stops = true;
        match self.act("stop")? {
            Some(ExitHow::Code(SUCCESS)) => {}
            how => (self.log)(&failure("stop", how)),
        }
        outcome
    }

    /// Has no timeout of its own: the task's health check limits the start.
    fn start(&mut self) -> Result<(), Halt> {
        let pid = self.begin("start", &io::stdout())?;
        match self.until_ended(pid, None)? {
            Some(ExitHow::Code(SUCCESS)) => {}
            how => return Err(Halt::NotUp(failure("start", how))),
        }
        self.environment.look_every(self.interval);
        notify::ready();
        (self.log)(&format!("started; monitoring it every {:?}", self.interval));
        Ok(())
    }

    /// Monitors the resource until it stops running.
    fn watch(&mut self) -> Result<(), Halt> {
        let mut looked = task_clock::now();
        let mut look_at = looked + self.interval;
        let mut was_degraded = false;
        loop {
            while let Some(reload) = self.reloads.take() {
                reload.finish(&self.reload()?);
            }
            match self.children.next_or_readable(Some(look_at), self.reloads.socket())? {
                News::Nothing => {
                    match self.act("monitor")? {
                        Some(ExitHow::Code(SUCCESS | RUNNING_PROMOTED)) => was_degraded = false,
                        how @ Some(ExitHow::Code(DEGRADED | DEGRADED_PROMOTED)) => {
                            if !std::mem::replace(&mut was_degraded, true) {
                                (self.log)(&format!("running, but degraded: {}", failure("monitor", how)));
                            }
                        }
                        Some(ExitHow::Code(NOT_RUNNING)) => {
                            return Err(Halt::Ended("the resource is no longer running".to_owned()));
                        }
                        None => {
                            let time = self.time_of("monitor");
                            let why = format!(
                                "monitor timed out after {time:?}; if it needs longer, set monitor_timeout"
                            );
                            return Err(Halt::Ended(why));
                        }
                        how => return Err(Halt::Ended(failure("monitor", how))),
                    }
                    looked = task_clock::now();
                    look_at = looked + self.interval;
                }
                // It may have been the resource's main process.
                News::Ended(..) => look_at = look_at.min(task_clock::now().max(looked + LOOK_PAUSE)),
                news => self.take(&news)?,
            }
        }
    }

    /// Handles the events that have the same meaning in every phase.
    fn take(&mut self, news: &News) -> Result<(), Halt> {
        match news {
            News::Asked(Signal::SIGTERM) if !self.stops => Err(Halt::Stop),
            News::Asked(Signal::SIGHUP) if !self.stops => {
                self.reloads.signal();
                Ok(())
            }
            News::Asked(_) | News::Ended(..) | News::Notified(_) | News::Readable | News::Nothing => Ok(()),
        }
    }

    /// The inner result is that of the reload; the resource keeps running either way.
    fn reload(&mut self) -> Result<Result<(), String>, Halt> {
        let action = ["reload-agent", "reload"].into_iter().find(|name| self.meta.action(name).is_some());
        let Some(action) = action else {
            return Ok(Err("the resource agent has no reload action: restart the service".to_owned()));
        };
        let pid = self.begin(action, &self.children.relay.begin())?;
        Ok(match self.until_ended(pid, after(Some(self.time_of(action))))? {
            Some(ExitHow::Code(SUCCESS)) => Ok(()),
            how => Err(self.children.relay.explain(failure(action, how))),
        })
    }

    /// Runs an action with its timeout. Returns `None` if it timed out and was killed.
    fn act(&mut self, action: &str) -> Result<Option<ExitHow>, Halt> {
        let pid = self.begin(action, &io::stdout())?;
        self.until_ended(pid, after(Some(self.time_of(action))))
    }

    fn time_of(&self, action: &str) -> Duration {
        let time = self.meta.action(action).and_then(|action| action.timeout);
        let advised = time.filter(|time| !time.is_zero()).unwrap_or(DEFAULT_TIMEOUT);
        match action {
            "stop" => advised.max(self.stop_time),
            "monitor" => self.monitor_timeout.unwrap_or(advised),
            _ => advised,
        }
    }

    fn begin(&self, action: &str, output: &impl AsFd) -> Result<Pid, Halt> {
        let program = self.path.display().to_string();
        let argv = vec![program.clone(), action.to_owned()];
        let env = self.environment.env_for(self.time_of(action));
        let spec = TaskSpec { argv, env, ..TaskSpec::default() };
        let step = Step { program, spec, ..Step::default() };
        step.start_into(output.as_fd()).map_err(|refusal| Halt::Unfit(refusal.to_string()))
    }

    fn until_ended(&mut self, pid: Pid, deadline: Option<Instant>) -> Result<Option<ExitHow>, Halt> {
        loop {
            match self.children.next(deadline)? {
                News::Ended(ended, how) if ended == pid => return Ok(Some(how)),
                News::Nothing => {
                    // Kill its whole session.
                    let _ended = kill(Pid::from_raw(-pid.as_raw()), Signal::SIGKILL);
                    return Ok(None);
                }
                news => self.take(&news)?,
            }
        }
    }
}

/// Describes how an action ended.
fn failure(action: &str, how: Option<ExitHow>) -> String {
    format!("{action} {}", how.map_or("timed out".to_owned(), describe_exit))
}
