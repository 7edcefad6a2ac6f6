//! Checks that the HTTP API covers the command line and the gRPC service.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use clap::{Command, CommandFactory};
use muster_commands::cli::Cli;
use muster_http::api::openapi;

use super::http_page::{Parameter, operations, text};
use super::repository;

/// The subcommands without a route, and why.
pub const COMMANDS_WITHOUT_ROUTE: &[(&str, &str)] = &[
    ("service exec", "It is interactive."),
    ("service edit", "It opens an editor. Read the service, and apply it with `if_revision`."),
    ("service validate", "It inspects the local host. Use `POST /v1/apply` with `dry_run`."),
    ("service init", "It needs no cluster."),
    ("service schema", "It needs no cluster. The OpenAPI document has the schema `ServiceFile`."),
    ("service import", "It needs no cluster."),
    ("snapshot keygen", "It needs no cluster, and the private key must stay outside the cluster."),
    ("snapshot inspect", "It needs no cluster, and the private key must stay outside the cluster."),
    ("backup enable", "It writes the recovery kit, whose private key must stay outside the cluster."),
    ("backup keygen", "It is the same as `snapshot keygen`."),
    ("backup save", "It is the same as `snapshot save`."),
    ("backup inspect", "It is the same as `snapshot inspect`."),
    ("backup schedule", "It is the same as `snapshot schedule`."),
    ("service status", "It is a shorthand for `service list` and `service show`."),
    ("cordon", "It is a shorthand for `node cordon`."),
    ("uncordon", "It is a shorthand for `node uncordon`."),
    ("switchover", "It is a shorthand for `service switchover`."),
    ("context list", "It reads a local file."),
    ("context use", "It changes a local file."),
    ("cert export", "It converts a local context file."),
    ("top", "It draws on a terminal. Use `GET /v1/watch`."),
    ("ui", "It starts a local server."),
    ("image push", "It runs the local container engine and ssh."),
    ("setup", "It runs the local ssh."),
    ("relay", "It is the remote end of an `ssh://` endpoint."),
    ("completion", "It needs no cluster."),
    ("man", "It needs no cluster."),
    ("version", "It needs no cluster. `GET /v1/nodes` has the version of each agent."),
];

/// The flags that no route offers: the subcommand, the flag, and why.
pub const FLAGS_WITHOUT_PARAMETER: &[(&str, &str, &str)] = &[
    ("audit", "follow", "Poll with `since` set to the last revision."),
    ("drain", "reboot", "A host requests its own turn when it reboots."),
    ("service apply", "env-file", "It names a local file."),
    ("service plan", "env-file", "It names a local file."),
    ("service plan", "fail-on-drift", "It sets the exit status. Read `drift` in the plan."),
    ("service remove", "file", "It names a local file."),
    ("service restore", "kit", "It names a local file."),
    ("snapshot save", "recipients-file", "It names a local file. Use `recipient`."),
    ("snapshot schedule", "recipients-file", "It names a local file. Use `recipient`."),
    ("user create", "ssh-user", "It copies the SSH hosts of the local context."),
];

/// The flags that the body of a request replaces. None of them may be a parameter.
const FILE_FLAGS: [&str; 3] = ["file", "from-file", "ca-file"];
/// The flags that `wait`, `dry_run` and `if_revision` replace.
const CONTROL_FLAGS: [&str; 4] = ["detach", "wait", "dry-run", "if-revision"];

/// The gRPC methods without a route, and why.
const RPCS_WITHOUT_ROUTE: &[(&str, &str)] = &[
    ("Exec", "interactive"),
    ("ExecInTerminal", "interactive"),
    ("RecordBackup", "the server cannot know whether a download was stored"),
    ("EnableBackups", "the recovery kit must be created outside the cluster"),
    ("ProbeStore", "only agents call it"),
    ("CreateLogin", "the dashboard has its own login routes"),
];

/// Every subcommand that has no subcommands of its own, by its full name.
fn leaves(command: &Command, prefix: &str, found: &mut BTreeMap<String, Command>) {
    for sub in command.get_subcommands() {
        let name = format!("{prefix}{}", sub.get_name());
        if sub.has_subcommands() {
            leaves(sub, &format!("{name} "), found);
        } else {
            found.insert(name, sub.clone());
        }
    }
}

fn subcommands() -> BTreeMap<String, Command> {
    let mut found = BTreeMap::new();
    leaves(&Cli::command(), "", &mut found);
    found
}

