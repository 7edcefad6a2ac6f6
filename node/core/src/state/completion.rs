//! Fills in the values of [short forms](crate::spec::shorthand) that depend on the cluster, before specs are proposed.

use std::collections::BTreeSet;

use super::State;
use crate::id::{SecretName, ServiceName};
use crate::refusal::Refusal;
use crate::spec::ServiceSpec;

impl State {
    /// Completes the specs of one `apply`. Returns the secrets that must be generated first.
    ///
    /// # Errors
    /// [`Refusal::InvalidService`] if a value cannot be derived.
    pub fn complete(&self, specs: &mut [ServiceSpec]) -> Result<BTreeSet<SecretName>, Refusal> {
        let mut missing = BTreeSet::new();
        for task in specs.iter_mut().flat_map(|spec| &mut spec.tasks) {
            let generated = std::mem::take(&mut task.shorthand.generated);
            missing.extend(generated.into_iter().filter(|name| !self.secrets.contains_key(name)));
        }

        let databases: Vec<ServiceSpec> =
            specs.iter().filter(|spec| spec.mode.is_promotable()).cloned().collect();
        let find = |name: &ServiceName| {
            let declared = databases.iter().find(|spec| spec.name == *name);
            declared.or_else(|| self.services.get(name).map(|service| &*service.spec))
        };
        for spec in specs {
            for task in &mut spec.tasks {
                task.resolve_urls(find)
                    .map_err(|why| Refusal::InvalidService { service: spec.name.clone(), why })?;
            }
        }
        Ok(missing)
    }
}
