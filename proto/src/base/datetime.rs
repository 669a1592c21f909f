//! Dates and times in the format of XEP-0082: `2026-11-23T04:33:02.125Z`.

use std::fmt::Write;

use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcDateTime};

use crate::base::time::Timestamp;

/// The last millisecond of the year 9999.
const MS_MAX: u64 = 253_402_300_799_999;

/// Writes a time in UTC, with milliseconds (XEP-0082 §3.2). Times after the year 9999 become
/// its last millisecond.
pub fn stamp(at: Timestamp) -> String {
    let ms = at.0.min(MS_MAX);
    let utc =
        UtcDateTime::from_unix_timestamp((ms / 1_000).cast_signed()).unwrap_or(UtcDateTime::MAX);
    let (year, month, day) = utc.to_calendar_date();
    let (hour, minute, second) = utc.as_hms();
    let month = u8::from(month);
    let milli = ms % 1_000;
    let mut text = String::with_capacity(24);
    let _ = write!(
        text,
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z"
    );
    text
}

/// Writes a `<delay/>` with this time (XEP-0203).
pub(crate) fn write_delay(at: Timestamp, out: &mut Vec<u8>) {
    out.extend_from_slice(b"<delay xmlns='urn:xmpp:delay' stamp='");
    out.extend_from_slice(stamp(at).as_bytes());
    out.extend_from_slice(b"'/>");
}

/// Reads a XEP-0082 DateTime with any offset and any number of fractional digits. Times
/// before 1970 become 1970.
pub fn parse(text: &str) -> Option<Timestamp> {
    // RFC 3339 also permits other separators and lower case.
    let text = Some(text.trim()).filter(|text| text.contains('T') && !text.ends_with('z'))?;
    let ms = OffsetDateTime::parse(text, &Rfc3339)
        .ok()?
        .unix_timestamp_nanos()
        / 1_000_000;
    Some(Timestamp(u64::try_from(ms).unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_in_utc_with_milliseconds() {
        assert_eq!(stamp(Timestamp(0)), "1970-01-01T00:00:00.000Z");
        assert_eq!(
            stamp(Timestamp(951_827_696_789)),
            "2000-02-29T12:34:56.789Z"
        );
        assert_eq!(
            stamp(Timestamp(1_795_408_382_125)),
            "2026-11-23T04:33:02.125Z"
        );
        assert_eq!(
            stamp(Timestamp(4_107_542_399_999)),
            "2100-02-28T23:59:59.999Z"
        );
        assert_eq!(stamp(Timestamp(u64::MAX)), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn the_examples_of_the_specification_are_read() {
        // XEP-0082 §3.2: both are the same moment.
        assert_eq!(
            parse("1969-07-21T02:56:15Z"),
            Some(Timestamp(0)),
            "before 1970"
        );
        assert_eq!(
            parse("2002-09-10T23:08:25Z"),
            Some(Timestamp(1_031_699_305_000))
        );
        assert_eq!(
            parse("2002-09-10T18:08:25-05:00"),
            Some(Timestamp(1_031_699_305_000))
        );
        assert_eq!(
            parse("2002-09-11T04:38:25.5+05:30"),
            Some(Timestamp(1_031_699_305_500))
        );
        assert_eq!(
            parse("2002-09-10T23:08:25.123456Z"),
            Some(Timestamp(1_031_699_305_123))
        );
    }

    #[test]
    fn malformed_times_are_refused() {
        for text in [
            "",
            "T",
            "2002-09-10",
            "2002-09-10T23:08:25",
            "2002-13-10T23:08:25Z",
            "2001-02-29T00:00:00Z",
            "2002-09-10T24:08:25Z",
            "2002-09-10T23:08:25.Z",
            "20020910T23:08:25",
            "2002-09-10T23:08Z",
            "2002-09-10 23:08:25Z",
            "2002-09-10T23:08:25z",
            "+002-09-10T23:08:25Z",
            "2002-09-10T23:08:25+5:00",
            "2002-09-10T23:08:25é",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn written_values_can_be_read(ms in 0u64..253_402_300_800_000) {
            proptest::prop_assert_eq!(parse(&stamp(Timestamp(ms))), Some(Timestamp(ms)));
        }
    }
}
