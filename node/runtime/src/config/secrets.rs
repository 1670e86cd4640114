//! Where secrets may be configured: only in a file that other users can neither read nor change.
//!
//! Environment variables are not accepted. Other processes of the user, child processes and crash reports can read them.
use corduroy_tls::{KeyError, check_private};
use std::{fs, path::Path};

/// Hides the user, the password and the query of each URL in a text. The URLs may be invalid, so they are not parsed.
pub(crate) fn hide_in_urls(text: &str) -> String {
    let mut parts = text.split("://");
    let mut before = parts.next().unwrap_or_default();

    let mut shown = before.to_owned();
    for part in parts {
        let is_quoted = before.trim_end_matches(|letter: char| letter.is_ascii_alphanumeric()).ends_with('"');
        shown += "://";
        shown += &hide_after_scheme(part, is_quoted);
        before = part;
    }
    shown
}

/// Hides the secrets of one URL. The text begins after its `://`, and may go on after its end.
fn hide_after_scheme(text: &str, is_quoted: bool) -> String {
    // A password may have any character, so only the closing quote of a string ends the URL.
    let host = text.rfind('@').unwrap_or(0);
    let mut quotes = text.match_indices('"').map(|(at, _)| at);
    let end = quotes.find(|&at| is_quoted && at >= host && !text[..at].ends_with('\\')).unwrap_or(text.len());
    let credentials = if host > 0 { "(secret)" } else { "" };

    let shown = match text[..end].find('?') {
        None => format!("{credentials}{}", &text[host..end]),
        Some(query) if query >= host => format!("{credentials}{}?(secret)", &text[host..query]),
        // Either the password has a `?`, or the query has an `@`.
        Some(_) => "(secret)".to_owned(),
    };
    shown + &text[end..]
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
