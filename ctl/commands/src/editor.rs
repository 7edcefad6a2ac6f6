//! Opens a text in the operator's editor.

use std::io::Write;
use std::path::{Path, PathBuf};

use crate::failure::Failure;
use crate::local;

/// What is tried without VISUAL and EDITOR: the system's choice first.
const EDITORS: [&str; 5] = ["sensible-editor", "editor", "nano", "vim", "vi"];

/// A file of its own for the editor; removed at the end unless it is kept.
struct Draft(PathBuf);

/// What the operator made of a text.
pub struct Edited {
    /// What the file holds now, in the editor's encoding.
    pub bytes: Vec<u8>,
    draft: Draft,
}

impl Edited {
    /// Where it stands.
    pub fn path(&self) -> &Path {
        &self.draft.0
    }

    /// Leaves the file there, and says where: the operator's work is not lost because of a mistake in it.
    pub fn keep(self) -> PathBuf {
        let path = self.draft.0.clone();
        std::mem::forget(self.draft);
        path
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        // It may be gone already; a draft left behind does no harm.
        if let Err(error) = local::remove_file(&self.0) {
            drop(error);
        }
    }
}

/// The text as the operator left it. Beforehand it stands in a new file that only this user can read.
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

/// The user's own editor, else one that hosts have: sudo drops the variables.
fn editor() -> Result<String, Failure> {
    let wished = ["VISUAL", "EDITOR"].into_iter().filter_map(local::variable);
    if let Some(editor) = wished.into_iter().find(|editor| !editor.trim().is_empty()) {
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
