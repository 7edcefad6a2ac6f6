"""A volume that begins with one copy, and volumes that are added later."""

from client import Client
from ledger import SERVICE, Ledger, server_pid, service_file
from machines import wait_for

ADMITTED = 'placement.require = ["data == yes"]'


def with_volumes(*names, **options):
    tables = "".join(f'[[service.volume]]\nname = "{name}"\nsize = "32MiB"\n' for name in names)
    mounts = "".join(f'{{ volume = "{name}", path = "/srv/{name}" }}, ' for name in names)
    return service_file(volume=tables, **options).replace("mounts = [", f"mounts = [{mounts}")


def path_on(guest, name):
    return f"/proc/{server_pid(guest)}/root/srv/{name}"


def store(guest, name):
    guest.run(f"cd {path_on(guest, name)}; cat > file; sync file .", name)


def test_one_copy_survives_a_power_cut_grows_and_gets_a_second_one(lab):
    first, second = lab.guests
    lab.clear()
    lab.ctl("node", "label", first.name, "data=yes")
    lab.ctl("node", "label", second.name, "data=no")
    lab.apply(service_file(service=ADMITTED))
    ledger = Ledger(lab)
    Client.__enter__(ledger)
    try:
        ledger.wait_writes(first)
        assert "have only one copy" in " ".join(lab.run("check", check=False).stdout.split())

        first.power_off()
        first.power_on()
        ledger.wait_writes(first)
        lab.apply(with_volumes("early", size="128MiB", service=ADMITTED))
        store(first, "early")
        wait_for(lambda: int(first.run(f"df -m --output=size {path_on(first, SERVICE)} | tail -1")) > 100, "growth")

        pid = server_pid(first)
        lab.ctl("node", "label", second.name, "data=yes")
        ledger.wait_redundant()
        assert server_pid(first) == pid

        first.power_off()
        ledger.wait_writes(second)
        assert second.run(f"cat {path_on(second, 'early')}/file") == "early"
        first.power_on()
    except BaseException:
        Client.__exit__(ledger)
        raise
    ledger.__exit__(None)


def test_an_added_volume_is_in_sync_without_a_copy_and_fails_over(lab):
    with Ledger(lab) as ledger:
        lab.apply(with_volumes("added"))
        ledger.wait_redundant()
        old, new = ledger.hosts()
        store(old, "added")
        assert old.run("grep -c 'oos:0$' /proc/drbd").strip() == "2"

        old.cut()
        ledger.wait_writes(new)
        assert new.run(f"cat {path_on(new, 'added')}/file") == "added"
        old.reconnect()
        ledger.wait_redundant()
        lab.ctl("volume", "verify", SERVICE)
