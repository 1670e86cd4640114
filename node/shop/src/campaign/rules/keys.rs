//! Keys of entries: campaigns and their events, such as a night sale. Ids have 20 digits in keys, so that keys sort like the ids.
//!
//! ```text
//!   c/<campaign>                a campaign
//!   e/<event>                   an event, to find it by its id
//!   m/<campaign>/e/<event>      the same event, to list the events of a campaign
//!   o/<campaign>/<customer>     a personal offer
//! ```
//!
//! An event is stored under both of its keys. Changes of it are emitted with the longer key, which ends with the
//! shorter one.
use corduroy_shop_proto::campaign as pb;

/// Prefix of the keys of all campaigns.
pub const CAMPAIGNS: &str = "c/";
/// Prefix of the keys of all events.
pub const EVENTS: &str = "e/";

/// The key of a campaign.
pub fn campaign(id: u64) -> String {
    format!("{CAMPAIGNS}{id:020}")
}

/// The key of an event.
pub fn event(id: u64) -> String {
    format!("{EVENTS}{id:020}")
}

/// Prefix of the keys under which the events of a campaign are listed.
pub fn of_campaign(campaign: u64) -> String {
    format!("m/{campaign:020}/{EVENTS}")
}

/// Prefix of the keys of the offers of a campaign.
pub fn offers_of(campaign: u64) -> String {
    format!("o/{campaign:020}/")
}

/// The key of an offer.
pub fn offer(campaign: u64, customer: &str) -> String {
    offers_of(campaign) + customer
}

/// The key that commands for an entry have.
pub(crate) fn of(entry: &pb::Entry) -> String {
    if entry.campaign.is_some() { event(entry.id) } else { campaign(entry.id) }
}

/// The key that changes of an entry are emitted with.
pub(crate) fn emit_key(id: u64, campaign: Option<u64>) -> String {
    campaign.map_or_else(|| self::campaign(id), |campaign| format!("{}{id:020}", of_campaign(campaign)))
}

/// All keys under which an entry is stored. `key` is the one that a change was emitted with.
pub(crate) fn affected(key: &str) -> Vec<&str> {
    let short = key.find("/e/").filter(|_| key.starts_with("m/")).and_then(|at| key.get(at + 1..));
    [key].into_iter().chain(short).collect()
}

/// Returns the kind (`campaign` or `event`) and the id of the key of a command.
pub(crate) fn parse(key: &str) -> (&'static str, u64) {
    let (what, digits) = match key.strip_prefix(EVENTS) {
        Some(digits) => ("event", digits),
        None => ("campaign", key.strip_prefix(CAMPAIGNS).unwrap_or(key)),
    };
    (what, digits.parse().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_like_their_ids() {
        let ids = [0, 1, 9, 10, 99, 100, u64::MAX];
        for key in [campaign, event] {
            assert!(ids.map(key).is_sorted());
            assert_eq!(ids.map(|id| parse(&key(id)).1), ids);
        }
        assert!(ids.map(|id| emit_key(id, Some(7))).iter().all(|key| key.starts_with(&of_campaign(7))));
        assert!(!emit_key(1, Some(70)).starts_with(&of_campaign(7)));
    }

    #[test]
    fn change_of_event_affects_both_of_its_keys() {
        let key = emit_key(5, Some(7));
        assert_eq!(affected(&key), [key.as_str(), event(5).as_str()]);
        assert_eq!(affected(&campaign(7)), [campaign(7).as_str()]);
        assert_eq!((parse(&event(5)), parse(&campaign(7))), (("event", 5), ("campaign", 7)));
        assert_eq!(parse("nonsense"), ("campaign", u64::MAX));
    }
}
