//! Tests of the `container` driver.

use muster_core::id::{SlotId, TaskName};
use std::sync::Arc;

use muster_core::id::{Generation, NodeName, SecretName, ServiceName, SessionId};
use muster_core::spec::{Driver, Mode, Restart, ServiceSpec};
use muster_guard::protocol::Binding;

use super::*;
use crate::driver::TaskId;

fn container(image: &str) -> ContainerSpec {
    ContainerSpec { image: image.to_owned(), ..ContainerSpec::default() }
}

/// The order for one of these containers, which are named after their images.
fn order(containers: &[ContainerSpec], which: usize, once: &[usize]) -> StartOrder {
    let task = |(at, container): (usize, &ContainerSpec)| {
        let name = TaskName::new(&container.image).unwrap();
        let restart = if once.contains(&at) { Restart::Once } else { Restart::Always };
        TaskSpec { restart, ..TaskSpec::new(name, Driver::Container(Box::new(container.clone()))) }
    };
    let tasks: Vec<TaskSpec> = containers.iter().enumerate().map(task).collect();
    let (service, spec) = (ServiceName::new("shop").unwrap(), tasks[which].clone());
    StartOrder {
        id: TaskId { slot: SlotId { service: service.clone(), index: 2 }, task: spec.name.clone() },
        generation: Generation(9),
        token: Generation(9),
        session: SessionId(7),
        node: NodeName::new("n1").unwrap(),
        binding: Binding::Exclusive,
        stop_on_quorum_loss: false,
        stop_timeout: Duration::from_secs(1),
        spec,
        service: Arc::new(ServiceSpec::with_defaults(service, Mode::Exclusive, tasks)),
        run: None,
        cluster: muster_core::id::ClusterId(1),
    }
}

fn runner_order(order: &StartOrder, secrets: &SecretValues) -> Order {
    let container = order.spec.driver.as_container().unwrap();
    let addresses = [IpAddr::from([10, 0, 0, 1])];
    let work = work(container, order, secrets, Path::new("/usr/bin/muster"), None, &addresses).unwrap();
    assert_eq!(work.argv, ["/usr/bin/muster", "hold-container"]);
    assert_eq!(work.kill_mode, guard::KillMode::Main);
    Order::read(|name| work.env.get(name).map(|text| text.as_str().to_owned())).unwrap()
}

