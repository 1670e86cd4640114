//! Limits the commands of a tenant to its own campaigns, with their events and offers.
//!
//! This is checked here, and not in the routes, because a campaign can be given to another tenant at any time.
use super::{Campaign, change::find, entry::unknown_entry, keys};
use corduroy::service::{Head, Refusal};
use corduroy_shop_proto::campaign::{self as pb, command::Command};

/// Refuses a command that would touch the data of another tenant, or give a campaign away.
pub(super) fn check(head: &Head<'_, Campaign>, key: &str, command: &Command, tenant: &str) -> Result<(), Refusal> {
    match command {
        Command::Create(pb::Create { campaign: Some(id), .. }) => check_owner(head, &keys::campaign(*id), tenant),
        Command::Create(create) => check_new_owner(create.tenant.as_deref(), tenant),
        Command::Replace(change) | Command::Patch(change) => {
            check_owner(head, key, tenant)?;
            let new_owner = change.tenant.as_ref().filter(|_| key.starts_with(keys::CAMPAIGNS));
            new_owner.map_or(Ok(()), |owner| check_new_owner(owner.name.as_deref(), tenant))
        }
        _ => check_owner(head, key, tenant),
    }
}

/// An entry of another tenant gets the same refusal as one that does not exist.
fn check_owner(head: &Head<'_, Campaign>, key: &str, tenant: &str) -> Result<(), Refusal> {
    let entry = find(head, key)?;
    let owner = match entry.campaign {
        Some(campaign) => find(head, &keys::campaign(campaign))?.tenant,
        None => entry.tenant,
    };

    let (what, id) = keys::parse(key);
    if owner.as_deref() == Some(tenant) { Ok(()) } else { Err(unknown_entry(what, id)) }
}

fn check_new_owner(owner: Option<&str>, tenant: &str) -> Result<(), Refusal> {
    if owner == Some(tenant) {
        return Ok(());
    }
    Err(Refusal::rule("tenant", format!("these credentials are limited to the tenant {tenant}")))
}
