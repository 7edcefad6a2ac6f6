//! Switches to the task's user and group. This runs in the task's own process just before the exec, so that a slow directory
//! service delays only this task.

use std::ffi::CString;

use nix::errno::Errno;
use nix::unistd::{Gid, Uid, User, initgroups, setgid, setgroups, setuid};

use super::child::Failure;
use crate::account::{self, HostUser};
use crate::protocol::TaskSpec;

/// The name of a start step whose failure the guard reports as a specific refusal.
pub(crate) const FIND_USER: &str = "find the user";
/// See [`FIND_USER`].
pub(crate) const FIND_GROUP: &str = "find the group";
/// See [`FIND_USER`].
pub(crate) const BECOME_USER: &str = "become the user";

/// The user and group that a task runs as.
pub(crate) struct Identity {
    uid: Uid,
    gid: Gid,
    /// The user database entry, needed for supplementary groups. A numeric user without an entry has none.
    user: Option<User>,
}

impl Identity {
    /// Looks up the user and group. Returns `None` if the task keeps the guard's.
    pub(crate) fn find(spec: &TaskSpec) -> Result<Option<Self>, Failure> {
        let group = spec.group.as_deref().map(find_group).transpose()?;
        let identity = match &spec.user {
            None if group.is_none() => return Ok(None),
            None => Self { uid: Uid::effective(), gid: Gid::effective(), user: None },
            Some(user) => find_user(user)?,
        };
        Ok(Some(Self { gid: group.unwrap_or(identity.gid), ..identity }))
    }

    /// Returns the user's environment variables, such as `HOME`. Must be called before [`Self::assume`].
    pub(crate) fn variables(&self) -> Vec<(&'static str, String)> {
        match &self.user {
            Some(user) => variables_of(user),
            // Only the group differs from the guard's.
            None if self.uid == Uid::effective() => own_variables(),
            None => Vec::new(),
        }
    }

    /// Returns the UID and GID.
    pub(crate) const fn ids(&self) -> (Uid, Gid) {
        (self.uid, self.gid)
    }

    /// Switches permanently to this identity. With `keep_rights`, root's capabilities are retained until they are dropped explicitly.
    pub(crate) fn assume(&self, keep_rights: bool) -> Result<(), Failure> {
        if (self.uid, self.gid) == (Uid::effective(), Gid::effective()) && !self.uid.is_root() {
            return Ok(());
        }
        let failed = |errno| Failure { step: BECOME_USER.to_owned(), errno };
        let groups = match &self.user {
            Some(user) => {
                let name = CString::new(user.name.as_str()).map_err(|_| failed(Errno::EINVAL))?;
                initgroups(&name, self.gid)
            }
            None => setgroups(&[self.gid]),
        };
        if keep_rights {
            nix::sys::prctl::set_keepcaps(true).map_err(failed)?;
        }
        groups.and_then(|()| setgid(self.gid)).and_then(|()| setuid(self.uid)).map_err(failed)
    }
}

/// Returns the environment variables of the guard's own user, or none if it has no entry in the user database.
pub(crate) fn own_variables() -> Vec<(&'static str, String)> {
    let user = User::from_uid(Uid::effective()).ok().flatten();
    user.as_ref().map(variables_of).unwrap_or_default()
}

fn variables_of(user: &User) -> Vec<(&'static str, String)> {
    vec![
        ("HOME", user.dir.to_string_lossy().into_owned()),
        ("LOGNAME", user.name.clone()),
        ("SHELL", user.shell.to_string_lossy().into_owned()),
        ("USER", user.name.clone()),
    ]
}

fn find_user(name: &str) -> Result<Identity, Failure> {
    let found = HostUser::find(name).map_err(|errno| Failure { step: FIND_USER.to_owned(), errno })?;
    Ok(Identity { uid: found.uid, gid: found.gid, user: found.entry })
}

fn find_group(name: &str) -> Result<Gid, Failure> {
    account::find_group(name).map_err(|errno| Failure { step: FIND_GROUP.to_owned(), errno })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{STRANGER, as_root, become_stranger};

    fn find(user: Option<u32>, group: Option<u32>) -> Option<Identity> {
        let [user, group] = [user, group].map(|number| number.map(|number| number.to_string()));
        Identity::find(&TaskSpec { user, group, ..Default::default() }).unwrap()
    }

    #[test]
    fn group_alone_keeps_the_user_and_an_unknown_uid_has_no_home() {
        crate::fixture::apart(|| {
            let found = find(None, Some(STRANGER)).unwrap();
            assert_eq!(
                (found.ids(), found.variables()),
                ((Uid::effective(), STRANGER.into()), own_variables())
            );
            assert!(find(Some(STRANGER), None).unwrap().variables().is_empty() && find(None, None).is_none());
        });
    }

    #[test]
    fn unprivileged_guard_accepts_its_own_user() {
        as_root(|| {
            become_stranger();
            assert_eq!(find(Some(STRANGER), None).unwrap().assume(false), Ok(()));
        });
    }
}
