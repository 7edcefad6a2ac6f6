//! Filters and pagination for lists.

use maud::{Markup, html};

use crate::route::Route;
use crate::text::number;

/// The number of rows on one page of a list.
pub const PAGE_ROWS: usize = 50;

/// The words of the parameter `q`. A row matches if each word occurs in one of its fields, ignoring case.
pub struct Filter(Vec<String>);

impl Filter {
    pub fn of(route: &Route) -> Self {
        Self(route.get("q").unwrap_or_default().split_whitespace().map(str::to_lowercase).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Like `matches`, but a word must begin a keyword, so that part of a name does not select a whole state or mode.
    pub fn matches_named(&self, name: &str, keywords: &[&str]) -> bool {
        self.0.iter().all(|word| {
            let begins = |keyword: &&str| {
                keyword.to_lowercase().split(' ').any(|part| part.starts_with(word.as_str()))
            };
            name.to_lowercase().contains(word.as_str()) || keywords.iter().any(begins)
        })
    }

    pub fn matches(&self, fields: &[&str]) -> bool {
        self.0.iter().all(|word| fields.iter().any(|field| field.to_lowercase().contains(word.as_str())))
    }
}

/// The input for the parameter `q`.
pub fn filter_box(route: &Route, label: &str) -> Markup {
    html! {
        input.filter type="search" name="q" value=[route.get("q")] placeholder=(label) aria-label=(label)
            autocomplete="off" spellcheck="false" maxlength="200";
    }
}

/// Returns the rows that the parameter `page` selects, and a footer with links to the adjacent pages.
pub fn paginate<'a, T>(route: &Route, rows: &'a [T]) -> (&'a [T], Markup) {
    let last = rows.len().div_ceil(PAGE_ROWS).max(1);
    let page = route.get("page").and_then(|page| page.parse::<usize>().ok()).unwrap_or(1).clamp(1, last);
    let start = (page - 1) * PAGE_ROWS;
    let end = (page * PAGE_ROWS).min(rows.len());
    let href = |page: usize| route.clone().with("page", &page.to_string()).href();
    let footer = html! {
        @if last > 1 {
            footer.pager data-key="pager" {
                span { (number(start + 1)) "–" (number(end)) " of " (number(rows.len())) }
                @if page > 1 { a.button data-key="previous" rel="prev" href=(href(page - 1)) { "Previous" } }
                @if page < last { a.button data-key="next" rel="next" href=(href(page + 1)) { "Next" } }
            }
        }
    };
    (&rows[start..end], footer)
}
