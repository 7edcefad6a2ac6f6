//! Decides which services the files of `apply` and `plan` may change, and which `--prune` removes.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::spec::Labels;
use muster_core::spec::labels::Selector;
use muster_core::spec::validate::SpecError;
use muster_proto::v1 as pb;

use crate::cli::service::ScopeArgs;
use crate::command::{Run, listed};
use crate::failure::Failure;
use crate::file::{Declared, FileError};

/// The result of comparing the files with the services of the cluster.
#[derive(Debug, Default)]
pub struct Survey {
    /// The services to remove.
    pub pruned: Vec<String>,
    /// Names the labelled services that `--prune` keeps for lack of a selector.
    pub warning: Option<String>,
    /// The revision at which no service of the files had another owner. As a condition of the write, it excludes a race.
    pub owned_at: Option<u64>,
}

impl Survey {
    /// Reads the services of the cluster if `scope` depends on them. Fails if a file is outside the selector.
    pub async fn of(run: &mut Run, services: &[Declared], scope: &ScopeArgs) -> Result<Self, Failure> {
        let selector = scope.selector.as_ref();
        if !scope.prune && selector.is_none() {
            return Ok(Self::default());
        }
        let status = run.client.get_status(false).await?;
        selector.map_or(Ok(()), |selector| check(services, selector, &status))?;
        let declared: BTreeSet<&str> = services.iter().map(|it| it.spec.name.as_str()).collect();
        let mut pruned = Vec::new();
        let mut kept = Vec::new();
        let others = status.services.iter().filter(|it| scope.prune && !declared.contains(it.name.as_str()));
        for other in others.filter(|it| it.generated_for.is_empty()) {
            match selector {
                Some(selector) if !selector.matches(&other.labels) => {}
                None if !other.labels.is_empty() => kept.push(other.name.clone()),
                Some(_) | None => pruned.push(other.name.clone()),
            }
        }
        let warning = (!kept.is_empty()).then(|| {
            format!(
                "services with labels are pruned only if --selector matches them, so these are kept: {}",
                listed(&kept)
            )
        });
        Ok(Self { pruned, warning, owned_at: selector.map(|_| status.revision) })
    }
}

/// Refuses a service that does not match `selector`, in its file or in the cluster.
fn check(services: &[Declared], selector: &Selector, status: &pb::ClusterStatus) -> Result<(), FileError> {
    let existing: BTreeMap<&str, &Labels> =
        status.services.iter().map(|it| (it.name.as_str(), &it.labels)).collect();
    for declared in services {
        let refuse =
            |problem, remedy| Err(declared.refused(SpecError { path: "labels".to_owned(), problem, remedy }));
        if !selector.matches(&declared.spec.labels) {
            return refuse(
                format!(
                    "the file gives it {}, which the selector '{selector}' does not match",
                    describe(&declared.spec.labels)
                ),
                "set labels that the selector matches, such as labels = { owner = \"shop\" } for owner=shop",
            );
        }
        if let Some(labels) =
            existing.get(declared.spec.name.as_str()).filter(|labels| !selector.matches(labels))
        {
            return refuse(
                format!(
                    "the cluster has a service of this name with {}, which the selector '{selector}' does not match",
                    describe(labels)
                ),
                "choose another name; to take the service over, apply its file once without a selector",
            );
        }
    }
    Ok(())
}

fn describe(labels: &Labels) -> String {
    let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if pairs.is_empty() { "no labels".to_owned() } else { pairs.join(",") }
}
