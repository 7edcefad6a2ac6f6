# shellcheck shell=sh
# The part of 'musterctl setup' that runs on a host. It arrives on stdin, followed by the call of one function, so its arguments
# appear in no command line. Functions print facts as KEY=VALUE lines, and decide nothing.
export LC_ALL=C PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
lock=/run/muster-setup.lock
tunnel=wg-muster
wireguard=/etc/wireguard/$tunnel

ctl() { musterctl --endpoint unix:/run/muster/api.sock "$@"; }
each() { sed "s/^/$1=/"; }

# Runs without sudo, which would clear SSH_CONNECTION.
login() {
    echo "uid=$(id -u)"
    echo "$SSH_CONNECTION" | cut -d' ' -f3 | each reached
    [ "$(id -u)" = 0 ] || ! sudo -n sh -c true 2>/dev/null || echo sudo=yes
    # A step of an interrupted run may still be at work, and may change the facts of other hosts too.
    [ ! -e $lock ] || { flock $lock true || sudo -n flock $lock true; } 2>/dev/null || true
}

# query KEY TIMEOUT ARGUMENT...
query() {
    json=$(shift; ctl -o json --timeout "$@") || return
    printf '%s=%s\n' "$1" "$(printf %s "$json" | tr -d '\n')"
}

cluster_status() { query status 10s status || true; }

# runs_installed UNIT
# Prints the unit's process ID if it is active and runs the installed program.
runs_installed() {
    systemctl --quiet is-active "$1" && pid=$(systemctl show --value -p MainPID "$1") &&
        [ "$(stat -Lc %d:%i "/proc/$pid/exe")" = "$(stat -Lc %d:%i /usr/bin/muster)" ] && echo "current=$1 $pid"
} 2>/dev/null

muster_processes() {
    muster --version | cut -d' ' -f2 | each muster_version
    for unit in muster.service muster-guard.service; do runs_installed $unit || true; done
}

# Prints 'init=INSTANCE TASK' and 'reap=INSTANCE TASK' for these helpers of the guard. Any process can choose such a title.
task_helpers() {
    grep -ahzE '^muster: (init|reap) ' /proc/[0-9]*/cmdline 2>/dev/null | tr '\n\0' ' \n' |
        sed -nE 's|^muster: ([a-z]+) ([a-z0-9._/-]+ [^ ]+)$|\1=\2|p'
}

upgrade_status() { muster_processes; cluster_status; }

# unit_states UNIT...
# On a busy host, list-unit-files can time out without UNITs. It also fails if none of them exists, so sysinit.target is added.
unit_states() {
    if ! files=$(systemctl list-unit-files --no-legend sysinit.target "$@") ||
        ! active=$(systemctl list-units --state=active --type=service,socket --plain --no-legend); then
        echo "systemd does not list its units; check the host's load and 'systemctl status'" >&2
        exit 1
    fi
    echo "$files" | awk '$2 == "enabled" || $2 == "masked" { print $2 "=" $1 }'
    printf %s "$active" | awk '{ print "active=" $1 }'
}

