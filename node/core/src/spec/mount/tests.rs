use super::*;
use crate::spec::file::ServiceFile;
use crate::spec::lint;

const DATABASE: &str = "[[service]]\nname = 'db'\nenforcement = 'user'\n[[service.task]]\nname = 'prepare'\nonce = true\n\
    [service.task.exec]\ncommand = ['/bin/a']\n[[service.task]]\nname = 'server'\nmounts = [{ device = '/dev/sdb1', \
    path = '/srv/db', type = 'ext4', options = 'noatime' }]\n[service.task.exec]\ncommand = ['/bin/b']\n\
    [[service.task]]\nname = 'backup'\nmounts = [{ device = '/dev/sdb1', path = '/srv/db', type = 'ext4', options = \
    'noatime' }, { path = '/srv/tmp', type = 'tmpfs' }]\n[service.task.exec]\ncommand = ['/bin/c']\n";

fn read(text: &str) -> Result<ServiceSpec, String> {
    let file: ServiceFile = toml::from_str(text).map_err(|error| error.to_string())?;
    let mut specs = Vec::<ServiceSpec>::try_from(file).map_err(|error| error.to_string())?;
    Ok(specs.remove(0))
}

#[test]
fn a_file_system_is_mounted_before_the_first_task_that_uses_it() {
    let spec = Arc::new(read(DATABASE).unwrap());
    let run = with_holders(&spec);
    let names: Vec<&str> = run.tasks.iter().map(|task| task.name.as_str()).collect();
    assert_eq!(names, ["prepare", "mount-1", "server", "mount-2", "backup"]);
    let needed = HostPath::Exists("/dev/sdb1".to_owned());
    assert_eq!(run.tasks[1].needs, [needed].into());
    assert_eq!(
        run.tasks[1].driver.meaning(104).unwrap(),
        "/dev/sdb1 is in use on the host: it is already mounted, or is part of another device"
    );
    assert!(run.tasks[3].needs.is_empty());
    assert_eq!(lint::errors(&spec), Ok(()));
    let plain = Arc::new(ServiceSpec { tasks: spec.tasks[..1].to_vec(), ..ServiceSpec::clone(&spec) });
    assert!(Arc::ptr_eq(&with_holders(&plain), &plain));
}

#[test]
fn only_hosts_with_the_device_are_eligible() {
    let mut spec = read(DATABASE).unwrap();
    assert_eq!(spec.needs().count(), 0, "the first task may make it");
    spec.tasks.remove(0);
    let needed = spec.needs().map(|need| need.into_owned());
    assert_eq!(needed.collect::<Vec<_>>(), [HostPath::Exists("/dev/sdb1".to_owned())]);
}

#[test]
fn mounts_round_trip() {
    let spec = read(DATABASE).unwrap();
    let printed = toml::to_string(&[&spec].into_iter().collect::<ServiceFile>()).unwrap();
    assert_eq!(read(&printed), Ok(spec), "{printed}");
}

#[test]
fn local_mounts_allow_kernel_enforcement() {
    let kernel = DATABASE.replace("enforcement = 'user'\n", "");
    assert!(read(&kernel).unwrap_err().contains("/dev/sdb1 has enforcement \"user\""));
    let spec = read(&kernel.replace("type = 'ext4'", "type = 'ext4', local = true")).unwrap();
    assert_eq!(spec.best_enforcement(), Enforcement::Kernel);
}

