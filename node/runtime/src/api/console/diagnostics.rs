//! The pages "Latency", "Disks", "Elections" and "Backups". Each shows a part of `GET /_corduroy/diagnostics`.
use super::{format, page_request::PageRequest};
use crate::monitoring::status::{Diagnostics, Finding};
use askama::Template;
use axum::response::Response;
use jiff::{SignedDuration, Timestamp};

/// Maximum number of elections that `elections.html` lists.
const MAX_ELECTIONS: usize = 500;

/// Defines the handler `$name` and the template struct `$page`. `$warnings` is the method of [`Diagnostics`] whose findings the page shows
/// first. `$election_hours`: how far back it lists elections; 0 for pages without them.
macro_rules! page {
    ($name:ident, $page:ident, $title:literal, $template:literal, $warnings:ident, $election_hours:expr) => {
        #[derive(Template)]
        #[template(path = $template)]
        struct $page {
            warnings: Vec<Finding>,
            all: Diagnostics,
        }

        pub(super) async fn $name(request: PageRequest) -> Response {
            let path = format!(
                "/_corduroy/diagnostics?since={}",
                Timestamp::now() - SignedDuration::from_hours($election_hours)
            );
            let all = request.get::<Diagnostics>(&path).await;
            request.show($title, all.map(|all| $page { warnings: all.$warnings(), all }))
        }
    };
}

page!(latency, Latency, "Latency", "latency.html", slow_parts, 0);
page!(disks, Disks, "Disks", "disks.html", filling_disks, 0);
page!(elections, Elections, "Elections", "elections.html", failed_leaders, 7 * 24);
page!(backups, Backups, "Backups", "backups.html", old_backup, 0);

/// For the templates: a change of size, such as `+4.1 GB`.
fn growth(bytes: &i64) -> String {
    format!("{}{}", ["-", "", "+"][(bytes.signum() + 1) as usize], format::size(bytes.unsigned_abs()))
}

/// For the templates: a number of seconds, in a fitting unit.
fn whole_seconds(seconds: &u64) -> String {
    format::seconds(*seconds as f64)
}
