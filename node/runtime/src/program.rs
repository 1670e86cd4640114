//! The program that this process runs: its name, for hints, help and page titles, and the id of its build.
use std::{
    fs::File,
    io::{self, Read as _},
    sync::{LazyLock, OnceLock},
};
use xxhash_rust::xxh3::xxh3_64;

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

/// Quotes a text if a shell would not take it as one word, for commands that people copy.
pub fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.,:/@".contains(&byte);
    match !text.is_empty() && text.bytes().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// A hash of the executable. 0: it cannot be read.
pub(crate) fn build_id() -> u64 {
    static ID: LazyLock<u64> = LazyLock::new(|| {
        let warn =
            |error: &io::Error| tracing::warn!(%error, "cannot read the executable, so builds cannot be told apart");
        hash_executable().inspect_err(warn).unwrap_or_default()
    });
    *ID
}

fn hash_executable() -> io::Result<u64> {
    /// Type and owner of the ELF note in which the linker has put a hash of the whole file.
    const BUILD_ID_NOTE: &[u8] = b"\x03\0\0\0GNU\0";

    // `/proc/self/exe` works even if the file was replaced meanwhile.
    let mut file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;

    let mut bytes = vec![0; 4096];
    file.read_exact(&mut bytes)?;
    if !bytes.windows(BUILD_ID_NOTE.len()).any(|bytes| bytes == BUILD_ID_NOTE) {
        file.read_to_end(&mut bytes)?;
    }
    Ok(xxh3_64(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_with_special_characters_is_quoted_for_a_shell() {
        let words = ["cursor:me@test", "a b", "a;$(b)", "it's", ""].map(shell_word);
        assert_eq!(words, ["cursor:me@test", "'a b'", "'a;$(b)'", r"'it'\''s'", "''"]);
    }
}
