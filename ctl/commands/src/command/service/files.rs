//! `service files`, and the differences in files that `service plan` shows.

use std::collections::BTreeMap;

use muster_core::spec::ServiceSpec;
use muster_core::spec::file::ServiceEntry;
use muster_proto::v1 as pb;
use muster_view::change::{Change, changes};
use muster_view::files::FileList;
use muster_view::plan::Plan;
use muster_view::state::PlanAction;

use super::specs;
use crate::command::Run;
use crate::exit::Exit;
use crate::failure::Failure;

/// Prints the state of a service's files, as its hosts report it.
pub async fn list(run: &mut Run, service: &str) -> Result<Exit, Failure> {
    // The hosts first apply this revision, so that an outdated file is not reported as current.
    let (_, revision) = specs::fetch(run, service).await?;
    let request = pb::ListFilesRequest { service: service.to_owned(), revision, local_only: false };
    let list = FileList::from(run.client.list_files(request).await?);
    run.out.show(&list)?;
    list.unreachable.iter().for_each(|node| run.out.warn(&format!("{node} did not report its files")));
    Ok(if list.needs_attention() { Exit::Attention } else { Exit::Done })
}

/// Adds the differences in files to the changed services of a plan.
pub async fn add_changes<'a>(
    run: &mut Run,
    plan: &mut Plan,
    declared: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<(), Failure> {
    let with_files = declared.filter(|spec| spec.files().next().is_some());
    let with_files: BTreeMap<&str, &ServiceSpec> =
        with_files.map(|spec| (spec.name.as_str(), spec)).collect();
    for item in plan.items.iter_mut().filter(|item| item.action == PlanAction::Change) {
        let Some(after) = item.service.as_deref().and_then(|name| with_files.get(name)) else { continue };
        let (view, _) = specs::fetch(run, after.name.as_str()).await?;
        // The plan is valid even if this version cannot read the stored spec.
        let Ok(before) = specs::complete_spec(view) else { continue };
        item.file_changes = changes(&ServiceEntry::from(&before), &ServiceEntry::from(*after));
        item.file_changes.retain(Change::is_of_file);
    }
    Ok(())
}
