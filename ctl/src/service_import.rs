//! `service import`.

use muster_commands::cli::compose::ComposeOptions;
use muster_commands::cli::crontab::CrontabOptions;
use muster_commands::exit::Exit;
use muster_commands::failure::Failure;
use muster_commands::output::Printer;
use muster_commands::render::service::Exported;
use muster_core::spec::file::ServiceFile;
use muster_import::ImportError;

/// Prints the service file. JSON and YAML output has no comments, so the remarks then go to stderr. Changes to
/// failover behaviour always do.
pub fn import(
    sources: &[String],
    crontab: &CrontabOptions,
    compose: &ComposeOptions,
    node: &str,
    out: Printer,
) -> Result<Exit, Failure> {
    let all = muster_import::read_all(sources, crontab, compose, node).map_err(|error| failure(&error))?;
    if out.is_structured() {
        for imported in &all {
            let notes = imported.services.iter().flat_map(|part| &part.notes);
            let remarks = imported.remarks();
            let lines: String = remarks.iter().chain(notes).map(|line| format!("{line}\n")).collect();
            muster_commands::output::write_stderr(&lines);
        }
    }
    let texts: Result<Vec<String>, _> = all.iter().map(muster_import::Imported::text).collect();
    let text = texts.map_err(|error| Failure::Unreadable(error.to_string()))?.join("\n");
    let service = all.iter().flat_map(|imported| imported.file().service).collect();
    let exported = Exported { file: ServiceFile { service }, text };
    out.show_file(&exported, &exported.text)?;
    for warning in all.iter().flat_map(muster_import::Imported::failover_warnings) {
        out.warn(&warning);
    }
    Ok(Exit::Done)
}

fn failure(error: &ImportError) -> Failure {
    let hint = match error {
        ImportError::Duplicate { .. } => "import the sources separately and rename one of the services",
        ImportError::NoService { .. } => {
            "copy the commented-out services to a file, and resolve the listed problems"
        }
        ImportError::Options { .. } => "see 'musterctl service import --help'",
        ImportError::Invalid { source_name, .. } if muster_import::is_compose_file(source_name) => {
            "correct the file; 'docker compose config' checks it too"
        }
        ImportError::Read { .. } | ImportError::Invalid { .. } => {
            "specify a systemd service (nginx.service), a Compose file (*.yaml), a Procfile, a keepalived file \
             (*.conf), a Pacemaker CIB (*.xml), or a crontab (with --crontab user or --crontab system)"
        }
    };
    Failure::Import { message: error.to_string(), hint }
}