#[test]
fn invalid_mounts_are_rejected_with_their_key() {
    for (from, to, message) in [
        ("type = 'ext4', ", "", "task.server.mounts.type: is missing"),
        ("device = '/dev/sdb1', ", "", "task.server.mounts.device: is missing"),
        ("path = '/srv/db', ", "", "task.server.mounts.path: is missing"),
        ("options", "option", "unknown key 'option' of mount: did you mean 'options'?"),
        ("/srv/db", "srv", "'srv' is not a normalized absolute path"),
        ("/srv/db", "/srv/../etc", "not a normalized absolute path"),
        ("/srv/db", "/srv/", "not a normalized absolute path"),
        ("/srv/db", "/proc", "'/proc' is a system directory that a mount must not hide"),
        ("'ext4'", "'auto'", "'auto' is not a valid file system type"),
        (
            "'ext4'",
            "'xfs'",
            "nothing prevents another host from mounting /dev/sdb1: xfs has no multi-mount protection",
        ),
        ("/dev/sdb1", "UUID=1", "'UUID=1' is not a device path; write its path"),
        (
            "'noatime' }]",
            "'rw,ro' }]",
            "with 'ro' there is no check whether another host has /dev/sdb1 mounted",
        ),
        ("/dev/sdb1", "nas:/db", "may still flush writes of its stopped tasks to nas:/db"),
        ("'ext4'", "'tmpfs'", "tmpfs is in memory"),
        ("'noatime' }]", "'sync' }]", "/srv/db is mounted with two different settings"),
        ("path = '/srv/db'", "path = '/srv/d'", "/dev/sdb1 is mounted with two different settings"),
        ("'prepare'", "'mount-1'", "is reserved for the task that holds"),
        (
            "name = 'server'",
            "name = 'server'\nrequires_mount = '/srv/db'",
            "requires /srv/db, which is on a mount of this service",
        ),
        ("name = 'server'", "name = 'server'\nrequires_path = '/srv/db/a'", "requires /srv/db/a"),
        ("enforcement = 'user'", "mode = 'replicated'", "would be mounted by several hosts at once"),
        ("name = 'server'", "name = 'server'\nrestart = 'never'\non_failure = 'move'", "has no effect with"),
    ] {
        let error = read(&DATABASE.replacen(from, to, 1)).unwrap_err();
        assert!(error.contains(message), "{to}: {error}");
    }
    let fenced = DATABASE.replace("enforcement = 'user'", "fenced_by_operator = true\nenforcement = 'user'");
    for (from, to) in [("'ext4'", "'xfs'"), ("'noatime'", "'ro'"), ("/dev/sdb1", "nas:/db")] {
        assert!(read(&fenced.replace(from, to)).is_ok(), "{to}");
    }
    assert!(read(&DATABASE.replace("'noatime'", "'ro,rw'")).is_ok(), "the last one counts");
}

#[test]
fn a_directory_and_a_file_server_need_no_device() {
    for (device, kind, enforcement) in [
        ("/var/lib/db", "bind", Enforcement::Kernel),
        ("nas:/export", "nfs4", Enforcement::User),
        ("//nas/share", "cifs", Enforcement::User),
        ("user@fsid.fs=/db", "ceph", Enforcement::User),
    ] {
        let text = DATABASE.replace("/dev/sdb1", device).replace("'ext4'", &format!("'{kind}'"));
        let spec = read(&text.replace("'noatime'", "'async,sync'")).unwrap();
        assert_eq!(spec.best_enforcement(), enforcement, "{device}");
        assert_eq!(spec.tasks[1].devices().count(), usize::from(kind == "bind"), "{device}");
    }
}

#[test]
fn a_path_on_an_earlier_mount_is_not_probed_on_the_host() {
    let inside = "{ device = '/srv/db/logs', path = '/var/log/db', type = 'bind' }";
    let mut spec = read(&DATABASE.replacen("'noatime' }]", &format!("'noatime' }}, {inside}]"), 1)).unwrap();
    let needs: Vec<usize> =
        with_holders(&Arc::new(spec.clone())).tasks.iter().map(|t| t.needs.len()).collect();
    assert_eq!(needs, [0, 1, 0, 0, 0, 0]);
    spec.tasks.remove(0);
    assert_eq!(spec.needs().count(), 1);
}

#[test]
fn a_volume_on_a_mount_of_its_container_is_not_probed_on_the_host() {
    let container = "container]\nimage = 'redis:7'\nvolumes = ['/srv/db/main:/data', '/srv/dbx:/more']";
    let text = DATABASE.replace("exec]\ncommand = ['/bin/b']", container);
    let spec = read(&text).unwrap();
    assert_eq!(spec.tasks[1].all_needs(), [HostPath::Exists("/srv/dbx".to_owned())].into());
    assert!(read(&text.replace("'/srv/db'", "'/srv/d:b'")).unwrap_err().contains("treat the ':'"));
}

