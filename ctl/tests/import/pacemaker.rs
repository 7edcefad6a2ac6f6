//! Conversions of a Pacemaker CIB.

use serde_json::json;

use crate::{Imported, Sources, names};

/// A set of pairs, given as `name=value` words.
pub fn set(tag: &str, pairs: &str) -> String {
    let pairs = pairs.split_whitespace().filter_map(|pair| pair.split_once('='));
    let pairs: String =
        pairs.map(|(name, value)| format!(r#"<nvpair name="{name}" value="{value}"/>"#)).collect();
    format!("<{tag}>{pairs}</{tag}>")
}

/// A primitive of the agent `CLASS:TYPE`. Its provider is installed nowhere, so the host's agents do not matter.
pub fn primitive(id: &str, agent: &str, parameters: &str, more: &str) -> String {
    let (class, kind) = agent.split_once(':').expect("CLASS:TYPE");
    let parameters = set("instance_attributes", parameters);
    format!(
        r#"<primitive id="{id}" class="{class}" provider="test" type="{kind}">{parameters}{more}</primitive>"#
    )
}

/// A CIB with three nodes, of which n1 has an attribute.
pub fn cib(options: &str, resources: &str, constraints: &str) -> String {
    let (options, attributes) = (set("cluster_property_set", options), set("instance_attributes", "site=a"));
    format!(
        r#"<cib><configuration><crm_config>{options}</crm_config>
        <nodes><node id="1" uname="n1">{attributes}</node><node id="2" uname="n2"/><node id="3" uname="n3"/></nodes>
        <resources>{resources}</resources><constraints>{constraints}</constraints></configuration><status/></cib>"#
    )
}

fn import(options: &str, resources: &[String], constraints: &str) -> Imported {
    Sources::new(&[("cib.xml", cib(options, &resources.concat(), constraints))]).import(&["cib.xml"])
}

fn dummies(ids: &str) -> Vec<String> {
    ids.split(' ').map(|id| primitive(id, "ocf:Dummy", "", "")).collect()
}

#[test]
fn a_group_is_a_service_with_ordered_tasks() {
    let operations = r#"<operations><op name="monitor" interval="1min" timeout="7s"/>
        <op name="start" interval="0" timeout="90"/><op name="stop" interval="0s" timeout="2m"/></operations>"#;
    let members = [
        set("meta_attributes", "migration-threshold=2 failure-timeout=600 priority=10 future=1"),
        primitive(
            "fs",
            "ocf:Filesystem",
            "device=UUID=abc directory=/srv/db/ fstype=ext4 options=noatime",
            "",
        ),
        primitive("DB", "ocf:mysql", "datadir=/srv/db", operations),
        primitive("php", "systemd:php8.2-fpm", "", ""),
        primitive("ip", "ocf:IPaddr2", "ip=10.0.0.50 cidr_netmask=255.255.255.0 nic=eth1 arp_count=3", ""),
    ];
    let imported = import("", &[format!(r#"<group id="Shop">{}</group>"#, members.concat())], "");
    let mounts =
        json!([{"device": "/dev/disk/by-uuid/abc", "path": "/srv/db", "type": "ext4", "options": "noatime"}]);
    let expected = json!({
        "name": "shop", "mode": "exclusive", "priority": 60, "stop_timeout": "2m", "enforcement": "user",
        "restart": {"attempts": 1, "window": "10m"},
        "task": [
            {"name": "db", "mounts": mounts, "health": {"notify": true, "start_timeout": "1m30s"},
             "ocf": {"agent": "test:mysql", "parameters": {"datadir": "/srv/db"}, "interval": "1m",
                     "monitor_timeout": "7s"}},
            {"name": "php", "mounts": mounts, "unit": {"name": "php8.2-fpm.service"}},
            {"name": "ip", "vip": {"address": "10.0.0.50", "interface": "eth1", "prefix_length": 24}},
        ],
    });
    assert_eq!(imported.service("shop"), &expected);
    imported.assert_comments(&["pcs cluster stop --all", "future=1", "arp_count=3", "mask php8.2"]);
}

#[test]
fn colocated_and_ordered_resources_merge_and_others_become_placement() {
    let constraints = r#"
        <rsc_colocation id="c1" score="INFINITY"><resource_set><resource_ref id="a"/><resource_ref id="b"/>
          <resource_ref id="c"/></resource_set></rsc_colocation>
        <rsc_order id="o1" first="b" then="a"/>
        <rsc_order id="o2"><resource_set sequential="false"><resource_ref id="c"/><resource_ref id="e"/></resource_set>
          <resource_set><resource_ref id="d"/></resource_set></rsc_order>
        <rsc_colocation id="c2" rsc="d" with-rsc="b" score="-INFINITY"/>
        <rsc_colocation id="advice" rsc="e" with-rsc="a" score="500"/>
        <rsc_order id="optional" first="a" then="e" kind="Optional"/>"#;
    let imported = import("", &dummies("a b c d e"), constraints);
    assert_eq!(names(&imported.service("a")["task"]), ["b", "a"]);
    assert_eq!(imported.service("c")["placement"], json!({"with": ["a"]}));
    assert_eq!(imported.service("d")["placement"], json!({"apart": ["a"], "after": ["c", "e"]}));
    assert_eq!(imported.service("e")["placement"], json!(null));
    imported.assert_comments(&["rsc_colocation advice", "rsc_order optional"]);
}

#[test]
fn locations_become_requirements_and_preferences() {
    let constraints = r##"
        <rsc_location id="l1" rsc="a" node="n1" score="INFINITY"/><rsc_location id="l2" rsc="a" node="n2" score="400"/>
        <rsc_location id="l3" rsc="a" node="n3" score="-INFINITY"/><rsc_location id="l4" rsc="c" node="n1" score="50"/>
        <rsc_location id="l5" rsc="b"><rule score="-INFINITY"><expression attribute="#uname" operation="ne" value="n1"/>
          <expression attribute="#uname" operation="ne" value="n2"/></rule>
          <rule score="20"><expression attribute="site" operation="eq" value="a"/></rule></rsc_location>
        <rsc_location id="ping" rsc="c"><rule score="-INFINITY"><expression attribute="pingd" operation="not_defined"/>
          </rule></rsc_location>"##;
    let mut resources = dummies("a b");
    resources.push(primitive("c", "ocf:Dummy", "", &set("meta_attributes", "resource-stickiness=100")));
    let imported = import("", &resources, constraints);
    let prefer = json!([{"label": "node == n1", "weight": 100}, {"label": "node == n2", "weight": 50}]);
    assert_eq!(imported.service("a")["placement"], json!({"require": ["node != n3"], "prefer": prefer}));
    let prefer = json!([{"label": "site == a", "weight": 20}]);
    assert_eq!(
        imported.service("b")["placement"],
        json!({"require": ["node in (n1, n2)"], "prefer": prefer})
    );
    assert_eq!(["a", "c"].map(|name| imported.service(name)["failback"].as_str()), [Some("auto"), None]);
    assert_eq!(imported.service("c")["placement"]["require"], json!(null));
    imported.assert_comments(&["musterctl node label n1 'site=a'", "attribute=pingd"]);

    let opt_in = import("symmetric-cluster=false", &dummies("a z"), constraints);
    assert_eq!(opt_in.service("a")["placement"]["require"], json!(["node != n3", "node in (n1, n2)"]));
    opt_in.assert_comments(&["Service z is commented out"]);
}

#[test]
fn clones_are_converted_and_unsafe_services_are_commented_out_with_their_dependents() {
    let clone = |id: &str, meta: &str, agent: &str| {
        format!(
            r#"<clone id="{id}">{}{}</clone>"#,
            set("meta_attributes", meta),
            primitive(&format!("{id}0"), agent, "", "")
        )
    };
    let resources = [
        clone("all", "", "systemd:cache"),
        clone("two", "clone-max=2", "systemd:web"),
        clone("db", "promotable=true", "ocf:pgsql"),
        primitive("ip", "ocf:IPaddr2", "ip=10.0.0.50", ""),
        primitive("vm", "ocf:VirtualDomain", "", ""),
        primitive("old", "lsb:legacy", "", ""),
        primitive("off", "ocf:Dummy", "", &set("meta_attributes", "target-role=Stopped")),
    ];
    let constraint =
        r#"<rsc_colocation id="c" rsc="ip" with-rsc="db" with-rsc-role="Promoted" score="INFINITY"/>"#;
    let imported = import("", &resources, constraint);
    assert_eq!(names(&imported.file["service"]), ["all", "two"]);
    assert_eq!(imported.service("all")["mode"], "everywhere");
    let two = imported.service("two");
    assert_eq!(
        json!([two["count"], two["placement"]["max_per_node"], two["on_quorum_loss"]]),
        json!([2, 1, "stop"])
    );
    imported.assert_comments(&[
        "postgres driver",
        "depends on service db",
        "hypervisor",
        "lsb:legacy",
        "off is disabled",
    ]);
}

#[test]
fn templates_references_and_defaults_are_resolved() {
    let resources = r#"<template id="t" class="ocf" provider="test" type="Dummy">
        <instance_attributes id="shared"><nvpair name="a" value="1"/><nvpair name="b" value="1"/></instance_attributes>
        </template><primitive id="one" template="t"><instance_attributes><nvpair name="b" value="2"/></instance_attributes>
        </primitive><primitive id="two" class="ocf" provider="test" type="Dummy"><instance_attributes id-ref="shared"/>
        </primitive>"#;
    let defaults =
        format!("<op_defaults>{}</op_defaults></configuration>", set("meta_attributes", "timeout=45s"));
    let text = cib("", resources, "").replace("</configuration>", &defaults);
    let imported = Sources::new(&[("cib.xml", text)]).import(&["cib.xml"]);
    assert_eq!(imported.service("one")["task"][0]["ocf"]["parameters"], json!({"a": "1", "b": "2"}));
    assert_eq!(imported.service("two")["task"][0]["ocf"]["parameters"], json!({"a": "1", "b": "1"}));
    assert_eq!(imported.service("two")["stop_timeout"], "45s");
}

#[test]
fn fence_devices_become_commands_and_passwords_are_not_printed() {
    let resources = [
        primitive("pdu", "stonith:fence_apc", "pcmk_host_map=n1:1;n2:2 ip=$(reboot) passwd=hunter2", ""),
        primitive("old", "stonith:external/ipmi", "passwd=hunter2", ""),
        primitive("db", "ocf:mysql", "test_passwd=hunter2", ""),
        primitive("app", "ocf:Dummy", "url=amqp://me:hunter2@host/", ""),
        primitive(
            "share",
            "ocf:Filesystem",
            "device=//a/b directory=/b fstype=cifs options=user=me,password=hunter2",
            "",
        ),
        primitive("web", "systemd:web", "api_token=hunter2", ""),
    ];
    let imported = import("", &resources, "");
    assert!(!imported.text.contains("hunter2"), "{}", imported.text);
    assert_eq!(names(&imported.file["service"]), ["web"]);
    imported.assert_comments(&[
        "fence add pdu --agent fence_apc --node 'n1=1' --node 'n2=2' --param 'ip=$(reboot)' --secret 'passwd=pdu-passwd'",
        "type=external/ipmi",
        "the parameter test_passwd is omitted",
    ]);
}

#[test]
fn errors_name_the_cause_without_quoting_the_text() {
    for (text, expected) in [
        ("<cib>\n<a b='&hunter2;'/></cib>", "invalid XML at line 2"),
        ("<cib><configuration>", "incomplete"),
        ("<html/>", "not a Pacemaker CIB"),
        ("<!DOCTYPE cib [<!ENTITY a 'b'>]><cib/>", "document type"),
        (&"<a b='/>'><!-- </a> -->".repeat(50_000), "nested more than 64 deep"),
        (&cib("", "", ""), "has no resources"),
    ] {
        let message = Sources::new(&[("cib.xml", text)]).error("cib.xml");
        assert!(
            message.contains(expected) && !message.contains("hunter2"),
            "expected '{expected}' in: {message}"
        );
    }
}
