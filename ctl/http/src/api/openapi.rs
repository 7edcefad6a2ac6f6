//! Generates the OpenAPI 3.1 document from the table of routes.

use std::collections::BTreeMap;

use muster_core::command::UserRole;
use muster_core::spec::file::{ServiceEntry, ServiceFile};
use muster_view::status::Status;
use muster_view::watch::{StatusChange, Tick};
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

use super::body::SERVICE_FILE_TYPES;
use super::guide::{self, Guide};
use super::parameter::{Parameter, Place};
use super::request::{MAX_KEY_BYTES, MAX_NAME_BYTES, MIN_SECRET_KEY_BYTES};
use super::response::{TEXT, TOML};
use super::route::{DryRun, Input, Output, Route};
use super::table::GROUPS;

/// The error statuses, each with its name among the components and its meaning.
const ERRORS: [(u16, &str, &str); 15] = [
    (
        400,
        "BadRequest",
        "A parameter or the service file is invalid, a parameter is unknown, or the result is too large.",
    ),
    (401, "Unauthenticated", "The token or certificate is missing, expired or revoked."),
    (403, "Forbidden", "The caller's role does not permit the operation."),
    (404, "NotFound", "The object or the route does not exist."),
    (
        409,
        "Refused",
        "The cluster refused the operation, it needs `confirm=true`, or its goal cannot be reached.",
    ),
    (408, "RequestTimeout", "The body did not arrive in time."),
    (412, "RevisionChanged", "There was a change after `if_revision`."),
    (413, "TooLarge", "The body is too large."),
    (415, "UnsupportedMediaType", "The `Content-Type` is missing or not supported."),
    (429, "TooManyRequests", "A limit on concurrent requests or streams is reached."),
    (431, "HeaderTooLarge", "The URL and the headers are too large. The response has no body."),
    (500, "InternalError", "An internal error."),
    (502, "TargetFailed", "A task, hook or backup destination failed."),
    (503, "Unavailable", "The cluster has no quorum or no leader, or a node is unreachable."),
    (504, "TimedOut", "The time limit has passed. A write may have been applied."),
];

/// Returns the OpenAPI document.
#[must_use]
pub fn document() -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let mut generator = settings.with_transform(RecursiveTransform(only_strings)).into_generator();
    let mut guides = guide::guides();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    let tagged = GROUPS.iter().flat_map(|(tag, routes)| routes.iter().map(move |route| (*tag, route)));
    for (position, (tag, route)) in tagged.enumerate() {
        let mut operation = operation(route, &guides.remove(route.id).unwrap_or_default(), &mut generator);
        operation["tags"] = json!([tag]);
        operation["x-muster-order"] = position.into();
        paths.entry(route.path()).or_default().insert(route.method().to_lowercase(), operation);
    }
    let mut schemas = generator.take_definitions(true);
    schemas.insert("Error".to_owned(), error_schema());
    for (name, example) in guide::responses() {
        if let Some(schema) = schemas.get_mut(name) {
            schema["examples"] = json!([example]);
        }
    }
    let error = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Error" } } });
    let response = |status: u16, about: &str| match status {
        431 => json!({ "description": about }),
        _ => json!({ "description": about, "content": error }),
    };
    let responses = BTreeMap::from(ERRORS.map(|(status, name, about)| (name, response(status, about))));
    let header = |about: &str, kind: &str| json!({ "description": about, "schema": { "type": kind } });
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Muster HTTP API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Each operation runs a musterctl command and returns its JSON output. Responses can gain fields.",
        },
        "servers": [{
            "url": "https://{agent}:7420",
            "variables": { "agent": { "default": "localhost", "description": "Any agent that is not a worker." } },
        }],
        "tags": GROUPS.map(|(name, _)| json!({ "name": name })),
        "security": [{ "token": [] }, { "certificate": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": responses,
            "headers": {
                "Muster-Command": header("The equivalent musterctl command.", "string"),
                "Muster-Exit-Status": header("Its exit status; 2 means changes pending or attention needed.", "integer"),
            },
            "securitySchemes": {
                "token": { "type": "http", "scheme": "bearer", "description": "From 'musterctl user token create'." },
                "certificate": { "type": "mutualTLS", "description": "From 'musterctl user create'." },
            },
        },
    })
}

/// Service files may write a string as a number or a Boolean. Generated clients get plain strings in place of those unions.
fn only_strings(schema: &mut Schema) {
    let types = schema.get("type").and_then(Value::as_array);
    if types.is_some_and(|types| types.starts_with(&["string".into(), "number".into()])) {
        schema.insert("type".to_owned(), "string".into());
    }
}

