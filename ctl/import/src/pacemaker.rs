//! Pacemaker's Cluster Information Base (CIB).

use std::collections::{BTreeMap, BTreeSet};

use super::draft::{self, Draft, Names};
use super::{ImportError, Imported, credential, shell_quoted};
use resource::Resource;
use xml::Element;

mod fence;
mod location;
mod primitive;
mod reasons;
mod relation;
mod resource;
mod service;
mod settings;
mod xml;

/// The maximum number of primitives.
const MAX_PRIMITIVES: usize = 5000;

/// The parts of the configuration that apply to all resources.
struct Cib<'a> {
    configuration: &'a Element,
    /// The elements that `id-ref` and `template` can name.
    by_id: BTreeMap<&'a str, &'a Element>,
    /// The names of the nodes.
    nodes: Vec<&'a str>,
    /// The names of the permanent node attributes, which become labels.
    labels: BTreeSet<&'a str>,
}

/// Converts the output of `cibadmin --query` or `pcs cluster cib`, or its `configuration` element.
pub fn import(source: &str, text: &str) -> Result<Imported, ImportError> {
    let invalid = |problem: String| ImportError::Invalid { source_name: source.to_owned(), problem };
    let configuration = xml::configuration(text).map_err(invalid)?;
    let mut notes = vec![
        "Node names are taken from the CIB. Check them with 'musterctl node list'.".to_owned(),
        "changed: unless migration-threshold is set, a service moves after 3 restarts in 5 minutes, and failures expire"
            .to_owned(),
    ];
    let cib = Cib::new(&configuration, &mut notes);
    let mut resources = resource::collect(&cib);
    if resources.iter().map(|resource| resource.primitives.len()).sum::<usize>() > MAX_PRIMITIVES {
        return Err(invalid(format!("more than {MAX_PRIMITIVES} primitives; import the CIB in parts")));
    }
    fence::extract(&cib, &mut resources, &mut notes);
    let drafts = services(&cib, &resources).map_err(invalid)?;
    if drafts.is_empty() {
        notes.push("The configuration has no resources other than fence devices and bundles.".to_owned());
    }
    configuration.list_unconverted("configuration", &mut notes);
    let imported = Imported {
        source: source.to_owned(),
        disable: "sudo pcs cluster stop --all && sudo pcs cluster disable --all        # or: crm cluster stop --all"
            .to_owned(),
        notes,
        services: Vec::new(),
    };
    draft::finish(imported, drafts)
}

fn services(cib: &Cib<'_>, resources: &[Resource<'_>]) -> Result<Vec<Draft>, String> {
    let index = resource::Index::new(resources);
    let relations = relation::read(cib, &index)?;
    let groups = relation::group(resources, &relations);
    let mut service_of = vec![0; resources.len()];
    let mut names = Names::default();
    let mut drafts = Vec::new();
    for (service, members) in groups.iter().enumerate() {
        members.iter().for_each(|member| service_of[*member] = service);
        let members: Vec<_> = members.iter().map(|member| &resources[*member]).collect();
        drafts.push(service::convert(cib, &members, &mut names));
    }
    relation::place(&relations, &groups, &service_of, &mut drafts);
    let scores = location::read(cib, &index, &service_of, &mut drafts);
    for ((draft, members), scores) in drafts.iter_mut().zip(&groups).zip(scores) {
        let members: Vec<_> = members.iter().map(|member| &resources[*member]).collect();
        location::place(cib, &members, scores, draft);
        for member in members {
            member.element.list_unconverted("resources", &mut draft.notes);
        }
    }
    Ok(drafts)
}

impl<'a> Cib<'a> {
    /// Indexes the configuration, and adds a `node label` command for the attributes of each node.
    fn new(configuration: &'a Element, notes: &mut Vec<String>) -> Self {
        configuration.mark.convert();
        let mut cib =
            Self { configuration, by_id: BTreeMap::new(), nodes: Vec::new(), labels: BTreeSet::new() };
        let mut open = vec![configuration];
        while let Some(element) = open.pop() {
            // The ID of a reference is that of its target.
            if !element.tag.ends_with("_ref") {
                cib.by_id.insert(element.id(), element);
            }
            open.extend(&element.children);
        }
        for node in cib.section("nodes").filter(|node| node.tag == "node") {
            let Some(name) = node.take("uname") else { continue };
            node.mark.convert();
            node.take_if("type", |kind| matches!(kind, "member" | "normal"));
            cib.nodes.push(name);
            let mut labels = String::new();
            for setting in cib.settings(&[node], "instance_attributes").distinct() {
                let is_state = matches!(setting.name, "standby" | "maintenance");
                if !is_state
                    && !credential::is_in_parameter(setting.name, setting.value)
                    && !setting.name.starts_with('-')
                {
                    setting.convert();
                    cib.labels.insert(setting.name);
                    labels.extend([" ", &shell_quoted(&format!("{}={}", setting.name, setting.value))]);
                }
            }
            if !labels.is_empty() {
                notes.push(format!("Node attributes: musterctl node label {}{labels}", shell_quoted(name)));
            }
        }
        cib
    }

    /// Converts a section of the configuration, and returns its elements.
    fn section(&self, tag: &'static str) -> impl Iterator<Item = &'a Element> + use<'a> {
        self.sections(tag).into_iter().flat_map(|section| &section.children)
    }

    fn sections(&self, tag: &'static str) -> Vec<&'a Element> {
        self.configuration.all(tag).inspect(|section| section.mark.convert()).collect()
    }

    /// The cluster options.
    fn properties(&self) -> settings::Settings<'a> {
        self.settings(&self.sections("crm_config"), "cluster_property_set")
    }
}
