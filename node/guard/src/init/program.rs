//! Explains why an existing program cannot be executed. The errno alone is misleading: for a script whose interpreter is missing,
//! the kernel reports "No such file or directory".
//!
//! This runs in the task's own process, which may block on disk I/O.

use std::fs::{File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

/// The number of bytes that the kernel reads to find the interpreter.
const HEAD_BYTES: u64 = 256;
const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
const UTF16_MARKS: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// The contents of a script's `#!` line.
struct Interpreter {
    path: String,
    argument: String,
}

impl Interpreter {
    /// Parses the line as the kernel does, so the CR of a Windows line ending becomes part of the last word.
    fn of(head: &[u8]) -> Option<Self> {
        let line = head.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
        let line = String::from_utf8_lossy(line);
        let blanks = [' ', '\t'];
        let line = line.trim_matches(blanks);
        let (path, argument) = line.split_once(blanks).unwrap_or((line, ""));
        Some(Self { path: path.to_owned(), argument: argument.trim_matches(blanks).to_owned() })
    }

    /// Returns the program name if the line has the simple form `#!/usr/bin/env NAME`.
    fn looked_up(&self) -> Option<&str> {
        let is_env = Path::new(&self.path).file_name().is_some_and(|name| name == "env");
        if !is_env {
            return None;
        }

        let word = self.argument.as_str();
        let is_plain_name = !word.is_empty() && !word.starts_with('-') && !word.contains([' ', '\t', '=']);
        is_plain_name.then_some(word)
    }
}

/// The interpreter that a script names.
pub(crate) fn interpreter_of(path: &Path) -> Option<PathBuf> {
    Some(Interpreter::of(&head_of(path)?)?.path.into())
}

/// Checks before the exec that `env` can find the script's interpreter. Otherwise the error would appear only in the task's log.
pub(crate) fn fault_before(path: &Path, search: &str) -> Option<String> {
    let interpreter = Interpreter::of(&head_of(path)?)?;
    let word = interpreter.looked_up()?;
    let is_there = |directory: &str| may_execute(&Path::new(directory).join(word));
    if search.split(':').any(is_there) {
        return None;
    }
    Some(missing(path, word, "which is not found in PATH"))
}

/// Explains a failed exec. Returns `None` if there is nothing to add to `errno`.
pub(super) fn fault_after(path: &Path, errno: Errno) -> Option<String> {
    if path.is_dir() {
        return Some(format!("'{}' is a directory", path.display()));
    }
    let head = head_of(path)?;
    let interpreter = Interpreter::of(&head);
    match errno {
        Errno::ENOENT => Some(match interpreter {
            Some(Interpreter { path: name, .. }) => missing(path, &name, "which does not exist on this host"),
            None => {
                format!(
                    "'{}' was built for another system: its loader does not exist on this host",
                    path.display()
                )
            }
        }),
        Errno::EACCES if may_execute(path) => {
            interpreter.map(|found| missing(path, &found.path, "which is not executable"))
        }
        Errno::ENOEXEC => Some(not_a_program(path, &head)),
        _ => None,
    }
}

fn missing(path: &Path, interpreter: &str, why: &str) -> String {
    let path = path.display();
    match interpreter.strip_suffix('\r') {
        Some(name) => format!(
            "'{path}' has Windows line endings (CR LF), so the CR becomes part of its interpreter's name '{name}': \
             save it with Unix line endings (LF)"
        ),
        None => format!("the first line of '{path}' names the interpreter '{interpreter}', {why}"),
    }
}

fn not_a_program(path: &Path, head: &[u8]) -> String {
    let path = path.display();
    if head.is_empty() {
        format!("'{path}' is empty")
    } else if head.starts_with(UTF8_MARK) || UTF16_MARKS.iter().any(|mark| head.starts_with(mark)) {
        format!(
            "'{path}' begins with a byte order mark, which hides its first line: save it as UTF-8 without one"
        )
    } else if head.contains(&0) {
        format!("'{path}' is not an executable for this CPU architecture")
    } else {
        format!("'{path}' has no interpreter line, such as #!/bin/sh")
    }
}

fn may_execute(path: &Path) -> bool {
    path.is_file() && access(path, AccessFlags::X_OK).is_ok()
}

/// Reads the start of the file. Returns `None` if it is unreadable, as an execute-only program is.
fn head_of(path: &Path) -> Option<Vec<u8>> {
    // Do not block: the path may be a FIFO.
    let file: File = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    Some(head)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn exec_failure_is_explained_by_its_cause() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run");
        let plain = directory.path().join("plain");
        std::fs::write(&plain, "").unwrap();
        let names_plain = format!("#!{}\n", plain.display());
        for (content, errno, part) in [
            (
                &b"#!/no/such/python -u\nprint()\n"[..],
                Errno::ENOENT,
                "'/no/such/python', which does not exist",
            ),
            (b"#! /no/such/shell\t-e", Errno::ENOENT, "'/no/such/shell', which does not exist"),
            (
                b"#!/bin/sh\r\necho\r\n",
                Errno::ENOENT,
                "(CR LF), so the CR becomes part of its interpreter's name '/bin/sh'",
            ),
            (b"\x7fELF\x02\x01\x01\0", Errno::ENOENT, "its loader does not exist"),
            (names_plain.as_bytes(), Errno::EACCES, "plain', which is not executable"),
            (b"\x7fELF\x02\x01\x01\0", Errno::ENOEXEC, "not an executable for this CPU architecture"),
            (b"echo hello\n", Errno::ENOEXEC, "no interpreter line"),
            (b"\xef\xbb\xbf#!/bin/sh\n", Errno::ENOEXEC, "byte order mark"),
            (b"\xff\xfe#\0!\0", Errno::ENOEXEC, "byte order mark"),
            (b"", Errno::ENOEXEC, "is empty"),
        ] {
            std::fs::write(&path, content).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
            let fault = fault_after(&path, errno).unwrap_or_default();
            assert!(fault.contains(part), "{part}: {fault}");
        }
        assert_eq!(fault_after(&path, Errno::ETXTBSY), None);
        assert_eq!(fault_after(&directory.path().join("nothing"), Errno::ENOENT), None);
        crate::fixture::write_program(&path, "#!/bin/sh\n", 0o644);
        assert_eq!(fault_after(&path, Errno::EACCES), None, "its own permission is missing");
        assert!(fault_after(directory.path(), Errno::EACCES).unwrap().ends_with("is a directory"));
    }

    #[test]
    fn env_shebang_interpreter_is_checked_before_exec() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run");
        let fault = |first_line: &str| {
            std::fs::write(&path, format!("{first_line}\n")).unwrap();
            fault_before(&path, "/no/such/directory:/usr/bin:/bin")
        };
        for fine in
            ["#!/usr/bin/env sh", "#!/bin/sh", "#!/usr/bin/env -S sh -e", "#!/usr/bin/env A=b sh", "", "#!"]
        {
            assert_eq!(fault(fine), None, "{fine}");
        }
        assert!(
            fault("#!/usr/bin/env no-such-python")
                .unwrap()
                .contains("'no-such-python', which is not found in PATH")
        );
        assert!(fault("#!/usr/bin/env sh\r").unwrap().contains("(CR LF)"));
    }
}
