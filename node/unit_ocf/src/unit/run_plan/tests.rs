use std::path::PathBuf;

use proptest::prelude::*;

use super::*;

fn read(name: &str, text: &str) -> Result<RunPlan, Unsupported> {
    let files = vec![(PathBuf::from(format!("/etc/systemd/system/{name}")), text.to_owned())];
    RunPlan::read(&Found { name: name.to_owned(), files }, BTreeMap::new())
}

fn refusal(text: &str) -> String {
    read("a.service", text).unwrap_err().to_string()
}

fn env(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

const NGINX: &str = r"
[Unit]
Description=A web server
After=network.target
Requires=network.target
BindsTo=php.service
ConditionPathExists=/etc/nginx

[Service]
Type=forking
PIDFile=nginx.pid
ExecStartPre=-/usr/sbin/nginx -t -q -g 'daemon on;'
ExecStart=/usr/sbin/nginx -g 'daemon on; master_process on;'
ExecReload=+/usr/sbin/nginx -s reload ; /bin/true
ExecStop=!!/sbin/start-stop-daemon --stop --pidfile /run/%p.pid
TimeoutSec=5
KillMode=mixed
KillSignal=SIGQUIT
RuntimeDirectory=nginx %i/x
RuntimeDirectoryMode=2750
LimitNOFILE=1024:infinity
UMask=027
PrivateTmp=true
ProtectHome=no
Restart=always

[Install]
WantedBy=multi-user.target
";

#[test]
fn unit_file_is_read_into_a_run_plan() {
    let work = read("web@a.service", NGINX).unwrap();
    assert_eq!(
        (work.kind, work.kill_mode, work.kill_signal.as_str()),
        (Kind::Forking, KillMode::Main, "SIGQUIT")
    );
    assert_eq!(work.pid_file.as_deref(), Some("/run/nginx.pid"));
    assert_eq!(
        work.start[0].arguments(&env(&[])),
        ["/usr/sbin/nginx", "-g", "daemon on; master_process on;"]
    );
    assert_eq!(work.stop[0].arguments(&env(&[])).last().unwrap(), "/run/web.pid");
    let rights = |line: &Line| (line.may_fail, line.as_root);
    assert_eq!(rights(&work.before[0]), (true, false));
    assert_eq!(work.reload.iter().map(rights).collect::<Vec<_>>(), [(false, true), (false, false)]);
    assert_eq!(rights(&work.stop[0]), (false, false));
    let five = Some(Duration::from_secs(5));
    assert_eq!((work.start_timeout, work.stop_timeout, work.umask), (five, five, 0o27));
    let names: Vec<_> = work.directories.iter().map(|d| (d.name.as_str(), d.mode)).collect();
    assert_eq!(names, [("nginx", 0o2750), ("a/x", 0o2750)]);
    assert_eq!(work.limits, [Limit { key: "LimitNOFILE", soft: Some(1024), hard: None }]);
    let first = work.commands().next().unwrap_or_default();
    assert_eq!(first, ["/usr/sbin/nginx", "-t", "-q", "-g", "daemon on;"]);
    assert_eq!(work.left_out, ["ConditionPathExists", "BindsTo"]);
    assert_eq!(work.ignored_summary(), "ConditionPathExists, BindsTo");
    assert_eq!(work.sandbox, SandboxSpec { private_tmp: true, ..SandboxSpec::default() });
    assert!(work.reloads() && work.directories.iter().all(|directory| !directory.outlasts));
}

#[test]
fn summary_of_ignored_settings_lists_only_the_first() {
    let text = "[Service]\nExecStart=/bin/a\nPrivateTmp=yes\nPrivateIPC=yes\nProtectHome=yes\nProtectClock=yes\n\
                RemoveIPC=yes\nRestrictRealtime=yes\nMemoryMax=1G\nRuntimeDirectory=a\nRuntimeDirectoryPreserve=restart\n";
    assert_eq!(read("a.service", text).unwrap().left_out, ["MemoryMax", "PrivateIPC", "RemoveIPC"]);
    let found = Found { name: "a.service".to_owned(), files: vec![(PathBuf::new(), text.to_owned())] };
    let work = RunPlan::read_with(&found, BTreeMap::new(), false).unwrap();
    let expected = "MemoryMax, PrivateTmp, PrivateIPC, ProtectHome, ProtectClock and 2 more, listed by";
    assert!(work.ignored_summary().starts_with(expected), "{}", work.ignored_summary());
    assert!(!work.reloads() && work.directories.iter().all(|directory| directory.outlasts));
}

#[test]
fn variables_are_expanded_and_split_as_in_systemd() {
    let text = "[Service]\nEnvironment=A=1 \"B=two words\" nothing\nEnvironment=C='\n";
    assert!(refusal(&format!("{text}ExecStart=/bin/a")).starts_with("Environment=C='"));
    let start = |line: &str, known: &[(&str, &str)]| {
        let work = read("a.service", &format!("[Service]\nExecStart={line}\n")).unwrap();
        work.start[0].arguments(&env(known))
    };
    let known = [("B", "two words"), ("Q", "-a 'b c'"), ("E", "")];
    assert_eq!(
        start("/bin/a $B ${B} x${B}y $$B a$B", &known),
        ["/bin/a", "two", "words", "two words", "xtwo wordsy", "$B", "a$B"]
    );
    assert_eq!(start("/bin/a $Q $E ${E} $NONE", &known), ["/bin/a", "-a", "b c", ""]);
    assert_eq!(start(":/bin/a $B", &known), ["/bin/a", "$B"]);
    assert_eq!(start("@/bin/a me $B", &known), ["me", "two", "words"]);
}

#[test]
fn drop_in_resets_earlier_settings() {
    let file = |name: &str, text: &str| (PathBuf::from(name), text.to_owned());
    let files = vec![
        file("a.service", "[Service]\nType=dbus\nBusName=a.b\nExecStart=/bin/a\nEnvironment=A=1\n"),
        file(
            "10.conf",
            "[Service]\nType=simple\nExecStart=\nExecStart=/bin/b\nEnvironment=\nEnvironment=B=2\n",
        ),
    ];
    let work = RunPlan::read(&Found { name: "a.service".to_owned(), files }, BTreeMap::new()).unwrap();
    assert_eq!((work.kind, work.start.len(), work.start[0].program.as_str()), (Kind::Simple, 1, "/bin/b"));
    assert_eq!(work.env, env(&[("B", "2")]));
}

#[test]
fn settings_that_need_systemd_are_refused_by_key() {
    for (lines, expected) in [
        ("Type=dbus", "Type=dbus: the unit is ready once it acquires its D-Bus name"),
        ("BusName=org.a", "Type=dbus: "),
        ("Type=new", "Type=new: this type is not supported"),
        ("Sockets=a.socket", "Sockets=a.socket: socket activation is not supported"),
        ("DynamicUser=yes", "DynamicUser=yes: dynamic users are not supported"),
        ("LoadCredential=a:/b", "LoadCredential=a:/b: "),
        ("StandardInput=socket", "StandardInput=socket: "),
        ("RootDirectory=/srv", "RootDirectory=/srv: "),
        ("User=%o", "User=%o: this specifier is not supported"),
        ("UMask=9", "UMask=9: "),
        ("RuntimeDirectory=../etc", "RuntimeDirectory=../etc: "),
        ("RuntimeDirectory=.", "RuntimeDirectory=.: not a valid directory name"),
        ("RuntimeDirectory=./", "RuntimeDirectory=./: not a valid directory name"),
        ("TimeoutStopSec=soon", "TimeoutStopSec=soon: not a valid time span"),
        ("ExecStart=/bin/b", "ExecStart=: only a unit with Type=oneshot"),
        ("ExecStop=|/bin/b", "ExecStop=|/bin/b: "),
        (
            "[Unit]\nRequires=a.target docker.socket",
            "Requires=a.target docker.socket: socket activation is not supported",
        ),
        ("[nonsense", "/etc/systemd/system/a.service:3: '[nonsense' is neither"),
    ] {
        let message = refusal(&format!("[Service]\nExecStart=/bin/a\n{lines}\n"));
        assert!(message.starts_with(expected), "{lines}: {message}");
    }
    assert!(refusal("[Service]\n").starts_with("ExecStart=: it runs no program"));
    assert!(
        refusal("[Service]\nType=oneshot\nExecStart=/bin/true\n")
            .contains("the unit only groups other units")
    );
    for fine in ["DynamicUser=no", "StandardInput=null", "TimeoutStopSec=0", "[Unit]\nRequires=a.target"] {
        assert!(read("a.service", &format!("[Service]\nExecStart=/bin/a\n{fine}\n")).is_ok(), "{fine}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Whatever stands in a file, it is read or refused with a reason.
    #[test]
    fn any_text_is_read_or_refused(lines in prop::collection::vec(line(), 0..8)) {
        match read("a@b.service", &lines.concat()) {
            Ok(work) => {
                let known = env(&[("A", "x 'y z"), ("B", "")]);
                for line in work.start.iter().chain(&work.before) {
                    prop_assert!(!line.program.is_empty() && !line.arguments(&known).is_empty());
                }
            }
            Err(unsupported) => prop_assert!(!unsupported.why.is_empty()),
        }
    }

    /// A word comes back from its quotes as it was.
    #[test]
    fn quoted_words_stay_as_they_are(words in prop::collection::vec("[ -~é]{0,8}", 0..5)) {
        let quoted = |word: &String| {
            let word = word.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%").replace('$', "$$");
            format!(" \"{word}\"")
        };
        let text = format!("[Service]\nExecStart=/bin/a{}\n", words.iter().map(quoted).collect::<String>());
        let read = read("a.service", &text).unwrap().start[0].arguments(&BTreeMap::new());
        prop_assert_eq!(&read[1..], &words[..]);
    }
}

/// Mostly lines that occur in real units, in any order.
fn line() -> impl Strategy<Value = String> {
    let key = prop::sample::select(vec![
        "ExecStart",
        "ExecStartPre",
        "Type",
        "Environment",
        "UMask",
        "User",
        "TimeoutSec",
    ]);
    let setting = (key, "[-@:+!|]{0,2}(/bin/[a-z]{1,3}|simple|oneshot|A=1)?[ -~\\t]{0,12}")
        .prop_map(|(key, value)| format!("{key}={value}"));
    let other = prop_oneof![Just("[Service]".to_owned()), Just("# a".to_owned()), "\\PC{0,12}"];
    let end = prop::sample::select(vec!["\n", "\r\n", " \\\n", "\n\n"]);
    (prop_oneof![4 => setting, 2 => other], end).prop_map(|(line, end)| line + end)
}
