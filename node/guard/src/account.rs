//! Looks up users and groups. Tasks and their files use the same rules: a name takes precedence over a number, and a number
//! needs no entry in the user database.

use nix::errno::Errno;
use nix::unistd::{Gid, Group, Uid, User};

/// A user of this host.
#[derive(Clone, Debug)]
pub struct HostUser {
    /// Its ID.
    pub uid: Uid,
    /// Its primary group. Without an entry, this is the group with the same number.
    pub gid: Gid,
    /// Its entry in the user database.
    pub entry: Option<User>,
}

impl HostUser {
    /// The user with this name, or else with this number.
    ///
    /// # Errors
    /// `ENOENT` if there is no such user; otherwise the error of the user database.
    pub fn find(name: &str) -> nix::Result<Self> {
        match User::from_name(name)? {
            Some(user) => Ok(Self { uid: user.uid, gid: user.gid, entry: Some(user) }),
            None => Self::with_id(name.parse().map_err(|_| Errno::ENOENT)?),
        }
    }

    /// The user with this number.
    ///
    /// # Errors
    /// The error of the user database.
    pub fn with_id(number: u32) -> nix::Result<Self> {
        let uid = Uid::from_raw(number);
        let entry = User::from_uid(uid)?;
        Ok(Self { uid, gid: entry.as_ref().map_or(Gid::from_raw(number), |user| user.gid), entry })
    }
}

/// The group with this name, or else with this number.
///
/// # Errors
/// `ENOENT` if there is no such group; otherwise the error of the group database.
pub fn find_group(name: &str) -> nix::Result<Gid> {
    match Group::from_name(name)? {
        Some(group) => Ok(group.gid),
        None => name.parse().map(Gid::from_raw).map_err(|_| Errno::ENOENT),
    }
}
