//! The pages "Latency", "Disks", "Elections" and "Backups". Each shows a part of `GET /_corduroy/diagnostics`.
use super::{format, page_request::PageRequest};
use crate::{
    api::http::html,
    monitoring::status::{Diagnostics, Finding, Health, Page, Severity},
};
use askama::Template;
use axum::response::Response;
use jiff::{SignedDuration, Timestamp};

/// Maximum number of elections that `elections.html` lists.
const MAX_ELECTIONS: usize = 500;

/// The findings and the gaps with which a page begins.
#[derive(Template)]
#[template(path = "findings.html")]
pub(super) struct Findings<'a> {
    pub(super) health: &'a Health,
    pub(super) page: Page,
}

/// The findings of one condition.
struct FindingGroup<'a> {
    first: &'a Finding,
    shown: Vec<&'a Finding>,
    /// On the first page, the faults that are over, except the latest one.
    folded: Vec<&'a Finding>,
    /// Each advice once.
    advice: Vec<&'a str>,
}

impl<'a> Findings<'a> {
    fn groups(&self) -> Vec<FindingGroup<'a>> {
        let group = |all: &[&'a Finding]| {
            let mut advice: Vec<&str> = all.iter().map(|finding| finding.advice.as_str()).collect();
            advice.retain(|advice| !advice.is_empty());
            advice.dedup();

            let is_folded = self.page == Page::Nodes && all[0].is_past();
            let (shown, folded) = all.split_at(if is_folded { 1 } else { all.len() });
            FindingGroup { first: all[0], shown: shown.to_vec(), folded: folded.to_vec(), advice }
        };
        self.health.findings_on(self.page).chunk_by(|one, other| one.condition == other.condition).map(group).collect()
    }

    fn gaps(&self) -> Vec<&'a str> {
        self.health.gaps_on(self.page).into_iter().map(|gap| gap.text.as_str()).collect()
    }

    fn has_links(&self) -> bool {
        self.page == Page::Nodes
    }
}

/// A text of `status` as a sentence in HTML, with the parts between backticks as code. Only a plain first word gets a capital
/// letter: a command, a path or the name of a partition keeps its spelling.
fn sentence(text: &str) -> String {
    let mut text = html(text);
    let first_word = text.split(' ').next().unwrap_or_default();
    if !first_word.is_empty() && first_word.bytes().all(|byte| byte.is_ascii_lowercase()) {
        text[..1].make_ascii_uppercase();
    }

    let mut marked = String::new();
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once('`')
        && let Some((code, after)) = after.split_once('`')
    {
        marked.extend([before, "<code>", code, "</code>"]);
        rest = after;
    }
    format!("{marked}{rest}.")
}

/// The CSS class for a finding.
pub(super) fn severity_class(finding: &Finding) -> &'static str {
    match finding.severity {
        Severity::Problem => "bad",
        Severity::Warning => "warn",
    }
}

/// Defines the handler `$name` and the template struct `$page`, which is named as its [`Page`].
/// `$election_hours`: how far back it lists elections; 0 for pages without them.
macro_rules! page {
    ($name:ident, $page:ident, $title:literal, $template:literal, $election_hours:expr) => {
        #[derive(Template)]
        #[template(path = $template)]
        struct $page {
            all: Diagnostics,
        }

        impl $page {
            fn findings(&self) -> Findings<'_> {
                Findings { health: &self.all.health, page: Page::$page }
            }
        }

        pub(super) async fn $name(request: PageRequest) -> Response {
            let path = format!(
                "/_corduroy/diagnostics?since={}",
                Timestamp::now() - SignedDuration::from_hours($election_hours)
            );
            let all = request.get::<Diagnostics>(&path).await;
            request.show($title, all.map(|all| $page { all }))
        }
    };
}

page!(latency, Latency, "Latency", "latency.html", 0);
page!(disks, Disks, "Disks", "disks.html", 0);
page!(elections, Elections, "Elections", "elections.html", 7 * 24);
page!(backups, Backups, "Backups", "backups.html", 0);

/// For the templates: a change of size, such as `+4.1 GB`.
fn growth(bytes: &i64) -> String {
    format!("{}{}", ["-", "", "+"][(bytes.signum() + 1) as usize], format::size(bytes.unsigned_abs()))
}

/// For the templates: a number of seconds, in a fitting unit.
fn whole_seconds(seconds: &u64) -> String {
    format::seconds(*seconds as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentence_keeps_the_spelling_of_commands_and_names() {
        for (text, expected) in [
            ("node 1 is <b>down</b>", "Node 1 is &lt;b&gt;down&lt;/b&gt;."),
            ("`corduroy members` shows `it`", "<code>corduroy members</code> shows <code>it</code>."),
            ("_cluster/0 has no leader", "_cluster/0 has no leader."),
            ("docs/operate/sizing.md says ` why", "docs/operate/sizing.md says ` why."),
        ] {
            assert_eq!(sentence(text), expected);
        }
    }
}
