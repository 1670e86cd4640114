//! The settings of the shop: keys and ranges. They are documented in `node/shop/README.md`. The defaults of the rules are in
//! `settings.rs`, and the others in `mod.rs`.
use super::ShopConfig;
use crate::{
    activity::rules::TYPES,
    settings::Settings,
    voucher::rules::{STRATEGIES, Strategy},
};
use corduroy::config::SettingsReader;
use std::{ops::RangeInclusive, time::Duration};

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
/// 365.25 days, which errors show as `1y`.
const YEAR: Duration = Duration::from_secs(31_557_600);

const PARTITIONS: RangeInclusive<u32> = 1..=256;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl ShopConfig {
    /// Reads the settings of the shop.
    pub fn read(reader: &mut SettingsReader) -> Self {
        reader.shared(ShopConfig::read_keys)
    }

    fn read_keys(reader: &mut SettingsReader) -> Self {
        let default = ShopConfig::default();
        let settings = rules(reader, default.settings);

        let delivery_partitions = reader.number("delivery.partitions", default.delivery_partitions, PARTITIONS);
        if let Some(capacity) = settings.delivery_capacity
            && delivery_partitions != 1
        {
            let problem = "needs delivery.partitions = 1: only one partition can count the deliveries of a day";
            reader.refuse("delivery.capacity_per_day", capacity, problem);
        }

        let campaign_partitions = reader.get("campaign.partitions").unwrap_or(default.campaign_partitions);
        if campaign_partitions != 1 {
            let problem = "must be 1: only one partition can assign the ids of campaigns";
            reader.refuse("campaign.partitions", campaign_partitions, problem);
        }

        ShopConfig {
            settings,
            partitions: reader.number("order.partitions", default.partitions, PARTITIONS),
            payment_partitions: reader.number("payment.partitions", default.payment_partitions, PARTITIONS),
            stock_partitions: reader.number("stock.partitions", default.stock_partitions, PARTITIONS),
            delivery_partitions,
            voucher_partitions: reader.number("voucher.partitions", default.voucher_partitions, PARTITIONS),
            campaign_partitions,
            campaign_max_age: reader.time("campaign.max_age", default.campaign_max_age, ms(0)..=ms(100_000)),
            activity_partitions: reader.number("activity.partitions", default.activity_partitions, PARTITIONS),
            account_partitions: reader.number("account.partitions", default.account_partitions, PARTITIONS),
            inbox: corduroy_webhooks::read_secrets(reader, "inbox.secrets"),
            automation: reader.switch("automation.enabled", default.automation),
        }
    }
}

/// The settings that the rules of the services read.
fn rules(reader: &mut SettingsReader, default: Settings) -> Settings {
    let types = TYPES.map(|activity| activity.code);
    Settings {
        saga_timeout: reader.time("saga.timeout", default.saga_timeout, ms(100)..=HOUR),
        saga_async_timeout: reader.time("saga.async_timeout", default.saga_async_timeout, ms(100)..=DAY),
        saga_release_wait: reader.time("saga.release_wait", default.saga_release_wait, ms(10)..=HOUR),
        max_lines: reader.number("order.max_lines", default.max_lines, 1..=10_000),
        delivers: reader.is_hosted("delivery"),
        delivery_capacity: reader.optional("delivery.capacity_per_day", 0..=1_000_000_000),
        delivery_lead_days: reader.number("delivery.lead_days", default.delivery_lead_days, 0..=3_650),
        delivery_horizon_days: reader.number("delivery.horizon_days", default.delivery_horizon_days, 1..=3_650),
        voucher_strategies: strategies(reader, &default.voucher_strategies),
        voucher_retry: reader.times("voucher.retry", default.voucher_retry, ms(1)..=YEAR),
        voucher_valid_for: reader.optional_time("voucher.valid_for", ms(1_000)..=10 * YEAR),
        activity_types: choices(reader, "activity.types", default.activity_types, &types),
        tax: default.tax,
    }
}

/// The built-in voucher strategies that are enabled.
fn strategies(reader: &mut SettingsReader, default: &[Strategy]) -> Vec<Strategy> {
    let default = default.iter().map(|strategy| strategy.name.to_owned()).collect();
    let enabled = choices(reader, "voucher.strategies", default, &STRATEGIES.map(|strategy| strategy.name));
    STRATEGIES.into_iter().filter(|strategy| enabled.iter().any(|name| name == strategy.name)).collect()
}

/// Reads a list of names, and refuses a name that is not among the `known` ones.
fn choices(reader: &mut SettingsReader, key: &'static str, default: Vec<String>, known: &[&str]) -> Vec<String> {
    let names = reader.names(key, default);
    if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
        reader.refuse(key, format!("{unknown:?}"), format!("must be some of {}", known.join(", ")));
    }
    names
}
