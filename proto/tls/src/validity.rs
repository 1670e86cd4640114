//! Reads from when and until when a certificate is valid (RFC 5280, section 4.1). `webpki` checks these times, but does not return them.
use jiff::civil::{DateTime, date};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The tag of the optional version at the start of a certificate.
const VERSION: u8 = 0xa0;
/// The tag of a time whose year has two digits.
const UTC_TIME: u8 = 0x17;

/// The time in which a certificate is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// Its first moment.
    pub not_before: SystemTime,
    /// Its last moment.
    pub not_after: SystemTime,
}

impl Validity {
    /// `None`: this is no certificate in DER.
    pub(crate) fn of(mut der: &[u8]) -> Option<Self> {
        let mut certificate = take_element(&mut der)?.content;
        let mut fields = take_element(&mut certificate)?.content;
        if fields.first() == Some(&VERSION) {
            take_element(&mut fields)?;
        }

        // Skip the serial number, the algorithm and the issuer.
        for _ in 0..3 {
            take_element(&mut fields)?;
        }
        let mut times = take_element(&mut fields)?.content;
        Some(Validity { not_before: take_time(&mut times)?, not_after: take_time(&mut times)? })
    }
}

/// A value in DER.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
}

fn take_element<'a>(input: &mut &'a [u8]) -> Option<Element<'a>> {
    let bytes: &'a [u8] = input;
    let (&[tag, first], rest) = bytes.split_first_chunk::<2>()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0_usize, |length, digit| (length << 8) | usize::from(*digit)), rest)
        }
        _ => return None,
    };

    let (content, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some(Element { tag, content })
}

/// A time before 1970 becomes 1970.
fn take_time(input: &mut &[u8]) -> Option<SystemTime> {
    let Element { tag, content } = take_element(input)?;
    let digits = std::str::from_utf8(content).ok()?.strip_suffix('Z')?;
    let century = match tag {
        UTC_TIME if digits < "50" => "20",
        UTC_TIME => "19",
        _ => "",
    };

    let time = DateTime::strptime("%Y%m%d%H%M%S", format!("{century}{digits}")).ok()?;
    let seconds = time.duration_since(date(1970, 1, 1).at(0, 0, 0, 0)).as_secs();
    UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(seconds).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificate::{authority, generate_key};

    #[test]
    fn times_are_read_in_both_formats_and_a_cut_certificate_has_none() {
        let key = generate_key().expect("the system has randomness");
        let at = |seconds: u64| UNIX_EPOCH + Duration::from_secs(seconds);

        // In 1998, 2033 and 2096.
        for not_after in [900_000_000, 2_000_000_000, 4_000_000_000].map(at) {
            let der = authority(&key, &key, at(800_086_400), not_after);
            assert_eq!(Validity::of(&der), Some(Validity { not_before: at(800_000_000), not_after }));
            assert!((0..der.len()).all(|length| Validity::of(&der[..length]).is_none()));
        }
    }
}
