//! Passes secrets to a container as in-memory files. They are mounted individually and removed from the host once the
//! container runs; the mounts remain until it exits.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use serde_json::{Value, json};

use super::launcher;

/// The candidate directories; one is used only if it is in memory.
const PLACES: [&str; 2] = ["/run", "/dev/shm"];
/// The directory of the files in the container.
const INSIDE: &str = "/run/secrets";

/// The prefix and suffix of their folders' names.
const BEGINNING: &str = "muster-";
const ENDING: &str = ".secrets";

/// The secret files, which are removed on drop.
pub struct SecretFiles {
    directory: Option<PathBuf>,
    /// Locked while a container is being started with the files.
    held: Option<Flock<File>>,
    names: Vec<String>,
}

impl SecretFiles {
    /// Writes the files for the container of this name.
    pub fn write(container: &str, secrets: &BTreeMap<String, String>) -> io::Result<Self> {
        let mut files = Self { directory: None, held: None, names: secrets.keys().cloned().collect() };
        let is_in_memory =
            |place: &&&str| statfs(**place).is_ok_and(|known| known.filesystem_type() == TMPFS_MAGIC);
        let Some(place) = PLACES.iter().find(is_in_memory) else {
            let nowhere = || io::Error::other("neither /run nor /dev/shm is an in-memory file system");
            return if secrets.is_empty() { Ok(files) } else { Err(nowhere()) };
        };
        remove_abandoned(Path::new(place))?;
        if secrets.is_empty() {
            return Ok(files);
        }
        let directory = Path::new(place).join(format!("{container}{ENDING}"));
        files.held = Some(make(&directory)?);
        files.directory = Some(directory.clone());
        for (name, value) in secrets {
            let mut file = OpenOptions::new().write(true).create_new(true).open(directory.join(name))?;
            file.write_all(value.as_bytes())?;
            // Regardless of the umask.
            file.set_permissions(Permissions::from_mode(0o444))?;
        }
        Ok(files)
    }

    /// Adds the mounts of the files to the container's description.
    pub fn put_into(&self, container: &mut Value) {
        let Some(binds) = container["HostConfig"]["Binds"].as_array_mut() else { return };
        let Some(directory) = &self.directory else { return };

        let bind = |name: &String| {
            let inside = if name == launcher::FILE {
                launcher::FILE_INSIDE.to_owned()
            } else {
                format!("{INSIDE}/{name}")
            };
            json!(format!("{}:{inside}:ro,z", directory.join(name).display()))
        };
        binds.extend(self.names.iter().map(bind));
    }
}

impl Drop for SecretFiles {
    fn drop(&mut self) {
        // The next start tries again.
        let _removed = self.directory.take().map(std::fs::remove_dir_all);
        drop(self.held.take());
    }
}

/// Creates and locks a folder that no other user can enter. The files in it must be readable by the container's user.
fn make(directory: &Path) -> io::Result<Flock<File>> {
    loop {
        DirBuilder::new().mode(0o700).create(directory)?;
        let folder = match File::open(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            folder => folder?,
        };
        let held = Flock::lock(folder, FlockArg::LockExclusive).map_err(|(_, error)| error)?;
        // Another starting runner may have just removed it as abandoned.
        if held.metadata()?.nlink() > 0 {
            return Ok(held);
        }
    }
}

/// Removes the folders of runners that were killed while starting any container.
fn remove_abandoned(place: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(place)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_ours = name.to_str().is_some_and(|name| name.starts_with(BEGINNING) && name.ends_with(ENDING));
        let Some(folder) = is_ours.then(|| File::open(entry.path()).ok()).flatten() else { continue };
        let Ok(_held) = Flock::lock(folder, FlockArg::LockExclusiveNonblock) else { continue };
        match std::fs::remove_dir_all(entry.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_secret_directories_are_removed() {
        let place = tempfile::tempdir().unwrap();
        let at = |name: &str| place.path().join(name);
        let held = make(&at("muster-shop-0-web.secrets")).unwrap();
        drop(make(&at("muster-shop-0-db.secrets")).unwrap());
        std::fs::write(at("muster-shop-0-db.secrets/word"), "s3cret").unwrap();
        std::fs::create_dir(at("other.secrets")).unwrap();
        remove_abandoned(place.path()).unwrap();
        let is_there = ["muster-shop-0-web.secrets", "muster-shop-0-db.secrets", "other.secrets"];
        assert_eq!(is_there.map(|name| at(name).exists()), [true, false, true]);
        drop(held);
    }
}
