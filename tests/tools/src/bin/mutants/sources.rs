//! Changes as cargo-mutants lists them, written into sources: each function becomes a choice among its own body and the
//! changed ones.

use std::cmp::Reverse;

use serde::Deserialize;

/// A change, as `cargo mutants --list --json --diff` tells it.
#[derive(Debug, Deserialize)]
pub struct Change {
    pub name: String,
    pub package: String,
    pub file: String,
    pub diff: String,
    function: Option<Function>,
    span: Span,
    replacement: String,
}

#[derive(Debug, Deserialize)]
struct Function {
    return_type: String,
    span: Span,
}

#[derive(Debug, Deserialize)]
struct Span {
    start: Place,
    end: Place,
}

/// Both begin at 1.
#[derive(Debug, Deserialize)]
struct Place {
    line: usize,
    column: usize,
}

/// A function, and the changes in it with their numbers.
struct Body<'a> {
    brace: usize,
    end: usize,
    changes: Vec<(u32, &'a Change)>,
}

/// What is appended to the root of a changed crate.
pub const CHOICE: &str = r#"
/// The number of the change that is on. Those of the calling function are marked in `MUT_REACHED`, once.
#[doc(hidden)]
pub fn change_that_is_on(is_marked: &std::sync::atomic::AtomicBool, here: &[u32]) -> u32 {
    static ASKED: std::sync::OnceLock<(u32, Option<String>)> = std::sync::OnceLock::new();
    let (on, marks) = ASKED.get_or_init(|| {
        let on = std::env::var("MUT").ok().and_then(|number| number.parse().ok());
        (on.unwrap_or(0), std::env::var("MUT_REACHED").ok())
    });
    if let Some(marks) = marks && !is_marked.swap(true, std::sync::atomic::Ordering::Relaxed) {
        // A link takes no descriptor.
        here.iter().for_each(|number| drop(std::os::unix::fs::symlink(".", format!("{marks}/{number}"))));
    }
    *on
}
"#;
/// What each changed function begins with.
const IS_MARKED: &str =
    "static IS_MARKED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);";

/// A source with changes of its own, and the numbers of those that are in it: constants, constant functions and those that
/// return a type without a name can't choose.
pub fn with_changes(source: &str, changes: &[(u32, &Change)]) -> (String, Vec<u32>) {
    let bodies = bodies(source, changes);
    let (mut text, mut written, mut since) = (String::new(), Vec::new(), 0);
    for body in &bodies {
        text += &source[since..body.brace];
        let here: Vec<u32> = body.changes.iter().map(|(number, _)| *number).collect();
        text += &format!("{{ {IS_MARKED}match crate::change_that_is_on(&IS_MARKED, &{here:?}) {{");
        for (number, change) in &body.changes {
            let (from, to) = (offset(source, &change.span.start), offset(source, &change.span.end));
            let (before, after) = (&source[body.brace..from], &source[to..body.end]);
            text += &format!("\n{}\n{number} => {before}{}{after}", mark(*number), change.replacement);
            written.push(*number);
        }
        text += &format!("\n{}\n_ => {} }} }}", mark(0), &source[body.brace..body.end]);
        since = body.end;
    }
    (text + &source[since..], written)
}

/// The change that a line of such a source belongs to.
pub fn change_at(source: &str, line: usize) -> Option<u32> {
    let above =
        source.lines().take(line).filter_map(|line| line.strip_prefix("/*change ")?.strip_suffix("*/"));
    above.last()?.parse().ok().filter(|number| *number > 0)
}

fn mark(number: u32) -> String {
    format!("/*change {number}*/")
}

