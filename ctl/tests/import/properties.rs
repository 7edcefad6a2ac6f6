//! Generated and damaged sources: the import fails cleanly or its output validates, passwords never appear, and unknown
//! settings always do.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngSeed, TestRunner};

use crate::Sources;
use crate::pacemaker::{cib, primitive, set};

const PASSWORD: &str = "hunter2";
const UNKNOWN: &str = "unknown_setting";

/// Runs a fixed sequence of cases: 100, or 1,000 with `MUSTER_LONG=1`.
fn check(name: &str, sources: impl Strategy<Value = String>) {
    let cases = if std::env::var_os("MUSTER_LONG").is_some() { 1000 } else { 100 };
    let config =
        Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let damage = vec((any::<Index>(), select(b"{}\"'\\$@~#<>&/\n\r\x1b\xe9 ".as_slice())), 1..4);
    let result = TestRunner::new(config).run(&(sources, damage), |(text, damage)| {
        let output = |bytes: &[u8]| match Sources::new(&[(name, bytes)]).try_import(&[name]) {
            Ok(imported) => imported.text,
            Err(message) => message,
        };
        let intact = output(text.as_bytes());
        prop_assert!(!intact.contains(PASSWORD), "{}", intact);
        prop_assert_eq!(intact.contains(UNKNOWN), text.contains(UNKNOWN), "{}", intact);
        let mut bytes = text.into_bytes();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        let damaged = output(&bytes);
        prop_assert!(!(intact + &damaged).contains(|c: char| c.is_control() && c != '\n'), "{}", damaged);
        Ok(())
    });
    result.unwrap_or_else(|error| panic!("{error}"));
}

fn lines(choices: &'static [&'static str], most: usize) -> impl Strategy<Value = String> {
    vec(select(choices), 0..most).prop_map(|lines| lines.join("\n"))
}

#[test]
fn keepalived_files() {
    const SETTINGS: &[&str] = &[
        "interface eth0",
        "interface a-name-that-is-too-long",
        "@a priority 200",
        "@^a priority 1",
        "priority 999",
        "nopreempt",
        "state MASTER",
        "track_script { s }",
        "track_script { s weight -5 }",
        "track_script { absent }",
        "notify /bin/x nobody nogroup",
        "notify_backup \"\"",
        "notify_master \"systemctl start x\"",
        "notify_master \"/bin/\u{1b}[2J\u{202e}\"",
        "authentication { auth_pass hunter2 }",
        "unknown_setting 1",
        "virtual_ipaddress { 10.0.0.1/24 dev eth1 }",
        "virtual_ipaddress { 10.0.0.2/99 }",
        "virtual_ipaddress { ::1 }",
        "virtual_ipaddress_excluded {\n ~SEQ(N, 18) fd00::${N}\n }",
    ];
    const SCRIPT: &[&str] = &[
        "script /bin/true",
        "script \"a -b\"",
        "script \"x --token=hunter2\"",
        "interval 0",
        "interval 1e30",
        "timeout 0.5",
        "fall 0",
        "fall 4000000000",
        "user a:b",
        "weight x",
        "unknown_setting",
    ];
    let instance = (select(&["A", "B", "a", "\u{e9}"][..]), lines(SETTINGS, 7), 3..9).prop_map(
        |(name, settings, host)| {
            format!("vrrp_instance {name} {{\n virtual_ipaddress {{ 10.0.0.{host} }}\n{settings}\n}}\n")
        },
    );
    let group = select(&["", "vrrp_sync_group G { group { A B } }\n"][..]);
    let file = (lines(SCRIPT, 5), group, vec(instance, 1..4)).prop_map(|(script, group, instances)| {
        format!("vrrp_script s {{\n{script}\n}}\n{group}{}", instances.concat())
    });
    check("keepalived.conf", file);
}

#[test]
fn pacemaker_files() {
    const AGENTS: &[&str] = &[
        "ocf:Dummy",
        "ocf:IPaddr2",
        "ocf:Filesystem",
        "ocf:drbd",
        "systemd:web",
        "service:a b",
        "lsb:x",
        "stonith:fence_x",
    ];
    const PAIRS: &[&str] = &[
        "ip=10.0.0.50",
        "ip=fd00::1 cidr_netmask=300 nic=eth0:1",
        "device=/dev/sda directory=/srv fstype=ext4",
        "device=a:/b directory=/ fstype=nfs",
        "password=hunter2",
        "unknown_setting=1",
        "a=&#10;[[service]]&#x9b;",
        "clone-max=0",
        "clone-max=2",
        "promotable=true",
        "priority=-INFINITY",
        "migration-threshold=0",
        "resource-stickiness=INFINITY",
        "failure-timeout=99999999999h",
        "target-role=Stopped",
    ];
    const CONSTRAINTS: &[&str] = &[
        r#"<rsc_colocation id="c" rsc="ONE" with-rsc="TWO" score="SCORE"/>"#,
        r#"<rsc_order id="o" first="ONE" then="TWO" score="SCORE"/>"#,
        r#"<rsc_location id="l" rsc="ONE" node="a &quot;b" score="SCORE" unknown_setting="1"/>"#,
        r#"<rsc_location id="l" rsc="ONE"><rule score="SCORE"><expression attribute="site" operation="ne" value=""/></rule></rsc_location>"#,
        r#"<rsc_colocation score="SCORE"><resource_set><resource_ref id="ONE"/><resource_ref id="TWO"/></resource_set></rsc_colocation>"#,
    ];
    let resource =
        (select(AGENTS), lines(PAIRS, 3), lines(PAIRS, 3), select(&["", "", "group", "clone"][..]));
    let scores = select(&["INFINITY", "INFINITY", "-INFINITY", "0", "-7", "99999999999"][..]);
    let constraint = (select(CONSTRAINTS), 0..5, 0..5, scores).prop_map(|(text, one, two, score)| {
        text.replace("ONE", &format!("r{one}")).replace("TWO", &format!("r{two}")).replace("SCORE", score)
    });
    let file = (vec(resource, 1..6), vec(constraint, 0..6)).prop_map(|(resources, constraints)| {
        let resources = resources.iter().enumerate().map(|(at, (agent, parameters, meta, wrapper))| {
            let inner = primitive(&format!("r{at}"), agent, parameters, &set("meta_attributes", meta));
            if wrapper.is_empty() { inner } else { format!(r#"<{wrapper} id="w{at}">{inner}</{wrapper}>"#) }
        });
        cib("", &resources.collect::<String>(), &constraints.concat())
    });
    check("cib.xml", file);
}

#[test]
fn crontabs() {
    const LINES: &[&str] = &[
        "@daily root /bin/a",
        "*/5 1-3 * jan 7 root cd /srv && b >/dev/null 2>&1",
        "0 0 30 2 * nobody c",
        "@reboot root unknown_setting",
        "@reboot root mysql -phunter2",
        "unknown_setting",
        "* * * * * root cat%'a'%\\%\\",
        "* * * * * root echo \u{1b}[2J\u{202e}",
        "@hourly root curl https://u:hunter2@example.org/",
        "@hourly d",
        "API_TOKEN = 'hunter2'",
        "SHELL=/usr/bin/python3",
        "SHELL=",
        "CRON_TZ=Asia/Tokyo",
        "CRON_TZ=nowhere",
        "MAILTO=\"\"",
        "# hunter2",
    ];
    check("crontab", lines(LINES, 8).prop_map(|lines| format!("{lines}\n@daily root true\n")));
}
