//! Lists of campaigns and events: filtered, ordered by id, one page at a time.
use super::{
    EntryJson, Kind, Resource, cache_seconds,
    caching::{self, ETag},
    requests::digits,
};
use crate::{
    campaign::rules::{CAMPAIGNS, Campaign, EVENTS, is_live, next_change, of_campaign as events_prefix},
    dates,
};
use corduroy::{
    axum::{http::HeaderMap, response::Response},
    http::{Paging, ProblemKind},
    prelude::*,
};
use corduroy_shop_proto::campaign as pb;
use schemars::JsonSchema;
use serde::Deserialize;
use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicU64, Ordering},
};
use unicode_normalization::UnicodeNormalization as _;

/// Campaigns per read, when searching for the campaigns of a tenant.
const CHUNK: u32 = 1000;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct EntryQuery {
    /// Only those whose name contains this text, ignoring case.
    name: Option<String>,
    /// Only those that end at or after this time.
    from: Option<String>,
    /// Only those that start at or before this time.
    to: Option<String>,
    /// Only the campaigns of this tenant, or their events.
    tenant: Option<String>,
    /// For events: only those of this campaign.
    #[schemars(with = "Option<i64>", range(min = 0, max = i64::MAX))]
    campaign_event_id: Option<String>,
}

/// Selects campaigns or events. Fields that are `None` select all.
#[derive(Debug, Default)]
struct EntryFilter {
    /// Text that the name must contain, folded. See [`folded`].
    name: Option<String>,
    /// The entries end at or after this time, in microseconds since 1970.
    from: Option<u64>,
    /// The entries start at or before this time.
    to: Option<u64>,
    /// Tenant of the campaigns. For events: tenant of their campaigns.
    tenant: Option<String>,
    /// Only for events: id of their campaign.
    within: Option<u64>,
    is_live: bool,
    /// Only for events: ids of their campaigns.
    campaigns: Option<BTreeSet<u64>>,
}

impl EntryFilter {
    fn of(query: EntryQuery) -> Result<Self, Problem> {
        let malformed = || Problem::malformed("campaignEventId", "expected a number such as 0, 1 or 2");
        Ok(EntryFilter {
            name: query.name.as_deref().map(folded),
            from: query.from.map(|text| dates::parse_bound("from", &text)).transpose()?,
            to: query.to.map(|text| dates::parse_bound("to", &text)).transpose()?,
            tenant: query.tenant,
            within: query.campaign_event_id.map(|text| digits(&text).ok_or_else(malformed)).transpose()?,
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
fn folded(text: &str) -> String {
    // Upper case first: there ß is SS, and both small letters of Σ are the same.
    let folded: String = text.nfd().flat_map(char::to_uppercase).flat_map(char::to_lowercase).nfc().collect();
    // The small letter of the Turkish İ has an extra dot, which nobody types.
    folded.replace("i\u{307}", "i")
}

pub(super) async fn all(
    campaigns: Caller<Campaign>,
    State(resource): State<Resource>,
    Query(query): Query<EntryQuery>,
    paging: Paging,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    list(&campaigns, resource, EntryFilter::of(query)?, &paging, &headers).await
}

pub(super) async fn live(
    campaigns: Caller<Campaign>,
    State(resource): State<Resource>,
    Query(query): Query<EntryQuery>,
    paging: Paging,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    list(&campaigns, resource, EntryFilter { is_live: true, ..EntryFilter::of(query)? }, &paging, &headers).await
}

/// Lists the events of a campaign.
pub(super) async fn of_campaign(
    campaigns: Caller<Campaign>,
    State(resource): State<Resource>,
    Path(id): Path<String>,
    paging: Paging,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let campaign = super::find(&campaigns, Kind::Campaign, &id).await?;
    let filter = EntryFilter { within: Some(campaign.id), ..EntryFilter::default() };
    list(&campaigns, Resource { kind: Kind::Event, ..resource }, filter, &paging, &headers).await
}

async fn list(
    campaigns: &Caller<Campaign>,
    Resource { kind, max_age }: Resource,
    mut filter: EntryFilter,
    paging: &Paging,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let prefix = match (kind, filter.within) {
        (Kind::Campaign, _) => CAMPAIGNS.to_owned(),
        (Kind::Event, None) => EVENTS.to_owned(),
        (Kind::Event, Some(campaign)) => events_prefix(campaign),
    };

    let campaigns = &campaigns.for_tenant();
    if let Some(own) = campaigns.tenant()
        && filter.tenant.get_or_insert_with(|| own.into()) != own
    {
        return Err(Problem::new(
            ProblemKind::NOT_ALLOWED,
            format!("these credentials are limited to the tenant {own}"),
        ));
    }
    // An event belongs to the tenant of its campaign.
    if let Some(tenant) = filter.tenant.take_if(|_| kind == Kind::Event) {
        filter.campaigns = Some(campaigns_of(campaigns, &tenant).await?);
    }

    // The page can be cached until the next matching entry starts or ends.
    let until = AtomicU64::new(u64::MAX);
    let page = paging.fill(
        |after, limit| campaigns.list(&prefix, after, limit),
        |entry| {
            let now = campaigns.now().0;
            let matches = filter.matches(entry);
            if let Some(change) = next_change(entry, now).filter(|_| matches) {
                until.fetch_min(change, Ordering::Relaxed);
            }
            matches && (!filter.is_live || is_live(entry, now))
        },
    );
    let page = page.await?;

    let rows = Vec::from_iter(page.rows.iter().map(|row| EntryJson::of(&row.state)));
    let seconds = cache_seconds(campaigns, max_age, Some(until.into_inner()));
    caching::cacheable(paging.respond(&rows, page.next), &ETag::of_content(&rows), seconds, headers)
}

/// The ids of a tenant's campaigns.
async fn campaigns_of(campaigns: &Caller<Campaign>, tenant: &str) -> Result<BTreeSet<u64>, Problem> {
    let mut ids = BTreeSet::new();
    let mut next = Some(String::new());
    while let Some(after) = next {
        let page = campaigns.list(CAMPAIGNS, after, CHUNK).await?;
        ids.extend(page.rows.iter().filter(|row| row.state.tenant.as_deref() == Some(tenant)).map(|row| row.state.id));
        next = page.next;
    }
    Ok(ids)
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
