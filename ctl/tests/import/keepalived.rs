//! Conversions of `keepalived.conf`.

use serde_json::json;

use crate::{Imported, Sources, names};

fn instance(name: &str, address: &str, settings: &str) -> String {
    format!(
        "vrrp_instance {name} {{\n interface eth0\n {settings}\n virtual_ipaddress {{\n {address}\n }}\n}}\n"
    )
}

fn import(text: &str) -> Imported {
    Sources::new(&[("keepalived.conf", text)]).import(&["keepalived.conf"])
}

#[test]
fn addresses_keep_their_prefix_and_device() {
    let addresses = "10.0.0.50/24\n10.1.0.50/32 dev eth1 label eth1:1\nfd00::50/64\nfe80::1\nnonsense";
    let imported =
        import(&instance("VI_1", addresses, "virtual_router_id 51\npriority 150\nfuture_keyword 7"));
    let tasks = imported.service("vi_1")["task"].as_array().unwrap();
    assert_eq!(
        json!(tasks.iter().map(|task| &task["vip"]).collect::<Vec<_>>()),
        json!([
            {"address": "10.0.0.50", "interface": "eth0", "prefix_length": 24},
            {"address": "10.1.0.50", "interface": "eth1"},
            {"address": "fd00::50", "interface": "eth0", "prefix_length": 64},
        ])
    );
    imported.assert_comments(&[
        "systemctl disable --now keepalived",
        "keepalived.conf:3: virtual_router_id 51: Muster does not use VRRP",
        "future_keyword 7",
        "label eth1:1",
        "fe80::1",
        "nonsense",
        "priority 150",
    ]);
}

#[test]
fn the_files_of_several_hosts_give_preferences_and_failback() {
    for (settings, failback) in [
        ("", json!("auto")),
        ("state BACKUP\nnopreempt", json!(null)),
        ("state MASTER\nnopreempt", json!("auto")),
    ] {
        let sources = Sources::new(&[
            ("a.conf", instance("BACKUP", "10.0.0.50 dev eth9", "priority 90")),
            ("b.conf", instance("WEB", "10.0.0.50", &format!("priority 200\n{settings}"))),
        ]);
        let imported = sources.import(&["a=a.conf", "b=b.conf"]);
        let service = imported.service("web");
        let prefer = json!([{"label": "node == a", "weight": 50}, {"label": "node == b", "weight": 100}]);
        assert_eq!(service["placement"], json!({"require": ["node in (a, b)"], "prefer": prefer}));
        assert_eq!(service["failback"], failback, "{settings}");
        assert_eq!(names(&imported.file["service"]), ["web"]);
        imported.assert_comments(&["eth9"]);
    }
}

#[test]
fn conditions_parameters_repetitions_and_includes_are_expanded() {
    let main = "@lb1 $PRIORITY=200\n@^lb1 $PRIORITY=100 ! comment\n@lb2 include {conf,other}.d/[a-c]*.conf\n\
                @lb1 include conf.d/?.conf\n@lb1 @lb2 never\ninclude absent.conf\n~LST(N, 1, 2) $INSTANCE\n";
    let definition = "$INSTANCE= \\\nvrrp_instance VI_${N} { # comment \\\n priority $PRIORITY \\\n \
                      virtual_ipaddress { \\\n ~SEQx(H, 0x0a, 0x0b) fd00::${N}:${H} \\\n } \\\n}\n";
    let sources =
        Sources::new(&[("etc/k.conf", main), ("etc/conf.d/a.conf", definition), ("etc/conf.d/zz.conf", "}")]);
    let imported = sources.import(&["etc/k.conf"]);
    assert_eq!(names(&imported.service("vi_2")["task"]), ["vip-fd00--2-a", "vip-fd00--2-b"]);
    assert_eq!(
        imported.service("vi_1")["placement"]["prefer"][0],
        json!({"label": "node == lb1", "weight": 100})
    );
    imported.assert_comments(&["k.conf:5: its condition matches none", "include absent.conf: no such file"]);
}

