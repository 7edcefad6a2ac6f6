//! Location and ticket constraints, and stickiness.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::spec::Failback;
use muster_core::spec::file::{Choice, PreferEntry};
use muster_core::spec::selector::{NODE_LABEL, Requirement, Test};

use super::resource::{Index, Resource, Target};
use super::settings::{self, INFINITY};
use super::xml::Element;
use super::{Cib, service};
use crate::draft::Draft;

const MAX_WEIGHT: i32 = 100;
/// The maximum number of conditions in a rule, and of rules in a constraint. Each is copied to every resource of a set.
const MAX_RULE_PARTS: usize = 64;
const COMPLEX_RULE: &str = "the service is NOT restricted by this rule: placement supports only eq, ne, defined and \
                            not_defined on #uname and permanent node attributes, without nested rules";

/// The score of the nodes that meet each condition.
pub type Scores = BTreeMap<Requirement, i32>;

/// Reads the scores of each service. A service that depends on a ticket is blocked.
pub fn read(cib: &Cib<'_>, index: &Index<'_>, service_of: &[usize], drafts: &mut [Draft]) -> Vec<Scores> {
    let mut all = vec![Scores::new(); drafts.len()];
    for constraint in
        cib.section("constraints").filter(|it| matches!(it.tag.as_str(), "rsc_location" | "rsc_ticket"))
    {
        let id = constraint.id();
        let found = targets(constraint, index).and_then(|targets| {
            let services: BTreeSet<usize> =
                targets.iter().map(|target| service_of[target.resource]).collect();
            if constraint.tag == "rsc_ticket" {
                let blocker =
                    format!("it may run only at the site that holds the ticket of the constraint {id}");
                services.iter().for_each(|service| drafts[*service].blockers.push(blocker.clone()));
                return Err("Muster has no multi-site tickets");
            }
            Ok((services, scores(cib, constraint)?))
        });
        let Ok((services, scores)) = found.inspect_err(|reason| constraint.mark.reject(*reason)) else {
            continue;
        };
        constraint.mark.convert();
        for service in services {
            for (condition, score) in &scores {
                let total = all[service].entry(condition.clone()).or_default();
                *total = add(*total, *score);
            }
            if id.starts_with("cli-prefer-") || id.starts_with("cli-ban-") {
                let note = format!(
                    "changed: {id}, left by a manual move or ban, is now permanent; remove it if unwanted"
                );
                drafts[service].notes.push(note);
            }
        }
    }
    all
}

/// Adds scores as Pacemaker does: negative infinity prevails, then positive infinity.
fn add(one: i32, other: i32) -> i32 {
    match (one.min(other), one.max(other)) {
        (low, _) if low == -INFINITY => low,
        (_, INFINITY) => INFINITY,
        _ => (one + other).clamp(-INFINITY, INFINITY),
    }
}

