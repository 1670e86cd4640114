//! Parses requests that create or change campaigns and events.
use super::{Kind, caching::ETags};
use crate::{dates, ids};
use corduroy::{
    Problem,
    axum::http::{HeaderMap, header},
};
use corduroy_shop_proto::campaign as pb;
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};

/// Body of POST and PUT requests.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct EntryRequest {
    name: String,
    start_date: String,
    end_date: String,
    tenant: Option<String>,
    #[serde(alias = "eventCampaignId")]
    campaign_event_id: Option<Value>,
}

impl EntryRequest {
    /// A tenant need not name itself.
    pub(super) fn with_default_tenant(self, sender: Option<&str>) -> Self {
        EntryRequest { tenant: self.tenant.or(sender.map(str::to_owned)), ..self }
    }

    /// Leaves out the field that this kind does not have.
    fn for_kind(self, kind: Kind) -> Self {
        match kind {
            Kind::Campaign => EntryRequest { campaign_event_id: None, ..self },
            // An event belongs to the tenant of its campaign.
            Kind::Event => EntryRequest { tenant: None, ..self },
        }
    }

    fn start(&self) -> Result<u64, Problem> {
        dates::parse_instant("startDate", &self.start_date)
    }

    fn end(&self) -> Result<u64, Problem> {
        dates::parse_instant("endDate", &self.end_date)
    }

    fn tenant(&self) -> Result<Option<String>, Problem> {
        self.tenant.as_deref().map(tenant).transpose()
    }

    fn campaign(&self) -> Result<Option<u64>, Problem> {
        self.campaign_event_id.as_ref().map(campaign).transpose()
    }
}

/// Parses a POST request.
pub(super) fn create(request: EntryRequest, kind: Kind) -> Result<pb::Create, Problem> {
    let entry = request.for_kind(kind);
    let start = entry.start()?;
    let end = entry.end()?;
    let tenant = entry.tenant()?;
    let campaign = entry.campaign()?;

    if kind == Kind::Event && campaign.is_none() {
        return Err(Problem::malformed("", "missing field `campaignEventId`"));
    }
    Ok(pb::Create { name: entry.name, start, end, tenant, campaign })
}

/// Parses a PUT request, which replaces all fields. The campaign of an event is optional, because it cannot change.
pub(super) fn replace(
    request: EntryRequest,
    kind: Kind,
    condition: Option<pb::Condition>,
) -> Result<pb::Change, Problem> {
    let entry = request.for_kind(kind);
    let start = entry.start()?;
    let end = entry.end()?;
    let campaign = entry.campaign()?;

    Ok(pb::Change {
        condition,
        tenant: Some(pb::Tenant { name: entry.tenant()? }),
        name: Some(entry.name),
        start: Some(start),
        end: Some(end),
        campaign,
    })
}

/// Parses a merge patch (RFC 7396): it changes the fields that it contains, and `null` removes an optional one.
pub(super) fn patch_of(
    patch: &Map<String, Value>,
    kind: Kind,
    condition: Option<pb::Condition>,
) -> Result<pb::Change, Problem> {
    let instant = |path| text(path, patch.get(path))?.map(|text| dates::parse_instant(path, text)).transpose();
    let mut change = pb::Change {
        condition,
        name: text("name", patch.get("name"))?.map(str::to_owned),
        start: instant("startDate")?,
        end: instant("endDate")?,
        tenant: None,
        campaign: None,
    };

    match kind {
        Kind::Campaign => {
            let named = patch.get("tenant").filter(|named| !named.is_null());
            let name = text("tenant", named)?.map(tenant).transpose()?;
            change.tenant = patch.contains_key("tenant").then_some(pb::Tenant { name });
        }
        Kind::Event => {
            let named = patch.get("campaignEventId").or_else(|| patch.get("eventCampaignId"));
            change.campaign = reject_null("campaignEventId", named)?.map(campaign).transpose()?;
        }
    }

    Ok(change)
}

