"""Small units with the results that systemd gives. `test_units.py` runs them under Muster and under systemd."""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Case:
    """A unit. `@RUN@` in its settings runs `script`; without `ExecStart`, that is its main command."""

    settings: str
    script: str
    output: str
    succeeds: bool = True
    # Shell commands that run first. $UNITS is the directory of the units, and $D that of the case.
    prepare: str = ""
    # The unit does not end by itself, and is stopped when it has written "up".
    stays: bool = False
    drop_ins: dict[str, str] = field(default_factory=dict)
    # The first version of systemd that gives this output, and the output of earlier ones.
    fixed_in: tuple[int, str] = (0, "")


HELPERS = r"""
status() { for key; do sed -n "s/^$key:\t*//p" /proc/self/status; done; }
can() { if "$@" >/dev/null 2>&1; then echo yes; else echo no; fi; }
writes() { for place; do can sh -c "touch $place/.muster-probe && rm $place/.muster-probe"; done; }
call() { perl -e "print(($1) ? 'ok' : \$! + 0, qq(\n))"; }
"""
NONE = "0000000000000000"
# Waits until the process $1 has exited, and then long enough for a supervisor to react.
OUTLIVE = "outlive() { while kill -0 $1 2>/dev/null; do sleep 0.05; done; sleep 0.5; }\n"
# A mount unit for $D/disk that cannot be started.
MOUNT_UNIT = r"""mkdir $D/disk
printf '[Mount]\nWhat=none\nWhere=%s\nType=missing\n' $D/disk > "$UNITS/$(systemd-escape -p --suffix=mount $D/disk)" """