# survey UNITS [PACKAGE]...
survey() {
    # shellcheck disable=SC2086
    [ ! -d /run/systemd/system ] || unit_states $1
    shift
    exec 2>/dev/null
    # shellcheck disable=SC1091
    (. /etc/os-release && echo "system=$PRETTY_NAME" && echo "family=$ID ${ID_LIKE:-}")
    echo "hostname=$(uname -n)"
    echo "kernel=$(uname -r)"
    getconf GNU_LIBC_VERSION | cut -d' ' -f2 | each libc
    dpkg --print-architecture | each architecture
    df -Pk /var/lib | awk 'NR == 2 { print "free_kib=" $4 }'
    ip -o -4 address show scope global | awk '{ print "address=" $2, $4 }'
    ip -4 route show | grep -v " dev $tunnel " | cut -d' ' -f1 | each route
    ss -Hlntu | awk '{ sub(/.*:/, "", $5); print "port=" $1, $5 }'
    if [ -d /run/systemd/system ]; then
        systemctl --version | awk 'NR == 1 { print "systemd=" $2 }'
        ! systemd-detect-virt --quiet --vm || echo virtual=yes
        ! systemctl --quiet is-enabled wg-quick@$tunnel || echo "enabled=wg-quick@$tunnel.service"
    fi
    for module in drbd wireguard; do
        if [ -d /sys/module/$module ] || modinfo $module >/dev/null; then echo "module=$module"; fi
    done
    for program in muster ip wireguard-go; do
        ! command -v $program >/dev/null || echo "program=$program"
    done
    if [ -e /etc/docker/daemon.json ]; then
        if grep -q container-runtime /etc/docker/daemon.json; then echo docker=muster; else echo docker=other; fi
        ! grep -Eq '"live-restore" *: *true' /etc/docker/daemon.json || echo docker=live-restore
    fi
    ufw status verbose | each ufw
    grep -v '^PrivateKey' $wireguard.conf | each tunnel
    [ ! -r $wireguard.key ] || wg pubkey <$wireguard.key | each key
    if [ -r /var/lib/muster/identity.json ]; then
        printf 'identity=%s\n' "$(tr -d '\n' </var/lib/muster/identity.json)"
        cluster_status
        query recovery 10s recover status
    fi
    # shellcheck disable=SC2016
    dpkg-query -W -f '${db:Status-Status}=${Package} ${Version}\n' muster "$@"
    return 0
}

# compare_package, with the beginning of a package on stdin
# Documentation is not compared, because some systems do not install it.
compare_package() (
    set -e
    head=$(mktemp)
    trap 'rm -f "$head"' EXIT
    cat >"$head"
    name=$(dpkg-deb --field "$head" Package)
    offered=$(dpkg-deb --field "$head" Version)
    echo "package_name=$name"
    echo "package_version=$offered"
    dpkg-deb --field "$head" Muster-Feature-Level | each package_level
    command -v muster | each muster_path
    muster_processes
    task_helpers
    # shellcheck disable=SC2016
    dpkg-query -W -f 'host_level=${Muster-Feature-Level}\n' muster 2>/dev/null || true
    installed=$(packaged_version)
    [ -n "$installed" ] || installed=$(muster --version | sed 's/.* //; s/+.*//; s/-/~/g')
    echo "host_version=$installed"
    for order in lt eq gt; do ! dpkg --compare-versions "$offered" $order "$installed" || echo "package_order=$order"; done
    cd /
    ! dpkg-deb --info "$head" md5sums | grep -v ' usr/share/' | md5sum --check --status || echo package_files=same
)

# Prints nothing if Muster was installed without a package.
packaged_version() {
    # shellcheck disable=SC2016
    dpkg-query -W -f '${db:Status-Status} ${Version}\n' muster 2>/dev/null | awk '$1 != "config-files" { print $2 }'
}

# Prints the versions that apt would install. It updates a copy of the package lists, so that the host does not change.
candidates() {
    lists=$(mktemp -d /var/tmp/muster-setup.XXXXXX)
    chmod 755 "$lists"
    cp -a /var/lib/apt/lists/. "$lists" 2>/dev/null
    options="-o Dir::State::lists=$lists -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache="
    # shellcheck disable=SC2086
    {
        apt-get $options update >/dev/null 2>&1
        apt-cache $options policy "$@" |
            awk '/^[^ ]/ { sub(/:$/, ""); name = $0 } $1 == "Candidate:" && $2 != "(none)" { print "available=" name, $2 }'
    }
    rm -rf "$lists"
}

# measure ADDRESS...
# Times TCP connections to the agent's port, in microseconds. A refusal takes one round trip too. Firewalls often drop pings.
# Reading the error needs a fork, which can take longer than the round trip, so a second connection is timed.
measure() {
    for peer; do
        # shellcheck disable=SC2016
        timeout 15 bash -c 'for _ in 1 2 3 4 5; do
            error=$({ exec 3<>"/dev/tcp/$1/7420"; } 2>&1)
            case $error in "" | *refused*) ;; *) sleep 1; continue ;; esac
            start=${EPOCHREALTIME/./}
            true 2>/dev/null 3<>"/dev/tcp/$1/7420"
            echo "round_trip=$1 $((${EPOCHREALTIME/./} - start))"
        done' measure "$peer" &
    done
    wait
}

