//! Validates a request and translates it into a command line.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::HeaderMap;
use bytes::Bytes;
use muster_commands::client::Idempotency;
use muster_commands::context::nearest_name;
use muster_commands::time_format::parse_duration;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::body::Payload;
use super::command_line::CommandLine;
use super::parameter::{Kind, Parameter, Place, name_of};
use super::route::{DryRun, Input, Operand, Route, Waiting};
use crate::error::ApiFailure;

/// The longest `wait`. A waiting request polls the cluster and occupies a connection.
const MAX_WAIT: Duration = Duration::from_secs(3600);
/// The longest name in a path; the names of all objects are shorter.
pub(super) const MAX_NAME_BYTES: usize = 255;
/// The longest `Idempotency-Key`.
pub(super) const MAX_KEY_BYTES: usize = 255;
/// The shortest key of a request with a secret. The cluster stores a hash of the key and the request, and only a key that
/// cannot be guessed prevents an offline search for the secret.
pub(super) const MIN_SECRET_KEY_BYTES: usize = 16;
/// The number of unknown parameters that an error names, and the characters that it quotes of each.
const NAMED_UNKNOWN: usize = 10;
const QUOTED_CHARACTERS: usize = 64;

/// The parts of an HTTP request that determine the command.
pub(super) struct Request {
    /// The path, not yet decoded.
    pub path: String,
    pub query: String,
    pub headers: HeaderMap,
    pub payload: Payload,
}

/// A validated request.
pub(super) struct Call {
    pub line: CommandLine,
    pub input: Bytes,
    pub idempotency: Option<Idempotency>,
    /// Whether the response is a stream of events.
    pub follows: bool,
}

/// The command-line words of each parameter that is set.
struct Values(BTreeMap<String, Vec<String>>);

impl Values {
    fn all(&self, name: &str) -> &[String] {
        self.0.get(name).map(Vec::as_slice).unwrap_or_default()
    }

    fn one(&self, name: &str) -> Option<&str> {
        self.all(name).first().map(String::as_str)
    }

    fn is_true(&self, name: &str) -> bool {
        self.one(name) == Some("true")
    }
}

/// Translates a request of `user`.
///
/// # Errors
/// Status 400, with the invalid parameter or header.
pub(super) fn translate(route: &Route, user: &str, request: Request) -> Result<Call, ApiFailure> {
    let parameters = route.parameters();
    let values = read_values(route, &parameters, &request)?;
    let is_dry_run = values.is_true("dry_run");

    let mut line = CommandLine::new(match route.dry_run {
        DryRun::Command(command, _) if is_dry_run => command,
        _ => route.command,
    });
    let name = name_in_path(route, &request.path)?;
    add_operands(&mut line, route, &name, &values)?;
    add_flags(&mut line, route, &parameters, &values);

    let input = match request.payload {
        Payload::ServiceFile { name, content } => {
            line.option("--file", name.to_owned());
            content
        }
        Payload::Service(spec) => {
            line.option("--file", "request.json".to_owned());
            service_file(&name, &spec)?
        }
        Payload::Json(_) | Payload::Empty => {
            let ca_pem = values.one("ca_pem").inspect(|_| line.option("--ca-file", "-".to_owned()));
            Bytes::from(ca_pem.or(values.one("value")).unwrap_or_default().to_owned())
        }
    };
    if let Some(revision) = values.one("if_revision") {
        if is_dry_run && matches!(route.dry_run, DryRun::Command(..)) {
            return Err(ApiFailure::bad_request("this route cannot combine 'dry_run' with 'if_revision'"));
        }
        line.option("--if-revision", revision.to_owned());
    }

    // A retry may differ from the first attempt in `wait` and `confirm`, so they are added afterwards.
    let key = if route.is_write() { idempotency_key(route, &request.headers)? } else { None };
    if key.is_some() && values.is_true("prune") && !is_dry_run {
        let failure = ApiFailure::bad_request("Idempotency-Key cannot be combined with 'prune'");
        return Err(failure.with_hint(
            "remove the header; a repetition also removes the services that were created meanwhile",
        ));
    }
    let idempotency = match key {
        Some(key) if !is_dry_run => Some(Idempotency::new(user, key, &line.arguments(), &input)),
        _ => None,
    };

    add_controls(&mut line, route, &values)?;
    Ok(Call { line, input, idempotency, follows: values.is_true("follow") })
}

