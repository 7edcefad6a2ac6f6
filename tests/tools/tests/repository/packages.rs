//! Checks the contents of the packages and the effects of their scripts. `just try-packages` installs them on real hosts.

use std::fs;
use std::path::{Path, PathBuf};

use muster_core::problem::runbook::Runbook;
use muster_harness::tool::{self, Finished};
use nix::fcntl::{Flock, FlockArg};

use crate::repository;

pub(crate) fn program(path: &Path, text: &str) {
    // Let another process write the executable, because a child of a concurrent test may inherit this process's open files.
    let draft = path.with_extension("draft");
    fs::write(&draft, text).expect("a file");
    let (from, to) = (draft.display().to_string(), path.display().to_string());
    tool::run("install", &["-m", "755", &from, &to]).and_then(Finished::success).expect("a program");
    fs::remove_file(draft).expect("to be removed");
}

/// A fake host with some running units, which records the commands that it receives.
struct Host(tempfile::TempDir);

impl Host {
    fn where_run(units: &[&str]) -> Self {
        let place = tempfile::tempdir().expect("a directory");
        let calls = place.path().join("calls").display().to_string();
        let running = units.join(" ");
        let systemctl = format!(
            "#!/bin/sh\n[ \"$1\" = is-active ] || {{ echo \"$*\" >> {calls}; exit 0; }}\nfor unit in {running}; do [ \
             \"$unit.service\" != \"$2\" ] || {{ echo active; exit 0; }}; done\necho inactive; exit 3\n"
        );
        program(&place.path().join("systemctl"), &systemctl);
        program(&place.path().join("musterctl"), &format!("#!/bin/sh\necho \"musterctl $*\" >> {calls}\n"));
        Self(place)
    }

    /// Adds the configuration files of these witnesses.
    fn with_witnesses(self, names: &[&str]) -> Self {
        for name in names {
            fs::write(self.0.path().join(format!("{name}.toml")), "").expect("a file");
        }
        self
    }

    /// The lock file that a running guard holds.
    fn lock(&self) -> String {
        self.0.path().join("guard.lock").display().to_string()
    }

    /// Runs the script that the packages call, and returns its result and the commands that it issued.
    fn runs(&self, verb: &str) -> (Finished, Vec<String>) {
        let path = format!("PATH={}:/usr/bin:/bin", self.0.path().display());
        let script = repository().join("deploy/packages/host").display().to_string();
        let locks = format!("MUSTER_LOCKS={}", self.lock());
        let witnesses = format!("MUSTER_WITNESSES={}", self.0.path().display());
        let done = tool::run("env", &[&path, &locks, &witnesses, &script, verb]).expect("the script to run");
        let calls = fs::read_to_string(self.0.path().join("calls")).unwrap_or_default();
        (done, calls.lines().map(str::to_owned).collect())
    }
}

#[test]
fn an_upgrade_restarts_the_agent_and_reloads_the_guard() {
    let (done, calls) = Host::where_run(&["muster", "muster-guard", "muster-handoff"]).runs("installed");
    assert_eq!(done.status, 0, "{}", done.text());
    let expected = [
        "daemon-reload",
        "restart muster.service",
        "musterctl -q --endpoint unix:/run/muster/api.sock --timeout 60s wait cluster --for quorum",
        "reload muster-guard.service",
    ];
    assert_eq!(calls, expected);
}

#[test]
fn an_upgrade_restarts_nothing_if_the_policy_forbids_it() {
    let host = Host::where_run(&["muster", "muster-guard"]);
    program(&host.0.path().join("policy-rc.d"), "#!/bin/sh\nexit 101\n");
    let (done, calls) = host.runs("installed");
    assert_eq!((done.status, calls), (0, vec!["daemon-reload".to_owned()]), "{}", done.stderr);
    assert!(
        done.stderr.contains("systemctl restart muster; systemctl reload muster-guard"),
        "{}",
        done.stderr
    );
}

#[test]
fn an_upgrade_includes_the_running_witnesses() {
    let host = Host::where_run(&["muster@shop", "muster-guard@shop"]).with_witnesses(&["shop", "stopped"]);
    let (done, calls) = host.runs("installed");
    assert_eq!(done.status, 0, "{}", done.text());
    let expected = [
        "daemon-reload",
        "restart muster@shop.service",
        "musterctl -q --endpoint unix:/run/muster-shop/api.sock --timeout 60s wait cluster --for quorum",
        "reload muster-guard@shop.service",
    ];
    assert_eq!(calls, expected);
}

