//! Parses environment files (`env_file`) in the format of systemd's `EnvironmentFile=`: one `NAME=value` per line.
//!
//! The files are read with the guard's privileges in the task's own process, which may block on disk I/O.

use std::io;
use std::path::Path;

/// A larger file is assumed to be a mistake.
const BYTES_MAX: u64 = 1 << 20;

/// Returns the variables of these files in order, so that later ones override earlier ones. A path prefixed with `-` is optional.
///
/// # Errors
/// The path of a file that cannot be read, and the cause.
pub(super) fn read(paths: &[String]) -> Result<Vec<(String, String)>, (String, io::Error)> {
    read_with(paths, true)
}

/// Like [`read`]. Unless `allows_export`, an assignment with `export` before its name is skipped, as in systemd.
pub(crate) fn read_with(
    paths: &[String],
    allows_export: bool,
) -> Result<Vec<(String, String)>, (String, io::Error)> {
    let mut variables = Vec::new();
    for path in paths {
        let (path, may_be_missing) =
            path.strip_prefix('-').map_or((path.as_str(), false), |path| (path, true));
        match read_text(Path::new(path)) {
            Ok(text) => variables.extend(parse(&text, allows_export)),
            Err(error) if may_be_missing && error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err((path.to_owned(), error)),
        }
    }
    Ok(variables)
}

fn read_text(path: &Path) -> io::Result<String> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > BYTES_MAX {
        return Err(io::Error::other("it is not a regular file of at most 1 MiB"));
    }
    let bytes = std::fs::read(path)?;
    // As in systemd, a comment may be in another encoding.
    let is_comment = |line: &[u8]| matches!(line.trim_ascii_start().first(), Some(b'#' | b';'));
    if bytes.split(|byte| *byte == b'\n').any(|line| !is_comment(line) && std::str::from_utf8(line).is_err())
    {
        return Err(io::Error::other("it has a variable that is not valid UTF-8"));
    }
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.strip_prefix('\u{feff}').unwrap_or(&text).replace("\r\n", "\n"))
}

/// Ignores lines without a valid name and `=`, including comments that start with `#` or `;`.
fn parse(text: &str, allows_export: bool) -> Vec<(String, String)> {
    let mut letters = text.chars();
    let mut variables = Vec::new();
    while !letters.as_str().is_empty() {
        let line = letters.as_str().split('\n').next().unwrap_or_default();
        let name = line.split_once('=').map_or("", |(name, _)| name.trim());
        let exported = name.strip_prefix("export ").map(str::trim_start);
        let name = exported.unwrap_or(name);
        if !is_name(name) {
            letters.by_ref().take_while(|letter| *letter != '\n').for_each(drop);
            continue;
        }
        letters.by_ref().take_while(|letter| *letter != '=').for_each(drop);
        let value = value(&mut letters);
        if allows_export || exported.is_none() {
            variables.push((name.to_owned(), value));
        }
    }
    variables
}

fn is_name(name: &str) -> bool {
    let is_fine = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    name.chars().all(is_fine) && name.starts_with(|first: char| !first.is_ascii_digit())
}

/// Reads a value and its line ending. Quotes are special only at the start of a value, and a quoted value may span lines. A
/// backslash escapes the next character, including a newline.
fn value(letters: &mut std::str::Chars<'_>) -> String {
    let mut value = String::new();
    // The length of the value without trailing whitespace.
    let mut kept = 0;
    let mut is_quoted = true;
    while let Some(letter) = letters.next() {
        match letter {
            '\n' => break,
            '\'' if is_quoted => value.extend(letters.by_ref().take_while(|letter| *letter != '\'')),
            '"' if is_quoted => in_double_quotes(letters, &mut value),
            '\\' => {
                is_quoted = false;
                value.extend(letters.next().filter(|escaped| *escaped != '\n'));
            }
            ' ' | '\t' if is_quoted => continue,
            ' ' | '\t' => {
                value.push(letter);
                continue;
            }
            letter => {
                is_quoted = false;
                value.push(letter);
            }
        }
        kept = value.len();
    }
    value.truncate(kept);
    value
}

fn in_double_quotes(letters: &mut std::str::Chars<'_>, value: &mut String) {
    while let Some(letter) = letters.next() {
        match letter {
            '"' => return,
            '\\' => match letters.next() {
                Some('\n') | None => {}
                Some(escaped @ ('"' | '\\' | '$' | '`')) => value.push(escaped),
                Some(other) => value.extend(['\\', other]),
            },
            letter => value.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=b", &[("A", "b")][..]),
            ("# A=1\n; B=2\n\nC=3\n", &[("C", "3")]),
            ("A=b c  \nB =  d", &[("A", "b c"), ("B", "d")]),
            ("A=\"b  c \"\nB='d \"e\" \\'\n", &[("A", "b  c "), ("B", "d \"e\" \\")]),
            ("A=\"one\ntwo\"\nB=\"a\\\"b\\n\"", &[("A", "one\ntwo"), ("B", "a\"b\\n")]),
            ("JAVA_OPTS=-Dname=\"a b\" -Xmx1g", &[("JAVA_OPTS", "-Dname=\"a b\" -Xmx1g")]),
            ("A=one \\\n  two\nB=$HOME/x#y", &[("A", "one   two"), ("B", "$HOME/x#y")]),
            ("export A=1\nset -e\n1A=2\nA-B=3\nB=", &[("A", "1"), ("B", "")]),
            ("A=it's", &[("A", "it's")]),
            ("A=\"never closed", &[("A", "never closed")]),
        ] {
            let read = parse(text, true);
            let read: Vec<(&str, &str)> = read.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
            assert_eq!(read, expected, "{text:?}");
        }
        assert_eq!(parse("export A='1\nB=2'\nC=3", false), [("C".to_owned(), "3".to_owned())]);
    }

    #[test]
    fn a_missing_file_is_named_unless_it_may_be_missing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("env");
        std::fs::write(&path, "\u{feff}A=1\r\nB=2\r\n").unwrap();
        let (path, missing) = (path.display().to_string(), directory.path().join("no").display().to_string());
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let read_all =
            |paths: &[&str]| read(&paths.iter().map(|path| (*path).to_owned()).collect::<Vec<_>>());
        let optional = format!("-{missing}");
        assert_eq!(read_all(&[&optional, &path]).unwrap(), [pair("A", "1"), pair("B", "2")]);
        assert_eq!(read_all(&[&path, &missing]).unwrap_err().0, missing);
        assert!(read_all(&["/dev/zero"]).is_err());
        for (bytes, is_read) in [(BYTES_MAX, true), (BYTES_MAX + 1, false)] {
            std::fs::File::create(&path).unwrap().set_len(bytes).unwrap();
            assert_eq!(read_all(&[&path]).is_ok(), is_read, "{bytes}");
        }
    }
}