fn operation(route: &Route, guide: &Guide, generator: &mut SchemaGenerator) -> Value {
    let (body, query): (Vec<Parameter>, Vec<Parameter>) =
        route.parameters().into_iter().partition(|parameter| parameter.place == Place::Body);
    let role = match route.role {
        UserRole::Viewer => "viewer",
        UserRole::Operator => "operator",
        UserRole::Admin => "admin",
    };
    let preview = match route.dry_run {
        DryRun::Command(command, _) => Some(command),
        DryRun::Flag(_) => None,
    };
    let commands: Vec<&str> =
        Some(route.command).filter(|it| !it.is_empty()).into_iter().chain(preview).collect();
    let flags: Vec<&str> =
        route.flags.iter().copied().chain(route.fixed.iter().map(|flag| flag_name(flag))).collect();
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.describe(),
        "description": format!("{}\n\nRequires the role {role}.", guide.description),
        "parameters": parameters(route, guide, &query),
        "responses": responses(route, generator),
        "x-muster-role": role,
        "x-muster-commands": commands,
        "x-muster-flags": flags,
        "x-muster-rpcs": route.rpcs,
        "x-muster-scope": super::scope::action_of(route).map_or("none", muster_core::state::scope::ScopeAction::as_str),
    });
    if let Some(body) = specs_body(route, generator).or_else(|| parameters_body(guide, &body)) {
        operation["requestBody"] = body;
    }
    operation
}

/// The name of a flag that is written as `--NAME` or `--NAME=VALUE`.
fn flag_name(flag: &str) -> &str {
    flag.trim_start_matches('-').split('=').next().unwrap_or_default()
}

fn parameters(route: &Route, guide: &Guide, query: &[Parameter]) -> Vec<Value> {
    let name = route.path_parameter().map(|name| {
        let schema = json!({ "type": "string", "minLength": 1, "maxLength": MAX_NAME_BYTES });
        let description =
            if name == "id" { "The ID of the token".to_owned() } else { format!("The name of the {name}") };
        json!({
            "name": name, "in": "path", "required": true, "description": description, "schema": schema,
            "example": guide.name(name),
        })
    });
    let query = query.iter().map(|it| {
        let Parameter { name, required, description, .. } = it;
        let mut parameter = json!({
            "name": name, "in": "query", "required": required, "description": description, "schema": it.schema(),
        });
        if let Some(example) = guide.example.get(name) {
            parameter["example"] = example.clone();
        }
        parameter
    });
    let key = (route.is_write() && route.deduplicated).then(|| {
        let shortest = if route.input == Input::Secret { MIN_SECRET_KEY_BYTES } else { 1 };
        json!({
            "name": "Idempotency-Key", "in": "header",
            "description": "A unique value. A retry with the same value, on any agent, is not applied again.",
            "schema": { "type": "string", "minLength": shortest, "maxLength": MAX_KEY_BYTES },
        })
    });
    let cursor = (route.command == "events").then(|| {
        json!({
            "name": "Last-Event-ID", "in": "header",
            "description": "With `follow`, resume after the event with this ID.",
            "schema": { "type": "string", "pattern": "^[0-9]+\\.[0-9]+$" },
        })
    });
    name.into_iter().chain(query).chain(key).chain(cursor).collect()
}

/// The body of a route that takes service specs.
fn specs_body(route: &Route, generator: &mut SchemaGenerator) -> Option<Value> {
    let (description, content) = match route.input {
        Input::Service => {
            let spec =
                json!({ "schema": generator.subschema_for::<ServiceEntry>(), "example": guide::service() });
            ("The spec of the service.", json!({ "application/json": spec }))
        }
        Input::ServiceFile => {
            let example = json!({ "service": [guide::service()] });
            let file = json!({ "schema": generator.subschema_for::<ServiceFile>(), "example": example });
            let content = SERVICE_FILE_TYPES.map(|(media_type, _)| match media_type {
                "application/json" => (media_type, file.clone()),
                _ => (media_type, file_content(media_type)),
            });
            ("A service file.", json!(BTreeMap::from(content)))
        }
        Input::None | Input::Secret | Input::CaFile => return None,
    };
    Some(json!({ "description": description, "required": true, "content": content }))
}

/// Describes a file that is not JSON. Generators pass bytes only with the format `binary`.
fn file_content(media_type: &str) -> Value {
    match media_type {
        "application/octet-stream" => json!({ "schema": { "type": "string", "format": "binary" } }),
        _ => json!({ "schema": { "type": "string" } }),
    }
}

