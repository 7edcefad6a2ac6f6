//! Differences between two service specs as text.

use std::time::Duration;

use muster_view::change::Change;
use serde_json::Value;
use similar::{ChangeTag, TextDiff};

use crate::output::{Paint, Screen};

/// The number of unchanged lines before and after each difference in a file.
const CONTEXT_LINES: usize = 2;
/// The time after which a longer diff is accepted instead of the shortest one.
const DIFF_LIMIT: Duration = Duration::from_secs(1);

/// Renders changes as indented lines. Control characters are escaped.
pub fn text(changes: &[Change], screen: &Screen) -> String {
    let render = |line: String| {
        let paint = match line.chars().next() {
            Some('+') => Paint::Good,
            Some('-') => Paint::Bad,
            _ => Paint::Plain,
        };
        // Tabs are common in files, and safe on a terminal.
        let parts: Vec<String> = line.split('\t').map(|part| paint.on(part, screen)).collect();
        format!("    {}\n", parts.join("\t"))
    };
    changes.iter().flat_map(lines).map(render).collect()
}

fn lines(change: &Change) -> Vec<String> {
    let [before, after] = [&change.before, &change.after].map(|side| side.as_ref().and_then(Value::as_str));
    let (before, after) = (before.unwrap_or_default(), after.unwrap_or_default());
    if change.is_of_file() && (before.contains('\n') || after.contains('\n')) {
        return by_line(&change.key, before, after);
    }
    let line = |mark: &str, value: &Option<Value>| {
        value.as_ref().map(|value| format!("{mark} {} = {value}", change.key))
    };
    [line("-", &change.before), line("+", &change.after)].into_iter().flatten().collect()
}

/// A unified diff under a heading.
fn by_line(key: &str, before: &str, after: &str) -> Vec<String> {
    let [before, after] = [before, after].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let diff = TextDiff::configure().timeout(DIFF_LIMIT).diff_slices(&before, &after);
    let mut lines = vec![format!("~ {key}")];
    for hunk in diff.unified_diff().context_radius(CONTEXT_LINES).iter_hunks() {
        lines.push(format!("  {}", hunk.header()));
        for line in hunk.iter_changes() {
            let mark = match line.tag() {
                ChangeTag::Delete => '-',
                ChangeTag::Insert => '+',
                ChangeTag::Equal => ' ',
            };
            let text = line.value();
            lines.push(format!("{mark} {}", text.trim_end_matches('\n')));
            if !text.ends_with('\n') {
                lines.push("\\ no newline at end of file".to_owned());
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_is_shown_as_a_diff() {
        let shown = |before, after| lines(&Change { key: "k".to_owned(), before, after });
        assert_eq!(shown(None, Some(json!(2))), ["+ k = 2"]);
        assert_eq!(shown(Some(json!(5)), None), ["- k = 5"]);
        assert_eq!(
            shown(Some(json!(["a", "x y"])), Some(json!(["b"]))),
            [r#"- k = ["a","x y"]"#, r#"+ k = ["b"]"#]
        );
    }

    #[test]
    fn a_file_is_compared_by_line_with_control_characters_escaped() {
        let change = Change {
            key: r#"task.main.files."a".content"#.to_owned(),
            before: Some(json!("1\n2\n3\n4\n")),
            after: Some(json!("1\n2\n3\n\t\u{1b}[31m4\r")),
        };
        let shown = text(&[change], &Screen { wide: false, colour: false, now_ms: 0 });
        let expected = [
            r#"~ task.main.files."a".content"#,
            "  @@ -2,3 +2,3 @@",
            "  2",
            "  3",
            "- 4",
            "+ \t\\u{1b}[31m4\\r",
            "\\ no newline at end of file",
        ];
        assert_eq!(shown, expected.map(|line| format!("    {line}\n")).concat());
    }
}
