//! Produces the content of files. Templates are rendered in a separate process, so that none can exhaust the agent.

use muster_core::spec::FileSpec;
use muster_guard::protocol::EnvText;
use muster_runners::files::{Rendering, Results};
use muster_template::Inputs;

use super::{FileError, TaskFiles, job};
use crate::driver::under_guard::UnderGuard;
use crate::driver::{DriverError, SecretValues, TaskId};

/// A rendered file.
#[derive(Clone, Debug)]
pub(crate) struct Rendered {
    pub(super) content: EnvText,
    /// Covers the content, the mode and the owner.
    pub digest: String,
}

/// Renders the files of one task. It keeps the last results until a template or a value changes.
#[derive(Default)]
pub(crate) struct Renderer {
    last: Option<(Rendering, Results)>,
}

impl Renderer {
    /// Returns each file, or the reason why it cannot be rendered.
    ///
    /// # Errors
    /// If the guard cannot run the renderer now.
    pub async fn render(
        &mut self,
        (store, driver): (&TaskFiles, &UnderGuard),
        id: &TaskId,
        files: &[FileSpec],
        inputs: Inputs,
        secrets: &SecretValues,
    ) -> Result<Vec<Result<Rendered, String>>, DriverError> {
        let mut secrets = secrets.clone();
        secrets.retain(|name, _| files.iter().any(|file| file.secrets.contains(name)));
        let templates = files.iter().filter(|file| file.is_template).map(Into::into).collect();
        let rendering = Rendering { templates, inputs, secrets };
        let results = match &self.last {
            Some((last, results)) if *last == rendering => results.clone(),
            _ if rendering.templates.is_empty() => Results::new(),
            _ => match job::render(driver, &store.run_dir, id, rendering.clone()).await {
                Ok(results) => self.last.insert((rendering, results)).1.clone(),
                Err(FileError::Guard(error)) => return Err(error),
                Err(error) => vec![Err(error.to_string()); rendering.templates.len()],
            },
        };
        let mut results = results.into_iter();
        let rendered = files.iter().map(|file| {
            let result =
                file.is_template.then(|| results.next().unwrap_or_else(|| Err("no result".to_owned())));
            let content = result.unwrap_or_else(|| Ok(file.content.as_ref().into()));
            let content = content.map_err(|error| format!("cannot render the template: {error}"))?;
            let attributes = format!("{:o} {}\n", file.permissions(), file.owner.as_deref().unwrap_or(""));
            let digest = blake3::Hasher::new()
                .update(attributes.as_bytes())
                .update(content.as_str().as_bytes())
                .finalize();
            Ok(Rendered { content, digest: digest.to_hex().to_string() })
        });
        Ok(rendered.collect())
    }
}
