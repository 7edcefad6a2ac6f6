//! The forms of actions.
//!
//! The browser sends a form's fields to `data-url`, first as a dry run, and again after the user has confirmed the plan.

use maud::{Markup, html};
use muster_view::service::Service;
use muster_view::state::{NodeRole, NodeState, ReplicaRole};

use super::service::Spec;
use crate::route::{Action, encode};
use crate::{Context, LoadError, Loaded, widget};

/// Renders the form of an action on the node or service in the parameter `name`. `spec` is the spec to edit, if any.
pub fn form(context: &Context<'_>, action: Action, spec: Option<Loaded<'_, Spec>>) -> Markup {
    let name = context.route.get("name").unwrap_or_default();
    let node = format!("/v1/nodes/{}", encode(name));
    let service = format!("/v1/services/{}", encode(name));
    let frame = |label: &str, base: &str, description: &str, fields: Markup| {
        html! {
            div data-url={ (base) "/" (action.name()) } data-title={ (label) " " (name) } data-label=(label) {
                p { (description) }
                .fields { (fields) }
            }
        }
    };
    match (action, context.service(name)) {
        (Action::Apply, _) => apply(name, spec),
        (Action::Crash | Action::RestartNode, _) => demo(action, name),
        (Action::Drain, _) => frame(
            "Drain",
            &node,
            "Moves all instances to other nodes and closes this node to new ones.",
            html! {},
        ),
        (Action::Undrain, _) => {
            frame("Undrain", &node, "Ends the drain and opens the node to new instances.", html! {})
        }
        (_, None) => widget::error(&LoadError {
            message: format!("There is no service {name}"),
            hint: Some("It may have been removed. The Services page lists all services.".to_owned()),
        }),
        (Action::Run | Action::Cancel, _) => job(action, name, context.route.get("run")),
        (Action::Restart, _) => {
            frame("Restart", &service, "Restarts the instances according to the update policy.", html! {})
        }
        (Action::Stop, _) => {
            let description = "Stops all instances. The service is unavailable until it is started.";
            frame("Stop", &service, description, html! {})
        }
        (Action::Start, _) => {
            frame("Start", &service, "Starts the instances of this stopped service.", html! {})
        }
        (Action::Rollback, _) => match context.route.get("to").and_then(|to| to.parse::<u64>().ok()) {
            Some(to) => {
                let description =
                    format!("Restores the spec of revision {to} according to the update policy.");
                frame(
                    "Roll back",
                    &service,
                    &description,
                    html! { input type="hidden" name="to" data-number value=(to); },
                )
            }
            None => widget::empty("No revision is selected", "Select one on the service's Versions tab."),
        },
        (Action::Scale, Some(found)) => {
            let count = html! { label { "Instances" input type="number" name="count" min="0" value=(found.wanted) required; } };
            let description = match found.autoscaling {
                Some(_) => "Sets the number of instances, and pauses autoscaling until you resume it.",
                None => "Sets the number of instances.",
            };
            frame("Scale", &service, description, count)
        }
        (Action::Autoscale, _) => {
            frame("Autoscale", &service, "Lets the number of instances follow the load again.", html! {})
        }
        (Action::Move, Some(found)) => {
            frame("Move", &service, move_effect(found), move_fields(context, found))
        }
        (Action::Switchover, Some(found)) => {
            let description = "Makes a standby the primary. Open connections to the primary are closed.";
            frame("Switch over", &service, description, standbys(found))
        }
    }
}

/// The form that starts or cancels a run. These have no plan.
fn job(action: Action, name: &str, run: Option<&str>) -> Markup {
    let run = if action == Action::Cancel { run.and_then(|id| id.parse::<u64>().ok()) } else { None };
    let (label, title, description) = match (action, run) {
        (Action::Run, _) => ("Run", format!("Run {name}"), "Starts a run now. The schedule is not affected."),
        (_, Some(id)) => {
            ("Stop the run", format!("Cancel run {id} of {name}"), "Stops this run. The schedule continues.")
        }
        (_, None) => {
            ("Stop the runs", format!("Cancel {name}"), "Stops all unfinished runs. The schedule continues.")
        }
    };
    let operand = run.map(|id| format!(" {id}")).unwrap_or_default();
    html! {
        div data-url={ "/v1/jobs/" (encode(name)) "/" (action.name()) } data-title=(title) data-label=(label) data-no-plan
            data-command={ "musterctl job " (action.name()) " " (name) (operand) } {
            p { (description) }
            @if let Some(id) = run { input type="hidden" name="run" data-number value=(id); }
        }
    }
}

fn move_effect(service: &Service) -> &'static str {
    if service.pinned {
        "Stops one pinned instance, and starts it on another node without its data."
    } else {
        "Moves one instance to another node."
    }
}

fn move_fields(context: &Context<'_>, service: &Service) -> Markup {
    let instances = service.instances.iter().filter(|instance| !instance.superseded);
    let nodes = context
        .status
        .nodes
        .iter()
        .filter(|node| node.state == NodeState::Alive && node.role != NodeRole::Witness);
    html! {
        label {
            "Instance"
            select name="instance" required {
                @for instance in instances {
                    option value=(instance.id) { (instance.id) @if let Some(node) = &instance.node { " on " (node) } }
                }
            }
        }
        label {
            "Target node"
            select name="to" required {
                option value="" { "Select a node" }
                @for node in nodes { option value=(node.name) { (node.name) } }
            }
        }
    }
}

fn standbys(service: &Service) -> Markup {
    let replicas = service.replication.iter().flat_map(|replication| &replication.instances);
    let nodes = replicas
        .filter(|replica| replica.role == ReplicaRole::Standby && !replica.read_only)
        .filter_map(|replica| replica.node.as_ref());
    html! {
        label {
            "New primary"
            select name="to" {
                option value="" { "The best standby" }
                @for node in nodes { option value=(node) { (node) } }
            }
        }
    }
}

fn apply(name: &str, spec: Option<Loaded<'_, Spec>>) -> Markup {
    let spec = match spec.transpose() {
        Ok(spec) => spec,
        Err(error) => return widget::error(error),
    };
    let title = if spec.is_some() { format!("Edit {name}") } else { "Apply a service file".to_owned() };
    // The text is percent-encoded, so that it reaches the editor without its special characters written out.
    let text = spec.map(|spec| encode(&spec.toml));
    html! {
        div data-url="/v1/apply" data-title=(title) data-label="Apply" data-revision=[spec.map(|spec| spec.revision)] {
            .fields {
                label.full {
                    "Service file (TOML, YAML or JSON)"
                    textarea name="file" rows="12" spellcheck="false" required data-text=[text] {}
                }
            }
        }
    }
}

/// Renders the form that crashes or restarts a node of `muster dev`. It needs no running agent.
pub fn demo(action: Action, node: &str) -> Markup {
    let (verb, label, description) = if action == Action::Crash {
        (
            "crash",
            "Crash",
            "Kills all processes of this demo node at once. Its instances fail over when its lease expires.",
        )
    } else {
        ("restart", "Restart", "Starts this demo node again. It rejoins the cluster with its data directory.")
    };
    html! {
        div data-url={ "/demo/nodes/" (encode(node)) "/" (verb) } data-title={ (label) " " (node) } data-label=(label)
            data-no-plan { p { (description) } }
    }
}

/// Renders the notice for an action that the user's role or the server does not allow.
pub fn unavailable(is_operator: bool) -> Markup {
    if is_operator {
        widget::empty("This is not a demo cluster", "Only 'muster dev' can crash and restart nodes.")
    } else {
        widget::forbidden("This action")
    }
}
