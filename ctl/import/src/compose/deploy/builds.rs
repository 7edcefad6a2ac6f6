//! The images that a project builds.

use std::path::PathBuf;

use serde_yaml_ng::Value;

use super::super::super::service_name;
use super::super::load::Project;
use super::super::member::Member;
use super::super::values::{Table, items, text};

/// Keys that affect only the speed of a build, or the names of its result.
const IGNORED_KEYS: [&str; 5] = ["cache_from", "cache_to", "tags", "platforms", "labels"];

/// The key `build` of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// The name by which the project's containers refer to the image.
    pub image: String,
    /// A directory or a URL.
    pub context: String,
    /// The options of `docker build` and `podman build`.
    pub options: Vec<String>,
}

impl Build {
    pub(super) fn is_image_of(&self, member: &Member) -> bool {
        member.container().image.as_ref() == Some(&self.image)
    }
}

/// Takes `build` out of each container, and gives the container the name of the image.
pub fn take(project: &mut Project) -> Result<Vec<Build>, String> {
    let Project { name: project_name, model, variables, .. } = project;
    let services = model.0.iter_mut().filter(|(key, _)| key == "services");
    let mut builds: Vec<Build> = Vec::new();
    for (name, service) in services.filter_map(|(_, all)| all.as_mapping_mut()).flatten() {
        let name = text(name).unwrap_or_default();
        let Some(service) = service.as_mapping_mut() else { continue };
        let Some(mut keys) = service.shift_remove("build").as_ref().and_then(Table::of) else { continue };

        let base = project.files.first().and_then(|file| file.parent());
        let context =
            keys.convert("context", text).or_else(|| Some(base?.display().to_string())).unwrap_or_default();
        let mut options = Vec::new();
        if let Some(file) = keys.convert("dockerfile", text) {
            let path = if context.contains("://") {
                PathBuf::from(file)
            } else {
                PathBuf::from(&context).join(file)
            };
            options.push(format!("--file={}", path.display()));
        }
        for key in ["target", "network"] {
            options.extend(keys.convert(key, text).map(|value| format!("--{key}={value}")));
        }
        for argument in keys.convert("args", arguments).unwrap_or_default() {
            let complete = if argument.contains('=') {
                Some(argument)
            } else {
                variables.get(&argument).map(|value| format!("{argument}={value}"))
            };
            options.extend(complete.map(|argument| format!("--build-arg={argument}")));
        }
        if let Some((key, _)) = keys.rest().find(|(key, _)| !IGNORED_KEYS.contains(&key.as_str())) {
            return Err(format!(
                "services.{name}.build.{key} is not supported; build the image yourself, copy it with 'musterctl image push', \
                 and name it in image"
            ));
        }

        // Containers with the same build and no name of their own share one image.
        let same = builds
            .iter()
            .find(|it| it.context == context && it.options == options)
            .map(|it| it.image.clone());
        let own = format!("localhost/{}", service_name(&format!("{project_name}-{name}"))?);
        let image = service.get("image").and_then(text).or(same).unwrap_or(own);
        service.insert("image".into(), image.clone().into());
        if builds.iter().all(|build| build.image != image) {
            builds.push(Build { image, context, options });
        }
    }
    Ok(builds)
}

/// Returns `NAME=VALUE`, or `NAME` for a value from the environment.
fn arguments(value: &Value) -> Option<Vec<String>> {
    let Some(table) = Table::of(value) else { return items(value) };
    let argument =
        |(name, value): (String, Value)| text(&value).map_or(name.clone(), |value| format!("{name}={value}"));
    Some(table.0.into_iter().map(argument).collect())
}
