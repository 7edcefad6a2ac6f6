//! Writes and removes the files of a task.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::directory::{Content, Entry, open_directory};
use super::{Action, Failure, File, Job, Layout, owner};

/// The maximum size of an installed file that is copied to the candidates.
const MAX_COPIED_BYTES: u64 = 16 << 20;

fn failed(declared: Option<&str>, verb: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(declared, format!("cannot {verb} {}: {error}", path.display()))
}

/// Creates the task's directories. Other users can reach a task's files, subject to their modes, but not a container's.
pub(super) fn create_directories(layout: &Layout) -> Result<(), Failure> {
    let private = layout.private();
    let create = || {
        open_directory(&private, true)?;
        fs::set_permissions(
            &private,
            Permissions::from_mode(if layout.is_container { 0o700 } else { 0o711 }),
        )?;
        // An agent that creates the run directory itself makes it private. Its other entries have their own permissions.
        let mode = fs::metadata(&layout.run_dir)?.permissions().mode();
        if mode & 0o011 != 0o011 {
            fs::set_permissions(&layout.run_dir, Permissions::from_mode(mode | 0o011))?;
        }
        open_directory(&layout.installed().relative, true).map(drop)
    };
    create().map_err(failed(None, "create", &private))
}

/// Writes the complete set of files, as it would be after the job, for the validation commands.
pub(super) fn candidates(job: &Job) -> Result<(), Failure> {
    remove_candidates(&job.layout)?;
    let installed = job.layout.installed();
    let candidates = job.layout.candidates();
    open_directory(&candidates.relative, true).map_err(failed(None, "create", &candidates.relative))?;
    for file in &job.files {
        let current = installed.locate(&file.path);
        let path = candidates.locate(&file.path);
        let bytes = match &file.content {
            Some(content) => content.as_str().as_bytes().to_vec(),
            None => Entry::open(&current, false)
                .and_then(|entry| entry.read(MAX_COPIED_BYTES))
                .map_err(failed(Some(&file.path), "read", &current))?,
        };
        let bytes = match String::from_utf8(bytes) {
            Ok(text) => with_candidate_paths(text, job).into_bytes(),
            Err(error) => error.into_bytes(),
        };
        let content = content(job, file, &bytes)?;
        let written = Entry::open(&path, true).and_then(|entry| entry.replace(&content));
        written.map_err(failed(Some(&file.path), "write", &path))?;
    }
    Ok(())
}

/// Makes references between the files lead to the candidates. A container has the candidates at the final paths.
fn with_candidate_paths(text: String, job: &Job) -> String {
    if job.layout.is_container {
        return text;
    }
    let visible = job.layout.visible();
    let candidates = job.layout.candidates();
    let absolute = job.files.iter().filter(|file| job.layout.is_on_host(&file.path));
    let absolute = absolute.map(|file| (file.path.clone(), candidates.locate(&file.path)));
    let paths = absolute.chain([(visible.relative.display().to_string(), candidates.relative.clone())]);
    paths.fold(text, |text, (from, to)| replace_path(&text, &from, &to.display().to_string()))
}

/// Replaces a path where it is not part of a longer name.
fn replace_path(text: &str, from: &str, to: &str) -> String {
    let is_name = |c: char| c.is_alphanumeric() || "._-".contains(c);
    let mut replaced = String::new();
    let mut copied = 0;
    for (start, _) in text.match_indices(from) {
        let end = start + from.len();
        if !text[..start].ends_with(is_name) && !text[end..].starts_with(is_name) {
            replaced.extend([&text[copied..start], to]);
            copied = end;
        }
    }
    replaced + &text[copied..]
}

pub(super) fn remove_candidates(layout: &Layout) -> Result<(), Failure> {
    remove_tree(&layout.staging())
}

/// Installs the files that have new content.
pub(super) fn files(job: &Job) -> Result<(), Failure> {
    let layout = &job.layout;
    remove_obsolete(job)?;
    if job.action == Action::Create {
        remove_tree(&layout.public())?;
        remove_tree(&layout.private())?;
        create_directories(layout)?;
    }
    for file in &job.files {
        let Some(text) = &file.content else { continue };
        let path = layout.installed().locate(&file.path);
        let content = content(job, file, text.as_str().as_bytes())?;
        let written = Entry::open(&path, true).and_then(|entry| {
            if layout.is_on_host(&file.path) {
                entry.take_over()?;
            } else if file.path.starts_with('/') {
                return entry.overwrite(&content);
            }
            entry.replace(&content)
        });
        written.map_err(failed(Some(&file.path), "write", &path))?;
    }
    Ok(())
}

/// Removes the task's directories and the obsolete files.
///
/// # Errors
/// If a file or directory cannot be removed.
pub fn remove(job: &Job) -> Result<(), Failure> {
    remove_tree(&job.layout.public())?;
    remove_tree(&job.layout.private())?;
    for directory in job.layout.instance.ancestors().take(2) {
        let _used_by_other_tasks = fs::remove_dir(directory);
    }
    remove_obsolete(job)
}

fn remove_obsolete(job: &Job) -> Result<(), Failure> {
    job.obsolete.iter().try_for_each(|declared| {
        let path = Path::new(declared);
        let removed = Entry::open(path, false).and_then(|entry| entry.give_back());
        unless_missing(removed).map_err(failed(Some(declared), "remove", path))
    })
}

fn remove_tree(directory: &Path) -> Result<(), Failure> {
    unless_missing(fs::remove_dir_all(directory)).map_err(failed(None, "remove", directory))
}

fn unless_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn content<'a>(job: &Job, file: &File, bytes: &'a [u8]) -> Result<Content<'a>, Failure> {
    let owner = owner::of_file(file, &job.account, job.layout.is_container)
        .map_err(|reason| Failure::new(Some(&file.path), reason))?;
    Ok(Content { bytes, mode: file.mode, owner })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_paths_are_replaced() {
        let text = "include /etc/a; /etc/a/b \"/etc/a\" /etc/a.d /srv/etc/a /etc/a";
        assert_eq!(replace_path(text, "/etc/a", "/x"), "include /x; /x/b \"/x\" /etc/a.d /srv/etc/a /x");
    }
}
