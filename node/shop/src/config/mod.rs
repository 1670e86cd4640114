//! Configuration of the shop, from additional tables in the configuration file of a node.
mod keys;

use crate::settings::Settings;
use corduroy_webhooks::signature::Secrets;
use std::time::Duration;

/// Configuration of the shop. It must be equal on all nodes of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShopConfig {
    /// Settings that the rules of the services read.
    pub settings: Settings,
    /// Partitions of topic `order`. Used when the topic is created.
    pub partitions: u32,
    /// Partitions of topic `payment`. Used when the topic is created.
    pub payment_partitions: u32,
    /// Partitions of topic `stock`. Used when the topic is created.
    pub stock_partitions: u32,
    /// Partitions of topic `delivery`. Used when the topic is created.
    pub delivery_partitions: u32,
    /// Partitions of topic `voucher`. Used when the topic is created.
    pub voucher_partitions: u32,
    /// Partitions of topic `campaign`. Always 1, because one partition must count the ids.
    pub campaign_partitions: u32,
    /// How long clients may cache replies about campaigns.
    pub campaign_max_age: Duration,
    /// Partitions of topic `activity`. Used when the topic is created.
    pub activity_partitions: u32,
    /// Partitions of topic `account`. Used when the topic is created.
    pub account_partitions: u32,
    /// Secrets of the systems whose signed messages the inbox accepts.
    pub inbox: Secrets,
    /// Whether the routes for automated tests are served. They overwrite existing data.
    pub automation: bool,
}

impl Default for ShopConfig {
    fn default() -> Self {
        ShopConfig {
            settings: Settings::default(),
            partitions: 1,
            payment_partitions: 1,
            stock_partitions: 1,
            delivery_partitions: 1,
            voucher_partitions: 1,
            campaign_partitions: 1,
            campaign_max_age: Duration::from_secs(100),
            activity_partitions: 1,
            account_partitions: 1,
            inbox: Secrets::default(),
            automation: false,
        }
    }
}

#[cfg(test)]
mod tests;
