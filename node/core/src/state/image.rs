//! Container images: the digests that a revision is pinned to, and the text in which hosts report on an image.
//!
//! A host reports each image that is not ready as a [`HostPath::Image`]: a name, a space and a status.
//!
//! | text | meaning |
//! |---|---|
//! | `app:1 40%` | the pull is in progress |
//! | `app:1 sha256:…` | the tag resolves to this digest; `apply` pins it and does not store the entry |
//! | `app:1 manifest unknown` | the image is unavailable, for this reason |
//! | `app@sha256:… 40%` | a pinned image is reported under its pinned reference |
//! | `app:1(podman) 40%` | services need the image in several engines, and this entry applies to one of them |

use std::collections::BTreeMap;
use std::sync::Arc;

use super::node::Node;
use super::service::Service;
use super::{State, labels};
use crate::id::{Revision, TaskName};
use crate::spec::driver::container::{ContainerSpec, Engine, Pull};
use crate::spec::{Driver, HostPath, ServiceSpec};
use crate::state::rules::Rules;

/// The start of the names under which `musterctl` copies images to the hosts. No registry has them.
pub const PUSHED_PREFIX: &str = "localhost/muster-pushed/";
/// The maximum length of a tag in a registry.
const MAX_TAG_BYTES: usize = 128;
/// Before a colon, an engine reads these as the source of a local image, or as the start of an image ID.
const LOCAL_SOURCES: [&str; 11] = [
    "atomic",
    "containers-storage",
    "dir",
    "docker-archive",
    "docker-daemon",
    "oci",
    "oci-archive",
    "ostree",
    "sha256",
    "sif",
    "tarball",
];

/// A change of the tags or digests of a service's images.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImageCommand {
    /// Sets the image of the containers that use its repository.
    Set {
        /// The reference, with a tag or a digest.
        image: String,
        /// Changes only this task.
        task: Option<TaskName>,
        /// Whether the rules for scoped tokens apply.
        is_scoped: bool,
    },
    /// The rollback of a scoped token, which is refused if it would change other settings.
    RollBack {
        /// The revision of the spec; `None` for the previous one.
        to: Option<Revision>,
    },
}

/// Digests by image name, as the service spec spells it.
pub type Pins = BTreeMap<String, String>;

/// One revision of a service: the user's spec, and the digests that its image tags resolved to.
#[derive(Clone, Copy, Debug)]
pub struct Version<'a> {
    /// The spec as it was applied.
    pub spec: &'a Arc<ServiceSpec>,
    /// Its pinned images.
    pub pins: &'a Pins,
}

impl Version<'_> {
    /// The reference by which hosts pull and run the image of a container.
    #[must_use]
    pub fn reference(&self, container: &ContainerSpec) -> String {
        match self.pins.get(&container.image) {
            Some(digest) if is_pinnable(container) => {
                format!("{}@{digest}", repository_and_tag(&container.image).0)
            }
            _ => container.image.clone(),
        }
    }

    /// The spec that instances run: the user's, with pinned references in place of tags.
    #[must_use]
    pub fn resolved(&self) -> Arc<ServiceSpec> {
        if self.pins.is_empty() {
            return Arc::clone(self.spec);
        }
        let mut spec = ServiceSpec::clone(self.spec);
        for task in &mut spec.tasks {
            if let Driver::Container(container) = &mut task.driver {
                container.image = self.reference(container);
            }
        }
        Arc::new(spec)
    }
}

/// Whether a container names its image by a tag that hosts may pull.
pub(crate) fn is_pinnable(container: &ContainerSpec) -> bool {
    container.pull != Pull::Never && !container.image.contains('@')
}

/// Splits an image name. The tag defaults to `latest`; a name with a digest is returned whole, with an empty tag.
#[must_use]
pub fn repository_and_tag(name: &str) -> (&str, &str) {
    if name.contains('@') {
        return (name, "");
    }
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ => (name, "latest"),
    }
}

/// Returns the repository of `REPOSITORY[:TAG][@DIGEST]`, and `None` for any other reference.
#[must_use]
pub fn repository_of(reference: &str) -> Option<&str> {
    let name = match reference.split_once('@') {
        Some((name, digest)) => is_digest(digest).then_some(name)?,
        None => reference,
    };
    let (repository, tag) = repository_and_tag(name);
    let is_word = |text: &str| {
        text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
    };
    let is_host = |text: &str| {
        let (host, port) = text.split_once(':').unwrap_or((text, "0"));
        is_word(host) && port.parse::<u16>().is_ok()
    };
    let is_repository = match repository.split_once('/') {
        Some((host, path)) => is_host(host) && path.split('/').all(is_word),
        None => is_word(repository),
    };
    let is_local = name.split_once(':').is_some_and(|(source, _)| LOCAL_SOURCES.contains(&source));
    (is_repository && !is_local && is_word(tag) && tag.len() <= MAX_TAG_BYTES).then_some(repository)
}

/// Whether a text is a SHA-256 digest in the notation of registries.
#[must_use]
pub fn is_digest(text: &str) -> bool {
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && hex.bytes().all(is_hex))
}

/// The name under which a host reports an image for one engine only.
#[must_use]
pub fn in_engine(reference: &str, engine: Engine) -> String {
    let engine = match engine {
        Engine::Auto => "auto",
        Engine::Podman => "podman",
        Engine::Docker => "docker",
    };
    format!("{reference}({engine})")
}

/// Whether a host's report is about this image in this engine.
#[must_use]
pub fn is_about(report: &HostPath, reference: &str, engine: Engine) -> bool {
    let name = report.path();
    matches!(report, HostPath::Image(_))
        && name.starts_with(reference)
        && (name == reference || name == in_engine(reference, engine))
}

/// Whether a host's report says that a pull is in progress.
#[must_use]
pub fn is_pulling(report: &HostPath) -> bool {
    matches!(report, HostPath::Image(text) if text.contains(' ') && text.ends_with('%'))
}

/// The image name and the digest, if a host's report says that it has resolved a tag.
pub(crate) fn resolution(report: &HostPath) -> Option<(&str, &str)> {
    let HostPath::Image(text) = report else { return None };
    text.split_once(' ').filter(|(_, digest)| is_digest(digest))
}

impl State {
    /// Whether a node's report would pin the image of this container. Only a node that may run the service chooses its image.
    /// Once an unpinned revision runs, only a node that runs it does: another host's copy of the tag may be any other version.
    #[must_use]
    pub fn accepts_pin(&self, node: &Node, service: &Service, container: &ContainerSpec) -> bool {
        self.has_rules(Rules::Recovered)
            && is_pinnable(container)
            // The job of a release command has the pins of its service.
            && service.spec.release_of().is_none()
            && !service.pins.contains_key(&container.image)
            && labels::suits(node, &node.all_labels(), self.guards_secrets(&service.spec), &service.spec)
            && self.runs_here_or_nowhere(node, service)
    }

    fn runs_here_or_nowhere(&self, node: &Node, service: &Service) -> bool {
        let placed = self.slots_of(&service.spec.name).filter_map(|(_, slot)| slot.current());
        let mut running = placed.filter(|p| p.is_running() && !service.runs_former(p)).peekable();
        running.peek().is_none() || running.any(|placement| placement.node == node.id)
    }
}
