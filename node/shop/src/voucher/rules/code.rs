//! Voucher codes: 20 unambiguous symbols. Four of them encode the partition, the others 80 random bits. The leader
//! draws the bits and stores the code in the event.
//!
//! An alias is an aggregate that maps a code to the key of its voucher. Its own key is [`ALIAS_PREFIX`] and the code.
//! No order id begins with this prefix.
use super::Voucher;
use corduroy::service::Decide;

/// Crockford's base 32: without I, L, O and U.
const SYMBOLS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
/// Number of symbols that encode the partition.
const PARTITION_SYMBOLS: usize = 4;
const LENGTH: usize = 20;
const ALIAS_PREFIX: char = '#';

/// The key of the alias of a code, which can be in any case.
pub fn alias(code: &str) -> String {
    format!("{ALIAS_PREFIX}{}", code.to_ascii_uppercase())
}

pub(crate) fn is_alias(key: &str) -> bool {
    key.starts_with(ALIAS_PREFIX)
}

/// The code in the key of an alias.
pub(crate) fn code_of(alias: &str) -> &str {
    alias.strip_prefix(ALIAS_PREFIX).unwrap_or(alias)
}

/// The partition of a code. `None`: the code is invalid.
pub fn partition_of_code(code: &str) -> Option<u32> {
    let digit = |symbol: u8| SYMBOLS.iter().position(|other| *other == symbol.to_ascii_uppercase());
    let digits: Vec<usize> = code.bytes().map(digit).collect::<Option<_>>()?;
    if digits.len() != LENGTH {
        return None;
    }
    let place = digits.iter().take(PARTITION_SYMBOLS).fold(0, |place, digit| place * 32 + digit);
    u32::try_from(place).ok()
}

/// Draws a random code for which `free` returns `true`.
pub(crate) fn draw(cx: &mut Decide<'_, Voucher>, free: impl Fn(&str) -> bool) -> String {
    loop {
        let bits = u128::from(cx.random()) << 64 | u128::from(cx.random());
        let code = encode(cx.place().partition, bits);
        if free(&code) {
            return code;
        }
    }
}

/// Encodes a partition and the lower 80 random bits as a code.
fn encode(partition: u32, bits: u128) -> String {
    let symbol = |digits: u128| char::from(SYMBOLS[(digits & 31) as usize]);
    let place = (0..PARTITION_SYMBOLS).rev().map(|at| symbol(u128::from(partition) >> (5 * at)));
    let random = (0..LENGTH - PARTITION_SYMBOLS).map(|at| symbol(bits >> (5 * at)));
    place.chain(random).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_has_its_partition_in_any_case() {
        for partition in [0, 1, 31, 32, 255, (1 << 20) - 1] {
            let code = encode(partition, u128::from(partition) * 0x9e37_79b9_7f4a_7c15);
            assert_eq!(code.len(), LENGTH);
            assert_eq!(partition_of_code(&code), Some(partition));
            assert_eq!(partition_of_code(&code.to_lowercase()), Some(partition));
            assert_eq!(code_of(&alias(&code.to_lowercase())), code);
        }
        for none in ["", "0", "0000000000000000000I", "0000000000000000000\u{e4}", "000000000000000000000"] {
            assert_eq!(partition_of_code(none), None, "{none}");
        }
    }

    #[test]
    fn code_contains_all_80_random_bits() {
        for bit in 0..80 {
            assert_ne!(encode(3, 1 << bit), encode(3, 0), "bit {bit}");
        }
    }
}
