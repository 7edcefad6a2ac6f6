//! Finds the settings of the new version that name files in the old data directory, which `--finish` deletes.

use std::fs;
use std::path::Path;

use muster_core::promotion::Settings;

use crate::replica::backend::Error;
use crate::replica::postgres::{Layout, adopt, config};

/// Refuses settings that depend on `old`. `files` is the directory with the server's own configuration files.
pub(super) fn check(old: &Path, new: &Layout, settings: &Settings, files: &Path) -> Result<(), Error> {
    let mut values = Vec::new();
    if let Some(tls) = &new.spec.tls {
        values.extend(
            [&tls.certificate, &tls.key].into_iter().chain(&tls.ca).map(|it| ("tls".to_owned(), it.clone())),
        );
    }
    if let Some((archive, restore)) = &new.spec.archive {
        values.extend([
            ("archive_command".to_owned(), archive.clone()),
            ("restore_command".to_owned(), restore.clone()),
        ]);
    }
    values.extend(
        settings.parameters.iter().map(|(name, value)| (format!("the parameter {name}"), value.clone())),
    );
    let repository = new.spec.settings.copy.pgbackrest.as_ref();
    values.extend(repository.and_then(|it| it.config.clone()).map(|path| ("pgbackrest".to_owned(), path)));
    values.extend(settings.hba.iter().map(|line| ("hba".to_owned(), line.clone())));
    for name in ["postgresql.conf", "postgresql.auto.conf"] {
        let text = adopt::flatten(&files.join(name), 0).unwrap_or_default();
        for line in String::from_utf8_lossy(&text).lines() {
            let parameter = config::parameter_name(line);
            if !parameter.is_empty() {
                values.push((format!("{parameter} in {name}"), line.to_owned()));
            }
        }
    }
    match values.into_iter().find(|(_, value)| names_file_in(value, old)) {
        Some((setting, _)) => Err(Error::Failed(format!(
            "{setting} names a file in {}, which is deleted when the upgrade is finished; move the file out of that directory \
             on every host, and change the setting",
            old.display()
        ))),
        None => Ok(()),
    }
}

/// Whether a word of the text is a path into the directory, also through a symbolic link.
fn names_file_in(text: &str, directory: &Path) -> bool {
    let resolved = fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned());
    let words = text.split(|c: char| c.is_whitespace() || "'\"=,:;@<>|&()".contains(c)).map(Path::new);
    words.filter(|path| path.is_absolute()).any(|path| {
        let real = path.ancestors().find_map(|existing| fs::canonicalize(existing).ok());
        path.starts_with(directory) || real.is_some_and(|real| real.starts_with(&resolved))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_counts_if_it_leads_into_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let old = root.path().join("db");
        fs::create_dir(&old).unwrap();
        std::os::unix::fs::symlink(&old, root.path().join("link")).unwrap();
        let names = |text: &str| names_file_in(&text.replace("ROOT", root.path().to_str().unwrap()), &old);
        for text in [
            "ROOT/db/server.crt",
            "ssl_ca_file = 'ROOT/db/ca'",
            "x --pg1-path=ROOT/db y",
            "cp %p ROOT/link/%f",
        ] {
            assert!(names(text), "{text}");
        }
        for text in ["ROOT/db18/server.crt", "ROOT/db.muster/x", "server.crt", "ROOT"] {
            assert!(!names(text), "{text}");
        }
    }
}
