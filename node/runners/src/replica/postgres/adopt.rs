//! Takes over an existing database in place. Nothing is changed until every check has passed.

use std::fs;
use std::path::{Path, PathBuf};

use muster_core::promotion::Settings;

use super::tools::{self, ControlData};
use super::{Layout, config, lock_file, remove_file, replace_file, tablespaces, unlogged, wal_directory};
use crate::replica::backend::Error;
use crate::replica::data_dir::write_durably;
use crate::replica::{external, log_line, parked};

/// Debian and Ubuntu keep the configuration of each cluster in `VERSION/NAME` below this directory.
const DEBIAN_CLUSTERS: &str = "/etc/postgresql";
const SYSTEMD_UNITS: &str = "/etc/systemd/system";
/// Patroni keeps this file in every data directory that it manages.
const PATRONI_FILE: &str = "patroni.dynamic.json";
/// PostgreSQL's own limit for nested configuration files.
const MAX_INCLUDE_DEPTH: usize = 10;
/// Parameters that refer to the files or the name of a Debian cluster.
const DEBIAN_PARAMETERS: [&str; 3] = ["cluster_name", "ident_file", "stats_temp_directory"];

pub(super) async fn prepare(layout: &Layout, settings: &Settings) -> Result<(), Error> {
    let data = &layout.data;
    let refuse = |reason: String| Error::Failed(format!("cannot adopt {}: {reason}", data.display()));
    let version = tools::check_version(layout).await?;
    let debian = find_debian_cluster(Path::new(DEBIAN_CLUSTERS), version, data);

    check_autostart(data)?;
    if let Some(reason) = patroni_autostart(data, Path::new(SYSTEMD_UNITS)) {
        return Err(refuse(reason));
    }
    lock_file::release(data).await?;
    let control = ControlData::read(layout).await?;
    if let Some(reason) = unsupported(layout, &control) {
        return Err(refuse(reason));
    }
    wal_directory::check(layout)?;
    tablespaces::check_present(layout, version)?;

    // A backup has the configuration that Muster has used, and no rows of unlogged tables.
    if parked::is_restored(data) {
        return Ok(());
    }

    let own = data.join("postgresql.conf");
    let elsewhere = debian.map(|cluster| cluster.join("postgresql.conf")).or_else(|| last_config_file(data));
    let source = elsewhere.as_ref().unwrap_or(&own);
    // Copies receive only the data directory, so included files are merged into it.
    let text = if source.exists() { flatten(source, 0)? } else { Vec::new() };
    if layout.spec.archive.is_none()
        && !settings.parameters.contains_key("archive_mode")
        && archives(layout, source).await?
    {
        return Err(refuse(
            "it archives its WAL; add archive_command and restore_command, or set the parameter archive_mode = \"off\"".to_owned(),
        ));
    }

    let backup = data.join("postgresql.conf.before-muster");
    if let Ok(original) = fs::read(&own)
        && !backup.exists()
    {
        write_durably(&backup, &original)?;
    }
    write_durably(&own, &text)?;
    if elsewhere.is_some() {
        let ident = data.join("pg_ident.conf");
        let maps = fs::read(source.with_file_name("pg_ident.conf")).or_else(|_| fs::read(&ident));
        write_durably(&ident, &maps.unwrap_or_default())?;
        log_line(format_args!("copied the settings of {} to {}", source.display(), own.display()));
    }

    // After a crash, PostgreSQL must empty the unlogged tables.
    if control.state() == "shut down" { unlogged::hide(layout) } else { unlogged::reveal(layout) }?;
    log_line("the previous pg_hba.conf is no longer used; clients need hba lines in the service file");
    Ok(())
}

/// Refuses a data directory on which the system would start another server at boot. It would be a second primary.
pub(super) fn check_autostart(data: &Path) -> Result<(), Error> {
    let root = Path::new(DEBIAN_CLUSTERS);
    let reason = fs::read_dir(root).into_iter().flatten().flatten().find_map(|entry| {
        let version: u32 = entry.file_name().to_str()?.parse().ok()?;
        autostart(&find_debian_cluster(root, version, data)?, version, Path::new(SYSTEMD_UNITS))
    });
    reason.map_or(Ok(()), |reason| Err(Error::Failed(format!("cannot use {}: {reason}", data.display()))))
}

async fn archives(layout: &Layout, source: &Path) -> Result<bool, Error> {
    let empty = layout.state.join("candidate.conf");
    replace_file(&empty, "")?;
    let mode =
        tools::read_parameter(layout, if source.exists() { source } else { &empty }, "archive_mode").await?;
    remove_file(&empty)?;
    let invalid = |reason| Error::Failed(format!("{} is invalid: {reason}", source.display()));
    Ok(mode.map_err(invalid)? != "off")
}

