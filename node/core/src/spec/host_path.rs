//! A task's requirements on its host, such as a file system that is mounted late, a unit or a container image.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::prerequisite::Prerequisite;

/// One requirement. Its text describes a host that lacks it. `apply` stores that text as the reason of a paused rollout, so it
/// must not change without a feature level.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostPath {
    /// The path must exist. A name without a slash is a program in the default `PATH` of tasks.
    Exists(String),
    /// The path must be a mount point.
    Mounted(String),
    /// A systemd unit with this name, or a unit file at this path, must exist.
    Unit(String),
    /// systemd must neither run this unit nor start it automatically.
    FreeUnit(String),
    /// The container engine must have this image. A host that lacks it appends the progress of the pull, such as `40%`, or the
    /// reason why the pull failed.
    Image(String),
    /// The host's network must be able to serve this virtual IP. A host that cannot appends a space and the reason. In a
    /// request to the guard the text describes a gateway probe instead.
    Vip(String),
    /// This directory must be empty or absent. Agents request this check from their guard; no service requires it, so it is never
    /// stored.
    Empty(String),
    /// The checks of this path or unit do not complete. Only hosts report it, from feature level 14; no service requires it.
    TimedOut(String),
    /// All of these must be met. Like [`Self::Empty`], it is only a request to the guard.
    Prerequisites(Vec<Prerequisite>),
}

impl HostPath {
    /// The path or name.
    #[must_use]
    pub fn path(&self) -> &str {
        match self {
            Self::Empty(path)
            | Self::Exists(path)
            | Self::Mounted(path)
            | Self::TimedOut(path)
            | Self::Unit(path)
            | Self::FreeUnit(path) => path,
            Self::Image(text) | Self::Vip(text) => text.split(' ').next().unwrap_or_default(),
            Self::Prerequisites(_) => "",
        }
    }

    /// The report that the check of this path has timed out.
    #[must_use]
    pub fn timed_out(&self) -> Self {
        Self::TimedOut(self.path().to_owned())
    }

    /// Whether this reported missing item matches the requirement `need`.
    #[must_use]
    pub fn concerns(&self, need: &Self) -> bool {
        match (self, need) {
            (Self::Image(_), Self::Image(_)) | (Self::Vip(_), Self::Vip(_)) => self.path() == need.path(),
            (Self::Image(_) | Self::Vip(_), _) | (_, Self::Image(_) | Self::Vip(_)) => false,
            (Self::TimedOut(_), _) | (_, Self::TimedOut(_)) => self.path() == need.path(),
            _ => self == need,
        }
    }
}

impl fmt::Display for HostPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty(path) => write!(f, "has files in {path}"),
            Self::Exists(path) => write!(f, "has no {path}"),
            Self::Mounted(path) => write!(f, "has nothing mounted at {path}"),
            Self::Prerequisites(_) => write!(f, "does not meet a prerequisite"),
            Self::TimedOut(path) => write!(f, "cannot confirm {path}: the check timed out"),
            Self::Unit(name) => write!(f, "has no unit {name}"),
            Self::FreeUnit(name) => write!(
                f,
                "has {name} run by systemd; to leave it to Muster run 'systemctl mask --now {name}' there, or 'disable --now' \
                 if its file is in /etc"
            ),
            Self::Image(image) => match image.split_once(' ') {
                Some((name, part)) if part.ends_with('%') => {
                    write!(f, "fetches the image {name}, {part} so far")
                }
                Some((name, why)) => write!(f, "has no image {name}: {why}"),
                None => write!(f, "has no image {image}"),
            },
            Self::Vip(vip) => match vip.split_once(' ') {
                Some((address, why)) => write!(f, "cannot serve the virtual IP {address}: {why}"),
                None => write!(f, "cannot serve the virtual IP {vip}"),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_matches_regardless_of_pull_progress() {
        let (need, lacked) = (HostPath::Image("a:1".to_owned()), HostPath::Image("a:1 40%".to_owned()));
        assert!(lacked.concerns(&need) && need.concerns(&need));
        assert!(!lacked.concerns(&HostPath::Image("a:10".to_owned())));
        assert!(!lacked.concerns(&HostPath::Exists("a:1".to_owned())));
        assert_eq!(lacked.to_string(), "fetches the image a:1, 40% so far");
        let refused = HostPath::Image("a:1 manifest unknown".to_owned());
        assert_eq!(refused.to_string(), "has no image a:1: manifest unknown");
    }
}
