//! The guard's command line.

use std::path::PathBuf;

use muster_core::spec::HostPath;
use serde::{Deserialize, Serialize};

/// The options of `muster guard`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Options {
    pub(crate) run_dir: PathBuf,
    pub(crate) data_dir: PathBuf,
    /// Keep logging to standard error, instead of redirecting it to `data_dir/logs/guard.log`.
    pub(crate) foreground: bool,
    /// The guard's own binary, for an upgrade by SIGHUP.
    pub(crate) exe: PathBuf,
    /// The PID of the process that writes `guard.log`.
    pub(crate) log_writer: Option<i32>,
}

/// The mode that the command line selects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Start a new guard.
    Guard(Options),
    /// Continue after an in-place upgrade, from the handover state in this descriptor.
    Resume(i32),
    /// Check whether this binary can read the handover state in this descriptor.
    CheckHandover(i32),
    /// Upgrade the guard that owns this run directory to this binary.
    Upgrade(PathBuf),
    /// Report which of these paths are missing.
    Look(Vec<HostPath>),
}

pub(crate) const USAGE: &str = "usage: muster guard --run-dir DIR --data-dir DIR [--foreground], or muster guard --upgrade --run-dir DIR";

impl Role {
    /// Parses the arguments. Returns `None` if they are invalid.
    pub(crate) fn parse(arguments: &[String]) -> Option<Self> {
        let mut run_dir = None;
        let mut data_dir = None;
        let mut foreground = false;
        let mut upgrade = false;
        let mut rest = arguments.iter();
        while let Some(argument) = rest.next() {
            match argument.as_str() {
                "--run-dir" => run_dir = Some(PathBuf::from(rest.next()?)),
                "--data-dir" => data_dir = Some(PathBuf::from(rest.next()?)),
                "--foreground" => foreground = true,
                "--upgrade" => upgrade = true,
                "--resume" => return rest.next()?.parse().ok().map(Self::Resume),
                "--look" => return serde_json::from_str(rest.next()?).ok().map(Self::Look),
                "--check-handover" => return rest.next()?.parse().ok().map(Self::CheckHandover),
                _ => return None,
            }
        }
        if upgrade {
            return run_dir.map(Self::Upgrade);
        }
        let exe = std::env::current_exe().ok()?;
        Some(Self::Guard(Options {
            run_dir: run_dir?,
            data_dir: data_dir?,
            foreground,
            exe,
            log_writer: None,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_probe_arguments_are_parsed() {
        let paths = vec![HostPath::Exists("/etc".into())];
        assert_eq!(
            Role::parse(&["--look".into(), serde_json::to_string(&paths).unwrap()]),
            Some(Role::Look(paths))
        );
    }
}
