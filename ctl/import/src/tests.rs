use std::path::PathBuf;

use muster_core::spec::{HostPath, Reload, Restart};

use super::*;

/// The printed file, and the one service in it.
fn of_unit(name: &str, text: &str) -> (String, ServiceSpec) {
    let files = vec![(PathBuf::from(format!("/etc/systemd/system/{name}")), text.to_owned())];
    let imported =
        unit::import(&muster_unit_ocf::unit::load::Found { name: name.to_owned(), files }).unwrap();
    let printed = imported.text().unwrap();
    let mut services =
        muster_commands::file::parse("import.toml", &printed).unwrap_or_else(|e| panic!("{e}\n{printed}"));
    (printed, services.remove(0).spec)
}

/// The command of the long-running task.
fn command(spec: &ServiceSpec) -> Vec<&str> {
    let exec = spec.tasks.last().unwrap().driver.as_exec().unwrap();
    exec.command.iter().map(String::as_str).collect()
}

const NGINX: &str = r#"
[Unit]
Description=A high performance web server
After=network-online.target remote-fs.target
After=postgresql.service

[Service]
Type=forking
PIDFile=/run/nginx.pid
Environment="GREETING=hello world" LEVEL=2
ExecStartPre=/usr/sbin/nginx -t
ExecStart=/usr/sbin/nginx -g 'daemon off;' \
  --greeting=${GREETING} $LEVEL
ExecReload=/bin/kill -HUP $MAINPID
User=www-data
LimitNOFILE=65536
KillSignal=SIGQUIT
TimeoutStopSec=1min 5s
RestartSec=7
Restart=on-failure
PrivateTmp=true

[Install]
WantedBy=multi-user.target
"#;

#[test]
fn unit_becomes_a_service_with_notes_on_lost_settings() {
    let (printed, spec) = of_unit("nginx.service", NGINX);
    assert_eq!(command(&spec), ["/usr/sbin/nginx", "-g", "daemon off;", "--greeting=hello world", "2"]);
    let exec = spec.tasks[1].driver.as_exec().unwrap();
    assert_eq!((exec.user.as_deref(), exec.stop_signal.as_deref()), (Some("www-data"), Some("QUIT")));
    assert_eq!(exec.limits.open_files, Some(65536));
    assert_eq!(spec.stop_timeout, std::time::Duration::from_secs(65));
    assert_eq!(spec.restart.backoff_min, std::time::Duration::from_secs(7));
    assert_eq!(exec.reload, Some(Reload::Signal("HUP".to_owned())));
    let [before, main] = spec.tasks.as_slice() else { panic!("{printed}") };
    let first = before.driver.as_exec().unwrap();
    assert_eq!((first.command.join(" ").as_str(), before.restart), ("/usr/sbin/nginx -t", Restart::Once));
    assert_eq!((first.user.as_deref(), main.restart), (Some("www-data"), Restart::OnFailure));
    for note in [
        "# A high performance web server",
        "sudo systemctl disable --now nginx.service",
        "# Type=forking: the program must stay in the foreground",
        "# ExecStartPre: runs when an instance starts on a host",
        "# PIDFile=/run/nginx.pid: ",
        "private_tmp = true",
        "# After=postgresql.service: Muster has no dependencies on units",
        "# WantedBy=multi-user.target: ",
    ] {
        assert!(printed.contains(note), "{note}\n{printed}");
    }
}

#[test]
fn variables_that_only_the_host_knows_are_left_to_a_shell() {
    let text = "[Service]\nEnvironmentFile=-/etc/default/ssh\nExecStart=/usr/sbin/sshd -D $SSHD_OPTS --name=${NAME}x 'it''s'\n";
    let (printed, spec) = of_unit("ssh.service", text);
    let line = r#"set -f; exec /usr/sbin/sshd -D $SSHD_OPTS '--name='"${NAME}"x its"#;
    assert_eq!(command(&spec), ["/bin/sh", "-c", line]);
    assert!(printed.contains("env_file = \"-/etc/default/ssh\""), "{printed}");
}

#[test]
fn directories_capabilities_and_limits_are_imported() {
    let text = "[Service]\nExecStart=/bin/app\nType=notify\nUser=app\nUMask=0027\nKillMode=mixed\nMemoryMax=512M\nCPUQuota=150%\n\
                StateDirectory=app app/cache\nAmbientCapabilities=CAP_NET_BIND_SERVICE CAP_SYS_NICE\n";
    let (printed, _) = of_unit("app.service", text);
    for line in [
        "state_directory = \"app\"",
        "\"CAP_NET_BIND_SERVICE\"",
        "umask = \"0027\"",
        "kill_mode = \"main\"",
        "memory_max = \"512M\"",
        "cpu_max = \"150%\"",
        "notify = true",
        "# StateDirectory=app/cache: ",
        "\"CAP_SYS_NICE\"",
    ] {
        assert!(printed.contains(line), "{line}\n{printed}");
    }
}

