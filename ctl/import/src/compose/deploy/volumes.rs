//! Decides where each mount of a project is stored: in the service's files, in a replicated volume, or on the hosts.

use std::collections::BTreeMap;
use std::path::Path;

use muster_commands::cli::compose::Replicate;
use muster_core::id::ServiceName;
use muster_core::spec::file::Size;

use super::super::super::shell_quoted;
use super::super::extension::volume_size;
use super::super::files::{self, Bind};
use super::super::member::Member;
use super::super::replicate::{Origin, Plan};
use super::super::values::Table;

/// The size of a volume without one. Both hosts allocate it in advance, and it can only grow.
const DEFAULT_SIZE: Size = Size(2 << 30);

/// The sizes that the top-level volumes declare.
pub fn sizes(model: &Table) -> Result<BTreeMap<String, Size>, String> {
    let mut sizes = BTreeMap::new();
    let volumes = model.0.iter().filter(|(key, _)| key == "volumes").filter_map(|(_, all)| Table::of(all));
    for (name, volume) in volumes.flat_map(|all| all.0) {
        sizes.extend(volume_size(&name, &volume)?.map(|size| (name, size)));
    }
    Ok(sizes)
}

/// Replaces the mounts of the containers.
pub fn replicate(
    members: &mut [Member],
    sizes: &BTreeMap<String, Size>,
    origin: &Origin<'_>,
    warnings: &mut Vec<String>,
) -> Result<Plan, String> {
    // A directory stays data for a container that only reads it.
    let written: Vec<Bind> = members.iter().flat_map(files::binds).filter(Bind::is_data).collect();
    let reads_data =
        |bind: &Bind| !bind.is_data() && written.iter().any(|data| bind.source.starts_with(&data.source));
    for member in &mut *members {
        for bind in files::binds(member).into_iter().filter(|bind| !reads_data(bind)) {
            let warning = place(&bind, member, origin.folder)
                .map_err(|why| format!("services.{}.volumes: {why}", member.name))?;
            warnings.extend(warning.map(|warning| format!("{}: {warning}", member.name)));
        }
    }

    let mut options = vec![Replicate { source: None, size: Some(DEFAULT_SIZE) }];
    let entries = || members.iter().flat_map(|member| &member.container().volumes);
    for (name, size) in sizes {
        let source = origin.storage.source_named(name).unwrap_or(name);
        if entries().any(|entry| entry.split(':').next() == Some(source)) {
            options.push(Replicate { source: Some(name.clone()), size: Some(*size) });
        }
    }
    let files_of_hosts =
        members.iter().flat_map(files::binds).filter(|bind| !bind.is_data() && !reads_data(bind));
    options.extend(
        files_of_hosts.map(|bind| Replicate { source: Some(bind.source.display().to_string()), size: None }),
    );

    let plan = Plan::new(members, &options, origin)?;
    for member in members {
        let replicas = member.mode;
        plan.mount(member)?;
        if member.mode != replicas {
            warnings.push(format!(
                "{}: it has one instance, because a replicated volume is mounted on one host",
                member.name
            ));
        }
    }
    Ok(plan)
}

/// The directory whose contents belong to a project. Projects often keep their files in a directory beside their own.
pub fn surroundings(folder: &Path) -> &Path {
    folder.parent().filter(|parent| parent.parent().is_some()).unwrap_or(folder)
}

/// Embeds a mount if it belongs to the project. Returns a warning.
fn place(bind: &Bind, member: &mut Member, folder: &Path) -> Result<Option<String>, String> {
    let source = bind.source.display();
    let is_own = bind.source.starts_with(surroundings(folder));

    match (bind.is_data(), is_own && bind.has_content()) {
        (true, true) => Err(format!(
            "the files in {source} are not copied to the cluster; for source code, remove the mount and use build; for \
             settings, add :ro; for data, use a named volume, and fill it with 'musterctl volume import'"
        )),
        (true, false) => Ok(None),
        (false, true) => {
            let remedy = "add it to the image, or use a path that every host has";
            bind.embed(member)
                .map_err(|why| format!("{source} cannot be stored with the service: {why}; {remedy}"))?;
            Ok(bind.is_writable.then(|| files::read_only_note(bind)))
        }
        (false, false) => Ok(Some(format!("{source} must exist on every host that may run it"))),
    }
}

/// The commands that fill the volumes of a new service.
pub fn data_move(service: &ServiceName, plan: &Plan) -> String {
    let command = |(source, volume)| {
        format!("\n  musterctl volume import {service}/{volume} --node NODE --from {}", shell_quoted(source))
    };
    format!(
        "the volumes of {service} start empty; to keep the data that Compose has on a node, stop the project there, and run \
         this before the first apply:{}",
        plan.sources().map(command).collect::<String>()
    )
}
