//! The verdict on a cluster, with its reasons. A *finding* is one case of a [`Condition`]. A *gap* is something that could not be seen.
use super::{Condition, Page, Severity};
use crate::program::in_hints;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt};

/// Findings of one condition that are listed, at most. One more counts the others.
const MAX_FINDINGS: usize = 10;

/// The state of a cluster in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// No condition was found.
    Healthy,
    /// There are warnings, but no problems.
    NeedsAttention,
    /// There is a problem.
    #[default]
    NotHealthy,
}

/// Something that is wrong, and what helps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// Its kind.
    pub condition: Condition,
    /// That of its condition.
    pub severity: Severity,
    /// The nodes at fault. Empty: none in particular.
    pub nodes: BTreeSet<u64>,
    /// What is wrong, and why.
    pub text: String,
    /// What to do. Empty: nothing to add.
    pub advice: String,
}

/// The part of the diagnostics that has a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    /// All that one node knows.
    Node,
    /// Whether a link works.
    Link,
    /// Whether clients reach a port.
    Port,
    /// The lag of consumers.
    Consumers,
    /// The speed of a disk.
    Latency,
    /// The growth of a disk.
    Disks,
}

/// Something that could not be seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gap {
    /// What it is about.
    pub subject: Subject,
    /// What is unknown, and why.
    pub text: String,
}

/// All that is wrong with a cluster, and all that is unknown. It is displayed as the text of `status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Health {
    /// The state in one word.
    pub verdict: Verdict,
    /// The verdict in one line.
    pub summary: String,
    /// The problems, and then the warnings.
    pub conditions: Vec<Finding>,
    /// What could not be seen.
    pub unknown: Vec<Gap>,
}

/// A number with its noun, such as `2 nodes`.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

impl Finding {
    pub(super) fn new(condition: Condition, text: impl Into<String>, advice: &str) -> Self {
        let severity = condition.severity();
        Finding { condition, severity, nodes: BTreeSet::new(), text: text.into(), advice: in_hints(advice) }
    }

    /// Whether it is about a fault that is over.
    pub(crate) fn is_past(&self) -> bool {
        self.condition == Condition::LeaderFailed
    }

    /// Adds a node that is at fault.
    pub(super) fn on(mut self, node: u64) -> Self {
        self.nodes.insert(node);
        self
    }
}

impl Gap {
    /// Whether the answer of a page, or of its command, is incomplete because of this gap.
    fn affects(&self, page: Page) -> bool {
        let own_page = match self.subject {
            Subject::Node => return true,
            Subject::Link | Subject::Port => Page::Nodes,
            Subject::Consumers => Page::Consumers,
            Subject::Disks => Page::Disks,
            Subject::Latency => Page::Latency,
        };
        page == own_page || page == Page::Nodes
    }
}

impl Health {
    /// `nodes`: the number of members.
    pub(super) fn new(mut findings: Vec<Finding>, unknown: Vec<Gap>, nodes: usize) -> Self {
        findings.sort_by_key(|finding| finding.condition);
        let count = |severity| findings.iter().filter(|finding| finding.severity == severity).count() as u64;
        let ready = format!("{} ready, and every partition has a leader", counted(nodes as u64, "node"));
        let has_gaps = !unknown.is_empty();

        let (verdict, summary) = match (count(Severity::Problem), count(Severity::Warning)) {
            (0, 0) if has_gaps => (Verdict::Healthy, format!("healthy, as far as known: {ready}")),
            (0, 0) => (Verdict::Healthy, format!("healthy: {ready}")),
            (0, warnings) => (Verdict::NeedsAttention, format!("needs attention: {}", counted(warnings, "warning"))),
            (problems, _) => (Verdict::NotHealthy, format!("not healthy: {}", counted(problems, "problem"))),
        };

        let conditions = findings.chunk_by(|one, other| one.condition == other.condition).flat_map(shorten).collect();
        Health { verdict, summary, conditions, unknown }
    }

    /// Whether `status` exits with 0. `is_strict`: warnings fail it, too.
    pub fn passes(&self, is_strict: bool) -> bool {
        self.verdict == Verdict::Healthy || self.verdict == Verdict::NeedsAttention && !is_strict
    }

    /// The findings that a page shows. The first page has all.
    pub fn findings_on(&self, page: Page) -> Vec<&Finding> {
        self.conditions.iter().filter(|finding| page == Page::Nodes || finding.condition.page() == page).collect()
    }

    /// What a page could not see. The first page has all gaps, as the JSON does.
    pub fn gaps_on(&self, page: Page) -> Vec<&Gap> {
        self.unknown.iter().filter(|gap| gap.affects(page)).collect()
    }

    /// Why it is not safe to stop a node now, one line each. Empty: the cluster is *settled*.
    pub fn unsettled(&self) -> Vec<String> {
        let findings = self.conditions.iter().filter(|finding| finding.condition.is_unsettled());
        let links = self.unknown.iter().filter(|gap| gap.subject == Subject::Link);
        findings.map(|finding| finding.text.clone()).chain(links.map(|gap| gap.text.clone())).collect()
    }
}

/// The first findings of one condition, and one that stands for the others.
fn shorten(findings: &[Finding]) -> Vec<Finding> {
    let (listed, others) = findings.split_at(findings.len().min(MAX_FINDINGS));
    let rest = others.first().map(|first| Finding {
        nodes: others.iter().flat_map(|finding| finding.nodes.clone()).collect(),
        text: format!("and {} more of this kind", others.len()),
        ..first.clone()
    });
    listed.iter().cloned().chain(rest).collect()
}

/// Findings as lines, for the command of the page `shown`. Advice that several findings share follows the last of them.
pub fn show_findings(findings: &[&Finding], shown: Page) -> String {
    let mut text = String::new();
    for group in findings.chunk_by(|one, other| one.condition == other.condition && one.advice == other.advice) {
        text.extend(group.iter().map(|finding| format!("- {}\n", one_line(&finding.text))));

        let page = group[0].condition.page();
        let command = page.command().filter(|_| page != shown);
        let more = command.map(|command| in_hints(&format!("`corduroy {command}` shows more")));
        let advice = Some(group[0].advice.clone()).filter(|advice| !advice.is_empty());
        let parts: Vec<String> = advice.into_iter().chain(more).collect();
        if !parts.is_empty() {
            text += &format!("  {}\n", one_line(&parts.join(". ")));
        }
    }
    text
}

/// Gaps as lines.
pub fn show_gaps(gaps: &[&Gap]) -> String {
    gaps.iter().map(|gap| format!("incomplete: {}\n", one_line(&gap.text))).collect()
}

/// Quotes a text that has control characters: a client could forge a line with them.
fn one_line(text: &str) -> String {
    if text.contains(char::is_control) { format!("{text:?}") } else { text.to_owned() }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (problems, warnings): (Vec<&Finding>, Vec<&Finding>) =
            self.conditions.iter().partition(|finding| finding.severity == Severity::Problem);

        write!(f, "{}\n{}", self.summary, show_findings(&problems, Page::Nodes))?;
        if !problems.is_empty() && !warnings.is_empty() {
            writeln!(f, "\nwarnings")?;
        }
        f.write_str(&show_findings(&warnings, Page::Nodes))?;

        let gaps = self.gaps_on(Page::Nodes);
        if !gaps.is_empty() {
            write!(f, "\n{}", show_gaps(&gaps))?;
        }
        Ok(())
    }
}
