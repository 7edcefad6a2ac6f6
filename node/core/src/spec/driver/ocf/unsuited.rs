//! Resource agents that are unsuitable for Muster: they duplicate one of its features, are useful only to Pacemaker, or
//! delegate their work.

const ADDRESS: (&str, &str) =
    ("Muster manages virtual IPs itself and releases them when the lease expires", "use [service.task.vip]");
const MOUNT: (&str, &str) = (
    "its mount would not be visible to other tasks, and could outlive the lease",
    "use the task's mounts, or mount it on the hosts and list it in requires_mount",
);
const ATTRIBUTES_ONLY: (&str, &str) = (
    "it only publishes attributes of the host",
    "remove the task; describe hosts with labels ('musterctl node label')",
);
const ROLES: (&str, &str) =
    ("it needs Pacemaker to assign roles to its instances", "run its program with another driver");

/// The reason why an agent is of no use with Muster, and the remedy.
pub(super) fn objection(kind: &str) -> Option<(&'static str, &'static str)> {
    Some(match kind {
        "IPaddr" | "IPaddr2" | "IPv6addr" | "SendArp" | "VIPArip" => ADDRESS,
        "Filesystem" => MOUNT,
        "AudibleAlarm" | "ClusterMon" | "HealthCPU" | "HealthIOWait" | "HealthSMART" | "MailTo"
        | "NodeUtilization" | "SysInfo" | "WinPopup" | "attribute" | "ethmonitor" | "lxd-info"
        | "machine-info" | "openstack-info" | "ovsmonitor" | "ping" | "pingd" | "storage-mon" => {
            ATTRIBUTES_ONLY
        }
        "CTDB" | "Stateful" | "drbd" | "galera" | "mariadb" | "mpathpersist" | "rabbitmq-cluster"
        | "rabbitmq-server-ha" | "sg_persist" => ROLES,
        _ => return None,
    })
}

/// The receiver of an agent's work, if the agent does not run it in its own child processes.
pub(super) fn delegate(kind: &str) -> Option<&'static str> {
    const ELSEWHERE: [&str; 11] = [
        "aliyun-",
        "aws",
        "azure-",
        "dnsupdate",
        "gcp-",
        "ibm-cloud-",
        "ibmcloud-",
        "ocivip",
        "openstack-",
        "osceip",
        "powervs-",
    ];
    Some(match kind {
        "docker" | "docker-compose" | "podman" | "podman-etcd" | "rkt" => "a container engine",
        "SAPDatabase" | "SAPInstance" | "Xinetd" | "oraasm" => "a daemon outside the task",
        "ManageVE" | "VirtualDomain" | "Xen" | "lxc" | "vmware" => "a hypervisor",
        "AoEtarget" | "EvmsSCC" | "IPsrcaddr" | "LVM" | "LVM-activate" | "LinuxSCSI" | "ManageRAID"
        | "Raid1" | "Route" | "ZFS" | "clvm" | "crypt" | "exportfs" | "iSCSILogicalUnit" | "iSCSITarget"
        | "iface-bridge" | "iface-macvlan" | "iface-vlan" | "ipsec" | "iscsi" | "ldirectord" | "mdraid"
        | "nfsserver" | "nvmet-namespace" | "nvmet-port" | "nvmet-subsystem" | "portblock"
        | "scsi2reservation" | "smb-share" | "vdo-vol" => "the kernel",
        "ICP" | "ServeRAID" => "a RAID controller",
        "symlink" => "a link in the host's file system",
        _ if ELSEWHERE.iter().any(|begin| kind.starts_with(begin)) => "another machine",
        _ => return None,
    })
}

/// Whether `PROVIDER:AGENT` is known to start nothing but its own child processes, which stop with the task.
pub(super) fn is_contained(agent: &str) -> bool {
    const HEARTBEAT: &str = "Delay Dummy Pure-FTPd SphinxSearchDaemon Squid apache asterisk corosync-qnetd dhcpd dovecot garbd \
                             kamailio minio mysql mysql-proxy nagios named nginx pgagent pgsql postfix pound proftpd redis \
                             rsyncd rsyslog slapd syslog-ng varnish vsftpd zabbixserver";
    agent == "rabbitmq:rabbitmq-server"
        || agent
            .strip_prefix("heartbeat:")
            .is_some_and(|kind| HEARTBEAT.split(' ').any(|known| known == kind))
}
