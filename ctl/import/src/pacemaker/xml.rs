//! XML elements that record which of their parts were converted.

use super::reasons;
use crate::credential::{self, HIDDEN};
use crate::mark::{self, Listing, Mark};

/// The maximum depth of elements. The XML parser is recursive, and a CIB needs about twelve levels.
const MAX_ELEMENT_DEPTH: usize = 64;
/// The maximum number of XML nodes, including the status section.
const MAX_XML_NODES: u32 = 1_000_000;

/// An element of the configuration.
#[derive(Debug)]
pub struct Element {
    /// The element's name.
    pub tag: String,
    /// The elements in it.
    pub children: Vec<Element>,
    /// Whether it was converted.
    pub mark: Mark,
    attributes: Vec<Attribute>,
}

#[derive(Debug)]
struct Attribute {
    name: String,
    value: String,
    mark: Mark,
}

/// Parses a CIB and returns its `configuration` element. Errors do not quote the text, which may hold passwords.
pub fn configuration(text: &str) -> Result<Element, String> {
    const EXPORT: &str = "export it with 'cibadmin --query > cib.xml'";
    if is_too_deep(text) {
        return Err(format!("elements are nested more than {MAX_ELEMENT_DEPTH} deep; {EXPORT}"));
    }

    let options = roxmltree::ParsingOptions { nodes_limit: MAX_XML_NODES, ..Default::default() };
    let document = roxmltree::Document::parse_with_options(text, options).map_err(|error| match error {
        roxmltree::Error::DtdDetected => format!("a CIB has no document type declaration; {EXPORT}"),
        roxmltree::Error::NodesLimitReached => {
            format!(
                "more than {MAX_XML_NODES} XML nodes; export it with 'cibadmin --query --scope configuration'"
            )
        }
        roxmltree::Error::UnexpectedEndOfStream
        | roxmltree::Error::UnclosedRootNode
        | roxmltree::Error::NoRootNode => {
            format!("the XML is incomplete; {EXPORT}")
        }
        other => format!("invalid XML at line {}, column {}; {EXPORT}", other.pos().row, other.pos().col),
    })?;

    let root = document.root_element();
    let found = if root.has_tag_name("configuration") {
        Some(root)
    } else if root.has_tag_name("cib") {
        root.children().find(|node| node.has_tag_name("configuration"))
    } else {
        None
    };
    found.map(Element::new).ok_or_else(|| format!("not a Pacemaker CIB: it has no <configuration>; {EXPORT}"))
}

fn is_too_deep(mut text: &str) -> bool {
    let mut depth = 0_usize;
    while let Some((_, rest)) = text.split_once('<') {
        let skipped = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>")];
        if let Some((body, end)) =
            skipped.iter().find_map(|(start, end)| Some((rest.strip_prefix(start)?, end)))
        {
            text = body.split_once(end).map_or("", |(_, after)| after);
            continue;
        }
        let mut quote = None;
        let Some((tag, after)) = rest.split_once(|c| {
            if quote == Some(c) {
                quote = None;
            } else if quote.is_none() && matches!(c, '"' | '\'') {
                quote = Some(c);
            }
            quote.is_none() && c == '>'
        }) else {
            return false;
        };
        depth = if tag.starts_with('/') {
            depth.saturating_sub(1)
        } else {
            depth + usize::from(!tag.ends_with('/'))
        };
        if depth > MAX_ELEMENT_DEPTH {
            return true;
        }
        text = after;
    }
    false
}

impl Element {
    fn new(node: roxmltree::Node<'_, '_>) -> Self {
        let attribute = |attribute: roxmltree::Attribute<'_, '_>| Attribute {
            name: attribute.name().to_owned(),
            value: attribute.value().to_owned(),
            mark: Mark::default(),
        };
        Self {
            tag: node.tag_name().name().to_owned(),
            children: node.children().filter(roxmltree::Node::is_element).map(Self::new).collect(),
            mark: Mark::default(),
            attributes: node.attributes().map(attribute).collect(),
        }
    }

