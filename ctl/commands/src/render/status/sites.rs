//! One line for each site, at the top of the status.

use muster_view::route::RouteTraffic;
use muster_view::site::{Site, SiteData};
use muster_view::status::Status;

use crate::output::table::Cell;
use crate::output::{Paint, Screen, Table};
use crate::time_format;

/// The table, followed by an empty line; nothing if the cluster has no routes.
pub(super) fn table(status: &Status, screen: &Screen) -> String {
    if status.sites.is_empty() {
        return String::new();
    }
    let mut table = Table::new()
        .shrinks("SITE")
        .fixed("STATE")
        .right("REQ/S")
        .right("ERRORS")
        .shrinks("DEPLOYED")
        .shrinks("BACKUP")
        .wraps("REMARK");
    for site in &status.sites {
        table.row(row(site, screen));
    }

    let mut text = table.draw(screen);
    if status.unlisted_sites > 0 {
        text.push_str(&format!("{} more; 'musterctl route list' lists all routes\n", status.unlisted_sites));
    }
    text + "\n"
}

fn row(site: &Site, screen: &Screen) -> [Cell; 7] {
    let relative = |time_ms| time_format::relative(time_ms, screen.now_ms);
    let [requests, errors, _] = site.traffic.as_ref().map(RouteTraffic::figures).unwrap_or_default();
    let deployed = [site.version.clone().unwrap_or_default(), site.deployed.describe(relative)];
    let deployed: Vec<String> = deployed.into_iter().filter(|part| !part.is_empty()).collect();
    let is_at_fault = site.weakest_backup().is_some_and(SiteData::is_at_fault);

    [
        Cell::painted(site.url.as_str(), Paint::Bold),
        Cell::state(&site.state),
        requests.into(),
        errors.into(),
        deployed.join(", ").into(),
        Cell::painted(site.backup_text(relative), if is_at_fault { Paint::Warn } else { Paint::Plain }),
        site.reason.clone().unwrap_or_default().into(),
    ]
}