# change FUNCTION [ARGUMENT]...
# Runs one step at a time on this host. Its output goes to a file, so that it completes even if the connection is lost.
change() {
    (umask 077 && : >>$lock) && exec 9<$lock && flock 9 || exit
    log=$(mktemp) || exit
    (set -e; umask 022; "$@") >"$log" 2>&1 9<&-
    result=$?
    last=$(tail -n 15 "$log")
    rm -f "$log"
    [ $result = 0 ] || printf '%s\n' "$last" >&2
    exit $result
}

enable_unit() {
    systemctl reset-failed "$1" 2>/dev/null || true
    systemctl --quiet enable --now "$1" || { echo "$1 does not start; see 'journalctl -u $1'"; exit 1; }
}

apt_install() {
    apt-get install -qq -y --no-remove -o DPkg::Lock::Timeout=600 -o Dpkg::Options::=--force-confold "$@" </dev/null
}

# A new server often updates its lists at this moment, and one broken source must not prevent the installation.
refresh_apt() {
    [ -z "$(ls /var/lib/dpkg/updates)" ] || dpkg --configure -a </dev/null || true
    for _ in 1 2 3; do apt-get update -qq </dev/null && break; sleep 5; done
}

# install_muster BYTES [OPTION]..., with the package on stdin
install_muster() {
    directory=$(mktemp -d /var/tmp/muster-setup.XXXXXX)
    trap 'rm -rf "$directory"' EXIT
    chmod 755 "$directory"
    cat >"$directory/muster.deb"
    [ "$(wc -c <"$directory/muster.deb")" = "$1" ] || { echo "the package arrived incomplete"; exit 1; }
    shift
    refresh_apt
    apt_install --reinstall --no-install-recommends "$@" "$directory/muster.deb"
}

# upgrade_muster BYTES, with the package on stdin
# apt can take another build of the same version for a downgrade. The files of install.sh are not the operator's changes.
upgrade_muster() {
    [ -n "$(packaged_version)" ] || set -- "$1" -o Dpkg::Options::=--force-confnew
    install_muster "$@" --allow-downgrades
}

# unit_failed UNIT MESSAGE
unit_failed() {
    journalctl --quiet --no-pager -o cat -n 8 -u "$1" || true
    echo "$2; see 'journalctl -u $1' there"
    exit 1
}

# The package normally does this, but does not fail if it cannot, and may have been interrupted or forbidden by policy-rc.d.
finish_upgrade() {
    systemctl daemon-reload
    runs_installed muster.service >/dev/null || systemctl restart muster.service || unit_failed muster "the agent does not start"
    ctl -q --timeout 60s wait cluster --for quorum || unit_failed muster "the agent follows no leader"
    runs_installed muster-guard.service >/dev/null || systemctl reload muster-guard.service ||
        unit_failed muster-guard "the guard keeps running its previous program"
    ! systemctl --quiet is-enabled muster-handoff.service || systemctl start muster-handoff.service
}

