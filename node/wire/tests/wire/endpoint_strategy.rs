//! Arbitrary named ports, autoscaling settings and files, and their commands.

use muster_core::command::Command;
use muster_core::id::{Generation, NodeId, SlotId, TaskName};
use muster_core::spec::port::AutomaticPort;
use muster_core::spec::{FileSpec, OnFileChange, PortSpec, ScaleMetric, ScaleSpec, ServedBy};
use muster_core::state::scaling::ScalingCommand;
use proptest::collection::{btree_set, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::spec_strategy::{secret_name, service_name, text, texts, time};

pub fn named_ports() -> BoxedStrategy<Vec<PortSpec>> {
    let role = select(vec![ServedBy::Primary, ServedBy::Replica]);
    let route = option::of(crate::ingress_strategy::route());
    let automatic = (
        option::of(text()),
        any::<Option<u16>>(),
        option::of(Just(TaskName::new("web").expect("the name is valid"))),
    )
        .prop_map(|(shared_with, container_port, task)| AutomaticPort {
            shared_with,
            container_port,
            task,
        });
    let port = (
        text(),
        any::<(u16, Option<u16>, bool)>(),
        option::of(time()),
        role,
        route,
        option::of(text()),
        option::of(automatic),
    )
        .prop_map(|(name, (port, publish, proxy_protocol), drain, served_by, route, near, automatic)| {
            PortSpec { name, port, automatic, publish, drain, proxy_protocol, served_by, route, near }
        });
    vec(port, 0..2).boxed()
}

pub fn scale() -> BoxedStrategy<Option<ScaleSpec>> {
    let query = (text(), text()).prop_map(|(prometheus, query)| ScaleMetric::Query { prometheus, query });
    let metric = prop_oneof![Just(ScaleMetric::Cpu), Just(ScaleMetric::Connections), query];
    let scale = (any::<[u32; 3]>(), metric, time(), time()).prop_map(
        |([min, max, target], metric, interval, down_after)| ScaleSpec {
            min,
            max,
            metric,
            target,
            interval,
            down_after,
        },
    );
    option::of(scale).boxed()
}

pub fn files() -> BoxedStrategy<Vec<FileSpec>> {
    let inputs = (any::<bool>(), btree_set(secret_name(), 0..2), btree_set(service_name(), 0..2));
    let on_change = select(vec![OnFileChange::Restart, OnFileChange::Reload, OnFileChange::None]);
    let file = (
        text(),
        text(),
        inputs,
        any::<Option<u32>>(),
        option::of(text()),
        texts(),
        on_change,
        option::of(text()),
    )
        .prop_map(
            |(path, content, (is_template, secrets, endpoints), mode, owner, validate, on_change, signal)| {
                FileSpec {
                    path,
                    content: content.into(),
                    is_template,
                    secrets,
                    members: endpoints.iter().skip(1).cloned().collect(),
                    endpoints,
                    mode,
                    owner,
                    validate,
                    on_change,
                    signal,
                }
            },
        );
    vec(file, 0..2).boxed()
}

pub fn command() -> BoxedStrategy<Command> {
    let set =
        (any::<[u32; 2]>(), text()).prop_map(|([from, to], reason)| ScalingCommand::Set { from, to, reason });
    let scaling = (service_name(), prop_oneof![set, Just(ScalingCommand::Resume)])
        .prop_map(|(service, command)| Command::Scaling { service, command });
    let changed = (service_name(), any::<[u64; 3]>()).prop_map(|(service, [node, index, generation])| {
        Command::FilesChanged {
            node: NodeId(node),
            slot: SlotId { service, index },
            generation: Generation(generation),
        }
    });
    let repaired = (service_name(), any::<[u64; 3]>(), "[a-z]{1,3}").prop_map(
        |(service, [node, index, generation], task)| {
            Command::ClaimRepaired(muster_core::command::ClaimRepair {
                node: NodeId(node),
                slot: SlotId { service, index },
                generation: Generation(generation),
                task: muster_core::id::TaskName::new(&task).expect("legal"),
            })
        },
    );
    prop_oneof![scaling, changed, repaired].boxed()
}
