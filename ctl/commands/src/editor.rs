//! Opens a text in the operator's editor.

use std::io::Write;
use std::path::{Path, PathBuf};

use crate::failure::Failure;
use crate::local;

/// The editors that are tried if `VISUAL` and `EDITOR` are unset, starting with the system's default.
const EDITORS: [&str; 5] = ["sensible-editor", "editor", "nano", "vim", "vi"];

/// A temporary file for the editor; removed on drop unless it is kept.
struct Draft(PathBuf);

/// The result of editing a text.
pub struct Edited {
    /// The new contents of the file, in the editor's encoding.
    pub bytes: Vec<u8>,
    draft: Draft,
}

impl Edited {
    pub fn path(&self) -> &Path {
        &self.draft.0
    }

    /// Keeps the file and returns its path, so that a mistake in it does not cost the operator's edits.
    pub fn keep(self) -> PathBuf {
        let path = self.draft.0.clone();
        std::mem::forget(self.draft);
        path
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // The file may already be removed; a leftover draft is harmless.
        if let Err(error) = local::remove_file(&self.0) {
            drop(error);
        }
    }
}

/// Writes the text to a new file that only this user can read, opens it in the editor, and returns the result.
///
/// # Errors
/// When there is no editor, or it fails.
pub fn edit(name: &str, text: &str) -> Result<Edited, Failure> {
    let draft = Draft(write_draft(name, text)?);
    run(&editor()?, &draft.0)?;
    let bytes =
        local::read(&draft.0).map_err(|source| Failure::Io { doing: "reading the edited file", source })?;
    Ok(Edited { bytes, draft })
}

/// The user's own editor, or else a commonly installed one, because sudo drops the variables.
fn editor() -> Result<String, Failure> {
    let configured = ["VISUAL", "EDITOR"].into_iter().filter_map(local::variable);
    if let Some(editor) = configured.into_iter().find(|editor| !editor.trim().is_empty()) {
        return Ok(editor);
    }
    let path = local::variable_os("PATH").unwrap_or_default();
    let is_there =
        |name: &&&str| std::env::split_paths(&path).any(|folder| local::is_file(&folder.join(name)));
    let found = EDITORS.iter().find(is_there);
    found.map(|name| (*name).to_owned()).ok_or_else(|| {
        Failure::Editor(format!(
            "no editor found: set VISUAL or EDITOR, or install one of {}",
            EDITORS.join(", ")
        ))
    })
}

fn write_draft(name: &str, text: &str) -> Result<PathBuf, Failure> {
    use std::os::unix::fs::OpenOptionsExt;
    let random = getrandom::u64().unwrap_or_default();
    let failed = |source| Failure::Io { doing: "writing the file to edit", source };
    let path = local::temp_dir().map_err(failed)?.join(format!("musterctl-{name}-{random:016x}.toml"));
    let open = local::open_with(std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600), &path);
    open.and_then(|mut file| file.write_all(text.as_bytes())).map_err(failed)?;
    Ok(path)
}

/// The variable may hold arguments too, so the shell splits it, as git does.
fn run(editor: &str, path: &Path) -> Result<(), Failure> {
    let status = local::command("/bin/sh")
        .and_then(|mut shell| {
            shell.arg("-c").arg(format!("{editor} \"$1\"")).arg("editor").arg(path).status()
        })
        .map_err(|source| Failure::Io { doing: "starting the editor", source })?;
    if status.success() {
        Ok(())
    } else {
        Err(Failure::Editor(format!("nothing was changed: the editor failed ({status})")))
    }
}