SANDBOX = {
    "no-new-privileges": Case("NoNewPrivileges=yes", "status NoNewPrivs", "1"),
    "no-capabilities": Case("CapabilityBoundingSet=", "status CapBnd CapEff", f"{NONE} {NONE}"),
    "bounding-set": Case(
        "CapabilityBoundingSet=CAP_CHOWN CAP_KILL\nCapabilityBoundingSet=~CAP_KILL CAP_SETUID",
        "status CapBnd CapEff",
        "0000000000000001 0000000000000001",
    ),
    "bounding-set-stays-empty": Case("CapabilityBoundingSet=\nCapabilityBoundingSet=~CAP_KILL", "status CapBnd", NONE),
    "unknown-names-allow-nothing": Case(
        "CapabilityBoundingSet=CAP_NEW\nRestrictAddressFamilies=AF_NEW\nRestrictAddressFamilies=~AF_INET",
        "status CapBnd; call 'socket(S, 1, 1, 0)'",
        f"{NONE} 97",
    ),
    "invalid-values-change-nothing": Case(
        "NoNewPrivileges=yes\nNoNewPrivileges=noo\nProtectSystem=full\nProtectSystem=stirct",
        "status NoNewPrivs; writes /etc",
        "1 no",
    ),
    "private-users": Case(
        "PrivateUsers=yes\nUser=daemon\nCapabilityBoundingSet=CAP_KILL\nProtectSystem=full",
        "cat /proc/self/uid_map /proc/self/setgroups; id -u; stat -c %u $D/f; status CapBnd CapEff; writes /etc",
        f"0 0 1 1 1 1 deny 1 65534 0000000000000020 {NONE} no",
        prepare="touch $D/f; chown 2 $D/f",
    ),
    "private-users-root": Case(
        "PrivateUsers=yes\nProtectSystem=full",
        "id -u; can cat $D/f; can mount -o remount,bind,rw /etc; writes /etc",
        "0 no no no",
        prepare="touch $D/f; chown 2:2 $D/f; chmod 600 $D/f",
    ),
    "ambient": Case(
        "User=nobody\nAmbientCapabilities=CAP_NET_RAW CAP_IPC_LOCK",
        "id -un; status CapEff CapAmb",
        "nobody 0000000000006000 0000000000006000",
    ),
    "user-has-none": Case("User=nobody\nPrivateTmp=yes", "id -Gn; status CapPrm", f"nogroup {NONE}"),
    "protect-system": Case("ProtectSystem=yes", "writes /usr /etc", "no yes"),
    "protect-system-full": Case("ProtectSystem=full", "writes /usr /etc /var/lib", "no no yes"),
    "protect-system-strict": Case(
        "ProtectSystem=strict\nRuntimeDirectory=case-r\nStateDirectory=case-s\nLogsDirectory=case-l\n"
        "ReadWriteDirectories=-/missing @D@/open",
        "writes /var/lib /run /tmp /run/case-r /var/lib/case-s /var/log/case-l $D/open /dev/shm",
        "no no no yes yes yes yes yes",
        prepare="mkdir $D/open",
    ),
    "protect-home": Case("ProtectHome=yes", "stat -c %a /home /root; writes /root", "0 0 no"),
    "hidden-optional-directory": Case("InaccessiblePaths=/usr/share\nWorkingDirectory=-/usr/share/doc", "pwd", "/"),
    "protect-home-read-only": Case("ProtectHome=read-only", "writes /home /var/lib", "no yes"),
    # systemd.exec(5) says that the file system is read-only, but systemd lost that flag until version 257:
    # https://github.com/systemd/systemd/issues/34825
    "protect-home-tmpfs": Case(
        "ProtectHome=tmpfs\nBindPaths=@D@:/home/it",
        "ls /home; writes /home/it /home",
        "it yes no",
        fixed_in=(257, "it yes yes"),
    ),
    "private-tmp": Case(
        "PrivateTmp=yes\nProtectSystem=strict\nUser=nobody\nExecStartPre=/bin/touch /tmp/a /var/tmp/b",
        "ls -A /tmp; ls -A /var/tmp; stat -c %a /tmp",
        "a b 1777",
    ),
    "private-devices": Case(
        "PrivateDevices=yes",
        "find /dev -type b; can test -c /dev/null; can head -c1 /dev/urandom; writes /dev /dev/shm\n"
        "can sh -c 'exec < /dev/ptmx'",
        "yes yes no yes yes",
    ),
    "kernel": Case(
        "ProtectKernelTunables=yes\nProtectControlGroups=yes\nProtectKernelLogs=yes\nProtectKernelModules=yes",
        "for p in /proc/sys /sys /sys/fs/cgroup; do findmnt -no VFS-OPTIONS $p | tail -n1 | cut -c1-2; done\n"
        "can dmesg --syslog; dmesg | wc -c",
        "ro ro ro no 0",
    ),
    "protect-proc": Case("ProtectProc=invisible\nUser=nobody", "can test -e /proc/1", "no"),
    "proc-subset": Case("ProcSubset=pid\nProtectKernelTunables=yes", "can ls /proc/self; can ls /proc/sys", "yes no"),
    "nested-paths": Case(
        "ReadOnlyPaths=@D@/a\nReadWritePaths=@D@/a/b\nReadOnlyDirectories=@D@/a/b/c",
        "writes $D $D/a $D/a/b $D/a/b/c '$D/a/m\\ n'",
        "yes no yes no no",
        prepare='mkdir -p $D/a/b/c "$D/a/m n"; mount -t tmpfs case "$D/a/m n"',
    ),
    "inaccessible": Case(
        "InaccessiblePaths=@D@/a @D@/f -/missing\nUser=nobody",
        "can ls $D/a; can cat $D/f",
        "no no",
        prepare="mkdir $D/a; echo secret > $D/f",
    ),
    "binds": Case(
        "BindPaths=@D@/a:@D@/b -/missing:@D@/c\nBindReadOnlyPaths=@D@/a/f:@D@/new/f",
        "cat $D/b/f $D/new/f; writes $D/b; can touch $D/new/f",
        "text text yes no",
        prepare="mkdir $D/a $D/b; echo text > $D/a/f",
    ),
    "no-exec": Case(
        "NoExecPaths=/\nExecPaths=/usr -/bin -/lib -/lib64",
        "can /bin/true; can /var/lib/case-true",
        "yes no",
        prepare="cp /bin/true /var/lib/case-true",
    ),
    "missing-path": Case("ReadWritePaths=/missing", "echo ran", "", succeeds=False),
    "families": Case(
        "RestrictAddressFamilies=AF_UNIX AF_INET\nRestrictAddressFamilies=~AF_INET",
        "call 'socket(S, 1, 1, 0)'; call 'socket(S, 2, 1, 0)'",
        "ok 97",
    ),
    "families-denied": Case(
        "RestrictAddressFamilies=~AF_UNIX", "call 'socket(S, 1, 1, 0)'; call 'socket(S, 2, 1, 0)'", "97 ok"
    ),
    "families-none": Case("RestrictAddressFamilies=none", "call 'socket(S, 1, 1, 0)'", "97"),
    "filter-kills": Case("SystemCallFilter=~uname", "exec uname", "", succeeds=False),
    "filter-error": Case(
        "SystemCallFilter=~@mount chdir:ENOENT\nSystemCallErrorNumber=EACCES",
        "call 'chroot(q(/))'; call 'chdir(q(/))'",
        "13 2",
    ),
    "filter-groups": Case(
        "SystemCallFilter=@system-service\nSystemCallFilter=~ @privileged @resources\nSystemCallErrorNumber=EPERM\n"
        "SystemCallArchitectures=native",
        "call 'chroot(q(/))'; call 'setpriority(0, 0, 1)'; call 'chdir(q(/))'",
        "1 1 ok",
    ),
    "filter-denies-filters": Case(
        "SystemCallFilter=@system-service\nSystemCallFilter=~prctl:EPERM seccomp:EPERM\nIgnoreSIGPIPE=no",
        "can setpriv --nnp true",
        "no",
    ),
    # https://github.com/systemd/systemd/pull/30291
    "filter-unknown-call": Case(
        "SystemCallFilter=@system-service\nSystemCallErrorNumber=EPERM",
        "call 'syscall(1000) >= 0'",
        "38",
        fixed_in=(255, "1"),
    ),
    "write-execute": Case(
        "MemoryDenyWriteExecute=yes",
        'for p in 3 7; do can /usr/bin/python3 -Sc "import mmap; mmap.mmap(-1, 4096, prot=$p)"; done',
        "yes no",
    ),
    "restrictions": Case(
        "RestrictNamespaces=yes\nRestrictSUIDSGID=yes\nLockPersonality=yes\nRestrictRealtime=yes\nProtectHostname=yes",
        "touch $D/f; can unshare -m true; can chmod u+s $D/f; can chmod 700 $D/f; can setarch -R true\n"
        "can chrt -f 1 true; can hostname $(hostname)",
        "no no yes no no no",
    ),
    "prefixes": Case(
        "User=nobody\nProtectSystem=full\nExecStartPre=+@RUN@\nExecStartPre=!@RUN@",
        "id -un; writes /etc",
        "root yes root no nobody no",
    ),
}