#[test]
fn a_removal_is_refused_while_a_witness_runs() {
    for unit in ["muster@shop", "muster-guard@shop"] {
        let (done, calls) = Host::where_run(&[unit]).with_witnesses(&["shop"]).runs("leaving");
        assert_eq!((done.status, calls), (1, Vec::new()), "{unit}");
        assert!(done.stderr.contains("disable --now muster@shop\n"), "{}", done.stderr);
    }
    let (done, calls) = Host::where_run(&[]).with_witnesses(&["shop"]).runs("leaving");
    assert_eq!(done.status, 0, "{}", done.text());
    assert_eq!(calls.last().map(String::as_str), Some("--quiet disable muster@shop.service"));
}

#[test]
fn a_first_installation_starts_nothing() {
    let (done, calls) = Host::where_run(&[]).runs("installed");
    assert_eq!((done.status, calls), (0, vec!["daemon-reload".to_owned()]), "{}", done.stderr);
    let is_member = Path::new("/var/lib/muster/identity.json").exists();
    assert_eq!(done.stderr.contains("muster init --now --listen"), !is_member, "{}", done.stderr);
}

#[test]
fn a_removal_is_refused_while_anything_runs() {
    for unit in ["muster", "muster-guard", "muster-handoff"] {
        let (done, calls) = Host::where_run(&[unit]).runs("leaving");
        assert_eq!((done.status, calls), (1, Vec::new()), "{unit}");
        assert!(done.stderr.contains("sudo muster leave --now\n"), "{}", done.stderr);
    }
    let host = Host::where_run(&[]);
    let lock = fs::File::create(host.lock()).expect("a file");
    let held = Flock::lock(lock, FlockArg::LockExclusive).expect("a lock");
    let (done, calls) = host.runs("leaving");
    assert_eq!((done.status, calls), (1, Vec::new()), "a guard without systemd");
    drop(held);
    let (done, calls) = host.runs("leaving");
    assert_eq!(done.status, 0, "{}", done.text());
    assert!(calls.iter().all(|call| call.starts_with("--quiet disable ")), "{calls:?}");
}

/// All files that `install.sh` installs, relative to the root.
fn installed() -> Vec<String> {
    fn below(directory: &Path, found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(directory).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() { below(&path, found) } else { found.push(path) }
        }
    }
    let place = tempfile::tempdir().expect("a directory");
    for name in ["muster", "musterctl"] {
        // A stand-in for the real binary, which writes its own man pages.
        let pages = "#!/bin/sh\n[ \"$1\" != man ] || : > \"$2/$(basename \"$0\").1\"\n";
        program(&place.path().join(name), pages);
    }
    let root = place.path().join("root");
    let (dest, from) =
        (format!("DESTDIR={}", root.display()), format!("BINARIES={}", place.path().display()));
    let script = repository().join("deploy/install.sh").display().to_string();
    tool::run("env", &[&dest, &from, &script]).and_then(Finished::success).expect("the script to end well");
    let mut files = Vec::new();
    below(&root, &mut files);
    files.iter().map(|file| file.strip_prefix(&root).expect("below it").display().to_string()).collect()
}

/// The file patterns of the .rpm: `(source below the staged root, destination)`.
fn assets(metadata: &toml::Value) -> Vec<(&str, &str)> {
    let assets = metadata["generate-rpm"]["assets"].as_array().expect("a list");
    let pairs = assets.iter().map(|asset| {
        let source = asset["source"].as_str()?.strip_prefix("target/packages/root/")?;
        Some((source, asset["dest"].as_str()?.trim_start_matches('/')))
    });
    pairs.map(|pair| pair.expect("a staged file")).collect()
}

