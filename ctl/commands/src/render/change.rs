//! Differences between two service specs as text.

use std::time::Duration;

use muster_view::change::Change;
use serde_json::Value;
use similar::{ChangeTag, TextDiff};
use tokio::time::Instant;

use crate::output::{Paint, Screen};

/// The number of unchanged lines before and after each difference in a file.
const CONTEXT_LINES: usize = 2;
/// The time after which a longer diff is accepted instead of the shortest one.
const DIFF_LIMIT: Duration = Duration::from_secs(1);
/// The time for all diffs of a plan, after which longer ones are accepted instead of the shortest.
const PLAN_DIFF_LIMIT: Duration = Duration::from_secs(2);
/// The number of lines that a plan shows for one key or file.
const MAX_LINES_PER_KEY: usize = 200;
/// The number of lines of all diffs of a plan.
const MAX_LINES_PER_PLAN: usize = 5000;
/// The number of characters that a plan shows of one line.
const MAX_LINE_CHARACTERS: usize = 1000;

/// The remaining lines and time for the diffs of a plan.
#[derive(Debug)]
pub struct DiffBudget {
    lines: usize,
    deadline: Instant,
}

impl Default for DiffBudget {
    fn default() -> Self {
        Self { lines: MAX_LINES_PER_PLAN, deadline: Instant::now() + PLAN_DIFF_LIMIT }
    }
}

impl DiffBudget {
    /// The lines of the changes of one service. Every omission is marked.
    pub fn lines(&mut self, changes: &[Change]) -> Vec<String> {
        let mut shown = Vec::new();
        for (at, change) in changes.iter().enumerate() {
            if self.lines == 0 {
                shown.push(format!("... changed keys not shown: {}", changes.len() - at));
                break;
            }
            let all = lines_within(change, self.deadline.saturating_duration_since(Instant::now()));
            let count = all.len().min(MAX_LINES_PER_KEY).min(self.lines);
            self.lines -= count;
            shown.extend(all.iter().take(count).map(|line| shortened(line)));
            if count < all.len() {
                shown.push(format!("... lines not shown: {}", all.len() - count));
            }
        }
        shown
    }
}

fn shortened(line: &str) -> String {
    let mut characters = line.chars();
    let start: String = characters.by_ref().take(MAX_LINE_CHARACTERS).collect();
    match characters.count() {
        0 => start,
        rest => format!("{start} ... characters not shown: {rest}"),
    }
}

/// Renders changes as indented lines. Control characters are escaped.
pub fn text(changes: &[Change], screen: &Screen) -> String {
    painted(&changes.iter().flat_map(lines).collect::<Vec<_>>(), screen)
}

/// Indents and colours the lines of a diff. Control characters are escaped.
pub fn painted(lines: &[String], screen: &Screen) -> String {
    let render = |line: &String| {
        let paint = match line.chars().next() {
            Some('+') => Paint::Good,
            Some('-') => Paint::Bad,
            _ => Paint::Plain,
        };
        // Tabs are common in files, and safe on a terminal.
        let parts: Vec<String> = line.split('\t').map(|part| paint.on(part, screen)).collect();
        format!("    {}\n", parts.join("\t"))
    };
    lines.iter().map(render).collect()
}

/// The lines of one change. Added lines begin with `+`, and removed lines with `-`.
pub fn lines(change: &Change) -> Vec<String> {
    lines_within(change, DIFF_LIMIT)
}

fn lines_within(change: &Change, limit: Duration) -> Vec<String> {
    let [before, after] = [&change.before, &change.after].map(|side| side.as_ref().and_then(Value::as_str));
    let before = before.unwrap_or_default();
    let after = after.unwrap_or_default();
    if change.is_of_file() && (before.contains('\n') || after.contains('\n')) {
        return by_line(&change.key, before, after, limit);
    }
    let line = |mark: &str, value: &Option<Value>| {
        value.as_ref().map(|value| format!("{mark} {} = {value}", change.key))
    };
    [line("-", &change.before), line("+", &change.after)].into_iter().flatten().collect()
}

/// A unified diff under a heading.
fn by_line(key: &str, before: &str, after: &str, limit: Duration) -> Vec<String> {
    let [before, after] = [before, after].map(|text| text.split_inclusive('\n').collect::<Vec<_>>());
    let diff = TextDiff::configure().timeout(limit).diff_slices(&before, &after);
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
    fn the_diffs_of_a_plan_are_bounded() {
        let file = |content: String| Change {
            key: r#"task.main.files."a".content"#.to_owned(),
            before: None,
            after: Some(content.into()),
        };
        let mut budget = DiffBudget::default();
        let wide = budget.lines(&[file(format!("{}\n", "\u{e9}".repeat(MAX_LINE_CHARACTERS)))]);
        assert!(wide[2].ends_with("\u{e9} ... characters not shown: 2"), "{wide:?}");
        let long = vec![file("x\n".repeat(300)); 30];
        let shown = budget.lines(&long);
        assert_eq!(shown[MAX_LINES_PER_KEY], "... lines not shown: 102");
        assert_eq!(shown.last().unwrap(), "... changed keys not shown: 5");
        assert_eq!(budget.lines(&long), ["... changed keys not shown: 30"]);
    }

    #[test]
    fn a_file_is_compared_by_line_with_control_characters_escaped() {
        let change = Change {
            key: r#"task.main.files."a".content"#.to_owned(),
            before: Some(json!("1\n2\n3\n4\n")),
            after: Some(json!("1\n2\n3\n\t\u{1b}[31m4\r")),
        };
        let shown = text(&[change], &Screen { wide: false, width: None, colour: false, now_ms: 0 });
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
