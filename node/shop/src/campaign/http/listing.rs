//! Lists of campaigns and events: filtered, ordered by id, one page at a time.
use super::{
    EntryJson, Kind, cache_seconds,
    caching::{self, ETag},
    requests::digits,
};
use crate::{
    campaign::rules::{CAMPAIGNS, Campaign, EVENTS, is_live, next_change, of_campaign as those_of},
    dates,
};
use corduroy_node::http::{Answer, Call, Chunk, HttpCall, Page, Problem, pages};
use corduroy_shop_proto::campaign as pb;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use unicode_normalization::UnicodeNormalization as _;

/// Campaigns per read, when those of a tenant are searched.
const CHUNK: u32 = 1000;

/// Selects campaigns or events. Fields that are `None` select all.
#[derive(Debug, Default)]
pub(crate) struct EntryFilter {
    /// Text that the name must contain, folded. See [`folded`].
    pub name: Option<String>,
    /// They end at or after this time, in microseconds since 1970.
    pub from: Option<u64>,
    /// They start at or before this time.
    pub to: Option<u64>,
    /// Tenant of the campaigns. For events: tenant of their campaigns.
    pub tenant: Option<String>,
    /// Only for events: id of their campaign.
    pub within: Option<u64>,
    pub is_live: bool,
    /// Only for events: ids of their campaigns.
    pub campaigns: Option<BTreeSet<u64>>,
}

impl EntryFilter {
    fn of(request: &HttpCall) -> Result<Self, Problem> {
        let instant = |name: &str| request.query(name).map(|text| dates::parse_bound(name, text)).transpose();
        let malformed = || Problem::malformed("campaignEventId", "expected a number such as 0, 1 or 2");
        Ok(EntryFilter {
            name: request.query("name").map(folded),
            from: instant("from")?,
            to: instant("to")?,
            tenant: request.query("tenant").map(str::to_owned),
            within: request.query("campaignEventId").map(|text| digits(text).ok_or_else(malformed)).transpose()?,
            ..EntryFilter::default()
        })
    }

    /// Whether an entry matches the filter, apart from `is_live`.
    fn matches(&self, entry: &pb::Entry) -> bool {
        let is_in = |campaigns: &BTreeSet<u64>| entry.campaign.is_some_and(|campaign| campaigns.contains(&campaign));
        self.name.as_ref().is_none_or(|name| folded(&entry.name).contains(name))
            && self.from.is_none_or(|from| entry.end >= from)
            && self.to.is_none_or(|to| entry.start <= to)
            && self.tenant.as_ref().is_none_or(|tenant| entry.tenant.as_ref() == Some(tenant))
            && self.campaigns.as_ref().is_none_or(is_in)
    }
}

/// Folds the case of a text and composes its letters, so that names match however they were typed.
pub(crate) fn folded(text: &str) -> String {
    // Upper case first: there ß is SS, and both small letters of Σ are the same.
    let folded: String = text.nfd().flat_map(char::to_uppercase).flat_map(char::to_lowercase).nfc().collect();
    // The small letter of the Turkish İ has an extra dot, which nobody types.
    folded.replace("i\u{307}", "i")
}

/// Handles `GET` of a list, with the filters of the query.
pub(crate) async fn all(request: Arc<HttpCall>, kind: Kind, max_age: Duration) -> Result<Answer, Problem> {
    answer(&request, kind, EntryFilter::of(&request)?, max_age).await
}

/// Handles `GET` of the live entries, with the same filters.
pub(crate) async fn live(request: Arc<HttpCall>, kind: Kind, max_age: Duration) -> Result<Answer, Problem> {
    answer(&request, kind, EntryFilter { is_live: true, ..EntryFilter::of(&request)? }, max_age).await
}

/// Handles `GET` of the events of a campaign.
pub(crate) async fn of_campaign(request: Arc<HttpCall>, max_age: Duration) -> Result<Answer, Problem> {
    let campaign = super::find(&request.call, Kind::Campaign, Kind::Campaign.id(&request)?).await?;
    answer(&request, Kind::Event, EntryFilter { within: Some(campaign.id), ..EntryFilter::default() }, max_age).await
}

/// The ids of a tenant's campaigns.
async fn campaigns_of(call: &Call, tenant: &str) -> Result<BTreeSet<u64>, Problem> {
    let mut ids = BTreeSet::new();
    let mut after = String::new();
    loop {
        let (campaigns, more) = call.scan::<Campaign>(0, CAMPAIGNS, &after, CHUNK).await?;
        let own = campaigns.iter().filter(|(_, campaign)| campaign.tenant.as_deref() == Some(tenant));
        ids.extend(own.map(|(_, campaign)| campaign.id));
        match campaigns.into_iter().next_back() {
            Some((last, _)) if more => after = last,
            _ => return Ok(ids),
        }
    }
}