BEHAVIOUR = {
    "drop-in-by-prefix": Case("", "echo $A", "1", drop_ins={"case-drop-in-by-.service.d/a.conf": "Environment=A=1"}),
    "drop-in-of-all": Case("", "echo $OF_ALL", "1", drop_ins={"service.d/case.conf": "Environment=OF_ALL=1"}),
    "alias": Case(
        "",
        "echo $A",
        "1",
        prepare="ln -s case-alias.service $UNITS/other.service",
        drop_ins={"other.service.d/a.conf": "Environment=A=1"},
    ),
    "later-timeout": Case(
        "Type=oneshot\nTimeoutStartSec=10ms",
        "sleep 0.3; echo done",
        "done",
        drop_ins={"case-later-timeout.service.d/a.conf": "TimeoutSec=1.5min"},
    ),
    "environment-files": Case(
        "EnvironmentFile=-@D@/*.env\nEnvironmentFile=-@D@/none*",
        "echo $A $B",
        "1 3",
        prepare=r"printf '# caf\351\nA=1\nB=2\n' > $D/a.env; echo B=3 > $D/b.env",
    ),
    "export": Case(
        "EnvironmentFile=@D@/env", "echo ${A-unset} $B", "unset 2", prepare=r"printf 'export A=1\nB=2\n' > $D/env"
    ),
    "groups": Case("User=nobody\nSupplementaryGroups=daemon 2", "id -G", "65534 1 2"),
    "pid-file-with-lines": Case(
        "Type=forking\nPIDFile=@D@/pid\nExecStartPost=/bin/echo up",
        r"sleep 1000 & printf '%s\n/srv/data\n' $! > $D/pid",
        "up",
        stays=True,
    ),
    "mount-missing": Case(
        "[Unit]\nRequiresMountsFor=@D@/disk/data", "echo ran", "", succeeds=False, prepare=MOUNT_UNIT
    ),
    "mount-present": Case(
        "[Unit]\nRequiresMountsFor=@D@/disk/data /usr/share",
        "echo ran",
        "ran",
        prepare=f"{MOUNT_UNIT}; mount -t tmpfs case $D/disk",
    ),
    "latin-1": Case("", "echo ran", "ran", prepare=r"printf '# caf\351\n' >> $UNITS/case-latin-1.service"),
    "sigpipe": Case("", "kill -PIPE $$; echo alive", "alive"),
    "sigpipe-default": Case("IgnoreSIGPIPE=no", "kill -PIPE $$; echo alive", ""),
    "state-owner": Case(
        "User=nobody\nStateDirectory=case-owner",
        "stat -c %U /var/lib/case-owner/a/f",
        "nobody",
        prepare="mkdir -p /var/lib/case-owner/a; touch /var/lib/case-owner/a/f",
    ),
    "forks-twice": Case(
        "Type=forking\nGuessMainPID=no",
        OUTLIVE + "(outlive $$; (sleep 0.5; echo daemon) &) &",
        "daemon",
    ),
    "remains": Case("RemainAfterExit=yes", OUTLIVE + "(outlive $$; echo up) &", "up", stays=True),
    "oneshot-leaves-a-process": Case("Type=oneshot", "sleep 1000 & echo left", "left"),
    "oneshot-status": Case("Type=oneshot\nSuccessExitStatus=3", "exit 3", ""),
    "named-status": Case("SuccessExitStatus=TEMPFAIL", "exit 75", ""),
    "may-fail": Case("ExecStart=-@RUN@", "exit 1", ""),
    "condition": Case("ExecCondition=/bin/false", "echo ran", ""),
    "condition-fails": Case("ExecCondition=/bin/sh -c 'exit 255'", "echo ran", "", succeeds=False),
    "result": Case(
        "ExecStart=/bin/sh -c 'exit 4'\nExecStopPost=@RUN@",
        "echo $SERVICE_RESULT $EXIT_CODE $EXIT_STATUS",
        "exit-code exited 4",
        succeeds=False,
    ),
    "variables": Case(
        "PIDFile=/run/case.pid", "echo $PIDFILE ${#INVOCATION_ID} ${NOTIFY_SOCKET-unset}", "/run/case.pid 32 unset"
    ),
    "words": Case(
        'EnvironmentFile=@D@/env\nExecStart=@RUN@ $O "50% of"',
        "printf '[%s]' \"$@\"",
        "[anb][c.d][50% of]",
        prepare=r"""printf '%s\n' "O='a\nb c\.d'" > $D/env""",
    ),
    "backslashes": Case("Environment=A=a\\\\\nEnvironment=B=b", 'printf "%s %s" "$A" "$B"', "a\\ b"),
    "invalid-lines": Case("LimitCORE=unlimited\nLimitNOFILE=4096 # more\nnonsense", "echo ran", "ran"),
    "needs-dbus": Case("[Unit]\nRequires=dbus.socket\n[Service]", "echo ran", "ran"),
    "no-program": Case("ExecStart=/missing", "", "", succeeds=False),
}

CASES = SANDBOX | BEHAVIOUR
