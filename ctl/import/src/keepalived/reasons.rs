//! Explains why a keepalived keyword has no equivalent.

use crate::mark::reason_for;

const REASONS: &[(&str, &str)] = &[
    (
        "virtual_router_id advert_int version vrrp_version unicast_* mcast_* vrrp_mcast_* check_unicast_src \
         native_ipv6 down_timer_adverts lower_prio_* higher_prio_* skip_check_adv_addr vrrp_skip_check_adv_addr \
         old_unicast_checksum track_src_ip",
        "Muster does not use VRRP",
    ),
    ("authentication auth_*", "Muster's nodes authenticate each other with certificates"),
    ("state", "a service has no initial state"),
    ("preempt_delay", "failback has no delay"),
    ("garp_* vrrp_garp_* vrrp_gna_* gna_*", "Muster announces the address on its own schedule"),
    ("use_vmac* vmac_* use_ipvlan", "the address uses the MAC address of its current host"),
    ("no_accept accept vrrp_strict strict_mode", "the host always accepts packets for the address"),
    ("dont_track_primary", "the address always moves when its interface fails"),
    ("track_interface", "Muster monitors the interface of each address, and no others"),
    (
        "track_process vrrp_track_process",
        "the address does NOT follow this process; run the program as a task before the address",
    ),
    (
        "track_file vrrp_track_file track_bfd bfd_instance",
        "the address does NOT follow this state; test it in a health check",
    ),
    ("vrrp_script", "no converted track_script entry uses it"),
    ("rise init_fail", "the address waits for one successful check"),
    (
        "notify_fault notify_stop notify_deleted",
        "Muster has one clean-up command for every way of losing the address; it was taken from notify_backup, if any",
    ),
    (
        "notification_email* smtp_* notify_* vrrp_notify_* enable_traps enable_snmp_* snmp_*",
        "use 'musterctl hook' or alert rules for notifications",
    ),
    (
        "virtual_server virtual_server_group lvs_* SSL",
        "Muster does not configure IPVS, so this load balancing STOPS with keepalived; publish a port of a replicated \
         service ([[service.port]]), or run a proxy as a task",
    ),
    ("virtual_routes virtual_rules", "add them in an exec task, and remove them in its clean_up command"),
    ("static_*", "keepalived removes these when it stops; move them to the host's network configuration"),
    ("net_namespace* vrf", "the address is in the guard's network namespace and the default VRF"),
    ("router_id enable_script_security script_user max_auto_priority", "it configures the keepalived daemon"),
    ("interface priority", "a later or different value is used"),
];

/// The reason for a statement that the conversion did not read.
pub fn of(keyword: &str) -> &'static str {
    reason_for(REASONS, keyword).unwrap_or("Muster has no equivalent")
}