/// The outermost functions that are changed, in their order.
fn bodies<'a>(source: &str, changes: &[(u32, &'a Change)]) -> Vec<Body<'a>> {
    let place = |(number, change): &(u32, &'a Change)| {
        let function = change.function.as_ref().filter(|function| !function.return_type.contains("impl "))?;
        let (start, end) = (offset(source, &function.span.start), offset(source, &function.span.end));
        Some((start, Reverse(end), *number, *change))
    };
    let mut placed: Vec<_> = changes.iter().filter_map(place).collect();
    placed.sort_by_key(|(start, end, number, _)| (*start, *end, *number));
    let mut bodies: Vec<Body<'a>> = Vec::new();
    for (start, Reverse(end), number, change) in placed {
        match bodies.last_mut() {
            Some(outer) if start < outer.end => outer.changes.push((number, change)),
            _ => bodies.extend(brace(&source[start..end]).map(|brace| Body {
                brace: start + brace,
                end,
                changes: vec![(number, change)],
            })),
        }
    }
    bodies
}

/// Where a function's body begins: behind comments, attributes and the signature. `None`: it is a constant one.
fn brace(function: &str) -> Option<usize> {
    let (mut depth, mut line_at) = (0, 0);
    for line in function.split_inclusive('\n') {
        let code = if line.trim_start().starts_with("//") { "" } else { line };
        for (at, letter) in code.char_indices() {
            match letter {
                '(' | '[' => depth += 1,
                ')' | ']' => depth -= 1,
                '{' if depth == 0 => return Some(line_at + at),
                _ if code[at..].starts_with("const fn ") => return None,
                _ => {}
            }
        }
        line_at += line.len();
    }
    None
}

fn offset(source: &str, place: &Place) -> usize {
    let line = source.split_inclusive('\n').take(place.line - 1).map(str::len).sum::<usize>();
    line + source[line..].chars().take(place.column - 1).map(char::len_utf8).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SOURCE: &str = r#"const A: u8 = 1 + 1;
/// Says {so}.
#[allow(clippy::x, reason = "{}")]
fn outer(of: [u8; 2]) -> bool {
    fn inner() -> bool { 'é' > 'e' }
    inner()
}
const fn fixed() -> u8 { 1 + 2 }
"#;

    fn change(function: Option<[usize; 4]>, at: [usize; 4], replacement: &str) -> Change {
        let span = |[line, column, to_line, to_column]: [usize; 4]| json!({ "start": { "line": line, "column": column }, "end": { "line": to_line, "column": to_column } });
        let function = function.map(|at| json!({ "return_type": "-> bool", "span": span(at) }));
        let change = json!({
            "name": "", "package": "", "file": "", "diff": "",
            "function": function, "span": span(at), "replacement": replacement,
        });
        serde_json::from_value(change).unwrap()
    }

    #[test]
    fn each_change_is_a_choice_of_its_function() {
        let (outer, fixed) = (Some([2, 1, 7, 2]), Some([8, 1, 8, 33]));
        let changes = [
            change(None, [1, 17, 1, 18], "-"),
            change(Some([5, 5, 5, 37]), [5, 30, 5, 31], "<"),
            change(outer, [5, 5, 6, 12], "true"),
            change(fixed, [8, 28, 8, 29], "-"),
        ];
        let numbered: Vec<(u32, &Change)> = (1..).zip(&changes).collect();
        let (text, written) = with_changes(SOURCE, &numbered);
        assert_eq!(written, [3, 2]);
        assert_eq!(
            text.replace(IS_MARKED, ""),
            r#"const A: u8 = 1 + 1;
/// Says {so}.
#[allow(clippy::x, reason = "{}")]
fn outer(of: [u8; 2]) -> bool { match crate::change_that_is_on(&IS_MARKED, &[3, 2]) {
/*change 3*/
3 => {
    true
}
/*change 2*/
2 => {
    fn inner() -> bool { 'é' < 'e' }
    inner()
}
/*change 0*/
_ => {
    fn inner() -> bool { 'é' > 'e' }
    inner()
} } }
const fn fixed() -> u8 { 1 + 2 }
"#
        );
        let at = |line| change_at(&text, line);
        assert_eq!([at(4), at(7), at(11), at(16), at(20)], [None, Some(3), Some(2), None, None]);
    }
}