#[test]
fn container_spec_is_translated_for_the_engine() {
    let spec = ContainerSpec {
        command: vec!["serve".to_owned()],
        env: [("A".to_owned(), "b c".to_owned())].into(),
        secrets: [("word".to_owned(), SecretName::new("db-word").unwrap())].into(),
        secret_env: [("WORD".to_owned(), SecretName::new("db-word").unwrap())].into(),
        ports: ["127.0.0.1:8080:80", "53:53/udp", "service:8081:81"].map(|port| port.parse().unwrap()).into(),
        volumes: vec!["/srv:/data:ro".to_owned()],
        user: Some("app".to_owned()),
        stop_signal: Some("QUIT".to_owned()),
        memory_max_bytes: Some(64 << 20),
        cpu_max_percent: Some(150),
        ..container("web")
    };
    let values = [(SecretName::new("db-word").unwrap(), EnvText::from("s3cret"))].into();
    let order = runner_order(&order(&[spec], 0, &[]), &values);
    assert_eq!((order.name.as_str(), order.secrets["word"].as_str()), ("muster-shop-2-web", "s3cret"));
    assert_eq!(order.secret_env["WORD"], "s3cret");
    let container = order.container;
    assert!(!container.to_string().contains("s3cret"), "what the engine is told lies on its disk");
    let env: Vec<&str> = container["Env"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    assert!(env.contains(&"A=b c") && env.contains(&"MUSTER_GENERATION=9"), "{env:?}");
    assert!(!env.iter().any(|word| word.starts_with("PATH=")), "the image has its own");
    assert_eq!(container["Cmd"], json!(["serve"]));
    assert_eq!((&container["User"], &container["StopSignal"]), (&json!("app"), &json!("SIGQUIT")));
    assert!(container.get("Entrypoint").is_none() && container.get("WorkingDir").is_none());
    assert_eq!(container["StopTimeout"], 1);
    let host = &container["HostConfig"];
    assert_eq!((&host["Memory"], &host["NanoCpus"]), (&json!(64 << 20), &json!(1_500_000_000)));
    assert_eq!(host["PortBindings"]["80/tcp"], json!([{ "HostIp": "127.0.0.1", "HostPort": "8080" }]));
    assert_eq!(host["PortBindings"]["53/udp"], json!([{ "HostIp": "", "HostPort": "53" }]));
    let bound = ["10.0.0.1", "127.0.0.1"].map(|address| json!({ "HostIp": address, "HostPort": "8081" }));
    assert_eq!(host["PortBindings"]["81/tcp"], json!(bound));
    assert_eq!(host["ExtraHosts"], json!(["web:127.0.0.1", "host.muster.internal:10.0.0.1"]));
    assert_eq!((&host["AutoRemove"], &host["RestartPolicy"]["Name"]), (&json!(true), &json!("no")));
}

#[test]
fn the_containers_of_an_instance_share_the_network_of_the_first_that_stays() {
    let publishes =
        |image, port: &str| ContainerSpec { ports: vec![port.parse().unwrap()], ..container(image) };
    let apart = ContainerSpec { network: Some("host".to_owned()), ..container("probe") };
    let all = [container("prepare"), container("db"), container("migrate"), publishes("web", "80:80"), apart];
    let host = |which| {
        runner_order(&order(&all, which, &[0, 2]), &SecretValues::new()).container["HostConfig"].clone()
    };
    assert_eq!(host(0)["NetworkMode"], Value::Null, "it is over before there is a network to share");
    let first = host(1);
    assert_eq!(first["NetworkMode"], Value::Null);
    assert!(first["PortBindings"]["80/tcp"].is_array(), "they lead into the network, whose it is");
    assert!(first["ExtraHosts"].as_array().unwrap().contains(&json!("web:127.0.0.1")), "{first}");
    for guest in [2, 3] {
        let guest = host(guest);
        assert_eq!(guest["NetworkMode"], "container:muster-shop-2-db");
        assert_eq!((&guest["PortBindings"], &guest["ExtraHosts"]), (&json!({}), &json!([])));
    }
    assert_eq!(host(4)["NetworkMode"], "host");
    let apart = order(&all, 4, &[]);
    assert_eq!(NetworkMode::of(&apart.service, &apart.id.task), NetworkMode::Alone);
}

#[test]
fn a_shared_network_has_a_holder_if_its_first_container_may_be_absent() {
    let all = [container("db"), ContainerSpec { ports: vec!["80:80".parse().unwrap()], ..container("web") }];
    let holder = |change: fn(&mut [TaskSpec])| {
        let mut order = order(&all, 0, &[]);
        change(&mut Arc::make_mut(&mut order.service).tasks);
        runner_order(&order, &SecretValues::new()).group.and_then(|group| group.holder)
    };
    assert!(holder(|_| ()).is_none());
    assert!(holder(|tasks| tasks[1].restart = Restart::Never).is_none());
    assert!(holder(|tasks| tasks[0].restart = Restart::OnFailure).is_some());
    let holder = holder(|tasks| tasks[1].after = Some([].into())).unwrap();
    assert_eq!(holder.name, "muster-shop-2.network");
    assert!(holder.network["HostConfig"]["PortBindings"]["80/tcp"].is_array());
}

#[test]
fn leftover_removal_spares_unrelated_containers() {
    let apart = ContainerSpec { network: Some("host".to_owned()), ..container("probe") };
    let all = [apart, container("db"), container("web")];
    let runner_order = |which| runner_order(&order(&all, which, &[]), &SecretValues::new());
    assert_eq!(
        runner_order(1).leftovers,
        ["muster.network=shop/2"],
        "those that need its network go with it"
    );
    assert_eq!(
        (runner_order(1).guests, runner_order(2).guests),
        (vec!["muster-shop-2-web".to_owned()], Vec::new())
    );
    assert_eq!(runner_order(2).leftovers, ["muster.task=shop/2/web"]);
    let network = |which: usize| runner_order(which).container["Labels"]["muster.network"].clone();
    assert_eq!([network(0), network(2)], [Value::Null, json!("shop/2")], "the first one runs already");
}

#[test]
fn commands_check_a_container_from_inside() {
    let task = order(&[container("db")], 0, &[]).spec;
    assert_eq!(health(&task, Path::new("/m")).as_ref(), task.check(), "the holder says when it runs");
    let check = |check| {
        let (interval, timeout) = (Duration::from_secs(5), Duration::from_secs(3));
        let health =
            HealthSpec { check, interval, timeout, failures: 3, start_timeout: None, restart_after: None };
        super::health(&TaskSpec { health: Some(health), ..task.clone() }, Path::new("/m")).unwrap()
    };
    let inside = check(Check::Exec(vec!["pg_isready".to_owned(), "-q".to_owned()]));
    let Check::Exec(command) = &inside.check else { panic!("{inside:?}") };
    assert_eq!(command.join(" "), "/m in-container 3000 -- pg_isready -q");
    assert!(inside.timeout > Duration::from_secs(3), "its own time is up first");
    let tcp = Check::Tcp("127.0.0.1:80".to_owned());
    assert_eq!(check(tcp.clone()).check, tcp);

    assert!(is_inconclusive(command, Some(ExitHow::Code(PODMAN_SILENT))) && is_inconclusive(command, None));
    assert!(!is_inconclusive(command, Some(ExitHow::Code(1))));
    assert!(!is_inconclusive(&["/bin/a".to_owned()], Some(ExitHow::Code(PODMAN_SILENT))));
}

#[test]
fn volumes_on_instance_mounts_use_temporary_bind_mounts() {
    let volumes = ["/srv/a/db:/data:ro", "/srv/ab:/more", "/srv/b/in:/srv/b"].map(str::to_owned).into();
    let mut order = order(&[ContainerSpec { volumes, ..container("db") }], 0, &[]);
    assert_eq!(runner_order(&order, &SecretValues::new()).loan, None);
    let mount = |path: &str| spec::Mount {
        device: spec::mount::Device::new("tmpfs".to_owned()),
        path: path.to_owned(),
        kind: "tmpfs".to_owned(),
        options: String::new(),
        is_local: false,
    };
    order.spec.mounts = vec![mount("/srv/a"), mount("/srv/b")];
    let (runner_order, folder) = (runner_order(&order, &SecretValues::new()), "/run/muster-shop-2.mounts+db");
    let lent = |rest| format!("{folder}/{rest}");
    let binds = json!([lent("1:/data:ro"), "/srv/ab:/more", lent("2:/srv/b"), lent("3:/srv/a")]);
    assert_eq!(runner_order.container["HostConfig"]["Binds"], binds);
    assert_eq!(
        json!(runner_order.loan.unwrap().parts),
        json!([["/srv/a", "/db"], ["/srv/b", "/in"], ["/srv/a", ""]])
    );
    let work = work(
        order.spec.driver.as_container().unwrap(),
        &order,
        &SecretValues::new(),
        Path::new("/m"),
        None,
        &[],
    );
    assert_eq!(work.unwrap().clean_up.unwrap().argv, ["/m", "take-back-mounts", folder]);
}

#[test]
fn replicated_volume_is_bind_mounted_from_its_holder() {
    let volumes = vec!["/data:/data:ro".to_owned()];
    let mut order = order(&[ContainerSpec { volumes, ..container("db") }], 0, &[]);
    let mount = |name: &str, path: &str| spec::Mount {
        device: Device::Volume(muster_core::id::VolumeName::new(name).unwrap()),
        path: path.to_owned(),
        kind: String::new(),
        options: String::new(),
        is_local: false,
    };
    order.spec.mounts = vec![mount("db", "/data/db"), mount("files", "/data")];
    let loan = runner_order(&order, &SecretValues::new()).loan.unwrap();
    assert_eq!(
        json!(loan.parts),
        json!([["/run/muster-volumes/shop/files", ""], ["/run/muster-volumes/shop/db", ""]])
    );
    assert_eq!(loan.volumes, [(1, "/data/db".to_owned())]);
}
