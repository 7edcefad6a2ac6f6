//! The warnings about changes to failover behaviour.

use crate::Sources;

/// Checks that each of `expected` is in a warning, and that `harmless` is only in a comment.
#[track_caller]
fn assert_warnings(name: &str, source: &str, expected: &[&str], harmless: &str) {
    let output = Sources::new(&[(name, source)]).run(&["import", &format!("./{name}")]);
    let (file, warnings) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(
        output.status.success() && warnings.lines().all(|line| line.starts_with("warning: ")),
        "{warnings}"
    );
    for part in expected {
        assert!(warnings.contains(part), "no warning contains '{part}':\n{warnings}");
    }
    assert!(file.contains(harmless) && !warnings.contains(harmless), "{harmless}:\n{file}\n{warnings}");
}

#[test]
fn a_health_check_of_compose_now_restarts_its_container() {
    let source =
        "services: {wiki: {image: w, restart: 'on-failure:3', tty: true, healthcheck: {test: [CMD, ok]}}}";
    assert_warnings("compose.yaml", source, &["health check now restarts it", "retry limit"], "tty");
}

#[test]
fn keepalived_import_warns_of_lost_tracking() {
    let source = "vrrp_instance a {\ninterface eth0\nvirtual_router_id 7\nvirtual_ipaddress {\n192.0.2.50\n}\n\
                  track_script {\nabsent\n}\ntrack_process {\nnginx\n}\n}\n";
    let expected = ["does NOT follow this check", "does NOT follow this process"];
    assert_warnings("keepalived.conf", source, &expected, "virtual_router_id");
}

#[test]
fn a_unit_loses_its_watchdog_and_dependencies() {
    let source =
        "[Unit]\nDocumentation=man:a\nBindsTo=db.service\n[Service]\nExecStart=/bin/true\nWatchdogSec=5\n";
    assert_warnings(
        "a.service",
        source,
        &["BindsTo=", "WatchdogSec=", "Restart is not set"],
        "Documentation",
    );
}

#[test]
fn a_crontab_entry_runs_on_one_node() {
    assert_warnings("crontab", "0 * * * * root true\n", &["a job runs on one node"], "output is not mailed");
}

#[test]
fn pacemaker_loses_fencing_preferences_and_the_address_of_a_primary() {
    let address = |id: &str, ip: &str| {
        format!(
            r#"<primitive id="{id}" class="ocf" provider="heartbeat" type="IPaddr2">
               <instance_attributes id="{id}-a"><nvpair id="{id}-ip" name="ip" value="{ip}"/></instance_attributes></primitive>"#
        )
    };
    let source = format!(
        r#"<configuration><crm_config><cluster_property_set id="o">
             <nvpair id="o-1" name="stonith-enabled" value="true"/><nvpair id="o-2" name="dc-version" value="2"/>
           </cluster_property_set></crm_config>
           <resources>{}{}<master id="db"><primitive id="server" class="ocf" provider="heartbeat" type="pgsql"/></master></resources>
           <constraints>
             <rsc_colocation id="follow" score="2000" rsc="writer" with-rsc="db" with-rsc-role="Master"/>
             <rsc_colocation id="near" score="100" rsc="other" with-rsc="writer"/>
           </constraints></configuration>"#,
        address("writer", "192.0.2.50"),
        address("other", "192.0.2.51"),
    );
    let expected = [
        "Service writer is commented out: it depends on service db",
        "only mandatory colocation",
        "stonith-enabled",
    ];
    assert_warnings("cib.xml", &source, &expected, "dc-version");
}
