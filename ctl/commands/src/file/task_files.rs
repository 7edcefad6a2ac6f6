//! The files of tasks in a service file: reads their `source`, and checks their templates.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceEntry;
use muster_core::spec::task_file::MAX_SERVICE_FILES_BYTES;
use muster_core::spec::validate::SpecError;

use crate::console;
use crate::local;

/// The local files that were read, by the positions of the task and of its file.
pub type Sources = BTreeMap<(usize, usize), String>;

/// A local file and a line in it.
pub type Place = (String, usize);

/// The path of a file's key for messages. Files have no name, so they are numbered from 1.
fn key(task: &str, index: usize, name: &str) -> String {
    format!("task.{task}.files.#{}.{name}", index + 1)
}

/// Replaces each `source` with `content`. Relative paths start at `directory`.
pub fn read_sources(service: &mut ServiceEntry, directory: &Path) -> Result<Sources, SpecError> {
    let mut sources = Sources::new();
    let mut room = MAX_SERVICE_FILES_BYTES;
    for (position, task) in service.task.iter_mut().enumerate() {
        let name = task.name.as_ref().map_or_else(|| format!("#{}", position + 1), ToString::to_string);
        for (index, file) in task.files.iter_mut().enumerate().filter(|(_, file)| file.content.is_none()) {
            let Some(source) = file.source.take() else { continue };
            let path = directory.join(source);
            let content = read(&path, room).map_err(|(problem, remedy)| SpecError {
                path: key(&name, index, "source"),
                problem: format!("{path:?} {problem}"),
                remedy,
            })?;
            room -= content.len();
            file.content = Some(content);
            sources.insert((position, index), path.display().to_string());
        }
    }
    Ok(sources)
}

/// Reads at most `room` bytes of text. An error is the problem and its remedy.
fn read(path: &Path, room: usize) -> Result<String, (String, &'static str)> {
    if console::is_captured() {
        return Err(("cannot be read over HTTP".to_owned(), "send the text as 'content'"));
    }
    let unreadable = |error: std::io::Error| {
        (format!("cannot be read: {error}"), "name a readable file, relative to the service file")
    };
    // Opening a named pipe would block.
    if !local::metadata(path).map_err(unreadable)?.is_file() {
        return Err((
            "is not a regular file".to_owned(),
            "declare each file in its own [[service.task.files]]",
        ));
    }
    let mut bytes = Vec::new();
    let limit = u64::try_from(room).unwrap_or(u64::MAX).saturating_add(1);
    local::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes)).map_err(unreadable)?;
    if bytes.len() > room {
        let remedy = "the files of a service may have 512 KiB in total; install larger files on the hosts";
        return Err(("is too large".to_owned(), remedy));
    }
    String::from_utf8(bytes).map_err(|error| {
        let problem = format!("is not UTF-8 text (at byte {})", error.utf8_error().valid_up_to());
        (problem, "convert it to UTF-8; install binary files on the hosts")
    })
}

/// Checks all templates. The error of one that was read from a local file comes with its place there.
pub fn check_templates(spec: &ServiceSpec, sources: &Sources) -> Result<(), (Option<Place>, SpecError)> {
    for (position, task) in spec.tasks.iter().enumerate() {
        for (index, file) in task.files.iter().enumerate() {
            // Over HTTP the check runs in the agent. The hosts report the errors of larger templates.
            if console::is_captured() && file.content.len() > muster_template::QUICK_CHECK_BYTES {
                continue;
            }
            if console::is_abandoned() {
                return Ok(());
            }
            let Err(error) = muster_template::check(file) else { continue };
            let place =
                sources.get(&(position, index)).map(|source| (source.clone(), error.line.unwrap_or(1)));
            let (name, problem) = match place {
                Some(_) => ("source", error.problem),
                None => ("content", format!("template of {:?}: {error}", file.path)),
            };
            let remedy = "correct the template; enclose literal braces in {% raw %} and {% endraw %}";
            return Err((place, SpecError { path: key(task.name.as_str(), index, name), problem, remedy }));
        }
    }
    Ok(())
}
