//! The Debian packages that the shop needs on each host.

use std::path::Path;

use nix::unistd::User;

use crate::cluster::DevCluster;
use crate::example::Installation;
use crate::{DevError, paths, private_root};

/// Each package, with a file that the service files use.
const PACKAGES: [(&str, &str); 10] = [
    ("haproxy", "/usr/sbin/haproxy"),
    ("nginx", "/usr/sbin/nginx"),
    ("postgresql", "/usr/bin/psql"),
    ("python3", "/usr/bin/python3"),
    ("python3-pika", "/usr/lib/python3/dist-packages/pika"),
    ("python3-psycopg2", "/usr/lib/python3/dist-packages/psycopg2"),
    ("python3-redis", "/usr/lib/python3/dist-packages/redis"),
    ("rabbitmq-server", "/usr/lib/rabbitmq/bin/rabbitmq-server"),
    ("redis-server", "/usr/bin/redis-server"),
    ("redis-tools", "/usr/bin/redis-cli"),
];

/// The directories that the packages create on a host, with their owners.
const DIRECTORIES: [(&str, &str); 4] = [
    ("/var/lib/nginx", "root"),
    ("/var/lib/postgresql", "postgres"),
    ("/var/lib/redis", "redis"),
    ("/run/postgresql", "postgres"),
];

/// Names all missing packages at once, and otherwise returns the PostgreSQL to use.
pub(crate) fn check_packages() -> Result<Installation, DevError> {
    let postgres = Installation::find();
    let is_missing = |(package, file): &(&str, &str)| {
        !Path::new(file).exists() || (*package == "postgresql" && postgres.is_err())
    };
    let missing: Vec<&str> = PACKAGES.into_iter().filter(is_missing).map(|(package, _)| package).collect();
    if !missing.is_empty() {
        return Err(DevError::Example(format!(
            "Debian packages are missing: install them with 'apt install {}'",
            missing.join(" ")
        )));
    }
    if !Path::new("/dev/net/tun").exists() {
        return Err(DevError::Example("the virtual IP needs /dev/net/tun: run 'modprobe tun'".to_owned()));
    }
    postgres
}

/// Gives each node its own `/var/lib` and `/run`, as they are after the installation of the packages.
pub(crate) fn create_directories(cluster: &DevCluster, installation: &Installation) -> Result<(), DevError> {
    let dir = cluster.dir();
    if let Some(private) = private_root::hiding(dir) {
        return Err(DevError::Example(format!("each node gets its own {private}: use a --dir outside it")));
    }
    for node in cluster.nodes() {
        let root = paths::private_root(&dir.join(node.name()));
        private_root::create(&root)?;
        if let Some(closed) = installation.closed_parent(&root) {
            return Err(DevError::Example(format!(
                "the services' users cannot enter {}: use a --dir that all users can reach, and a umask of 022",
                closed.display()
            )));
        }
        for (directory, owner) in DIRECTORIES {
            let user = User::from_name(owner).ok().flatten().ok_or_else(|| {
                DevError::Example(format!("the user {owner} does not exist: reinstall its Debian package"))
            })?;
            let path = private_root::resolve(&root, directory);
            std::fs::create_dir(&path)
                .and_then(|()| {
                    std::os::unix::fs::chown(&path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
                })
                .map_err(DevError::io(format!("creating {}", path.display())))?;
        }
    }
    Ok(())
}