/// The body of a route that takes parameters as a JSON object.
fn parameters_body(guide: &Guide, fields: &[Parameter]) -> Option<Value> {
    let property = |field: &Parameter| {
        let mut schema = field.schema();
        schema["description"] = field.description.as_str().into();
        (field.name.clone(), schema)
    };
    let properties: Map<String, Value> = fields.iter().map(property).collect();
    let required: Vec<&str> = fields.iter().filter(|it| it.required).map(|it| it.name.as_str()).collect();
    let schema = json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false });
    let example =
        fields.iter().filter_map(|it| Some((it.name.clone(), guide.example.get(&it.name)?.clone())));
    let content = json!({ "schema": schema, "example": example.collect::<Map<String, Value>>() });
    let body = json!({ "required": !required.is_empty(), "content": { "application/json": content } });
    (!fields.is_empty()).then_some(body)
}

fn responses(route: &Route, generator: &mut SchemaGenerator) -> Map<String, Value> {
    let applies = |status: u16| match status {
        412 => route.is_conditional(),
        408 | 413 | 415 | 502 => route.is_write(),
        _ => true,
    };
    let errors = ERRORS.iter().filter(|(status, ..)| applies(*status));
    let mut all: Map<String, Value> = errors
        .map(|(status, name, _)| {
            (status.to_string(), json!({ "$ref": format!("#/components/responses/{name}") }))
        })
        .collect();
    let mut success = json!({ "description": "Success.", "content": content(route, generator) });
    if !route.command.is_empty() {
        let names = ["Muster-Command", "Muster-Exit-Status"];
        let headers = names.map(|name| (name, json!({ "$ref": format!("#/components/headers/{name}") })));
        success["headers"] = json!(BTreeMap::from(headers));
    }
    all.insert("200".to_owned(), success);
    all
}

fn content(route: &Route, generator: &mut SchemaGenerator) -> Value {
    let result = match route.output {
        Output::File(TOML) => return json!({ TOML: file_content(TOML), TEXT: file_content(TEXT) }),
        Output::File(media_type) => return json!({ media_type: file_content(media_type) }),
        Output::Watch => {
            let events = [
                ("snapshot", generator.subschema_for::<Status>().to_value()),
                ("change", generator.subschema_for::<StatusChange>().to_value()),
                ("tick", generator.subschema_for::<Tick>().to_value()),
            ];
            return json!({ "text/event-stream": event_stream(&events) });
        }
        Output::Document => json!({ "type": "object" }),
        Output::Json(schema) => schema(generator).to_value(),
        Output::OneOrMany(schema) => {
            let one = schema(generator).to_value();
            json!({ "anyOf": [one, { "type": "array", "items": one }] })
        }
        Output::Lines(key, schema) => {
            let array = json!({ "type": "array", "items": schema(generator) });
            json!({ "type": "object", "required": [key], "properties": { key: array } })
        }
    };

    let (DryRun::Flag(plan) | DryRun::Command(_, plan)) = route.dry_run;
    let plan = route.has_dry_run().then(|| plan(generator).to_value()).filter(|plan| *plan != result);
    let schema = match plan {
        Some(plan) => json!({ "anyOf": [result, plan] }),
        None => result,
    };
    let mut content = json!({ "application/json": { "schema": schema } });

    if let Output::Lines(_, item) = route.output
        && route.flags.contains(&"follow")
    {
        let names: &[&str] = if route.command == "events" { &["event", "missing"] } else { &["line"] };
        let mut events: Vec<_> = names.iter().map(|name| (*name, item(generator).to_value())).collect();
        if route.command == "job logs" {
            let run = json!({ "type": "integer", "description": "The run whose output is complete." });
            events.push(("finished", json!({ "type": "object", "properties": { "run": run } })));
        }
        content["text/event-stream"] = event_stream(&events);
    }
    content
}

/// Describes a stream. OpenAPI 3.1 has no keyword for events, so an extension maps their names to the schemas of their data.
fn event_stream(events: &[(&str, Value)]) -> Value {
    let end = ("end", json!({ "$ref": "#/components/schemas/Error" }));
    let events: BTreeMap<&str, Value> = events.iter().cloned().chain([end]).collect();
    json!({ "schema": { "type": "string", "description": "Server-sent events." }, "x-muster-events": events })
}

fn error_schema() -> Value {
    let error = json!({
        "type": "object",
        "required": ["code", "message", "hint"],
        "properties": {
            "code": { "type": "string", "pattern": "^MU[0-9]{4}$", "description": "The stable error code." },
            "message": { "type": "string", "description": "The object and the cause." },
            "hint": { "type": ["string", "null"], "description": "The remedy." },
            "outcome": {
                "enum": ["unknown", "applied"],
                "description": "Present if a write may have been applied, or was applied before a later step failed.",
            },
        },
    });
    let result = json!({ "description": "The output of the command before it failed, if any." });
    json!({ "type": "object", "required": ["error"], "properties": { "error": error, "result": result } })
}
