//! Validates an entry, which is a campaign or one of its events: its name, its dates, and the version that a change expects.
use corduroy::service::Refusal;
use corduroy_shop_proto::campaign as pb;

/// Maximum length of a name in characters.
pub const MAX_NAME: usize = 500;

/// Checks the name and the dates of an entry.
pub(crate) fn check(entry: &pb::Entry) -> Result<(), Refusal> {
    check_name(&entry.name)?;
    if entry.end < entry.start {
        return Err(Refusal::rule("end", "the end is before the start"));
    }
    Ok(())
}

/// Checks the name of an entry or an offer.
pub(crate) fn check_name(name: &str) -> Result<(), Refusal> {
    if name.trim().is_empty() {
        return Err(Refusal::rule("name", "the name is empty"));
    }
    // A character has at most four bytes, so characters of very long names need not be counted.
    if name.len() > 4 * MAX_NAME || name.chars().count() > MAX_NAME {
        return Err(Refusal::rule("name", format!("the name has more than {MAX_NAME} characters")));
    }
    Ok(())
}

/// An event must lie within the dates of its campaign (INV-30). Returns the name of the first date that does not.
pub(crate) fn date_outside(event: &pb::Entry, campaign: &pb::Entry) -> Option<&'static str> {
    if event.start < campaign.start {
        Some("start")
    } else if event.end > campaign.end {
        Some("end")
    } else {
        None
    }
}

/// The refusal `unknown-campaign` or `unknown-event`. `what` is `campaign` or `event`.
pub(crate) fn unknown_entry(what: &str, id: u64) -> Refusal {
    Refusal::new(format!("unknown-{what}"), format!("{what} {id} does not exist")).text("id", id.to_string())
}

/// Refuses a change if the condition does not allow the current version.
pub(crate) fn check_version(entry: &pb::Entry, condition: Option<&pb::Condition>) -> Result<(), Refusal> {
    let version = entry.version;
    let is_allowed = condition.is_none_or(|condition| condition.any || condition.versions.contains(&version));
    let refusal = || Refusal::new("precondition-failed", format!("the current version is {version}"));
    if is_allowed { Ok(()) } else { Err(refusal().text("etag", format!("\"{version}\""))) }
}
