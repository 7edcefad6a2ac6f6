//! The settings and the latest sample of an autoscaled service.

use maud::{Markup, html};
use muster_view::autoscaling::Autoscaling;

use crate::route::Action;
use crate::state::Tone;
use crate::widget::{self, pill, property};
use crate::{Context, text};

pub fn card(context: &Context<'_>, service: &str, status: &Autoscaling) -> Markup {
    let state = if status.paused { (Tone::Warn, "paused") } else { (Tone::Ok, "enabled") };
    let load = html! {
        (status.load().as_deref().unwrap_or("no sample"))
        @if let Some(at) = status.sampled_ms { span.dim { " (" (text::ago(at, context.now_ms)) ")" } }
    };
    let content = html! {
        dl.properties {
            (property("State", &pill(state)))
            (property("Policy", &html! { (status.policy()) }))
            (property("Load", &load))
            @if let Some(message) = &status.message { (property("Details", &html! { (message) })) }
            @if status.unplaced > 0 {
                (property("Instances without room", &pill((Tone::Bad, &text::number(status.unplaced)))))
            }
        }
        @if status.paused { (widget::command(&format!("musterctl service scale {service} --auto"))) }
    };
    let resume = html! {
        @if status.paused { .tools { (widget::action(context, Action::Autoscale, service, "Resume", "")) } }
    };
    widget::card("autoscaling", "Autoscaling", &format!("by {}", status.metric), &resume, &content)
}