/// Returns a service file with only this spec, whose lines keep their numbers.
fn service_file(name: &str, spec: &[u8]) -> Result<Bytes, ApiFailure> {
    #[derive(serde::Deserialize)]
    struct Named {
        name: Option<String>,
    }
    // This also rejects text after the object, which could otherwise add a second service.
    let named: Named = serde_json::from_slice(spec).map_err(|error| {
        let line = error.line();
        let column = error.column();
        ApiFailure::bad_request(format!(
            "the body is not a service spec in JSON (line {line}, column {column})"
        ))
    })?;
    if named.name.as_deref() != Some(name) {
        let failure =
            ApiFailure::bad_request(format!("the key 'name' of the body must be {name:?}, as in the path"));
        return Err(
            failure.with_hint("send the spec of one service; POST /v1/apply takes a whole service file")
        );
    }
    Ok([b"{\"service\":[", spec, b"]}"].concat().into())
}

fn read_values(route: &Route, parameters: &[Parameter], request: &Request) -> Result<Values, ApiFailure> {
    let mut given = read_query(parameters, &request.query)?;
    check_names(route, parameters, Place::Query, &given)?;
    if let Payload::Json(text) = &request.payload {
        let body: Map<String, Value> = serde_json::from_slice(text).map_err(|error| {
            // The parser's own message can quote a value, which may be a secret.
            let line = error.line();
            let column = error.column();
            ApiFailure::bad_request(format!("the body is not a JSON object (line {line}, column {column})"))
        })?;
        check_names(route, parameters, Place::Body, &body)?;
        given.extend(body);
    }
    let mut values = BTreeMap::new();
    for Parameter { name, kind, required, choices, .. } in parameters {
        let invalid = |expected| ApiFailure::bad_request(format!("parameter '{name}' must be {expected}"));
        let words = given.get(name).map(|value| kind.words(value).ok_or_else(|| invalid(kind.expected())));
        let words = words.transpose()?.unwrap_or_default();
        if *required && words.is_empty() {
            return Err(ApiFailure::bad_request(format!(
                "parameter '{name}' is required: {}",
                kind.expected()
            )));
        }
        if !choices.is_empty() && words.iter().any(|word| !choices.contains(word)) {
            return Err(invalid(format!("one of {}", choices.join(", "))));
        }
        if *kind == Kind::Duration && words.iter().any(|word| parse_duration(word).is_err()) {
            return Err(invalid(kind.expected()));
        }
        values.insert(name.clone(), words);
    }
    Ok(Values(values))
}

fn read_query(parameters: &[Parameter], query: &str) -> Result<Map<String, Value>, ApiFailure> {
    let mut given = Map::new();
    for (name, text) in form_urlencoded::parse(query.as_bytes()) {
        let known = parameters.iter().find(|parameter| parameter.name == name);
        match (known.map(|parameter| parameter.kind), given.get_mut(name.as_ref())) {
            (Some(Kind::List), Some(Value::Array(items))) => items.push(text.into()),
            (Some(Kind::List), _) => drop(given.insert(name.into(), Value::Array(vec![text.into()]))),
            (Some(_), Some(_)) => {
                return Err(ApiFailure::bad_request(format!("parameter '{name}' is given more than once")));
            }
            (kind, _) => drop(given.insert(name.into(), kind.unwrap_or(Kind::Text).parse(&text))),
        }
    }
    Ok(given)
}

/// Refuses unknown parameters: ignoring a misspelled `dry_run` would carry out the change.
fn check_names(
    route: &Route,
    parameters: &[Parameter],
    place: Place,
    given: &Map<String, Value>,
) -> Result<(), ApiFailure> {
    let names_in = |place| parameters.iter().filter(move |it| it.place == place).map(|it| it.name.as_str());
    let (part, other_part, other_place) = match place {
        Place::Query => ("query", "JSON body", Place::Body),
        Place::Body => ("body", "query", Place::Query),
    };
    let describe = |name: &String| {
        let name: String = name.chars().take(QUOTED_CHARACTERS).collect();
        if names_in(other_place).any(|known| known == name) {
            return format!("'{name}' (it belongs in the {other_part})");
        }
        let nearest =
            nearest_name(&name, names_in(place)).map(|nearest| format!(" (did you mean '{nearest}'?)"));
        format!("'{name}'{}", nearest.unwrap_or_default())
    };
    let unknown = given.keys().filter(|name| names_in(place).all(|known| known != name.as_str()));
    let unknown: Vec<String> = unknown.take(NAMED_UNKNOWN).map(describe).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    let accepted = names_in(place).collect::<Vec<_>>().join(", ");
    let accepted = if accepted.is_empty() { "no parameters" } else { &accepted };
    let failure = ApiFailure::bad_request(format!("unknown parameter in the {part}: {}", unknown.join(", ")));
    Err(failure.with_hint(format!("the {part} of {} accepts {accepted}", route.address)))
}

