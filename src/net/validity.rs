//! Reads the end of a certificate's validity period. `rustls` checks that date, but does not expose it.

use crate::util::values::timestamps;

/// The tag of the optional version, with which the signed part of a certificate begins.
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;

/// Splits DER data into the tag and the contents of its first value, and the rest.
fn split(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, first], rest) = der.split_first_chunk()?;
    let (length, rest) = if first < 0x80 {
        (usize::from(first), rest)
    } else {
        let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
        (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
    };

    let (contents, rest) = rest.split_at_checked(length)?;
    Some((tag, contents, rest))
}

/// Returns when an X.509 certificate expires, in milliseconds since 1970 (RFC 5280, section 4.1).
pub(super) fn not_after(certificate: &[u8]) -> Option<u64> {
    let (_, whole, _) = split(certificate)?;
    let (_, mut fields, _) = split(whole)?;

    // The serial number, the algorithm and the issuer precede the validity period.
    for _ in 0..3 + usize::from(fields.first() == Some(&VERSION)) {
        fields = split(fields)?.2;
    }
    let (_, period, _) = split(fields)?;
    let (tag, time, _) = split(split(period)?.2)?;

    let century = match tag {
        UTC_TIME if time.first()? >= &b'5' => "19",
        UTC_TIME => "20",
        _ => "",
    };
    let time = format!("{century}{}", str::from_utf8(time).ok()?);
    let part = |at: usize| time.get(at..at + 2);
    let date = format!("{}-{}-{}", time.get(..4)?, part(4)?, part(6)?);
    timestamps::parse(&format!("{date}T{}:{}:{}.000Z", part(8)?, part(10)?, part(12)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(tag: u8, contents: &[u8]) -> Vec<u8> {
        [&[tag, 0x81, u8::try_from(contents.len()).unwrap()], contents].concat()
    }

    #[test]
    fn both_versions_and_both_time_formats_are_read() {
        for (version, end, expected) in [
            (value(VERSION, &[2, 1, 2]), value(UTC_TIME, b"300102030405Z"), "2030-01-02T03:04:05.000Z"),
            (Vec::new(), value(0x18, b"20600102030405Z"), "2060-01-02T03:04:05.000Z"),
        ] {
            let period = value(0x30, &[value(UTC_TIME, b"200101000000Z"), end].concat());
            let fields = [version, vec![2, 1, 7, 0x30, 0, 0x30, 0], period].concat();
            let certificate = value(0x30, &value(0x30, &fields));

            assert_eq!(not_after(&certificate), Some(timestamps::parse(expected).unwrap()));
            assert!((0..certificate.len()).all(|cut| not_after(&certificate[..cut]).is_none()));
        }
    }
}
