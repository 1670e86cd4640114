//! Reads from when and until when a certificate is valid (RFC 5280, section 4.1). `webpki` checks these times, but does not return them.
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use yasna::{ASN1Result, BERReader, BERReaderSeq, Tag, tags::TAG_UTCTIME};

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
    pub(crate) fn of(der: &[u8]) -> Option<Self> {
        let read_certificate = |parts: &mut BERReaderSeq<'_, '_>| {
            let validity = parts.next().read_sequence(read_signed_part)?;
            skip_rest(parts).map(|()| validity)
        };
        yasna::parse_der(der, |reader| reader.read_sequence(read_certificate)).ok()
    }
}

fn read_signed_part(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<Validity> {
    // Skip the version, the serial number, the algorithm and the issuer.
    fields.read_optional(|version| version.read_tagged(Tag::context(0), |inner| inner.read_der()))?;
    for _ in 0..3 {
        fields.next().read_der()?;
    }

    let validity = fields.next().read_sequence(|times| {
        Ok(Validity { not_before: read_time(times.next())?, not_after: read_time(times.next())? })
    })?;
    skip_rest(fields).map(|()| validity)
}

fn skip_rest(fields: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
    while fields.read_optional(|field| field.read_der())?.is_some() {}
    Ok(())
}

/// A time before 1970 becomes 1970.
fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<SystemTime> {
    let seconds = match reader.lookahead_tag()? {
        TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
        _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
    };
    Ok(UNIX_EPOCH + Duration::from_secs(u64::try_from(seconds).unwrap_or_default()))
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
