//! Finds a unit and its drop-ins where systemd does.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// The unit search path, highest precedence first (systemd.unit(5)).
pub(super) const FOLDERS: [&str; 10] = [
    "/etc/systemd/system.control",
    "/run/systemd/system.control",
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator.late",
];

/// A unit and its files.
#[derive(Clone, Debug)]
pub struct Found {
    /// Its name, with its suffix and the instance of a template.
    pub name: String,
    /// Its file, followed by its drop-ins.
    pub files: Vec<(PathBuf, String)>,
}

/// Finds a unit by its file, or by a name as `systemctl` accepts it. A masked unit is found behind its mask, which applies only
/// to systemd.
///
/// # Errors
/// If there is no such unit, or it cannot be read.
pub fn find(unit: &str) -> io::Result<Found> {
    find_in(unit, &FOLDERS.map(PathBuf::from))
}

pub(super) fn find_in(unit: &str, folders: &[PathBuf]) -> io::Result<Found> {
    let path = Path::new(unit);
    let is_file = path.is_file();
    let name = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
    let name = if is_file || name.contains('.') { name } else { format!("{name}.service") };
    let mut names: Vec<String> = std::iter::once(name.clone()).chain(template_of(&name)).collect();

    let is_own = |path: &PathBuf| path.exists() && !is_mask(path);
    let mut candidates = names.iter().flat_map(|name| folders.iter().map(move |folder| folder.join(name)));
    let main = if is_file { Some(path.to_owned()) } else { candidates.find(is_own) };
    let main = main
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such file or unit exists on this host"))?;
    let mut files = vec![(main.clone(), read_text(&main)?)];

    // An alias is the same unit, and its drop-ins may be under either name.
    let real = main.canonicalize()?.file_name().map(|name| name.to_string_lossy().into_owned());
    let is_unit = |real: &String| Path::new(real).extension() == Path::new(&name).extension();
    let real = real.filter(|real| !is_file && !real.contains('@') && is_unit(real) && !names.contains(real));
    names.extend(real.clone());
    if !is_file {
        names.extend(aliases(&main, folders));
    }

    // The most specific directory comes first.
    let prefixes = names.iter().flat_map(|name| {
        let stem = name.split('@').next().unwrap_or(name);
        stem.rmatch_indices('-').map(move |(at, _)| format!("{}.service", &stem[..=at]))
    });
    let general: Vec<String> = prefixes.chain(["service".to_owned()]).collect();
    names.extend(general);

    let mut folders = folders.to_vec();
    if is_file && let Some(beside) = main.parent() {
        folders.push(beside.to_owned());
    }
    for path in drop_ins(&names, &folders)? {
        let text = read_text(&path)?;
        files.push((path, text));
    }
    Ok(Found { name: real.unwrap_or(name), files })
}

/// As in systemd, a comment may be in another encoding, so that a unit runs here if it runs there.
fn read_text(path: &Path) -> io::Result<String> {
    let bytes = std::fs::read(path)?;
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(&bytes);
    for (number, line) in (1..).zip(text.lines()) {
        if has_errors
            && line.contains(char::REPLACEMENT_CHARACTER)
            && !line.trim_start().starts_with(['#', ';'])
        {
            let path = path.display();
            return Err(io::Error::other(format!(
                "{path}: line {number}: is not valid UTF-8; convert the file with iconv"
            )));
        }
    }
    Ok(text.into_owned())
}

/// The names of the links to a unit. A link names its unit even if that is masked.
fn aliases(main: &Path, folders: &[PathBuf]) -> Vec<String> {
    let Some(unit) = main.canonicalize().ok().and_then(|path| path.file_name().map(ToOwned::to_owned)) else {
        return Vec::new();
    };
    let entries = folders.iter().filter_map(|folder| folder.read_dir().ok()).flatten().flatten();
    let links = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_symlink()));
    let own = links.filter(|link| {
        link.path().read_link().is_ok_and(|target| target.file_name() == Some(unit.as_os_str()))
    });
    // A link to a template is an instance of it.
    own.map(|link| link.file_name().to_string_lossy().into_owned())
        .filter(|name| !name.contains('@'))
        .collect()
}

/// The file of `a@b.service` is `a@.service`, unless that instance has one of its own.
fn template_of(name: &str) -> Option<String> {
    let (prefix, rest) = name.split_once('@')?;
    let (instance, ending) = rest.rsplit_once('.')?;
    (!instance.is_empty()).then(|| format!("{prefix}@.{ending}"))
}

/// Whether a file masks the unit.
pub(super) fn is_mask(path: &Path) -> bool {
    path.canonicalize().is_ok_and(|path| path == Path::new("/dev/null"))
        || path.metadata().is_ok_and(|file| file.len() == 0)
}

/// The drop-ins, sorted by name. Of several with the same name, the one with the highest precedence is used.
fn drop_ins(names: &[String], folders: &[PathBuf]) -> io::Result<Vec<PathBuf>> {
    let mut found: BTreeMap<std::ffi::OsString, PathBuf> = BTreeMap::new();
    for folder in
        folders.iter().flat_map(|folder| names.iter().map(move |name| folder.join(format!("{name}.d"))))
    {
        if !folder.is_dir() {
            continue;
        }
        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            if entry.path().extension().is_some_and(|ending| ending == "conf") {
                found.entry(entry.file_name()).or_insert_with(|| entry.path());
            }
        }
    }
    Ok(found.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_found_by_name_with_its_drop_ins_in_order() {
        let dir = tempfile::tempdir().unwrap();
        let (etc, lib) = (dir.path().join("etc"), dir.path().join("lib"));
        let write = |path: PathBuf, text: &str| {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write(lib.join("app@.service"), "main");
        write(lib.join("app@.service.d/20-b.conf"), "overridden");
        write(etc.join("app@.service.d/20-b.conf"), "b");
        write(etc.join("app@x.service.d/10-a.conf"), "a");
        write(etc.join("app@x.service.d/notes"), "");
        std::os::unix::fs::symlink("/dev/null", etc.join("off.service")).unwrap();
        std::os::unix::fs::symlink("/dev/null", etc.join("masked.service")).unwrap();
        write(lib.join("masked.service"), "behind the mask");
        std::os::unix::fs::symlink(lib.join("masked.service"), etc.join("alias.service")).unwrap();
        write(etc.join("masked.service.d/a.conf"), "changed");
        let folders = [etc.clone(), lib.clone()];
        let found = find_in("app@x", &folders).unwrap();
        let texts: Vec<&str> = found.files.iter().map(|(_, text)| text.as_str()).collect();
        assert_eq!((found.name.as_str(), texts), ("app@x.service", vec!["main", "a", "b"]));
        assert!(find_in("off", &folders).is_err() && find_in("none.service", &folders).is_err());
        for name in ["masked", "alias.service"] {
            let found = find_in(name, &folders).unwrap();
            let texts: Vec<&str> = found.files.iter().map(|(_, text)| text.as_str()).collect();
            assert_eq!((found.name.as_str(), texts), ("masked.service", vec!["behind the mask", "changed"]));
        }
        write(etc.join("alias.service.d/b.conf"), "by alias");
        write(lib.join("service.d/c.conf"), "of all");
        assert_eq!(find_in("masked", &folders).unwrap().files.len(), 4);
        std::fs::remove_dir_all(lib.join("service.d")).unwrap();
        let by_path = find_in(lib.join("app@.service").to_str().unwrap(), &folders).unwrap();
        assert_eq!(by_path.files.len(), 2);
    }
}