    /// The element's ID, or an empty string.
    pub fn id(&self) -> &str {
        self.get("id").unwrap_or_default()
    }

    /// Reads an attribute without marking it.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.attributes
            .iter()
            .find(|attribute| attribute.name == name)
            .map(|attribute| attribute.value.as_str())
    }

    /// Converts an attribute if `parse` accepts its value.
    pub fn take_as<'a, T>(&'a self, name: &str, parse: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let attribute = self.attributes.iter().find(|attribute| attribute.name == name)?;
        parse(&attribute.value).inspect(|_| attribute.mark.convert())
    }

    /// Converts an attribute.
    pub fn take(&self, name: &str) -> Option<&str> {
        self.take_as(name, Some)
    }

    /// Converts an attribute if it has an accepted value. Returns whether it is absent or accepted.
    pub fn take_if(&self, name: &str, accepts: impl FnOnce(&str) -> bool) -> bool {
        self.get(name).is_none() || self.take_as(name, |value| accepts(value).then_some(())).is_some()
    }

    /// The children with this tag. They are not marked.
    pub fn all(&self, tag: &'static str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |child| child.tag == tag)
    }

    /// Adds a comment for this element if it was not converted, or else for its unconverted attributes and children.
    pub fn list_unconverted(&self, owner: &str, notes: &mut Vec<String>) {
        match self.mark.list() {
            Listing::Whole(reason) => {
                let key = if self.tag == "nvpair" { self.get("name").unwrap_or_default() } else { &self.tag };
                notes.push(mark::not_converted(
                    owner,
                    &self.quote(),
                    reason.as_deref().unwrap_or(reasons::of(key)),
                ));
            }
            Listing::Children => {
                let is_container = self.tag.ends_with("_attributes")
                    || matches!(self.tag.as_str(), "operations" | "cluster_property_set" | "nvpair");
                let label = self.get("uname").or(self.get("name")).unwrap_or(self.id());
                let owner = match self.tag.as_str() {
                    _ if is_container => owner.to_owned(),
                    "op" => format!("{owner}, op {label}"),
                    tag => mark::shortened(format!("{tag} {label}").trim_end()),
                };
                for attribute in self.attributes.iter().filter(|attribute| attribute.name != "id") {
                    if let Listing::Whole(_) = attribute.mark.list() {
                        let quote = pair(&attribute.name, &attribute.value);
                        notes.push(mark::not_converted(&owner, &quote, reasons::of(&attribute.name)));
                    }
                }
                self.children.iter().for_each(|child| child.list_unconverted(&owner, notes));
            }
            Listing::Nothing => {}
        }
    }

    /// The element on one line, without credentials and without the IDs of its children.
    fn quote(&self) -> String {
        let mut words = vec![self.tag.clone()];
        match (self.get("name"), self.get("value")) {
            (Some(name), Some(value)) if self.tag == "nvpair" => return pair(name, value),
            _ if self.tag == "op" => {}
            _ => words.extend(self.get("id").map(str::to_owned)),
        }
        self.quote_contents(&mut words);
        words.join(" ")
    }

    fn quote_contents(&self, words: &mut Vec<String>) {
        let subject = self.get("name").or(self.get("attribute")).unwrap_or_default();
        for Attribute { name, value, .. } in self.attributes.iter().filter(|attribute| attribute.name != "id")
        {
            let is_hidden = name == "value" && credential::is_in_parameter(subject, value);
            words.push(pair(name, if is_hidden { HIDDEN } else { value }));
        }
        for child in &self.children {
            if child.tag == "nvpair" || child.tag.ends_with("_ref") || child.tag == "primitive" {
                words.push(child.quote());
            } else {
                words.push(format!("({}", child.tag));
                child.quote_contents(words);
                words.last_mut().into_iter().for_each(|last| last.push(')'));
            }
        }
    }
}

fn pair(name: &str, value: &str) -> String {
    format!("{name}={}", if credential::is_in_parameter(name, value) { HIDDEN } else { value })
}
