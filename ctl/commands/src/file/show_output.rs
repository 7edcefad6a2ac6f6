//! Accepts the output of `service show -o json` or `-o yaml` as a service file, by extracting the specs.

use muster_text::{Node, Value};

/// These two keys distinguish the output of `service show` from a service file.
const DECLARED: &str = "spec";
const SEEN: &str = "instances";

/// Extracts a service file from the output of `service show`. Any other document is returned unchanged.
pub fn declared(root: Node) -> Node {
    let is_shown = |node: &Node| node.member(DECLARED).is_some() && node.member(SEEN).is_some();
    let line = root.line;
    let shown = match root.value {
        Value::List(all) if !all.is_empty() && all.iter().all(is_shown) => all,
        _ if is_shown(&root) => vec![root],
        _ => return root,
    };
    let specs = shown.into_iter().filter_map(|service| {
        let Value::Table(members) = service.value else { return None };
        members.into_iter().find_map(|(key, spec)| (key == DECLARED).then_some(spec))
    });
    let services = Node { line, value: Value::List(specs.collect()) };
    Node { line, value: Value::Table(vec![("service".to_owned(), services)]) }
}
