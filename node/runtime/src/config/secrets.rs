//! Where secrets may be configured: only in a file that other users can neither read nor change.
//!
//! Environment variables are not accepted. Other processes of the user, child processes and crash reports can read them.
use corduroy_tls::{KeyError, check_private};
use std::{fs, path::Path};

/// Hides the user and password of each URL in a text. The URLs may be invalid, so they are not parsed.
pub(super) fn hide_in_urls(text: &str) -> String {
    let hide = |(index, part): (usize, &str)| match part.split(' ').next().and_then(|url| url.rfind('@')) {
        Some(at) if index > 0 => format!("(secret){}", &part[at..]),
        _ => part.to_owned(),
    };
    Vec::from_iter(text.split("://").enumerate().map(hide)).join("://")
}

/// Says why secrets from this source are refused, and what to do. `file`: the configuration file, or `None` for the environment.
pub(super) fn refusal(file: Option<&Path>) -> Option<String> {
    let Some(file) = file else {
        return Some(
            "other processes can read environment variables; set it in the configuration file (--config), with mode 600"
                .into(),
        );
    };

    match fs::metadata(file) {
        Ok(found) => Some(match check_private(file, &found).err()? {
            KeyError::NotPrivate { command, .. } => format!("other users can read this file; type `{command}`"),
            other => other.to_string(),
        }),
        Err(error) => Some(format!("cannot find out who can read this file: {error}")),
    }
}