/// Why the data cannot be the first copy.
fn unsupported(layout: &Layout, control: &ControlData) -> Option<String> {
    let data = &layout.data;
    let marker = ["standby.signal", "recovery.signal", "backup_label"]
        .into_iter()
        .find(|name| data.join(name).exists());
    let reason = if marker.is_some() || control.state().ends_with("recovery") {
        "it is a standby or an unfinished restore; adopt the primary, or finish the recovery and stop the server"
    } else if control.text("wal_level setting") == "minimal" {
        "it last ran with wal_level = minimal; start it once with wal_level = replica, and stop it"
    } else if let Some(location) = tablespaces::find_undeclared(layout) {
        return Some(tablespaces::undeclared(&location));
    } else if layout.external.wal.is_none()
        && let Ok(target) = fs::read_link(layout.wal())
    {
        let is_entry = external::major_version(data)
            .is_some_and(|version| target.ends_with(external::wal_entry(version)));
        let directory = if is_entry { target.parent() } else { None };
        return Some(format!(
            "pg_wal is a symbolic link; create {0} on every host, and add wal = \"{0}\"",
            directory.unwrap_or(&target).display()
        ));
    } else {
        return None;
    };
    Some(reason.to_owned())
}

/// The value of a line of a configuration file.
pub(super) fn value(line: &str) -> &str {
    let rest = line.trim_start().trim_start_matches(|c: char| c.is_ascii_alphanumeric() || "_.".contains(c));
    let rest = rest.trim_start_matches([' ', '\t', '=']);
    let mut parts = rest
        .strip_prefix('\'')
        .map_or_else(|| rest.split(&[' ', '\t', '#'][..]), |quoted| quoted.split(&['\''][..]));
    parts.next().unwrap_or_default().trim_end()
}

/// The configuration file with which the server last ran, if the data directory has none, as with Patroni's `config_dir`.
fn last_config_file(data: &Path) -> Option<PathBuf> {
    let command = fs::read_to_string(data.join("postmaster.opts")).ok()?;
    let option = |word: &str| word.trim_start_matches('-').replacen("config-file=", "config_file=", 1);
    let path = command
        .split('"')
        .rev()
        .find_map(|word| option(word).strip_prefix("config_file=").map(PathBuf::from))?;
    (path.is_absolute() && path.exists() && !data.join("postgresql.conf").exists()).then_some(path)
}

/// The remedy, if the system would start Patroni on this data at boot.
fn patroni_autostart(data: &Path, units: &Path) -> Option<String> {
    let file = data.join(PATRONI_FILE);
    let unit = enabled_units(units).find(|unit| unit == "patroni.service" || unit.starts_with("patroni@"))?;
    file.exists().then(|| {
        format!(
            "the system starts Patroni at boot; run 'systemctl disable --now {unit}' on every host, or remove {} if that unit \
             manages another database",
            file.display()
        )
    })
}

/// The names of the units that another unit wants or requires.
fn enabled_units(units: &Path) -> impl Iterator<Item = String> {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let links = entries(units)
        .flat_map(move |entry| entries(&entry.path()))
        .filter(|entry| entry.path().is_symlink());
    links.filter_map(|entry| entry.file_name().into_string().ok())
}

/// The configuration directory of the Debian cluster that uses `data`.
fn find_debian_cluster(root: &Path, version: u32, data: &Path) -> Option<PathBuf> {
    let resolve = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let uses_data = |cluster: &PathBuf| {
        // Patroni renames the file that Debian has created, and includes it in its own.
        let files = ["postgresql.base.conf", "postgresql.conf"]
            .map(|name| fs::read(cluster.join(name)).unwrap_or_default());
        let text = files.join(&b'\n');
        let text = String::from_utf8_lossy(&text);
        let line = text.lines().rfind(|line| config::parameter_name(line) == "data_directory");
        line.is_some_and(|line| resolve(Path::new(value(line))) == resolve(data))
    };
    fs::read_dir(root.join(version.to_string())).ok()?.flatten().map(|entry| entry.path()).find(uses_data)
}

/// The remedy, if the system would start a Debian cluster at boot.
fn autostart(cluster: &Path, version: u32, units: &Path) -> Option<String> {
    let name = cluster.file_name()?.to_string_lossy();
    let unit = format!("postgresql@{version}-{name}.service");
    let start = cluster.join("start.conf");
    let text = fs::read_to_string(&start).unwrap_or_default();
    let mode = text.lines().map(config::parameter_name).find(|word| !word.is_empty());
    let is_enabled = enabled_units(units).any(|enabled| enabled == unit);
    (is_enabled || mode.is_none_or(|mode| mode == "auto")).then(|| {
        format!(
            "the system starts this cluster at boot; run 'systemctl disable --now {unit}' and 'echo disabled > {}'",
            start.display()
        )
    })
}