# install_program UNIT [PACKAGE]...
# The unit, if there is one, is masked first, so that the package cannot start it.
install_program() {
    [ -z "$1" ] || systemctl --quiet mask "$1"
    if [ "$1" = postgresql.service ]; then
        mkdir -p /etc/postgresql-common/createcluster.d
        echo 'create_main_cluster = false' >/etc/postgresql-common/createcluster.d/muster.conf
    fi
    unit=$1
    shift
    [ $# = 0 ] || { refresh_apt; apt_install --no-install-recommends "$@"; }
    # The parent of the default data directories. The package's own directory is itself a data directory.
    [ "$unit" != mariadb.service ] || [ -e /var/lib/mariadb ] || install -d -o mysql -g mysql /var/lib/mariadb
}

# install_engine UNIT [PACKAGE]...
# The engines need the packages that they recommend, which differ between releases.
install_engine() {
    unit=$1
    shift
    if [ "$unit" = docker.service ] && [ ! -e /etc/docker/daemon.json ]; then
        mkdir -p /etc/docker
        # A member of a swarm does not start with live-restore.
        if [ -e /var/lib/docker/swarm/state.json ]; then live=false; else live=true; fi
        printf '{\n  "live-restore": %s,\n  "runtimes": { "muster": %s }\n}\n' $live \
            '{ "path": "/usr/bin/muster", "runtimeArgs": ["container-runtime"] }' >/etc/docker/daemon.json
        ! systemctl --quiet is-active docker || systemctl reload docker
    fi
    [ $# = 0 ] || { refresh_apt; apt_install "$@"; }
    enable_unit "$unit"
}

create_key() {
    umask 077
    mkdir -p /etc/wireguard
    [ ! -s $wireguard.key ] || return 0
    wg genkey >$wireguard.key
    sync $wireguard.key
}

public_key() { wg pubkey <$wireguard.key | each key; }

# configure_tunnel TEXT, whose first line is [Interface]
# A running tunnel keeps its sessions. The file is replaced only once the tunnel has accepted it.
configure_tunnel() {
    umask 077
    { echo '[Interface]'; printf 'PrivateKey = '; cat $wireguard.key; printf %s "$1" | sed 1d; } >$wireguard-new.conf
    if systemctl --quiet is-active wg-quick@$tunnel; then
        stripped=$(wg-quick strip $wireguard-new.conf)
        printf '%s\n' "$stripped" | wg syncconf $tunnel /dev/stdin
    fi
    sync $wireguard-new.conf
    mv $wireguard-new.conf $wireguard.conf
    enable_unit wg-quick@$tunnel
}

remove_tunnel() {
    [ ! -e $wireguard.conf ] || systemctl --quiet disable --now wg-quick@$tunnel
    rm -f $wireguard.conf $wireguard.key
}

# restrict_balancer ADDRESS
# Keeps published ports off the public addresses. A line or a file that the operator has written is left alone.
restrict_balancer() {
    config=/etc/muster/agent.toml
    mark="# chosen by musterctl setup"
    setting="listen = [\"$1\", \"127.0.0.1\"] $mark"
    if [ -s $config ]; then
        ! grep -q "$mark\$" $config || sed -i --follow-symlinks "s/.*$mark\$/$setting/" $config
    else
        mkdir -p /etc/muster
        printf '# /usr/share/doc/muster/agent.toml shows the other keys.\n[balancer]\n%s\n\n' "$setting" >$config
    fi
}

# init_cluster NAME ADDRESS PROFILE
# The token that 'init' prints is discarded and revoked; each host gets its own.
init_cluster() {
    restrict_balancer "$2"
    MUSTER_TIMING__PROFILE=$3 muster init --now --name "$1" --listen "$2" >/dev/null
    revoke_tokens
}

revoke_tokens() { for id in $(ctl -o name token list); do ctl -q token revoke "$id"; done; }

# saved_cluster [OPTION], with the kit on stdin
saved_cluster() { json=$(muster recover --kit - --summary "$@") && printf 'saved=%s\n' "$json"; }

# recover_cluster NAME ADDRESS OPTION [OPTION], with the kit on stdin
recover_cluster() {
    restrict_balancer "$2"
    muster recover --now --kit - --confirm="$1" --listen "$2" "$3" ${4:+"$4"} >/dev/null
    revoke_tokens
    # New hosts inherit these nodes. Only the old host would have ended the drain for its reboot.
    nodes=$(ctl --timeout 60s -o name node list)
    for node in $nodes; do
        ctl --timeout 60s undrain "$node"
        ctl --timeout 60s node uncordon "$node"
        ctl --timeout 60s node maintenance off "$node"
    done
}

remove_old_node() { ctl --timeout 60s --yes node remove "$1" --host-is-off; }

finish_recovery() { ctl --timeout 60s recover finish --detach; }

restore_status() { query backups 10s backup status; query recovery 10s recover status; cluster_status; }

# Once the recovery is finished, this command only waits.
await_services() { query outcome 10m recover finish; }

create_token() { token=$(ctl -q token create --ttl 10m) && echo "token=$token"; }

# join_cluster TOKEN ADDRESS AGENT
join_cluster() {
    restrict_balancer "$2"
    printf '%s\n' "$1" | muster join --now --listen "$2" "$3"
}

start_node() {
    systemctl --quiet enable --now muster-guard muster muster-handoff
    ctl -q --timeout 60s wait cluster --for quorum || true
}

leave_cluster() { muster leave --now --timeout 15m; }
