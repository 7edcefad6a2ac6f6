//! The zone that an agent serves, and the names in it.

use domain::base::name::{Label, ToLabelIter};
use muster_core::id::NodeName;
use muster_core::state::endpoint::Endpoint;

/// An absolute domain name.
pub(crate) type Name = domain::base::Name<Vec<u8>>;

/// The zone that an agent serves.
#[derive(Clone, Debug)]
pub struct Zone {
    domain: String,
    pub(crate) apex: Name,
    /// The target of the NS record: this node.
    pub(crate) server: Name,
    pub(crate) node: NodeName,
    /// The contact in the SOA record.
    pub(crate) mailbox: Name,
}

impl Zone {
    /// The zone `domain`, as served by `node`. Returns `None` if `domain` is not a domain name.
    #[must_use]
    pub fn new(domain: &str, node: NodeName) -> Option<Self> {
        let domain = domain.strip_suffix('.').unwrap_or(domain).to_ascii_lowercase();
        let apex = Name::vec_from_str(&domain).ok()?;
        let mailbox = Name::vec_from_str(&format!("hostmaster.{domain}")).ok()?;
        // A node name such as `a..b` has no form in DNS.
        let server = Name::vec_from_str(&format!("{node}.node.{domain}")).unwrap_or_else(|_| apex.clone());
        Some(Self { domain, apex, server, node, mailbox })
    }

    /// The target of a placement's SRV records: `INDEX-GENERATION.SERVICE.instance`.
    ///
    /// A target must not move to another node. HAProxy would change the address of its server but keep using its connections to
    /// the old instance, and the requests on them would fail when that instance stops.
    pub(crate) fn target(&self, endpoint: &Endpoint<'_>) -> Option<Name> {
        let Endpoint { slot, generation, .. } = endpoint;
        Name::vec_from_str(&format!("{}-{generation}.{}.instance.{}", slot.index, slot.service, self.domain))
            .ok()
    }

    /// The part of a name before the apex, in lower case and with dots. Returns `None` for a name outside the zone.
    ///
    /// A byte that no name in the zone has inside a label, such as a dot, is replaced by `?`, so that it matches nothing.
    pub(crate) fn relative(&self, name: &Name) -> Option<String> {
        if !name.ends_with(&self.apex) {
            return None;
        }
        let mut text = String::with_capacity(name.len());
        for label in name.iter_labels().take(name.label_count() - self.apex.label_count()) {
            if !text.is_empty() {
                text.push('.');
            }
            text.extend(Label::iter(label).map(|byte| match byte {
                b'-' | b'_' => char::from(byte),
                _ if byte.is_ascii_alphanumeric() => char::from(byte.to_ascii_lowercase()),
                _ => '?',
            }));
        }
        Some(text)
    }
}
