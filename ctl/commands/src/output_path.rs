//! Resolves an `--out` path (through symlinks, or to a device or pipe) and writes a secret to it.

use std::fs::{Metadata, OpenOptions};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::local;

/// The kernel's limit on following symlinks.
const MAX_LINKS: usize = 40;

/// The resolved destination of the path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutputPath {
    /// Standard output: `-` or `/dev/stdout`.
    Stdout,
    /// A device, a pipe or an open file. Output is appended.
    Stream(PathBuf),
    /// A regular file, which may not exist yet.
    File {
        /// With all symlinks resolved.
        path: PathBuf,
        exists: bool,
    },
}

impl OutputPath {
    /// Resolves the path. For an HTTP client, the destination is always the response.
    pub fn of(path: &Path) -> Self {
        if crate::console::is_captured() {
            return Self::Stdout;
        }
        let found = local::metadata(path).ok();
        if path == Path::new("-") || found.as_ref().is_some_and(is_stdout) {
            return Self::Stdout;
        }
        let end = followed(path);
        let is_stream = found.as_ref().is_some_and(|found| !found.is_file() && !found.is_dir());
        if is_stream || end.starts_with("/proc") {
            return Self::Stream(path.to_owned());
        }
        Self::File { path: end, exists: found.is_some() }
    }

    /// Writes a secret. A file is readable only by its owner from its creation, and replaces an older one atomically. Without
    /// `replaces`, it must not exist.
    ///
    /// # Errors
    /// Any I/O error. Not intended for [`Self::Stdout`], which goes through the printer.
    pub fn write_secret(&self, text: &str, replaces: bool) -> std::io::Result<()> {
        let mut options = OpenOptions::new();
        match self {
            Self::Stdout => std::io::stdout().lock().write_all(text.as_bytes()),
            Self::Stream(path) => local::open_with(options.append(true), path)?.write_all(text.as_bytes()),
            Self::File { path, .. } => {
                options.write(true).create_new(true).mode(0o600);
                if !replaces {
                    return local::open_with(&options, path)?.write_all(text.as_bytes());
                }
                let mut partial = path.as_os_str().to_owned();
                partial.push(format!(".{}", std::process::id()));
                let partial = Path::new(&partial);
                let mut file = local::open_with(&options, partial)?;
                let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
                written.and_then(|()| local::rename(partial, path)).inspect_err(|_| {
                    // An error in removing the partial file would hide the original error.
                    let _left = local::remove_file(partial);
                })
            }
        }
    }
}

fn is_stdout(found: &Metadata) -> bool {
    let stdout = std::io::stdout().as_fd().try_clone_to_owned().map(std::fs::File::from);
    let stdout = stdout.and_then(|stdout| stdout.metadata());
    stdout.is_ok_and(|stdout| (stdout.dev(), stdout.ino()) == (found.dev(), found.ino()))
}

/// Resolves all symlinks, whether or not the target exists. A link in `/proc` refers to an open file, and is not followed.
fn followed(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        if let Ok(folder) = local::canonicalize(folder)
            && let Some(name) = path.file_name()
        {
            path = folder.join(name);
        }
        let target = if path.starts_with("/proc") { None } else { local::read_link(&path).ok() };
        let Some(target) = target else { break };
        path = path.parent().unwrap_or(Path::new("/")).join(target);
    }
    path
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn symlinks_are_kept_and_their_target_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (root, at) = (dir.path().canonicalize().unwrap(), |name: &str| dir.path().join(name));
        fs::create_dir(at("kept")).unwrap();
        symlink("kept/real", at("second")).unwrap();
        symlink("second", at("first")).unwrap();
        let out = OutputPath::of(&at("first"));
        assert_eq!(out, OutputPath::File { path: root.join("kept/real"), exists: false });
        out.write_secret("one", true).unwrap();
        let out = OutputPath::of(&at("first"));
        assert_eq!(out, OutputPath::File { path: root.join("kept/real"), exists: true });
        out.write_secret("two", true).unwrap();
        assert!(out.write_secret("three", false).is_err(), "it is there");
        assert!(at("first").is_symlink() && at("second").is_symlink());
        assert_eq!(fs::read_to_string(at("first")).unwrap(), "two");
        assert_eq!(fs::metadata(at("first")).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(OutputPath::of(&at("kept")).write_secret("x", true).is_err(), "a folder is no file");
        assert_eq!(fs::read_dir(&root).unwrap().count(), 3, "nothing is left behind");
    }

    #[test]
    fn pipes_devices_and_open_files_are_written_to() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("null");
        symlink("/dev/null", &link).unwrap();
        let out = OutputPath::of(&link);
        assert_eq!(out, OutputPath::Stream(link.clone()));
        out.write_secret("x", false).unwrap();
        assert!(link.is_symlink());

        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let reader = std::thread::spawn({
            let pipe = pipe.clone();
            move || fs::read_to_string(pipe).unwrap()
        });
        OutputPath::of(&pipe).write_secret("through", true).unwrap();
        assert_eq!(reader.join().unwrap(), "through");

        let file = dir.path().join("file");
        fs::write(&file, "before ").unwrap();
        let open = fs::File::open(&file).unwrap();
        let out = OutputPath::of(Path::new(&format!("/dev/fd/{}", open.as_raw_fd())));
        assert!(matches!(out, OutputPath::Stream(_)), "{out:?}");
        out.write_secret("after", true).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "before after");
    }

    #[test]
    fn stdout_has_several_names() {
        for name in ["-", "/dev/stdout", "/proc/self/fd/1"] {
            assert_eq!(OutputPath::of(Path::new(name)), OutputPath::Stdout, "{name}");
        }
    }
}
