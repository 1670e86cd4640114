//! Keys of entries: campaigns and their events, such as a night sale. Ids have 20 digits in keys, so that keys sort like the ids.
//!
//! ```text
//!   c/<campaign>                           a campaign
//!   e/<event>                              an event, to find it by its id
//!   m/<campaign>/e/<event>                 the same event, to list the events of a campaign
//!   u/<customer>/<campaign>                a personal offer, to list those of a customer
//!   o/<campaign>/u/<customer>/<campaign>   the same offer, to list those of a campaign
//! ```
//!
//! An event or an offer is stored under both of its keys. Changes of it are emitted with the longer key, which ends with the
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

/// Prefix of the keys of the offers for a customer.
pub fn offers_for(customer: &str) -> String {
    format!("u/{customer}/")
}

/// The key that changes of an offer are emitted with.
pub(crate) fn offer(campaign: u64, customer: &str) -> String {
    format!("{}{}{campaign:020}", offers_of(campaign), offers_for(customer))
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
    let short = key.splitn(3, '/').nth(2).filter(|_| key.starts_with("m/") || key.starts_with("o/"));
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
    fn offer_is_listed_for_its_campaign_and_for_its_customer() {
        let key = offer(7, "ada");
        let [long, short] = affected(&key)[..] else { panic!("{key}") };
        assert!(long.starts_with(&offers_of(7)) && short.starts_with(&offers_for("ada")));
        assert!(!short.starts_with(&offers_for("ad")));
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