#[track_caller]
fn assert_partition(all: BTreeSet<&str>, covered: BTreeSet<&str>, excepted: &[(&str, &str)]) {
    let uncovered: BTreeSet<&str> = all.difference(&covered).copied().collect();
    let excepted: BTreeSet<&str> = excepted.iter().map(|(name, _)| *name).collect();
    assert_eq!(
        uncovered, excepted,
        "add a route in ctl/http/src/api/table/, or state an exception in this file"
    );
    assert!(covered.is_subset(&all), "routes name {:?}, which do not exist", covered.difference(&all));
}

#[test]
fn every_subcommand_has_a_route_or_an_exception() {
    let (document, all) = (openapi::document(), subcommands());
    let covered = operations(&document).iter().flat_map(|it| it.list("x-muster-commands")).collect();
    assert_partition(all.keys().map(String::as_str).collect(), covered, COMMANDS_WITHOUT_ROUTE);
}

#[test]
fn every_flag_has_a_parameter_or_an_exception() {
    let document = openapi::document();
    let routes = operations(&document);
    for (name, command) in subcommands() {
        let own: Vec<_> =
            routes.iter().filter(|it| it.list("x-muster-commands").contains(&name.as_str())).collect();
        let offered: BTreeSet<&str> = own.iter().flat_map(|it| it.list("x-muster-flags")).collect();
        let flags: BTreeSet<&str> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
        assert!(offered.iter().all(|flag| flags.contains(flag) || *flag == "stale"), "{name}: {offered:?}");
        for flag in flags.into_iter().filter(|_| !own.is_empty()) {
            let is_excepted = FLAGS_WITHOUT_PARAMETER.iter().any(|it| (it.0, it.1) == (name.as_str(), flag));
            let is_replaced = FILE_FLAGS.contains(&flag) || CONTROL_FLAGS.contains(&flag);
            assert_ne!(offered.contains(flag), is_excepted || is_replaced, "{name} --{flag}");
        }
    }
}

#[test]
fn no_parameter_names_a_local_file() {
    let (document, all) = (openapi::document(), subcommands());
    for operation in operations(&document) {
        let commands = operation.list("x-muster-commands");
        let arguments = commands.iter().flat_map(|name| all[*name].get_arguments());
        let is_file = |argument: &&clap::Arg| {
            argument.get_value_parser().type_id() == std::any::TypeId::of::<std::path::PathBuf>()
                || argument
                    .get_value_names()
                    .is_some_and(|names| names.iter().any(|name| name.as_str() == "FILE"))
        };
        for argument in arguments.filter(is_file) {
            let name = argument.get_long().unwrap_or(argument.get_id().as_str()).replace('-', "_");
            assert!(operation.parameters().iter().all(|it| it.name != name), "{}: {name}", operation.address);
        }
    }
}

#[test]
fn every_grpc_method_has_a_route_or_an_exception() {
    let proto = fs::read_to_string(repository().join("proto/muster/v1/cluster.proto")).expect("the service");
    let all = proto.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()).collect();
    let document = openapi::document();
    let covered = operations(&document).iter().flat_map(|it| it.list("x-muster-rpcs")).collect();
    assert_partition(all, covered, RPCS_WITHOUT_ROUTE);
}

#[test]
fn the_role_of_a_route_is_that_of_its_grpc_methods() {
    let table = fs::read_to_string(repository().join("node/auth/src/access.rs")).expect("the access table");
    let rank = |rpc: &str| {
        let (_, rest) = table.split_once(&format!("(\"/muster.v1.Cluster/{rpc}\", ")).expect(rpc);
        match rest.split(')').next() {
            Some("Viewer") => 0,
            Some("Operator" | "OwnNode") => 1,
            Some("Admin") => 2,
            other => panic!("{rpc} needs {other:?}"),
        }
    };
    let document = openapi::document();
    for operation in operations(&document) {
        let highest = operation.list("x-muster-rpcs").into_iter().map(rank).max().unwrap_or(0);
        let role = ["viewer", "operator", "admin"][highest];
        assert_eq!(text(&operation.fields["x-muster-role"]), role, "{}", operation.address);
    }
}

#[test]
fn routes_and_parameters_are_unique_and_described() {
    let document = openapi::document();
    let mut ids = BTreeSet::new();
    for (position, operation) in operations(&document).iter().enumerate() {
        let address = &operation.address;
        assert_eq!(
            operation.fields["x-muster-order"], position,
            "the route before {address} has a duplicate"
        );
        assert!(ids.insert(text(&operation.fields["operationId"])), "{address}");
        assert!(
            !text(&operation.fields["summary"]).is_empty() && address.matches('{').count() <= 1,
            "{address}"
        );
        let mut names = BTreeSet::new();
        for Parameter { name, about, .. } in operation.parameters() {
            assert!(names.insert(name) && !about.is_empty(), "{address}: {name}");
        }
    }
}