async fn answer(request: &HttpCall, kind: Kind, filter: EntryFilter, max_age: Duration) -> Result<Answer, Problem> {
    let EntryPage { entries, more, until } = page_of(&request.call, kind, filter, &Page::of(request)?).await?;
    let rows: Vec<_> = entries.iter().map(EntryJson::of).collect();
    let answer = pages::answer(request, &(rows, more));
    let tag = ETag::of_content(&answer);
    caching::cacheable(answer, &tag, cache_seconds(&request.call, max_age, Some(until)), request.headers())
}

/// A page of campaigns, or of events.
pub(crate) struct EntryPage {
    pub entries: Vec<pb::Entry>,
    /// Key after which the next page begins. `None`: this is the last page.
    pub more: Option<String>,
    /// Time at which the next entry starts or ends, in microseconds since 1970. Until then the page can be cached.
    pub until: u64,
}

/// The entries of a page that match the filter.
pub(crate) async fn page_of(
    call: &Call,
    kind: Kind,
    mut filter: EntryFilter,
    page: &Page,
) -> Result<EntryPage, Problem> {
    let prefix = match (kind, filter.within) {
        (Kind::Campaign, _) => CAMPAIGNS.to_owned(),
        (Kind::Event, None) => EVENTS.to_owned(),
        (Kind::Event, Some(campaign)) => those_of(campaign),
    };
    // An event belongs to the tenant of its campaign.
    if let Some(tenant) = filter.tenant.take_if(|_| kind == Kind::Event) {
        filter.campaigns = Some(campaigns_of(call, &tenant).await?);
    }
    let until = AtomicU64::new(u64::MAX);
    let keep = |entry: &pb::Entry| {
        let now = call.now();
        let matches = filter.matches(entry);
        if let Some(change) = next_change(entry, now).filter(|_| matches) {
            until.fetch_min(change, Ordering::Relaxed);
        }
        matches && (!filter.is_live || is_live(entry, now))
    };
    let fetch = |partition, after, size| chunk(call, &prefix, partition, after, size);
    let (entries, more) = page.collect(call.partitions::<Campaign>()?, fetch, keep).await?;
    Ok(EntryPage { entries, more, until: until.into_inner() })
}

async fn chunk(
    call: &Call,
    prefix: &str,
    partition: u32,
    after: String,
    size: usize,
) -> Result<Chunk<pb::Entry>, Problem> {
    let limit = u32::try_from(size).unwrap_or(u32::MAX);
    let (rows, more) = call.scan::<Campaign>(partition, prefix, &after, limit).await?;
    let horizon = rows.last().map(|(key, _)| key.clone()).filter(|_| more);
    Ok(Chunk { rows, horizon })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_matches_name_dates_tenant_and_campaign() {
        let entry = |name: &str, start, end| pb::Entry {
            name: name.into(),
            start,
            end,
            tenant: Some("mall".into()),
            campaign: Some(3),
            ..pb::Entry::default()
        };
        let sale = entry("Summer SALE", 10, 20);
        let name = Some("sale".to_owned());
        let from = Some(20);
        let to = Some(10);
        assert!(EntryFilter { name, from, to, ..EntryFilter::default() }.matches(&sale), "both ends are included");
        assert!(!EntryFilter { name: Some("winter".into()), ..EntryFilter::default() }.matches(&sale));
        assert!(!EntryFilter { from: Some(21), ..EntryFilter::default() }.matches(&sale));
        assert!(!EntryFilter { to: Some(9), ..EntryFilter::default() }.matches(&sale));
        assert!(EntryFilter { tenant: Some("mall".into()), ..EntryFilter::default() }.matches(&sale));
        assert!(!EntryFilter { tenant: Some("Mall".into()), ..EntryFilter::default() }.matches(&sale));
        assert!(EntryFilter { campaigns: Some([3].into()), ..EntryFilter::default() }.matches(&sale));
        assert!(!EntryFilter { campaigns: Some([4].into()), ..EntryFilter::default() }.matches(&sale));
    }

    #[test]
    fn name_is_found_in_any_case_and_normal_form() {
        let finds = |text: &str, name: &str| {
            let filter = EntryFilter { name: Some(folded(text)), ..EntryFilter::default() };
            filter.matches(&pb::Entry { name: name.into(), ..pb::Entry::default() })
        };
        for (text, name) in [
            ("caf\u{e9}", "Cafe\u{301}"),
            ("CAFE\u{301}", "Caf\u{e9} opening"),
            ("οδοσ", "ΟΔΟΣ"),
            ("ΟΔΟΣ", "οδος"),
            ("istanbul", "İstanbul"),
            ("STRASSE", "Straße"),
        ] {
            assert!(finds(text, name), "{text} {name}");
        }
        assert!(!finds("cafe", "Cafe\u{301}"), "é is another letter");
    }
}