/// The .deb contains the whole staged tree; `tests/packages/deb` checks it.
#[test]
fn the_rpm_contains_every_installed_file() {
    let files = installed();
    for expected in [
        "usr/bin/muster",
        "usr/bin/musterctl",
        "usr/lib/muster/handoff",
        "usr/lib/systemd/system/muster-guard.service",
        "usr/lib/systemd/system/muster@.service",
        "usr/lib/systemd/system/muster-guard@.service",
        "usr/lib/systemd/system/libpod-.scope.d/50-muster.conf",
        "usr/share/bash-completion/completions/musterctl",
        "usr/share/fish/vendor_completions.d/musterctl.fish",
        "usr/share/zsh/vendor-completions/_musterctl",
        "usr/share/man/man1/muster.1",
        "usr/share/man/man1/musterctl.1",
        "usr/share/muster/service.schema.json",
        "usr/share/doc/muster/examples/redis.toml",
        "usr/share/doc/muster/ansible/roles/muster/tasks/main.yml",
        "etc/needrestart/conf.d/muster.conf",
        "etc/muster/agent.toml",
    ] {
        assert!(files.iter().any(|file| file == expected), "{expected} is not installed: {files:?}");
    }
    for runbook in Runbook::ALL.iter().map(Runbook::to_string) {
        assert!(
            files.iter().any(|file| file == runbook.trim_start_matches('/')),
            "{runbook} is not installed"
        );
    }
    let manifest = fs::read_to_string(repository().join("node/Cargo.toml")).expect("the manifest");
    let manifest: toml::Value = toml::from_str(&manifest).expect("a manifest");
    let assets = assets(&manifest["package"]["metadata"]);
    for file in &files {
        let brings = |(source, dest): &&(&str, &str)| {
            let (directory, _) = source.split_once('*').expect("a pattern");
            let rest = file.strip_prefix(directory);
            directory == *dest && rest.is_some_and(|rest| source.contains("**") || !rest.contains('/'))
        };
        assert_eq!(assets.iter().filter(brings).count(), 1, "{file}");
    }
}

#[test]
fn the_manual_shows_the_files_for_ansible() {
    let page = fs::read_to_string(repository().join("docs/how-to/ansible.md")).expect("the page");
    for name in ["inventory.example.yml", "muster.yml"] {
        let file = fs::read_to_string(repository().join("deploy/ansible").join(name)).expect(name);
        assert!(page.contains(&file), "docs/how-to/ansible.md shows another {name}");
    }
}

#[test]
fn the_agent_runs_without_privileges() {
    let unit = fs::read_to_string(repository().join("deploy/systemd/muster.service")).expect("the unit");
    for (key, value) in
        [("CapabilityBoundingSet=", ""), ("NoNewPrivileges=", "yes"), ("ProtectSystem=", "full")]
    {
        assert_eq!(
            unit.lines().filter_map(|line| line.strip_prefix(key)).collect::<Vec<_>>(),
            [value],
            "{key}"
        );
    }
}

#[test]
fn a_witness_runs_as_its_own_user_without_privileges() {
    for file in ["muster@.service", "muster-guard@.service"] {
        let unit = fs::read_to_string(repository().join("deploy/systemd").join(file)).expect(file);
        for (key, value) in [
            ("User=", "muster-%i"),
            ("StateDirectory=", "muster-%i"),
            ("StateDirectoryMode=", "0700"),
            ("RuntimeDirectory=", "muster-%i"),
            ("RuntimeDirectoryMode=", "0700"),
            ("CapabilityBoundingSet=", ""),
            ("NoNewPrivileges=", "yes"),
            ("ProtectSystem=", "strict"),
        ] {
            let values: Vec<_> = unit.lines().filter_map(|line| line.strip_prefix(key)).collect();
            assert_eq!(values, [value], "{file}: {key}");
        }
    }
}

/// systemd stops units in the reverse of their start order.
#[test]
fn containers_and_their_engines_stop_after_the_guard() {
    let listed = |file: &str, key: &str| -> Vec<String> {
        let unit = fs::read_to_string(repository().join("deploy/systemd").join(file)).expect(file);
        let values = unit.lines().filter_map(|line| line.strip_prefix(key));
        values.flat_map(str::split_whitespace).map(str::to_owned).collect()
    };
    let after = listed("muster-guard.service", "After=");
    for engine in ["docker.service", "containerd.service", "podman.service", "podman.socket"] {
        assert!(after.iter().any(|unit| unit == engine), "{engine} is not in {after:?}");
    }
    assert_eq!(listed("libpod-scope.conf", "Before="), ["muster-guard.service"]);
}
