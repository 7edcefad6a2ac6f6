//! Differences between two service specs as text.

use muster_view::change::Change;
use serde_json::Value;

/// As lines for people, without their indentation.
pub fn lines(change: &Change) -> impl Iterator<Item = String> {
    let line = |mark: &str, value: &Option<Value>| {
        value.as_ref().map(|value| format!("{mark} {} = {value}", change.key))
    };
    [line("-", &change.before), line("+", &change.after)].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_change_is_shown_as_a_diff() {
        let shown = |before, after| lines(&Change { key: "k".to_owned(), before, after }).collect::<Vec<_>>();
        assert_eq!(shown(None, Some(json!(2))), ["+ k = 2"]);
        assert_eq!(shown(Some(json!(5)), None), ["- k = 5"]);
        assert_eq!(
            shown(Some(json!(["a", "x y"])), Some(json!(["b"]))),
            [r#"- k = ["a","x y"]"#, r#"+ k = ["b"]"#]
        );
    }
}
