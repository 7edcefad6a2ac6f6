//! The program that renders and writes a task's files. The agent has no privileges, so it has the guard run this program for
//! each change. The program reads one [`Request`] from the agent's socket, answers and exits. Contents therefore never
//! appear in arguments, the environment or logs.

mod directory;
mod install;
mod layout;
mod owner;
mod render;
mod validate;

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use muster_guard::protocol::{EnvText, TaskSpec};
use serde::{Deserialize, Serialize};

pub use install::remove;
pub use layout::{Layout, Tree};
pub use render::{Rendering, Results, Template};

/// The time limit for all validation commands of a job together.
pub const VALIDATION_TIME: Duration = Duration::from_secs(30);

/// The work of one run.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// The answer is [`Results`].
    Render(Box<Rendering>),
    /// The answer is `Result<(), Failure>`.
    Write(Box<Job>),
}

/// One change to the files of a task.
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    /// The locations of the files.
    pub layout: Layout,
    /// The kind of change.
    pub action: Action,
    /// The task's user.
    pub account: Account,
    /// All files of the task.
    pub files: Vec<File>,
    /// The commands that must accept the new files.
    pub validations: Vec<Validation>,
    /// Absolute paths on the host to remove. A file that one of them replaced is restored.
    pub obsolete: Vec<String>,
}

/// The kind of a [`Job`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Only validates.
    Validate,
    /// Validates, empties the task's directory and installs.
    Create,
    /// Validates and installs.
    Update,
    /// Removes the task's directory.
    Remove,
}

/// The user of a task, who owns its files by default and runs their validation.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Account {
    /// A name or number. Default: the guard's user.
    pub user: Option<String>,
    /// A name or number. Default: the user's group.
    pub group: Option<String>,
    /// The systemd unit whose `User` and `Group` apply instead.
    pub unit: Option<String>,
}

/// A rendered file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct File {
    /// The path as declared.
    pub path: String,
    /// The new content. `None` keeps the installed file.
    pub content: Option<EnvText>,
    /// The permission bits.
    pub mode: u32,
    /// `USER` or `USER:GROUP`.
    pub owner: Option<String>,
}

/// A validation command.
#[derive(Debug, Serialize, Deserialize)]
pub struct Validation {
    /// The file that declares it.
    pub path: String,
    /// The command, with the task's environment.
    pub command: TaskSpec,
}

/// The reason why a job failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The path of the file at fault, as declared.
    pub path: Option<String>,
    /// The cause.
    pub reason: String,
    /// The output of the validation command. It may contain secrets.
    pub output: String,
    /// Whether installed files may have been changed.
    pub is_partial: bool,
}

impl Failure {
    /// A failure that changed no installed file.
    #[must_use]
    pub fn new(path: Option<&str>, reason: String) -> Self {
        Self { path: path.map(str::to_owned), reason, output: String::new(), is_partial: false }
    }
}

/// Performs the request of the agent that listens on `socket`. Must be called before this process starts any thread.
///
/// # Errors
/// If the agent cannot be reached. The job's own result goes to the agent.
pub fn run(socket: &Path) -> io::Result<()> {
    let (mut agent, request) = crate::exchange::receive(socket)?;
    let answer = match serde_json::from_slice(&request)? {
        Request::Render(rendering) => serde_json::to_vec(&render::run(*rendering)?),
        Request::Write(job) => serde_json::to_vec(&perform(*job)),
    };
    agent.write_all(&answer?)
}

fn perform(mut job: Job) -> Result<(), Failure> {
    if job.action == Action::Remove {
        return remove(&job);
    }
    job.account = owner::of_unit(&job.account)?;
    install::create_directories(&job.layout)?;
    if !job.validations.is_empty() {
        let result = install::candidates(&job).and_then(|()| validate::run(&job));
        install::remove_candidates(&job.layout)?;
        result?;
    }
    if job.action == Action::Validate {
        return Ok(());
    }
    install::files(&job).map_err(|failure| Failure { is_partial: true, ..failure })
}
