//! Top-level resources: primitives, groups and clones.

use std::collections::BTreeMap;

use super::Cib;
use super::settings::Settings;
use super::xml::Element;

/// A child of `resources`.
pub struct Resource<'a> {
    /// The element.
    pub element: &'a Element,
    /// The group and the clone around the primitives, innermost first.
    pub wrappers: Vec<&'a Element>,
    /// The primitives in start order.
    pub primitives: Vec<Primitive<'a>>,
}

/// A primitive, followed by its template if it has one.
pub struct Primitive<'a>(pub Vec<&'a Element>);

/// Collects the resources. Bundles and unknown elements stay unconverted.
pub fn collect<'a>(cib: &Cib<'a>) -> Vec<Resource<'a>> {
    let read = |element: &'a Element| {
        let mut wrappers = Vec::new();
        let mut inner = element;
        if matches!(inner.tag.as_str(), "clone" | "master") {
            wrappers.push(inner);
            inner = inner.all("group").chain(inner.all("primitive")).next()?;
        }
        let primitives: Vec<&Element> = match inner.tag.as_str() {
            "primitive" => vec![inner],
            "group" => {
                wrappers.insert(0, inner);
                inner.all("primitive").collect()
            }
            _ => return None,
        };
        primitives.first()?;
        wrappers.iter().for_each(|wrapper| wrapper.mark.convert());
        let primitives = primitives.into_iter().map(|primitive| Primitive::new(cib, primitive)).collect();
        Some(Resource { element, wrappers, primitives })
    };
    cib.section("resources").filter_map(read).collect()
}

impl Resource<'_> {
    /// Whether it runs on several nodes.
    pub fn is_clone(&self) -> bool {
        matches!(self.element.tag.as_str(), "clone" | "master")
    }

    /// Whether it mounts a file system.
    pub fn has_mount(&self) -> bool {
        self.primitives.iter().any(|primitive| primitive.agent().2 == "Filesystem")
    }
}

impl<'a> Primitive<'a> {
    fn new(cib: &Cib<'a>, element: &'a Element) -> Self {
        let template =
            element.take_as("template", |id| cib.by_id.get(id).copied().filter(|it| it.tag == "template"));
        let layers: Vec<&Element> = std::iter::once(element).chain(template).collect();
        layers.iter().for_each(|layer| layer.mark.convert());
        Self(layers)
    }

    /// The primitive's own element.
    pub fn element(&self) -> &'a Element {
        self.0[0]
    }

    /// The class, provider and type of its agent.
    pub fn agent(&self) -> (&'a str, &'a str, &'a str) {
        let attribute = |name| self.0.iter().find_map(|layer| layer.take(name)).unwrap_or_default();
        (attribute("class"), attribute("provider"), attribute("type"))
    }

    /// Its parameters, including those that it inherits from `wrappers`.
    pub fn parameters(&self, cib: &Cib<'a>, wrappers: &[&'a Element]) -> Settings<'a> {
        cib.settings(&[&self.0, wrappers].concat(), "instance_attributes")
    }
}

/// The target of a constraint.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Target {
    /// The position of the top-level resource.
    pub resource: usize,
    /// The position of the primitive in it; 0 for a group or clone as a whole.
    pub member: usize,
}

/// Finds the targets of constraints by ID.
pub struct Index<'a>(BTreeMap<&'a str, Target>);

impl<'a> Index<'a> {
    /// Indexes the resources, their groups and their primitives.
    pub fn new(resources: &[Resource<'a>]) -> Self {
        let mut index = BTreeMap::new();
        for (resource, found) in resources.iter().enumerate() {
            index.extend(found.wrappers.iter().map(|wrapper| (wrapper.id(), Target { resource, member: 0 })));
            let members = found.primitives.iter().enumerate();
            index.extend(
                members.map(|(member, primitive)| (primitive.element().id(), Target { resource, member })),
            );
        }
        Self(index)
    }

    /// The resource with this ID.
    pub fn find(&self, id: Option<&str>) -> Result<Target, &'static str> {
        let target = id.and_then(|id| self.0.get(id)).copied();
        target.ok_or("it names a fence device, bundle, tag, template, pattern or undefined resource")
    }

    /// The members of a `resource_set`.
    pub fn members(&self, set: &Element) -> Result<Vec<Target>, &'static str> {
        set.mark.convert();
        set.all("resource_ref")
            .inspect(|member| member.mark.convert())
            .map(|member| self.find(member.get("id")))
            .collect()
    }
}
