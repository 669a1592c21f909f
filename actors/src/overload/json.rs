//! Limits for the JSON of other programs. A limit on bytes is not enough, because a tree can need
//! 100 times the size of its text.

use std::io;

/// The depth of arrays and objects.
const DEPTH_MAX: usize = 64;
/// The memory of a `serde_json::Value` for the first node of an object, a short array, and each
/// further value or key.
const OBJECT_BYTES: usize = 640;
const ARRAY_BYTES: usize = 128;
const VALUE_BYTES: usize = 64;

/// Estimates the bytes of memory for the tree of a text, without recursion or allocation. It does
/// not check the syntax.
///
/// # Errors
/// The text is nested too deeply, or its tree needs more than `tree_bytes_max`.
pub fn check(text: &[u8], tree_bytes_max: usize) -> io::Result<usize> {
    let mut rest = text;
    let mut depth = 0_usize;
    let mut bytes = text.len();

    while let [byte, after @ ..] = rest {
        rest = after;
        match byte {
            b'"' => rest = after_string(rest),
            b'{' | b'[' if depth == DEPTH_MAX => {
                return Err(io::Error::other(format!(
                    "the JSON has more than {DEPTH_MAX} levels"
                )));
            }
            b'{' => {
                depth += 1;
                bytes += OBJECT_BYTES;
            }
            b'[' => {
                depth += 1;
                bytes += ARRAY_BYTES;
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            b',' | b':' => bytes += VALUE_BYTES,
            _ => {}
        }
    }

    if bytes > tree_bytes_max {
        return Err(io::Error::other(format!(
            "the JSON needs more than {tree_bytes_max} bytes of memory"
        )));
    }
    Ok(bytes)
}

/// The bytes after the quotation mark that ends a string.
fn after_string(mut rest: &[u8]) -> &[u8] {
    while let Some(at) = memchr::memchr2(b'"', b'\\', rest) {
        if rest[at] == b'"' {
            return &rest[at + 1..];
        }
        rest = rest.get(at + 2..).unwrap_or_default();
    }
    &[]
}

#[cfg(test)]
mod tests {
    use muster_mutation::{fuzz, within};

    use super::*;

    #[test]
    fn brackets_count_only_outside_of_strings() {
        let is_accepted = |start: &str| {
            check(
                format!("{start}{}", "[".repeat(DEPTH_MAX)).as_bytes(),
                1 << 20,
            )
            .is_ok()
        };
        assert_eq!(
            ["", "[", r#"["\""#, r#"["\\","#, r#"["]","#].map(is_accepted),
            [true, false, true, false, false]
        );
    }

    #[test]
    fn fuzz_estimates_of_memory() {
        let samples = [
            r#"[{"":0},{"":0},{"a":{"b":1,"c":2}}]"#,
            r#"[[0],[0],0,0,"a","a","\"\\"]"#,
        ];
        fuzz(&samples, 4 << 20, |_, text| {
            // A growing vector briefly has two buffers, and a text with escapes is copied.
            let parse = |bytes| {
                within(4 * bytes + 1024, || {
                    serde_json::from_slice::<serde_json::Value>(text).is_ok()
                })
            };
            check(text, 1 << 20).is_ok_and(parse)
        });
    }
}