#[test]
fn a_sync_group_is_one_service_with_checks_before_and_scripts_after_its_addresses() {
    let text = [
        "global_defs { script_user nobody }\n\
         vrrp_script http {\n script \"/bin/check 'a b'\"\n interval 2\n fall 3\n weight -20\n rise 2\n}\n\
         vrrp_script process { script \"/usr/bin/killall -0 haproxy\" }\n\
         vrrp_sync_group Both\n{\n group {\n A\n B\n }\n track_script { http }\n\
         notify_master \"/bin/up now\" root\n notify_backup /bin/down\n notify_fault /bin/fault\n}\n",
        &instance("A", "10.0.0.50", "track_script {\n process\n http weight 0 reverse\n }"),
        &instance("B", "10.0.1.50", "notify /bin/any root"),
    ];
    let imported = import(&text.concat());
    let tasks = &imported.service("both")["task"];
    assert_eq!(names(tasks), ["http", "vip-10.0.0.50", "vip-10.0.1.50", "notify-master", "notify"]);
    assert_eq!(
        tasks[0]["health"],
        json!({"exec": ["/bin/check", "a b"], "interval": "2s", "timeout": "2s", "failures": 3, "start_timeout": "8s"})
    );
    assert_eq!((&tasks[0]["on_failure"], &tasks[0]["exec"]["user"]), (&json!("move"), &json!("nobody")));
    let arguments = |command: &serde_json::Value| json!(command.as_array().unwrap()[4..]);
    assert_eq!(arguments(&tasks[3]["exec"]["command"]), json!(["/bin/up", "now"]));
    assert_eq!(
        arguments(&tasks[3]["exec"]["clean_up"]["command"]),
        json!(["runuser", "-u", "nobody", "--", "/bin/down"])
    );
    assert_eq!(
        arguments(&tasks[4]["exec"]["command"]),
        json!(["/bin/any", "INSTANCE", "B", "MASTER", "100"])
    );
    imported.assert_comments(&[
        "process: the address does NOT",
        "reversed",
        "weight -20",
        "rise 2",
        "/bin/fault",
    ]);
}

#[test]
fn many_addresses_are_split_and_a_repeated_one_is_commented_out() {
    let imported =
        import(&(instance("A", "~SEQ(N, 1, 20) 10.0.0.${N}", "") + &instance("B", "10.0.0.20", "")));
    assert_eq!(names(&imported.file["service"]), ["a", "a-2"]);
    assert_eq!(names(&imported.service("a-2")["task"]).len(), 4);
    assert_eq!(imported.service("a-2")["placement"]["with"], json!(["a"]));
    imported.assert_comments(&["Service b is commented out", "also has the address 10.0.0.20"]);
}

#[test]
fn passwords_are_not_printed() {
    let mut text = "$DB_PASSWORD=hunter2\nSSL {\n password hunter2\n}\nauth_pass a{hunter2}\n".to_owned();
    let scripts = [
        "mysqladmin -phunter2 ping",
        "redis-cli -a hunter2 ping",
        "curl http://me:hunter2@localhost/",
        "check --password hunter2",
        "env PGPASSWORD=hunter2 psql",
        "check ${DB_PASSWORD}",
    ];
    for (at, script) in scripts.iter().enumerate() {
        text += &format!("vrrp_script s{at} {{\n script \"{script}\"\n}}\n");
        let settings = format!(
            "authentication {{\n auth_pass hunter2\n }}\n track_script {{ s{at} }}\nnotify \"{script}\""
        );
        text += &instance(&format!("V{at}"), &format!("10.0.0.{}", at + 1), &settings);
    }
    let imported = import(&text);
    assert!(!imported.text.contains("hunter2"), "{}", imported.text);
    imported.assert_comments(&["authentication <hidden>", "appears to contain a credential"]);
}

#[test]
fn encodings_and_line_endings_give_the_same_result() {
    let text = instance("A", "10.0.0.50", "# caf\u{e9}\nnotify_master /bin/caf\u{e9}");

    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(), utf16] {
        assert_eq!(
            Sources::new(&[("keepalived.conf", bytes)]).import(&["keepalived.conf"]).text,
            import(&text).text
        );
    }
}

#[test]
fn errors_name_the_line_and_the_cause() {
    let doubling: String = (0..40).map(|n| format!("$V{}=${{V{n}}}${{V{n}}}\n", n + 1)).collect();
    for (text, expected) in [
        ("\nvrrp_instance A {\n", "k.conf:2: this block is not closed"),
        ("}", "k.conf:1: '}' closes no block"),
        ("include k.conf", "nested more than 64 deep"),
        ("$A=$A\n$A", "nested more than 64 deep"),
        ("~SEQ(N, 1, 0, 5) x", "invalid ~SEQ"),
        ("~SEQ(N, 2000000000) x", "expands to more than 16 MiB"),
        (&format!("$V0={}\n{doubling}$V40", "x".repeat(999)), "expands to more than 16 MiB"),
        (&"a {\n".repeat(99), "nested more than 16 deep"),
        (&"#".repeat((16 << 20) + 1), "larger than 16 MiB"),
        ("abc\0", "line 1: has a NUL character"),
        (
            "virtual_server 10.0.0.50 80 {\n lb_algo rr\n}",
            "virtual_server 10.0.0.50 80 { lb_algo rr }: Muster does not",
        ),
    ] {
        let message = Sources::new(&[("k.conf", text)]).error("k.conf");
        assert!(message.contains(expected), "expected '{expected}' in: {message}");
    }
}
