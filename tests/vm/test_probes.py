"""Faults that only a probe notices."""

from ledger import MOUNT, SERVICE, Ledger, server_pid

# EXT4_IOC_SHUTDOWN, after a flush of the journal. The file system then refuses writes, as after an error.
SHUT_DOWN = "import fcntl, os, sys; fcntl.ioctl(os.open(sys.argv[1], 0), 0x8004587D, bytes([1, 0, 0, 0]))"


def test_file_system_that_refuses_writes_fails_over(lab):
    with Ledger(lab) as ledger:
        old, new = ledger.hosts()
        ledger.wait_confirmed()
        pid = server_pid(old)
        # On Linux 6.1, an fsync that overlaps this ioctl can succeed and lose its data, on any block device.
        old.run(f"kill -STOP {pid}; until grep -q '^State:.T' /proc/{pid}/status; do sleep 0.05; done")
        old.run(f"python3 - /proc/{pid}/root{MOUNT} <<'END'\n{SHUT_DOWN}\nEND")
        old.run(f"kill -CONT {pid}")
        ledger.wait_writes(new)
        ledger.wait_confirmed()


def test_closed_port_and_hung_disk_are_reported(lab):
    with Ledger(lab) as ledger:
        primary, secondary = ledger.hosts()
        pid = server_pid(primary)
        ledger.wait_confirmed()

        rule = f"INPUT -p tcp --syn --dport {ledger.show()['port']} -j DROP"
        secondary.run(f"iptables -I {rule}")
        ledger.wait_problem(f"the drbd probe of the volumes of {SERVICE} has failed on {primary.name}")
        assert ledger.show()["state"] == "degraded"
        secondary.run(f"iptables -D {rule}")
        ledger.wait_confirmed()

        device = primary.run(f"dmsetup ls | grep -o '^muster_.*_data.{SERVICE}'").strip()
        primary.run(f"dmsetup suspend --nolockfs {device}")
        ledger.wait_problem(f"the write probe of the volumes of {SERVICE} has failed on {primary.name}")
        primary.run(f"dmsetup resume {device}")
        ledger.wait_confirmed()
        ledger.wait_writes(primary)
        assert server_pid(primary) == pid
        assert not ledger.errors
