//! Compares the settings that should be equal on all nodes. Each node publishes its values in the cluster map, so one node can
//! compare all of them without asking the others. Pure.
use corduroy_log::NodeId;
use corduroy_proto::v1::SharedSetting;
use std::collections::BTreeMap;

/// The nodes that have each value of one setting.
type NodesByValue<'a> = BTreeMap<&'a str, Vec<String>>;

/// One clause for each setting with several values. A node whose program does not know a setting has no value for it.
pub(super) fn mismatches(nodes: &BTreeMap<NodeId, Vec<SharedSetting>>) -> Vec<String> {
    let mut keys = BTreeMap::<&str, NodesByValue<'_>>::new();
    for (node, settings) in nodes {
        for SharedSetting { key, value } in settings {
            keys.entry(key.as_str()).or_default().entry(value.as_str()).or_default().push(node.to_string());
        }
    }

    keys.iter().filter(|(_, values)| values.len() > 1).map(|(key, values)| describe(key, values)).collect()
}

fn describe(key: &str, values: &NodesByValue<'_>) -> String {
    let mut parts = Vec::new();
    for (value, nodes) in values {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        parts.push(format!("{value} on {noun} {}", nodes.join(", ")));
    }
    format!("the setting `{key}` differs: {}", parts.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_settings_with_several_values_are_mismatches() {
        let setting = |key: &str, value: &str| SharedSetting { key: key.into(), value: value.into() };
        let nodes = BTreeMap::from([
            (1, vec![setting("keep", "1m"), setting("quota", "9"), setting("own", "true")]),
            (2, vec![setting("keep", "1day"), setting("quota", "9")]),
            (3, vec![setting("keep", "1day"), setting("quota", "9")]),
        ]);
        assert_eq!(mismatches(&nodes), ["the setting `keep` differs: 1day on nodes 2, 3; 1m on node 1"]);
    }
}
