//! The name of the program that this process runs. Hints, help and page titles use it.
use std::sync::OnceLock;

const DEFAULT: &str = "corduroy";

static NAME: OnceLock<&'static str> = OnceLock::new();

/// Sets the name of the program. Only the first call in a process has an effect.
pub fn set_name(name: &'static str) {
    NAME.get_or_init(|| name);
}

/// The name of the program, as people type it. Default: `corduroy`.
pub fn name() -> &'static str {
    NAME.get().copied().unwrap_or(DEFAULT)
}

/// Puts the name of the program into the commands that a message suggests, such as `` `corduroy status` ``.
pub fn in_hints(message: &str) -> String {
    message.replace(&format!("`{DEFAULT} "), &format!("`{} ", name()))
}
