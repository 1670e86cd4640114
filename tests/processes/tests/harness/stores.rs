//! Copies and damages the stores of a node's views while the node is down, and reads how often it rebuilt them.
use super::http_get;
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Path of the complete store of a view. The node names it `VIEW.GENERATION`; others are incomplete.
pub fn store(views: &Path, view: &str) -> PathBuf {
    let names: Vec<PathBuf> =
        fs::read_dir(views).expect("the node has views").map(|entry| entry.expect("an entry").path()).collect();
    let is_complete = |path: &&PathBuf| {
        path.file_stem().is_some_and(|name| name == view)
            && path.extension().is_some_and(|generation| generation.as_encoded_bytes().iter().all(u8::is_ascii_digit))
    };
    names.iter().find(is_complete).unwrap_or_else(|| panic!("no complete view {view} among {names:?}")).clone()
}

/// Copies a directory recursively.
pub fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("the folder can be made");
    for entry in fs::read_dir(from).expect("readable").map(|entry| entry.expect("an entry")) {
        if entry.file_type().expect("known").is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            fs::copy(entry.path(), to.join(entry.file_name())).expect("the file can be copied");
        }
    }
}

/// Flips a bit in every 16 bytes of the data file of a store. Fewer may miss all that is in use, or leave a valid older state.
pub fn corrupt(store: &Path) {
    let file = store.join("db");
    let mut bytes = fs::read(&file).expect("sled keeps it there");
    bytes.iter_mut().skip(13).step_by(16).for_each(|byte| *byte ^= 1);
    fs::write(&file, bytes).expect("it can be written");
}

/// How often a node has rebuilt a view for this reason since it started, from its metrics.
pub fn rebuilds(http: u16, node: u64, view: &str, reason: &str) -> u64 {
    let line = format!("corduroy_view_rebuilds_total{{node=\"{node}\",view=\"{view}\",reason=\"{reason}\"}} ");
    let (_, metrics) = http_get(http, "/metrics").expect("it answers");
    let value = metrics.lines().find_map(|found| found.strip_prefix(&line));
    value.unwrap_or_else(|| panic!("{line} in {metrics}")).parse().expect("a number")
}