/// Decodes the variable segment of the path; empty if the route has none.
fn name_in_path(route: &Route, path: &str) -> Result<String, ApiFailure> {
    let mut segments = route.path().split('/').zip(path.split('/'));
    let (Some(kind), Some((_, segment))) =
        (route.path_parameter(), segments.find(|(it, _)| it.starts_with('{')))
    else {
        return Ok(String::new());
    };
    let is_name = |name: &str| {
        (1..=MAX_NAME_BYTES).contains(&name.len())
            && !name.starts_with('-')
            && !name.contains(|c: char| c == '/' || c.is_control())
    };
    match percent_decode_str(segment).decode_utf8() {
        Ok(name) if is_name(&name) => Ok(name.into_owned()),
        _ => Err(ApiFailure::bad_request(format!(
            "the {kind} in the path must be 1 to {MAX_NAME_BYTES} bytes of UTF-8, without '/', control characters \
             or a leading '-'"
        ))),
    }
}

fn add_operands(
    line: &mut CommandLine,
    route: &Route,
    name: &str,
    values: &Values,
) -> Result<(), ApiFailure> {
    for operand in route.operands {
        match *operand {
            Operand::Name(prefix) => line.operand(format!("{prefix}{name}")),
            Operand::Program(_) => line.program(values.all("command").to_vec()),
            Operand::Word(word) => line.operand(word.to_owned()),
            Operand::Required(parameter, ..) | Operand::Optional(parameter, ..) => {
                values.all(parameter).iter().for_each(|word| line.operand(word.clone()));
            }
            Operand::Volume => line.operand(format!("{name}/{}", values.one("volume").unwrap_or_default())),
            Operand::Instance(prefix) => {
                let index = values.one("instance").map(|text| index_of(name, text)).transpose()?;
                let index = index.map(|index| format!("/{index}")).unwrap_or_default();
                line.operand(format!("{prefix}{name}{index}"));
            }
        }
    }
    Ok(())
}

/// Parses `INDEX` or `SERVICE/INDEX`.
fn index_of(service: &str, text: &str) -> Result<u32, ApiFailure> {
    let index = text.strip_prefix(service).and_then(|rest| rest.strip_prefix('/')).unwrap_or(text);
    let invalid = |_| format!("parameter 'instance' must be {}", Kind::Instance.expected());
    index.parse().map_err(invalid).map_err(ApiFailure::bad_request)
}

fn add_flags(line: &mut CommandLine, route: &Route, parameters: &[Parameter], values: &Values) {
    route.fixed.iter().for_each(|flag| line.switch(flag));
    for long in route.flags {
        let name = name_of(long);
        let flag = format!("--{long}");
        if !parameters.iter().any(|parameter| parameter.name == name && parameter.kind == Kind::Boolean) {
            values.all(&name).iter().for_each(|word| line.option(&flag, word.clone()));
        } else if values.is_true(&name) {
            line.switch(&flag);
        }
    }
}

fn add_controls(line: &mut CommandLine, route: &Route, values: &Values) -> Result<(), ApiFailure> {
    let is_dry_run = values.is_true("dry_run");
    let can_detach = match route.waiting {
        Waiting::OnRequest => true,
        Waiting::OnRequestIf(name, value) => values.is_true(name) == value,
        Waiting::Never | Waiting::Always | Waiting::WithFlag => false,
    };
    match values.one("wait") {
        Some(wait) if parse_duration(wait).is_ok_and(|limit| !limit.is_zero() && limit <= MAX_WAIT) => {
            line.option("--timeout", wait.to_owned());
            if route.waiting == Waiting::WithFlag {
                line.switch("--wait");
            }
        }
        Some(_) => return Err(ApiFailure::bad_request("parameter 'wait' must be from 1ms to 1h")),
        None if can_detach && !is_dry_run => line.switch("--detach"),
        None => {}
    }
    if values.is_true("confirm") {
        line.switch("--yes");
    }
    if is_dry_run && matches!(route.dry_run, DryRun::Flag(_)) {
        line.switch("--dry-run");
    }
    Ok(())
}

fn idempotency_key<'a>(route: &Route, headers: &'a HeaderMap) -> Result<Option<&'a [u8]>, ApiFailure> {
    let keys: Vec<&[u8]> = headers.get_all("idempotency-key").iter().map(|key| key.as_bytes()).collect();
    let shortest = if route.input == Input::Secret { MIN_SECRET_KEY_BYTES } else { 1 };
    match keys.as_slice() {
        [] => Ok(None),
        _ if !route.deduplicated => {
            let failure =
                ApiFailure::bad_request(format!("{} does not support Idempotency-Key", route.address));
            Err(failure.with_hint("remove the header; a repetition of this request is carried out again"))
        }
        [key] if (shortest..=MAX_KEY_BYTES).contains(&key.len()) => Ok(Some(key)),
        _ => {
            let message =
                format!("Idempotency-Key must be one header of {shortest} to {MAX_KEY_BYTES} bytes");
            Err(ApiFailure::bad_request(message).with_hint("use a new random UUID for each operation"))
        }
    }
}
