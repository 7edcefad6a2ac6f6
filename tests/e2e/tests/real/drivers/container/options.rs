//! Capabilities, kernel parameters, limits, devices, labels and aliases, as a container sees them.

use muster_harness::engines::{self, Brand, IMAGE};
use muster_harness::{Cluster, HarnessError};

use crate::stage::TestResult;

/// The settings of the second container, which joins the network of the first.
const OPTIONS: &str = r#"
cap_drop = ["ALL"]
cap_add = ["net_admin"]
no_new_privileges = true
read_only = true
tmpfs = ["/scratch:size=2m"]
shm_size = "3M"
devices = ["/dev/full:/dev/always-full:rw"]
sysctls = { "net.core.somaxconn" = "777", "kernel.msgmax" = "4321" }
# With any limit, Podman ignores its configured defaults, and its own default for nproc needs CAP_SYS_RESOURCE.
ulimits = { nofile = "500:600", nproc = 16384 }
labels = { team = "orders" }
"#;

const REPORT: &str = r#"
b=/bin/busybox
echo $($b grep -E 'CapBnd|NoNewPrivs' /proc/self/status)
echo files $(ulimit -Sn) $(ulimit -Hn)
echo sysctls $(cat /proc/sys/net/core/somaxconn /proc/sys/kernel/msgmax)
$b touch /file
$b touch /scratch/file && echo sizes $($b df -k /scratch /dev/shm | $b awk 'NR > 1 { print $2 }')
$b test -c /dev/always-full && echo has the device
until wget -q -O - http://shop_db:8080/passwd > /dev/null; do sleep 0.1; done
echo reached the alias
exec sleep 1000
"#;

pub fn apply(cluster: &mut Cluster, brand: Brand) -> TestResult {
    let service = &format!("options-{}", brand.name());
    let task = |name: &str, script: &str, more: &str| {
        format!(
            "[[service.task]]\nname = {name:?}\n[service.task.container]\nimage = {IMAGE:?}\nengine = {:?}\n\
             pull = \"never\"\nstop_signal = \"KILL\"\ncommand = [\"/bin/sh\", \"-c\", {script:?}]\n{more}\n",
            brand.name()
        )
    };
    let db = task("db", "exec httpd -f -p 8080 -h /etc", "aliases = [\"shop_db\"]");
    cluster.api().apply(&format!("[[service]]\nname = {service:?}\n{db}{}", task("web", REPORT, OPTIONS)))?;
    let expected = [
        "CapBnd: 0000000000001000 NoNewPrivs: 1",
        "files 500 600",
        "sysctls 777 4321",
        "Read-only file system",
        "sizes 2048 3072",
        "has the device",
        "reached the alias",
    ];
    cluster.ctl(&["service", "logs", service]).eventually_prints(&expected)?;
    let url = format!("http://engine/containers/muster-{service}-0-web/json");
    let mut known = cluster.hosts().iter().filter_map(|host| engines::ask(host, brand, &[&url]).ok());
    if !known.any(|description| description.contains(r#""team":"orders""#)) {
        return Err(HarnessError::broken("no engine has a container with the label"));
    }
    cluster.api().remove_service(service)
}