#[test]
fn start_conditions_and_pre_start_commands_are_imported() {
    let text = "[Unit]\nRequiresMountsFor=/srv/db\nConditionPathExists=/etc/app.conf\nConditionPathExists=!/etc/off\n\
                AssertPathIsMountPoint=/srv/wal\n\
                [Service]\nType=notify\nTimeoutSec=90\nUser=app\nExecStartPre=-/bin/rm /tmp/a\nExecStartPre=+/bin/chown app /tmp\n\
                ExecStart=/bin/app\nExecReload=/bin/app --check\nExecReload=/bin/kill -s SIGUSR1 ${MAINPID}\nRestart=no\n";
    let (printed, spec) = of_unit("app.service", text);
    let names: Vec<&str> = spec.tasks.iter().map(|task| task.name.as_str()).collect();
    assert_eq!(names, ["before-1", "before-2", "main"]);
    let (exists, mounted) =
        (|path: &str| HostPath::Exists(path.into()), |path: &str| HostPath::Mounted(path.into()));
    let needs = [exists("/etc/app.conf"), exists("/srv/db"), mounted("/srv/wal")].into();
    assert!(spec.tasks.iter().all(|task| task.needs == needs), "{printed}");
    let exec = |at: usize| spec.tasks[at].driver.as_exec().unwrap();
    assert_eq!(exec(0).command, ["/bin/sh", "-c", "\"$@\"; :", "sh", "/bin/rm", "/tmp/a"]);
    assert_eq!([exec(0).user.as_deref(), exec(1).user.as_deref()], [Some("app"), None]);
    assert_eq!(exec(2).reload, Some(Reload::Signal("USR1".to_owned())));
    let main = &spec.tasks[2];
    assert_eq!(main.restart, Restart::Never);
    let patience = std::time::Duration::from_secs(90);
    assert_eq!(
        (main.health.as_ref().and_then(|health| health.start_timeout), spec.stop_timeout),
        (Some(patience), patience)
    );
    for note in [
        "# ConditionPathExists=!/etc/off: ",
        "# ExecReload=/bin/app --check: ",
        "# RequiresMountsFor=/srv/db: ",
    ] {
        assert!(printed.contains(note), "{note}\n{printed}");
    }
}

#[test]
fn a_well_known_program_is_kept_in_the_foreground_and_stopped_as_by_its_unit() {
    let text = "[Unit]\nRequiresMountsFor=/etc/postgresql/%I /var/lib/postgresql/%I\n\
                [Service]\nType=forking\nExecStart=-/usr/bin/pg_ctlcluster --skip-systemctl-redirect %i start\n";
    let (printed, spec) = of_unit("postgresql@15-main.service", text);
    let started = ["/usr/bin/pg_ctlcluster", "--foreground", "--skip-systemctl-redirect", "15-main", "start"];
    assert_eq!(command(&spec), started);
    assert!(
        printed.contains("stop_signal = \"INT\"") && printed.contains("kill_mode = \"main\""),
        "{printed}"
    );
    let exists = |path: &str| HostPath::Exists(path.into());
    let needs = [exists("/etc/postgresql/15/main"), exists("/var/lib/postgresql/15/main")];
    assert_eq!(spec.tasks[0].needs, needs.into(), "they are no mount points on most hosts");
}

/// It exits immediately with status 0, which must not count as a normal exit.
#[test]
fn forking_program_gets_restart_always_and_a_note() {
    for restart in ["on-failure", "on-abort", "no"] {
        let text = format!("[Service]\nType=forking\nExecStart=/usr/sbin/old\nRestart={restart}\n");
        let (printed, spec) = of_unit("old.service", &text);
        assert_eq!(spec.tasks[0].restart, Restart::Always);
        let note = format!("# Restart={restart}: set restart once the program stays in the foreground");
        assert!(printed.contains(&note), "{printed}");
    }
}

#[test]
fn privileged_pre_start_commands_still_run_as_root() {
    let user_and_directories = |lines: &str| {
        let text = format!(
            "[Service]\nUser=app\nRuntimeDirectory=app\nStateDirectory=app\nExecStart=/bin/app\n{lines}\n"
        );
        let (printed, spec) = of_unit("app.service", &text);
        assert!(!printed.contains("PermissionsStartOnly"), "{printed}");
        let first = spec.tasks[0].driver.as_exec().unwrap().clone();
        (first.user, first.runtime_directory, first.state_directory)
    };
    let app = || Some("app".to_owned());
    assert_eq!(user_and_directories("ExecStartPre=/bin/mkdir /run/app/a"), (app(), app(), app()));
    assert_eq!(user_and_directories("ExecStartPre=!/bin/mkdir /run/app/a"), (None, app(), app()));
    let start_only = "PermissionsStartOnly=true\nExecStartPre=/bin/mkdir /run/app/a";
    assert_eq!(user_and_directories(start_only), (None, app(), app()));
}

