//! Generates the tables of `docs/reference/json.md` and `docs/reference/events.md`: the output of `-o json`, and the kinds of
//! events. They are built from the doc comments and compared with the pages, which `just reference` writes. The same holds for
//! the HTTP reference, the OpenAPI document and the kinds of problems.

#[path = "reference/http_coverage.rs"]
mod http_coverage;
#[path = "reference/http_page.rs"]
mod http_page;
#[path = "reference/problems.rs"]
mod problems;

use std::collections::BTreeMap;
use std::fs;
use std::mem;
use std::path::{Path, PathBuf};

/// A type that is printed.
struct Object {
    about: String,
    /// Whether it is serialised as its only field.
    is_transparent: bool,
    fields: Vec<Field>,
}

struct Field {
    name: String,
    kind: String,
    about: String,
    attributes: String,
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository")
}

/// The text of all source files below a directory.
fn sources(directory: PathBuf) -> String {
    let entries = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    let text = |path: PathBuf| match path.extension() {
        Some(_) => fs::read_to_string(&path).expect("a source file"),
        None => sources(path),
    };
    entries.map(text).collect()
}

/// All types that can be printed, by name.
fn objects(source: &str) -> BTreeMap<String, Object> {
    let mut found = BTreeMap::new();
    let (mut comment, mut attributes) = (Vec::new(), String::new());
    let mut open: Option<(String, Object)> = None;
    for line in source.lines() {
        let code = line.trim();
        if let Some(text) = code.strip_prefix("/// ") {
            comment.push(text);
            continue;
        }
        if code.starts_with("#[") {
            attributes.push_str(code);
            continue;
        }
        let (about, attributes) = (mem::take(&mut comment).join(" "), mem::take(&mut attributes));
        let code = code.trim_start_matches("pub ");
        if let Some(head) = code.strip_prefix("struct ").filter(|_| attributes.contains("Serialize")) {
            let is_transparent = attributes.contains("serde(transparent)");
            let mut object = Object { about, is_transparent, fields: Vec::new() };
            let (name, only) = head.split_once(['(', ' ']).expect("a struct with fields");
            if let Some(kind) = only.strip_suffix(");") {
                let kind = kind.trim_start_matches("pub ").to_owned();
                let [name, about, attributes] = [const { String::new() }; 3];
                object.fields.push(Field { name, kind, about, attributes });
            }
            open = Some((name.to_owned(), object));
        } else if let (Some((_, object)), Some((name, kind))) = (&mut open, code.split_once(": ")) {
            let kind = kind.trim_end_matches(',').to_owned();
            object.fields.push(Field { name: name.to_owned(), kind, about, attributes });
        }
        if line == "}" || line.ends_with(");") {
            found.extend(open.take());
        }
    }
    found
}

/// Changes the type of each field that holds a status enum to `String`, which is its type in JSON.
fn erase_status_enums(objects: &mut BTreeMap<String, Object>) {
    let source = fs::read_to_string(repository().join("node/view/src/state.rs")).expect("the status enums");
    let names: Vec<&str> =
        source.lines().filter_map(|line| line.trim().strip_prefix("enum ")?.split(' ').next()).collect();
    for field in objects.values_mut().flat_map(|object| &mut object.fields) {
        if names.contains(&bare(&field.kind)) || field.attributes.contains("with = \"String\"") {
            field.kind = field.kind.replace(bare(&field.kind), "String");
        }
    }
}

/// The name of a type without its wrappers and path.
fn bare(kind: &str) -> &str {
    let inner = kind.rsplit(['<', ':']).next().unwrap_or_default();
    inner.trim_end_matches('>')
}

/// The JSON type of a Rust type.
fn in_json(kind: &str) -> String {
    let inside = |around: &str| kind.strip_prefix(around).and_then(|rest| rest.strip_suffix('>'));
    if let Some(kind) = inside("Option<") {
        return format!("{} or null", in_json(kind));
    }
    if let Some(kind) = inside("Box<") {
        return in_json(kind);
    }
    if let Some(kind) = inside("Vec<") {
        return format!("list of {}", in_json(kind));
    }
    let text = match kind {
        "String" | "&'static str" => "text",
        "u32" | "u64" | "usize" | "i32" | "i64" | "f64" => "number",
        "[u32; 2]" => "two numbers",
        "bool" => "true or false",
        "Value" => "any",
        "Map<String, Value>" => "object",
        "BTreeMap<String, String>" => "object of texts",
        "BTreeMap<String, u32>" => "object of numbers",
        "ServiceEntry" => "service, as in a [service file](service-file.md#keys)",
        "ServiceFile" => "[service file](service-file.md#keys)",
        _ => return format!("[{0}](#{1})", bare(kind), bare(kind).to_lowercase()),
    };
    text.to_owned()
}

