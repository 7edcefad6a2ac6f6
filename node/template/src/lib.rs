//! Templates for the configuration files of tasks, in Jinja syntax.
//!
//! Rendering is a pure function of the template, the [`Inputs`] and the secrets. The engine limits instructions and most
//! allocations, but not the conversion of a huge or cyclic value to text. [`render`] therefore belongs in a process of its
//! own, with resource limits.
//!
//! # Where to make a change
//!
//! - Values of a template: `inputs.rs`.

#![forbid(unsafe_code)]

mod check;
mod inputs;

use std::collections::BTreeMap;

use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, ErrorKind, UndefinedBehavior};
use muster_core::id::SecretName;
use muster_core::spec::FileSpec;

pub use check::{QUICK_CHECK_BYTES, check};
pub use inputs::{Endpoint, Inputs};
pub use muster_core::redact::redact;

/// The maximum size of a rendered file.
pub const MAX_RENDERED_BYTES: usize = 4 << 20;
/// The work limit of a template. One unit pays for an instruction or 64 bytes.
const FUEL: u64 = 500_000;
/// The maximum depth of macro calls and recursive loops.
const RECURSION_LIMIT: usize = 200;
/// The stack of the engine's thread. The engine recurses over long expressions; only those make use of this memory.
pub const STACK_BYTES: usize = 256 << 20;
/// The maximum length of a quotation in an error.
const MAX_QUOTED_CHARS: usize = 120;

/// The reason why a template is invalid or cannot be rendered. It never contains the value of a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{problem}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct TemplateError {
    /// The line of the template, from 1.
    pub line: Option<usize>,
    /// The cause.
    pub problem: String,
}

impl TemplateError {
    fn new(problem: String) -> Self {
        Self { line: None, problem }
    }

    /// The engine's details may quote values, so they are omitted if the template has read secrets.
    fn of_engine(error: &minijinja::Error, source: &str, has_secrets: bool) -> Self {
        let quoted = |text: &str| -> String {
            text.trim().chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_QUOTED_CHARS).collect()
        };

        let detail = if has_secrets { None } else { error.detail() };
        let mut problem = match (error.kind(), detail) {
            (ErrorKind::OutOfFuel, _) => "the template exceeds its limit of work and memory".to_owned(),
            (kind, Some(detail)) => format!("{kind}: {}", quoted(detail)),
            (kind, None) => kind.to_string(),
        };

        let expression = error.range().and_then(|range| source.get(range)).map(quoted);
        if let Some(expression) = expression
            && error.kind() != ErrorKind::SyntaxError
        {
            problem = format!("{problem}, in '{expression}'");
        }
        Self { line: error.line(), problem }
    }
}

/// Returns the content of a file. A template sees only the secrets and services that its file declares.
///
/// # Errors
/// If the template is invalid, uses an undefined value or exceeds a limit, or if a declared secret is missing.
pub fn render(
    file: &FileSpec,
    inputs: &Inputs,
    secrets: &BTreeMap<&SecretName, &str>,
) -> Result<String, TemplateError> {
    if !file.is_template {
        return Ok(file.content.as_ref().to_owned());
    }
    let rendered = with_large_stack(|| {
        let values = inputs.values(file, secrets)?;
        let rendered = environment()?.render_str(&file.content, values);
        rendered.map_err(|error| TemplateError::of_engine(&error, &file.content, !file.secrets.is_empty()))
    })?;
    if rendered.len() > MAX_RENDERED_BYTES {
        return Err(TemplateError::new(format!(
            "the result is larger than {} MiB",
            MAX_RENDERED_BYTES >> 20
        )));
    }
    Ok(rendered)
}

fn environment<'a>() -> Result<Environment<'a>, TemplateError> {
    let syntax =
        SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).keep_trailing_newline(true).build();
    let mut environment = Environment::new();
    environment.set_syntax(syntax.map_err(|error| TemplateError::new(error.to_string()))?);
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_fuel(Some(FUEL));
    environment.set_recursion_limit(RECURSION_LIMIT);
    environment.set_debug(false);
    Ok(environment)
}

fn with_large_stack<T: Send>(
    work: impl FnOnce() -> Result<T, TemplateError> + Send,
) -> Result<T, TemplateError> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("template".to_owned()).stack_size(STACK_BYTES);
        let thread = builder.spawn_scoped(scope, work).map_err(|error| {
            TemplateError::new(format!("cannot start a thread for the template: {error}"))
        })?;
        thread.join().unwrap_or_else(|_| Err(TemplateError::new("the template engine failed".to_owned())))
    })
}