#[test]
fn a_volume_that_misses_a_mount_is_refused() {
    // Task a does not name the mount, task b does.
    for (task, volume, remedy) in [
        ("a", "/srv/db/x:/data", Some("give this task the same mounts")),
        ("a", "/srv:/data", None),
        ("b", "data:/srv/db/", Some("remove the volume: the container already has the mount at that path")),
        ("b", "/srv:/data", Some("start the volume with the path of the mount")),
        ("b", "/srv//db:/data", Some("start the volume with the path of the mount")),
        ("b", "/srv:/srv", None),
        ("b", "/srv/db/x:/srv/db", None),
        ("b", "/etc/db.conf:/srv/db/db.conf", None),
    ] {
        let container = format!("container]\nimage = 'redis:7'\nvolumes = ['{volume}']");
        let spec = read(&DATABASE.replace(&format!("exec]\ncommand = ['/bin/{task}']"), &container)).unwrap();
        assert_eq!(lint::errors(&spec).err().map(|error| error.remedy), remedy, "{task}: {volume}");
    }
}

/// A service with the volumes `a` and `b`. Each task is given by its driver's table and its mounts.
fn with_volumes(tasks: &[(&str, &[(&str, &str)])]) -> Result<ServiceSpec, String> {
    let volume = |name| format!("[[service.volume]]\nname = '{name}'\nsize = '1GiB'\n");
    let mut text = format!("[[service]]\nname = 'shop'\n{}{}", volume("a"), volume("b"));
    for (number, (driver, mounts)) in tasks.iter().enumerate() {
        let mounts: Vec<_> =
            mounts.iter().map(|(name, path)| format!("{{ volume = '{name}', path = '{path}' }}")).collect();
        text +=
            &format!("[[service.task]]\nname = 't{number}'\nmounts = [{}]\n{driver}\n", mounts.join(", "));
    }
    read(&text)
}

#[test]
fn the_path_of_a_volume_in_a_container_is_not_used_on_the_host() {
    let (container, exec) = ("container = { image = 'x' }", "exec = { command = ['/bin/a'] }");
    let held = |tasks| {
        let run = with_holders(&Arc::new(with_volumes(tasks).unwrap()));
        let path = |task: &TaskSpec| {
            if let Driver::Mount(held) = &task.driver { Some(held.mount.path.clone()) } else { None }
        };
        run.tasks.iter().filter_map(path).collect::<Vec<_>>()
    };
    let of_host = "container = { image = 'x', volumes = ['/etc/shop:/conf:ro', '/:/host:ro'] }";
    let containers: [(_, &[_]); 2] =
        [(container, &[("a", "/data"), ("a", "/etc")]), (of_host, &[("b", "/data"), ("a", "/x")])];
    assert_eq!(held(&containers), ["/run/muster-volumes/shop/a", "/run/muster-volumes/shop/b"]);
    let mixed: [(_, &[_]); 2] = [(container, &[("a", "/data"), ("b", "/b")]), (exec, &[("a", "/srv/a")])];
    assert_eq!(held(&mixed), ["/srv/a", "/run/muster-volumes/shop/b"]);
    let error = with_volumes(&[(container, &[("a", "/data"), ("b", "/data")])]).unwrap_err();
    assert!(error.contains("/data is used by two mounts"), "{error}");
    let error = with_volumes(&[(exec, &[("a", "/a"), ("b", "/b")]), (exec, &[("a", "/c")])]).unwrap_err();
    assert!(error.contains("a is mounted with two different settings"), "{error}");
}

#[test]
fn a_container_without_other_dependencies_waits_for_its_volume() {
    let container = "after = []\ncontainer = { image = 'x' }";
    let spec =
        with_volumes(&[(container, &[("a", "/a")]), (container, &[("b", "/b"), ("a", "/c")])]).unwrap();
    let order = crate::lifecycle::Order::of(&with_holders(&Arc::new(spec)));
    assert_eq!([1, 3].map(|task| order.dependencies(task).collect::<Vec<_>>()), [vec![0], vec![0, 2]]);
}