fn row(field: &Field) -> String {
    let Field { name, kind, about, attributes } = field;
    let kind = in_json(kind);
    if attributes.contains("serde(flatten)") {
        return format!("| … | all fields of {kind} | {about} |\n");
    }
    let absent = if attributes.contains("skip_serializing_if") { ", left out when empty" } else { "" };
    format!("| `{name}` | {kind}{absent} | {about} |\n")
}

/// The objects that subcommands print, and all objects nested in them.
fn fields() -> String {
    let source = ["node/view/src", "ctl/commands/src", "ctl/http/src"]
        .map(|directory| sources(repository().join(directory)))
        .concat();
    let mut known = objects(&source);
    erase_status_enums(&mut known);
    let printed = source.lines().filter_map(|line| line.strip_prefix("impl View for ")?.strip_suffix(" {"));
    let mut left: Vec<&str> = printed.collect();
    let mut verbs = Vec::new();
    for &name in &left {
        let object = &known[name];
        assert!(object.about.starts_with('`'), "the comment of {name} begins with the verbs that print it");
        let shown = if object.is_transparent { &object.fields[0].kind } else { name };
        verbs.push(format!("| {} | {} |\n", object.about.trim_end_matches('.'), in_json(shown)));
    }
    verbs.sort();
    let mut sections = BTreeMap::new();
    while let Some(name) = left.pop() {
        let Some(object) = known.get(name).filter(|_| !sections.contains_key(name)) else { continue };
        let serialized = object.fields.iter().filter(|field| !field.attributes.contains("serde(skip)"));
        let serialized: Vec<&Field> = serialized.collect();
        left.extend(serialized.iter().map(|field| bare(&field.kind)));
        let silent = serialized.iter().find(|field| field.about.is_empty() && !object.is_transparent);
        assert!(silent.is_none(), "{name}.{} needs a comment", silent.map_or("", |field| &field.name));
        let rows: String = serialized.into_iter().map(row).collect();
        let table =
            format!("\n### {name}\n\n{}\n\n| field | type | meaning |\n|---|---|---|\n{rows}", object.about);
        sections.insert(name, if object.is_transparent { String::new() } else { table });
    }
    let sections: String = sections.into_values().collect();
    format!("| verb | prints |\n|---|---|\n{}\n## Objects\n{sections}", verbs.concat())
}

/// The kinds of events.
fn kinds() -> String {
    let source = fs::read_to_string(repository().join("node/core/src/event.rs")).expect("the events");
    let (_, list) = source.split_once("\nevent_kinds! {\n").expect("the list of kinds");
    let (mut rows, mut comment) = (String::new(), Vec::new());
    for line in list.lines().map(str::trim).take_while(|line| *line != "}") {
        match line.strip_prefix("/// ") {
            Some(text) => comment.push(text),
            None => {
                let about = mem::take(&mut comment).join(" ");
                rows.push_str(&format!("| `{}` | {about} |\n", line.trim_end_matches(',')));
            }
        }
    }
    format!("| kind | what happened |\n|---|---|\n{rows}")
}

/// Compares the generated part of a page with the expected text, or writes it.
#[track_caller]
fn settle(page: &str, text: &str) {
    let path = repository().join("docs/reference").join(page);
    let old = fs::read_to_string(&path).expect("the page");
    let (before, rest) = old.split_once("<!-- generated -->\n").expect("where the generated part begins");
    let (_, after) = rest.split_once("<!-- end of generated -->\n").expect("where it ends");
    let new = format!("{before}<!-- generated -->\n{text}<!-- end of generated -->\n{after}");
    settle_file(page, &new);
}

/// Compares a whole file with the expected text, or writes it.
#[track_caller]
fn settle_file(page: &str, new: &str) {
    let path = repository().join("docs/reference").join(page);
    if std::env::var("MUSTER_WRITE_DOCS").is_ok_and(|value| value == "1") {
        fs::write(&path, new).expect("the page to be written");
    } else {
        let old = fs::read_to_string(&path).expect("the page");
        assert!(old == new, "docs/reference/{page} is not up to date: run 'just reference'");
    }
}

#[test]
fn json_fields_match_the_reference_page() {
    settle("json.md", &fields());
}

#[test]
fn event_kinds_match_the_reference_page() {
    settle("events.md", &kinds());
}

#[test]
fn the_openapi_document_is_current() {
    settle_file("openapi.json", &format!("{:#}\n", muster_http::api::openapi::document()));
}

#[test]
fn the_http_reference_is_current() {
    let commands =
        http_coverage::COMMANDS_WITHOUT_ROUTE.iter().map(|(name, why)| format!("| `{name}` | {why} |\n"));
    let flags = http_coverage::FLAGS_WITHOUT_PARAMETER.iter();
    let flags = flags.map(|(name, flag, why)| format!("| `{name} --{flag}` | {why} |\n"));
    let rows: String = commands.chain(flags).collect();
    let routes = http_page::render(&muster_http::api::openapi::document());
    settle(
        "http-api.md",
        &format!("{routes}\n## Commands without a route\n\n| Command | Reason |\n|---|---|\n{rows}"),
    );
}