#[test]
fn no_two_services_of_a_file_have_the_same_name() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    let (a, b) = (
        write("a.yaml", "name: db\nservices: {db: {image: b}}\n"),
        write("db.service", "[Service]\nExecStart=/bin/a\n"),
    );
    assert_eq!(
        read_all(
            &[a.clone(), write("c.yml", "services: {web: {image: b}}\n")],
            &Default::default(),
            &Default::default(),
            "n1"
        )
        .unwrap()
        .len(),
        2
    );
    let error = read_all(&[a.clone(), b.clone()], &Default::default(), &Default::default(), "n1")
        .unwrap_err()
        .to_string();
    assert_eq!(error, format!("service db is defined twice: in {a} and in {b}"));
}

#[test]
fn a_program_reloads_by_a_signal_or_a_command() {
    let reload = |lines: &str| {
        let (_, spec) = of_unit("a.service", &format!("[Service]\nExecStart=/bin/a\n{lines}\n"));
        let exec = spec.tasks[0].driver.as_exec().unwrap();
        exec.reload.clone()
    };
    let signal = |name: &str| Some(Reload::Signal(name.to_owned()));
    assert_eq!(reload("ExecReload=kill -1 $MAINPID"), signal("HUP"));
    assert_eq!(reload("Type=notify-reload"), signal("HUP"));
    assert_eq!(reload("Type=notify-reload\nReloadSignal=SIGUSR2"), signal("USR2"));
    assert_eq!(
        reload("ExecReload=/bin/a reload"),
        Some(Reload::Command(vec!["/bin/a".into(), "reload".into()]))
    );
    assert_eq!(reload("ExecReload=/bin/a --pid $MAINPID"), None);
    assert_eq!(reload("ExecReload=/bin/kill -STOP $MAINPID"), None);
}

#[test]
fn instances_of_templates_and_prefixes_are_understood() {
    let text = "[Service]\nExecStart=-@/usr/bin/app own-name --of=%i --host=%H $$HOME\nUser=%i\n";
    let (printed, spec) = of_unit("App@blue.service", text);
    assert_eq!(spec.name.as_str(), "app-blue");
    assert_eq!(command(&spec), ["/usr/bin/app", "--of=blue", "--host=%H", "$HOME"]);
    assert!(printed.contains("%H differs between hosts"), "{printed}");
}

#[test]
fn unit_without_a_program_is_refused() {
    let import = |name: &str, text: &str| {
        let files = vec![(PathBuf::from(name), text.to_owned())];
        unit::import(&muster_unit_ocf::unit::load::Found { name: name.to_owned(), files }).unwrap_err()
    };
    assert!(import("a.timer", "").contains("only .service units"));
    assert!(import("a.service", "[Service]\nType=simple\n").contains("no ExecStart"));
    assert!(import("a.service", "nonsense\n").contains("a.service:1: "));
}

#[test]
fn unit_that_delegates_to_a_daemon_gets_a_note_that_apply_rejects_it() {
    let (printed, _) = of_unit("c.service", "[Service]\nExecStart=/usr/bin/docker run redis\n");
    assert!(
        printed.contains(
            "# 'apply' will reject this service until this is fixed: task.main.exec.command: 'docker run'"
        ),
        "{printed}"
    );
}

#[test]
fn procfile_becomes_one_service_per_line() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(".env"), "# x\nSECRET=1\n").unwrap();
    let text =
        "web: bin/serve -p $PORT\nworker: ./work --all\nclock: sleep 5 && tick\nrelease: rake db:migrate\n";
    let imported = procfile::import("Procfile", text, dir.path()).unwrap();
    let printed = imported.text().unwrap();
    let services =
        muster_commands::file::parse("import.toml", &printed).unwrap_or_else(|e| panic!("{e}\n{printed}"));
    let commands: Vec<Vec<&str>> = services.iter().map(|service| command(&service.spec)).collect();
    assert_eq!(commands[0], ["/bin/sh", "-c", "exec bin/serve -p $PORT"]);
    assert_eq!(commands[1], [&*dir.path().join("work").display().to_string(), "--all"]);
    assert_eq!(commands[2], ["/bin/sh", "-c", "sleep 5 && tick"]);
    assert!(
        printed.contains("# release: rake db:migrate: runs once") && printed.contains("# .env sets SECRET"),
        "{printed}"
    );
    assert!(procfile::import("Procfile", "what is this\n", dir.path()).is_err());
}

#[test]
fn a_source_is_known_by_its_name() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    assert!(
        read(&write("Procfile", "web: true\n"), &Default::default(), "n1")
            .unwrap()
            .disable
            .contains("foreman")
    );
    assert!(
        read(&write("shop.yml", "services: {a: {image: b}}\n"), &Default::default(), "n1")
            .unwrap()
            .disable
            .contains("compose")
    );
    assert!(
        read(&write("a.service", "[Service]\nExecStart=/bin/a\n"), &Default::default(), "n1")
            .unwrap()
            .disable
            .contains("systemctl")
    );
    assert!(matches!(
        read("no-such-unit-anywhere", &Default::default(), "n1"),
        Err(ImportError::Read { .. })
    ));
}
