//! Converts whole projects, and checks the resulting specs.

use muster_core::spec::{Mode, ServiceSpec};

use super::{Deployment, Existing};

const SHOP: &str = "
services:
  web:
    build: .
    ports: ['8000:8000']
    environment:
      DATABASE_URL: postgres://site:hunter2hunter2@db:5432/shop
      REDIS_URL: redis://cache
      DEBUG: 'false'
    volumes: ['./settings.ini:/app/settings.ini']
    x-muster: { host: www.example.com, health: /health, release: ./migrate --all }
  worker:
    build: .
    environment: { DB_HOST: db, PGPASSWORD: hunter2hunter2, SEARCH: 'http://search:7700' }
    volumes: ['files:/files']
  search:
    image: search:1
    ports: ['7700:7700']
  db:
    image: postgres:17-alpine
    command: postgres -c max_connections=50
    environment: { POSTGRES_USER: site, POSTGRES_DB: shop, POSTGRES_PASSWORD: hunter2hunter2 }
    volumes: ['data:/var/lib/postgresql/data']
    x-muster: { managed: true }
  cache:
    image: redis:7
    x-muster: { managed: true }
volumes:
  data:
  files: { x-muster: { size: 5GiB } }
";

fn convert(project: &str, text: &str, existing: &[ServiceSpec]) -> Result<Deployment, String> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("compose.yaml");
    std::fs::write(&path, format!("name: {project}\n{text}")).unwrap();
    std::fs::write(directory.path().join("settings.ini"), "a = 1\n").unwrap();
    let existing = Existing { services: existing.to_vec(), ..Existing::default() };
    crate::compose::deployment(&[path.display().to_string()], &[], &existing)
        .map_err(|error| error.to_string())
}

fn specs(deployment: &Deployment) -> Vec<ServiceSpec> {
    deployment.services.iter().map(|part| ServiceSpec::try_from(part.entry.clone()).unwrap()).collect()
}

fn links(spec: &ServiceSpec) -> Vec<String> {
    let all = spec.containers().next().unwrap().options.links.iter();
    all.map(|link| format!("{}:{}", link.host, link.port)).collect()
}

#[test]
fn a_project_becomes_databases_a_routed_service_and_the_rest() {
    let deployment = convert("shop", SHOP, &[]).unwrap();
    let all = specs(&deployment);
    let [db, cache, rest, web] = &all[..] else { panic!("{all:?}") };
    assert_eq!(
        [db, cache, rest, web].map(|it| it.name.as_str()),
        ["shop-db", "shop-cache", "shop", "shop-web"]
    );

    let postgres = db.postgres().unwrap();
    assert_eq!((postgres.programs.version, postgres.settings.owner_of("shop")), (Some(17), "site"));
    assert_eq!(postgres.settings.parameters["max_connections"], "50");

    assert_eq!(web.mode, Mode::Replicated { count: 1 });
    assert!(web.updates_with_extra_instance());
    assert_eq!(links(web), ["search:7700", "db:5432", "cache:6379"]);
    assert_eq!(web.placement.after, [cache.name.clone(), db.name.clone()]);
    assert_eq!(&*web.tasks[0].files[0].content, "a = 1\n");
    assert_eq!(rest.placement.after, [db.name.clone(), web.name.clone()]);
    assert_eq!(Vec::from_iter(rest.volumes.iter().map(|it| it.size)), [5 << 30]);
    assert_eq!(deployment.builds.len(), 1);

    assert!(!format!("{all:?}").contains("hunter2"));
    let secrets = Vec::from_iter(deployment.secrets.iter().map(|(name, _)| name.as_str()));
    assert_eq!(secrets, ["shop.db.password", "shop.web.database_url", "shop.worker.pgpassword"]);
}

#[test]
fn a_staging_copy_gets_other_ports_and_both_keep_theirs() {
    let production = specs(&convert("shop", SHOP, &[]).unwrap());
    let staging = specs(&convert("staging", SHOP, &production).unwrap());
    let taken = Vec::from_iter(production.iter().flat_map(ServiceSpec::fixed_ports));
    assert!(taken.contains(&7700));
    assert!(staging.iter().flat_map(ServiceSpec::fixed_ports).all(|port| !taken.contains(&port)));

    let ports = |specs: &[ServiceSpec]| Vec::from_iter(specs.iter().map(|spec| spec.named_ports.clone()));
    assert_eq!(ports(&specs(&convert("staging", SHOP, &staging).unwrap())), ports(&staging));
    let both = [production.clone(), staging].concat();
    assert_eq!(ports(&specs(&convert("shop", SHOP, &both).unwrap())), ports(&production));
}

#[test]
fn a_container_stays_with_the_others_if_it_would_lose_a_name() {
    let web = "services:\n  web: { image: web, environment: [API=http://api/], x-muster: { host: a.example.com, port: 80 } }\n";
    for (api, services, reason) in
        [("", 1, "unknown"), (", expose: [80]", 1, "same port"), (", expose: [81]", 2, "")]
    {
        let deployment = convert("shop", &format!("{web}  api: {{ image: api{api} }}"), &[]).unwrap();
        assert_eq!(specs(&deployment).len(), services, "{api}");
        assert!(deployment.warnings.concat().contains(reason), "{:?}", deployment.warnings);
    }
}