/// A configuration file with its includes expanded, and without the parameters that Muster sets.
pub(super) fn flatten(path: &Path, depth: usize) -> Result<Vec<u8>, Error> {
    if depth > MAX_INCLUDE_DEPTH {
        return Err(Error::Failed(format!(
            "{} is nested in more than {MAX_INCLUDE_DEPTH} files",
            path.display()
        )));
    }
    let mut result = Vec::new();
    for bytes in fs::read(path).map_err(Error::io("read", path))?.split_inclusive(|byte| *byte == b'\n') {
        let line = String::from_utf8_lossy(bytes);
        let target = path.with_file_name("").join(value(&line));
        let included = match config::parameter_name(&line).as_str() {
            "include_if_exists" if !target.exists() => Vec::new(),
            "include" | "include_if_exists" => vec![target],
            "include_dir" => {
                let entries = fs::read_dir(&target).map_err(Error::io("read", &target))?.flatten();
                let visible = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
                let is_conf = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "conf");
                let mut files: Vec<_> = visible.map(|entry| entry.path()).filter(is_conf).collect();
                files.sort();
                files
            }
            name if config::is_reserved(bytes) || DEBIAN_PARAMETERS.contains(&name) => Vec::new(),
            _ => {
                result.extend(bytes.strip_suffix(b"\n").unwrap_or(bytes).iter().chain(b"\n"));
                Vec::new()
            }
        };
        for file in included {
            result.extend(flatten(&file, depth + 1)?);
        }
    }
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debian_cluster_is_found_checked_and_flattened() {
        let root = tempfile::tempdir().unwrap();
        let [data, cluster, units] = ["data", "15/main", "units"].map(|name| root.path().join(name));
        for directory in [&data, &cluster.join("conf.d"), &units.join("multi-user.target.wants")] {
            fs::create_dir_all(directory).unwrap();
        }
        let main = format!(
            "data_directory = '{}' # x\nwork_mem = 1MB\nport = 5\ninclude_dir 'conf.d'\n",
            data.display()
        );
        fs::write(cluster.join("postgresql.conf"), main).unwrap();
        fs::write(cluster.join("conf.d/a.conf"), "work_mem = 2MB").unwrap();
        fs::write(cluster.join("conf.d/a.conf.old"), "work_mem = 3MB").unwrap();
        assert_eq!(find_debian_cluster(root.path(), 15, &data), Some(cluster.clone()));
        assert_eq!(find_debian_cluster(root.path(), 15, &units), None);
        assert_eq!(
            flatten(&cluster.join("postgresql.conf"), 0).unwrap(),
            b"work_mem = 1MB\nwork_mem = 2MB\n"
        );

        fs::write(cluster.join("start.conf"), "# manual\nauto\n").unwrap();
        assert!(
            autostart(&cluster, 15, &units)
                .unwrap()
                .contains("systemctl disable --now postgresql@15-main.service")
        );
        fs::write(cluster.join("start.conf"), "# auto\nmanual\n").unwrap();
        assert_eq!(autostart(&cluster, 15, &units), None);
        std::os::unix::fs::symlink("unit", units.join("multi-user.target.wants/postgresql@15-main.service"))
            .unwrap();
        assert!(autostart(&cluster, 15, &units).is_some());
    }

    #[test]
    fn the_settings_and_the_unit_of_patroni_are_found() {
        let root = tempfile::tempdir().unwrap();
        let [data, cluster, wants] =
            ["data", "15/main", "multi-user.target.wants"].map(|name| root.path().join(name));
        for directory in [&data, &cluster, &wants] {
            fs::create_dir_all(directory).unwrap();
        }
        let file = cluster.join("postgresql.conf");
        let base = format!("data_directory = '{}'\nwork_mem = 1MB", data.display());
        fs::write(cluster.join("postgresql.base.conf"), base).unwrap();
        let own = "include 'postgresql.base.conf'\n\ncluster_name = 'a'\nmax_connections = '300'\nprimary_slot_name = 'b'\n";
        fs::write(&file, own).unwrap();
        assert_eq!(find_debian_cluster(root.path(), 15, &data), Some(cluster));
        assert_eq!(flatten(&file, 0).unwrap(), b"work_mem = 1MB\n\nmax_connections = '300'\n");

        let command = format!("postgres \"-D\" \"x\" \"--config-file={}\" \"--port=5432\"\n", file.display());
        fs::write(data.join("postmaster.opts"), command).unwrap();
        assert_eq!(last_config_file(&data), Some(file));
        fs::write(data.join("postgresql.conf"), "").unwrap();
        assert_eq!(last_config_file(&data), None);

        std::os::unix::fs::symlink("unit", wants.join("patroni.service")).unwrap();
        assert_eq!(patroni_autostart(&data, root.path()), None);
        fs::write(data.join(PATRONI_FILE), "{}").unwrap();
        assert!(patroni_autostart(&data, root.path()).unwrap().contains("disable --now patroni.service"));
    }
}
