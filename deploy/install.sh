#!/bin/sh
# Installs Muster's binaries, systemd units and documentation. It starts and restarts nothing, keeps every
# configuration that is there, and may be run again at any time.
#
#   cargo build --release && sudo deploy/install.sh
#
# DESTDIR      a root below which all of it goes (for packages)
# BINARIES     where the built binaries are (default: target/release)
set -eu
umask 022

here=$(cd "$(dirname "$0")" && pwd)
root=$(dirname "$here")
binaries=${BINARIES:-$root/target/release}
dest=${DESTDIR:-}

# Older ones refuse the hand-over's unit: it is started once, and again when it failed.
systemd_oldest=244
if [ -z "$dest" ] && command -v systemctl >/dev/null; then
    systemd=$(systemctl --version | sed -n '1s/^systemd \([0-9]*\).*/\1/p')
    if [ "${systemd:-0}" -lt "$systemd_oldest" ]; then
        echo "this host has systemd ${systemd:-of an unknown version}; Muster's units need $systemd_oldest or later" >&2
        exit 1
    fi
fi

for name in muster musterctl; do
    [ -x "$binaries/$name" ] || { echo "$binaries/$name is missing: run 'cargo build --release' first" >&2; exit 1; }
done

# Beside the old file first and then over it: a running binary can't be written, but its name can be taken.
put() {
    mode=$1 from=$2 to=$dest$3
    mkdir -p "$(dirname "$to")"
    cp "$from" "$to.new"
    chmod "$mode" "$to.new"
    mv -f "$to.new" "$to"
}

for name in muster musterctl; do
    put 755 "$binaries/$name" "/usr/bin/$name"
done
# The binaries themselves know their options. zsh looks in the one place on Debian, in the other on Red Hat.
share=$dest/usr/share
mkdir -p "$share/man/man1" "$share/bash-completion/completions" "$share/fish/vendor_completions.d" \
    "$share/zsh/vendor-completions" "$share/zsh/site-functions"
for name in muster musterctl; do
    "$binaries/$name" man "$share/man/man1"
    "$binaries/$name" completion bash >"$share/bash-completion/completions/$name"
    "$binaries/$name" completion fish >"$share/fish/vendor_completions.d/$name.fish"
    "$binaries/$name" completion zsh >"$share/zsh/vendor-completions/_$name"
    cp "$share/zsh/vendor-completions/_$name" "$share/zsh/site-functions/_$name"
done
mkdir -p "$share/muster"
"$binaries/musterctl" service schema >"$share/muster/service.schema.json"
put 755 "$here/systemd/handoff" /usr/lib/muster/handoff
for script in redis mariadb; do
    put 755 "$here/roles/$script" "/usr/lib/muster/roles/$script"
done
for unit in muster-guard.service muster.service muster-handoff.service muster-tunnels.service muster@.service \
    muster-guard@.service; do
    put 644 "$here/systemd/$unit" "/usr/lib/systemd/system/$unit"
done
put 644 "$here/systemd/libpod-scope.conf" /usr/lib/systemd/system/libpod-.scope.d/50-muster.conf
put 644 "$here/systemd/wg-quick.conf" /usr/lib/systemd/system/wg-quick@.service.d/50-muster.conf
# Without it needrestart restarts the guard, and so ends all tasks, when a library of one of them was updated.
put 644 "$here/needrestart.conf" /etc/needrestart/conf.d/muster.conf
put 644 "$here/agent.toml" /usr/share/doc/muster/agent.toml
put 644 "$here/prometheus/muster.rules.yml" /usr/share/doc/muster/muster.rules.yml
for file in prometheus/prometheus.yml alertmanager/alertmanager.yml grafana/muster.json loki/muster.alloy; do
    put 644 "$here/$file" "/usr/share/doc/muster/${file#*/}"
done
# The pages keep their places to each other, so that their links lead somewhere.
(cd "$root" && ls ./*.md LICENSE && find ./docs -name '*.md' -o -name '*.svg' -o -name '*.png' -o -name '*.json') | while read -r page; do
    put 644 "$root/$page" "/usr/share/doc/muster/${page#./}"
    case $page in
    *.md) sed -Ei 's#(\.\./)*deploy/(examples|ansible)#/usr/share/doc/muster/\2#g' "$share/doc/muster/${page#./}" ;;
    esac
done
(cd "$here" && find examples ansible -type f ! -path '*/.*' ! -name '*.pyc') | while read -r example; do
    put 644 "$here/$example" "/usr/share/doc/muster/$example"
done

config=$dest/etc/muster/agent.toml
if [ -e "$config" ]; then
    echo "kept $config"
else
    put 644 "$here/agent.toml" /etc/muster/agent.toml
    echo "wrote $config"
fi

if [ -z "$dest" ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
# drbd-utils loads its module only at boot, and the guard may not load modules.
if [ -z "$dest" ] && command -v drbdmeta >/dev/null; then
    modprobe drbd 2>/dev/null || echo "cannot load the kernel module drbd, which replicated volumes need" >&2
fi
cat <<'NEXT'
installed. Next:
  over SSH:      musterctl setup HOST...                          (forms a cluster from Debian or Ubuntu hosts)
  a new host:    muster init --now --listen ADDRESS               (the first host; ADDRESS is its IP address)
                 muster join --now --listen ADDRESS FIRST:7420    (the other hosts)
  an upgrade:    systemctl restart muster          (no service is touched)
                 systemctl reload muster-guard     (no service is touched; do it before the host restarts)
  a witness:     /usr/share/doc/muster/docs/how-to/two-hosts.md
NEXT