/// Refuses `null` for a required field.
fn reject_null<'a>(path: &str, value: Option<&'a Value>) -> Result<Option<&'a Value>, Problem> {
    match value {
        Some(Value::Null) => Err(Problem::rule(path, "the field is required and cannot be null")),
        value => Ok(value),
    }
}

fn text<'a>(path: &str, value: Option<&'a Value>) -> Result<Option<&'a str>, Problem> {
    let text = |value: &'a Value| value.as_str().ok_or_else(|| Problem::malformed(path, "expected a string"));
    reject_null(path, value)?.map(text).transpose()
}

fn tenant(text: &str) -> Result<String, Problem> {
    Ok(ids::id("tenant", text)?.to_owned())
}

/// The id of a campaign, as a number or as its digits.
fn campaign(value: &Value) -> Result<u64, Problem> {
    let malformed = || Problem::malformed("campaignEventId", "expected a number such as 0, 1 or 2");
    value.as_u64().or_else(|| digits(value.as_str()?)).ok_or_else(malformed)
}

/// Parses a number that consists of digits only.
pub(super) fn digits(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    digits.then(|| text.parse().ok())?
}

/// The versions that `If-Match` allows to change. `None`: any.
pub(super) fn condition(headers: &HeaderMap) -> Result<Option<pb::Condition>, Problem> {
    let tags = ETags::of(headers, &header::IF_MATCH)?;
    Ok(tags.map(|tags| pb::Condition { any: tags == ETags::Any, versions: tags.versions() }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn patched(kind: Kind, patch: Value) -> Result<pb::Change, String> {
        let Value::Object(patch) = patch else { panic!("not an object") };
        patch_of(&patch, kind, None).map_err(|problem| problem.name().to_owned())
    }

    #[test]
    fn patch_changes_only_fields_that_it_contains() {
        assert_eq!(patched(Kind::Campaign, json!({ "id": 7, "live": true })), Ok(pb::Change::default()));
        let change = patched(Kind::Campaign, json!({ "name": "n", "endDate": "1970/01/01 00:00:01", "tenant": "t" }));
        let tenant = |name: Option<&str>| Some(pb::Tenant { name: name.map(str::to_owned) });
        let name = Some("n".to_owned());
        let end = Some(1_000_000);
        assert_eq!(change, Ok(pb::Change { name, end, tenant: tenant(Some("t")), ..pb::Change::default() }));
        let removed = patched(Kind::Campaign, json!({ "tenant": null }));
        assert_eq!(removed, Ok(pb::Change { tenant: tenant(None), ..pb::Change::default() }));
        let of_event = patched(Kind::Event, json!({ "tenant": 5, "eventCampaignId": "12" }));
        assert_eq!(of_event, Ok(pb::Change { campaign: Some(12), ..pb::Change::default() }));
    }

    #[test]
    fn null_for_required_field_is_refused() {
        for field in ["name", "startDate", "endDate", "campaignEventId"] {
            assert_eq!(patched(Kind::Event, json!({ field: null })), Err("rule-violated".into()), "{field}");
            assert_eq!(patched(Kind::Event, json!({ field: [] })), Err("malformed".into()), "{field}");
        }
        assert_eq!(patched(Kind::Campaign, json!({ "tenant": "a b" })), Err("malformed".into()));
        assert_eq!(patched(Kind::Campaign, json!({ "tenant": 1 })), Err("malformed".into()));
    }

    #[test]
    fn campaign_id_is_number_or_string_of_digits() {
        for (value, id) in [(json!(0), Some(0)), (json!("12"), Some(12)), (json!(u64::MAX), Some(u64::MAX))] {
            assert_eq!(campaign(&value).ok(), id, "{value}");
        }
        for value in [json!(-1), json!(1.5), json!("+1"), json!(""), json!("1.0"), json!(true), json!([1])] {
            assert_eq!(campaign(&value).expect_err("invalid").name(), "malformed", "{value}");
        }
    }
}
