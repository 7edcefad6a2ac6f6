//! Finds the hosts that lack an image which they cannot pull.

use super::{Problem, kind};
use crate::spec::ContainerSpec;
use crate::state::image::{is_about, is_pulling};
use crate::state::service::Service;
use crate::state::session::Session;
use crate::state::{State, labels};

impl State {
    /// One problem for each running service that some hosts could run if they had its image.
    pub fn image_problems(&self) -> impl Iterator<Item = Problem> + '_ {
        let running = self.services.values().filter(|it| it.wanted && it.spec.release_of().is_none());
        running.filter_map(|service| {
            service.spec.containers().find_map(|container| self.missing_image(service, container))
        })
    }

    fn missing_image(&self, service: &Service, container: &ContainerSpec) -> Option<Problem> {
        let image = service.current().reference(container);
        let is_missing = |session: &Session| {
            session
                .missing
                .iter()
                .any(|report| is_about(report, &image, container.engine) && !is_pulling(report))
        };
        let is_guarded = self.guards_secrets(&service.spec);
        let suitable = self
            .nodes
            .values()
            .filter(|node| labels::suits(node, &node.all_labels(), is_guarded, &service.spec));
        let sessions =
            suitable.filter_map(|node| self.session_of(node.id)).filter(|it| it.has_probed_for(service));
        let (lacking, others): (Vec<&Session>, Vec<&Session>) =
            sessions.partition(|session| is_missing(session));
        // The state of the service reports an image that no host has. A pinned image comes from a registry.
        if lacking.is_empty() || others.is_empty() || service.pins.contains_key(&container.image) {
            return None;
        }

        let hosts: Vec<String> = lacking.iter().map(|session| self.name_of(session.node)).collect();
        let name = &service.spec.name;
        let message = format!(
            "service {name} cannot run on {}, for lack of the image {image}; run 'musterctl image push {image}', or apply its \
             Compose file again",
            hosts.join(", ")
        );
        Some(Problem::new(kind::IMAGE_MISSING, message).of(name))
    }
}
