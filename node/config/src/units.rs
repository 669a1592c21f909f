//! Sizes and times with units, such as `50MB` and `10m`. The name of a key gives the
//! unit of its number.

use serde_json::Value;

const SIZES: [(&str, u64); 9] = [
    ("b", 1),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
];
const DAY: u64 = 86_400_000;
/// In milliseconds.
const TIMES: [(&str, u64); 6] = [
    ("ms", 1),
    ("s", 1_000),
    ("m", 60_000),
    ("h", 3_600_000),
    ("d", DAY),
    ("w", 7 * DAY),
];

/// The word in a key that names its unit, and the size of that unit in [`SIZES`] or [`TIMES`].
fn unit_of(key: &str) -> Option<(&'static str, u64)> {
    let name = key.rsplit('.').next()?;
    let units = [("bytes", 1), ("ms", 1), ("seconds", 1_000), ("days", DAY)];
    units
        .into_iter()
        .find(|(unit, _)| name.split('_').any(|word| word == *unit))
}

/// The number for a key. `None`: the text has no fitting unit, or the result is not a whole number.
fn parse(key: &str, text: &str) -> Option<u64> {
    let (own, divisor) = unit_of(key)?;
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let (_, factor) = match own {
        "bytes" => SIZES
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(unit))?,
        // `6M` can mean months.
        _ => TIMES.iter().find(|(name, _)| *name == unit)?,
    };
    let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
    let amount = format!("{whole}{fraction}")
        .parse::<u64>()
        .ok()?
        .checked_mul(*factor)?;
    let divisor = 10_u64
        .checked_pow(fraction.len().try_into().ok()?)?
        .checked_mul(divisor)?;
    amount.is_multiple_of(divisor).then_some(amount / divisor)
}

/// Replaces each text with a unit by its number, also in nested tables.
pub fn resolve(key: &str, value: &mut Value) {
    match value {
        Value::Object(table) => table
            .iter_mut()
            .for_each(|(key, value)| resolve(key, value)),
        Value::String(text) => parse(key, text)
            .into_iter()
            .for_each(|number| *value = number.into()),
        _ => {}
    }
}

/// How to write the value of a key that has a unit.
pub(super) fn advice(key: &str) -> Option<String> {
    unit_of(key).map(|(unit, _)| match unit {
        "bytes" => "write a number of bytes, or a size such as \"50MB\" or \"4MiB\"".to_owned(),
        _ => format!(
            "write a whole number of {unit}, or a time with one of the units ms, s, m, h, d and w"
        ),
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_unit_must_fit_its_key() {
        for (key, text, number) in [
            ("file_bytes_max", "50MB", Some(50_000_000)),
            ("bytes_per_minute_max", "1.5 KiB", Some(1_536)),
            ("resume_seconds_max", "10m", Some(600)),
            ("timeout_ms", "5s", Some(5_000)),
            ("days_max", "2w", Some(14)),
            ("days_max", "12h", None),
            ("resume_seconds_max", "6M", None),
            ("file_bytes_max", "10m", None),
            ("file_bytes_max", "99999999999TB", None),
            ("connections_per_address_per_second_max", "1s", None),
        ] {
            assert_eq!(super::parse(key, text), number, "{key} = {text}");
        }
    }
}