fn targets(constraint: &Element, index: &Index<'_>) -> Result<Vec<Target>, &'static str> {
    if constraint.all("resource_set").next().is_none() {
        return Ok(vec![index.find(constraint.take("rsc"))?]);
    }
    let sets: Result<Vec<_>, _> = constraint.all("resource_set").map(|set| index.members(set)).collect();
    Ok(sets?.concat())
}

fn scores<'a>(cib: &Cib<'a>, constraint: &'a Element) -> Result<Vec<(Requirement, i32)>, &'static str> {
    const ROLE: &str = "it applies to one role of a promotable clone";
    const SCORE: &str = "its score is missing or comes from a node attribute";
    let is_started = |element: &Element| element.take_if("role", |role| role.eq_ignore_ascii_case("started"));
    if !is_started(constraint) {
        return Err(ROLE);
    }
    if constraint.all("lifetime").next().is_some() || constraint.children.len() > MAX_RULE_PARTS {
        return Err(COMPLEX_RULE);
    }
    if let Some(node) = constraint.take("node") {
        let condition = Requirement { label: NODE_LABEL.to_owned(), test: Test::In(vec![node.to_owned()]) };
        return Ok(vec![(condition, constraint.take_as("score", settings::score).ok_or(SCORE)?)]);
    }
    let mut scores = Vec::new();
    for reference in constraint.all("rule") {
        let rule = cib
            .resolve(reference)
            .filter(|rule| rule.children.len() <= MAX_RULE_PARTS)
            .ok_or(COMPLEX_RULE)?;
        if !is_started(rule) {
            return Err(ROLE);
        }
        let score = rule.take_as("score", settings::score).ok_or(SCORE)?;
        let conditions: Option<Vec<_>> = rule.children.iter().map(|part| condition(cib, part)).collect();
        let conditions = conditions.ok_or(COMPLEX_RULE)?;
        let is_any = rule.take("boolean-op") == Some("or");
        match combine(&conditions, is_any) {
            Some(condition) => scores.push((condition, score)),
            None if is_any && score == -INFINITY => {
                scores.extend(conditions.into_iter().map(|it| (it, score)))
            }
            None => {
                return Err(
                    "the service is NOT restricted by this rule: placement cannot combine its conditions",
                );
            }
        }
        reference.mark.convert();
        reference.take("id-ref");
    }
    Ok(scores)
}

/// Converts an expression. Attributes that agents set at run time, such as `pingd`, have no label.
fn condition(cib: &Cib<'_>, expression: &Element) -> Option<Requirement> {
    let attribute = expression.take("attribute")?;
    if expression.tag != "expression" {
        return None;
    }
    let label = match attribute {
        "#uname" => NODE_LABEL,
        name => cib.labels.get(name).filter(|name| **name != NODE_LABEL)?,
    };

    let is_literal = expression.take_if("value-source", |source| source == "literal")
        && expression.take_if("type", |kind| matches!(kind, "string" | "integer"));
    let value = || {
        let value = expression.take("value")?;
        if is_literal { Some(vec![value.to_owned()]) } else { None }
    };
    let test = match expression.take("operation")? {
        "eq" => Test::In(value()?),
        "ne" => Test::NotIn(value()?),
        "defined" => Test::Has,
        "not_defined" => Test::HasNot,
        _ => return None,
    };

    expression.mark.convert();
    Some(Requirement { label: label.to_owned(), test })
}

/// Expresses conditions as one: `a == 1 or a == 2`, or `a != 1 and a != 2`.
fn combine(conditions: &[Requirement], is_any: bool) -> Option<Requirement> {
    let (first, others) = conditions.split_first()?;
    others.iter().try_fold(first.clone(), |mut combined, next| {
        match (&mut combined.test, &next.test, is_any) {
            (Test::In(values), Test::In(more), true) | (Test::NotIn(values), Test::NotIn(more), false) => {
                values.extend_from_slice(more);
            }
            _ => return None,
        }
        (combined.label == next.label).then_some(combined)
    })
}

fn negate(condition: Requirement) -> Requirement {
    let test = match condition.test {
        Test::In(values) => Test::NotIn(values),
        Test::NotIn(values) => Test::In(values),
        Test::Has => Test::HasNot,
        Test::HasNot => Test::Has,
    };
    Requirement { test, ..condition }
}

/// Converts the scores of a service to `require`, `prefer` and `failback`.
pub fn place<'a>(cib: &Cib<'a>, members: &[&Resource<'a>], scores: Scores, draft: &mut Draft) {
    let (banned, scores): (Scores, Scores) = scores.into_iter().partition(|(_, score)| *score == -INFINITY);
    draft.entry.placement.require.extend(banned.into_keys().map(negate));
    if cib.properties().take_as("symmetric-cluster", settings::boolean) == Some(false) {
        let allowed: Vec<_> =
            scores.iter().filter(|(_, score)| **score >= 0).map(|(it, _)| it.clone()).collect();
        match combine(&allowed, true) {
            Some(condition) => draft.entry.placement.require.push(condition),
            None => draft
                .blockers
                .push("the cluster is opt-in; list the allowed nodes in placement.require".to_owned()),
        }
    }
    // Finite scores keep their proportions, and stay below an infinite one.
    let largest =
        scores.values().filter(|score| **score != INFINITY).map(|score| score.abs()).max().unwrap_or(0);
    let limit = if scores.values().any(|score| *score == INFINITY) { MAX_WEIGHT / 2 } else { MAX_WEIGHT };
    for (condition, score) in scores.iter().filter(|(_, score)| **score != 0) {
        let weight = match *score {
            INFINITY => MAX_WEIGHT,
            score if largest <= limit => score,
            score => (score.abs() * limit / largest).max(1) * score.signum(),
        };
        if weight != *score {
            let score = if *score == INFINITY { "INFINITY".to_owned() } else { score.to_string() };
            draft
                .notes
                .push(format!("changed: the score {score} for {condition} became the weight {weight}"));
        }
        if weight < 0 {
            draft.notes.push(format!("changed: the service avoids {condition}, but runs there if it must"));
        }
        draft
            .entry
            .placement
            .prefer
            .push(PreferEntry { label: Some(condition.clone()), weight: Some(weight) });
    }
    // The stickiness of a group is the sum of that of its members.
    let stickiness = service::meta(cib, members).take_as("resource-stickiness", settings::score).unwrap_or(0);
    let stickiness =
        members.iter().flat_map(|member| &member.primitives).fold(0, |sum, _| add(sum, stickiness));
    let is_clone = members.iter().any(|member| member.is_clone());
    if !is_clone && scores.values().any(|score| *score > stickiness.max(0)) {
        draft.entry.failback = Some(Choice(Failback::Auto));
        draft.notes.push(format!(
            "changed: failback is automatic, because a score exceeds the stickiness of {stickiness}"
        ));
    }
}