#[test]
fn settings_that_cannot_work_are_refused_with_the_reason() {
    for (keys, reason) in [
        ("image: mysql:8", "use postgres"),
        ("image: postgres", "set POSTGRES_PASSWORD"),
        ("image: postgres, build: .", "no build"),
        (
            "image: postgres, volumes: ['./settings.ini:/docker-entrypoint-initdb.d/a.sql']",
            "x-muster.extensions",
        ),
        ("image: redis, command: [sh, -c, redis-server]", "only of redis-server"),
        ("image: mariadb, environment: [MARIADB_ROOT_PASSWORD=a]", "set MARIADB_DATABASE"),
    ] {
        let error =
            convert("shop", &format!("services:\n  db: {{ {keys}, x-muster: {{ managed: true }} }}"), &[])
                .err()
                .unwrap();
        assert!(error.contains(reason), "{error}");
    }
    for (keys, reason) in [
        ("x-muster: { hots: a.example.com }", "did you mean host"),
        ("x-muster: { host: a.example.com }", "add port"),
        ("x-muster: { host: '${UNSET}', port: 80 }", "write a host name"),
        ("volumes: ['.:/app']", "are not copied"),
    ] {
        let error =
            convert("shop", &format!("services:\n  web: {{ image: web, {keys} }}"), &[]).err().unwrap();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn the_superuser_and_the_account_of_mariadb_keep_their_logins() {
    let text = "services:
  a: { image: postgres, environment: [POSTGRES_PASSWORD=a, POSTGRES_DB=app], x-muster: { managed: true } }
  b: { image: mariadb, environment: [MYSQL_USER=u, MYSQL_PASSWORD=p, MYSQL_DATABASE=d], x-muster: { managed: true } }
  c: { image: valkey/valkey, command: --requirepass secret --maxmemory 1gb --appendonly no, x-muster: { managed: true } }";
    let all = specs(&convert("shop", text, &[]).unwrap());
    assert_eq!(all[0].postgres().unwrap().settings.owner_of("app"), "postgres");
    assert_eq!(all[1].tasks[0].driver.as_exec().unwrap().env["MARIADB_USER"], "u");
    assert_eq!(
        all[2].tasks[0].driver.as_exec().unwrap().command[2..],
        ["--maxmemory", "1gb", "--port", "6379"]
    );
}

#[test]
fn a_directory_that_a_container_writes_is_a_volume_whatever_its_readers_its_target_and_the_checkout() {
    let text = "services:
  web: { image: web, volumes: ['./media:/media', './state:/etc/web', '../absent-uploads:/uploads'] }
  front: { image: nginx, volumes: ['./media:/srv/media:ro'] }";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("shop/compose.yaml");
    std::fs::create_dir(path.parent().unwrap()).unwrap();
    std::fs::write(&path, text).unwrap();

    let all =
        specs(&crate::compose::deployment(&[path.display().to_string()], &[], &Existing::default()).unwrap());
    let volumes = Vec::from_iter(all[0].volumes.iter().map(|volume| volume.name.as_str()));
    assert_eq!(volumes, ["absent-uploads", "media", "state"]);
}

#[test]
fn a_link_takes_no_port_of_its_container_and_a_name_without_a_link_is_reported() {
    let text = "services:
  web: { image: web, x-muster: { host: a.example.com, port: 8000 } }
  worker: { image: web, healthcheck: { test: 'curl localhost:8000/up' }, deploy: { replicas: 2 } }
  queue: { image: redis, command: redis-server --requirepass hunter2 }
  api: { image: api }
  cache: { image: redis, x-muster: { managed: true } }";
    let deployment = convert("shop", text, &[]).unwrap();
    let all = specs(&deployment);
    let links_of = |name: &str| {
        let task = all.iter().flat_map(|spec| &spec.tasks).find(|task| task.name.as_str() == name).unwrap();
        let links = &task.driver.as_container().unwrap().options.links;
        Vec::from_iter(links.iter().map(|link| link.host.as_str()))
    };
    assert_eq!(links_of("worker"), ["queue", "cache"]);
    assert_eq!(links_of("queue"), ["web", "worker"]);
    for warning in ["web: it cannot reach api by name", "queue: a command, a health check or a file contains"]
    {
        assert!(deployment.warnings.concat().contains(warning), "{:?}", deployment.warnings);
    }
}

#[test]
fn volumes_keep_the_names_that_they_got_without_a_source() {
    let text = "services: { a: { image: a, volumes: ['./data:/a'] }, b: { image: b, volumes: ['data:/b'] } }\nvolumes: { data: }";
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("compose.yaml");
    std::fs::write(&path, format!("name: shop\n{text}")).unwrap();
    let convert = |existing: &Existing| {
        specs(&crate::compose::deployment(&[path.display().to_string()], &[], existing).unwrap())
    };
    let mounted = |specs: &[ServiceSpec]| -> Vec<String> {
        specs[0].tasks.iter().map(|task| task.mounts[0].device.as_str().to_owned()).collect()
    };
    assert_eq!(mounted(&convert(&Existing::default())), ["data-2", "data"]);

    // Version 0.6.0 has named the directory first.
    let unused_volumes = [("shop".to_owned(), ["data".to_owned(), "data-2".to_owned()].into())].into();
    let services = convert(&Existing { unused_volumes, lacks_sources: true, ..Existing::default() });
    assert_eq!(mounted(&services), ["data", "data-2"]);
    assert_eq!(mounted(&convert(&Existing { services, ..Existing::default() })), ["data", "data-2"]);
}
