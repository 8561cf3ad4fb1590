//! Formats and parses a *lease*: the text that `redlatch acquire` prints, and with which a script
//! later extends or releases the lock.

use std::time::{Duration, SystemTime};

use redlatch::{LeaseParts, Resources};
use redlatch_core::internal::LeaseText;
use serde::Serialize;

use crate::exit::{Exit, Failure};
use crate::output;

/// The format version of leases, and of the CLI's other JSON output.
pub(crate) const VERSION: u32 = LeaseText::VERSION;

/// The two forms of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// One line of words: `redlatch-lease version=1 token=… … resource=…`.
    Line,
    /// A JSON object.
    Json,
}

/// A lease as JSON. The line form uses the same field names.
#[derive(Serialize)]
struct Document {
    version: u32,
    #[serde(flatten)]
    lease: LeaseParts,
    /// `valid_until_ms` as a readable RFC 3339 timestamp, followed by the nodes on probation if
    /// there are any.
    valid_until: String,
}

/// Formats a lease in the given form, with a trailing newline.
pub(crate) fn write(lease: &LeaseParts, form: Form) -> Result<String, Failure> {
    match form {
        Form::Line => Ok(format_line(lease)),
        Form::Json => {
            let probation = LeaseText::write_probation(lease.probation).unwrap_or_default();
            output::json(&Document {
                version: VERSION,
                // With a probation, `lease` would write a second `valid_until`.
                lease: LeaseParts { probation: 0, ..lease.clone() },
                valid_until: rfc3339(lease.valid_until) + &probation,
            })
        }
    }
}

/// Returns the resource names as strings. The names come from arguments or leases, so they are
/// UTF-8.
pub(crate) fn names(resources: &Resources) -> Vec<String> {
    resources.names().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

/// Parses a lease in either form. The error does not echo the input.
pub(crate) fn read(text: &str) -> Result<(LeaseParts, Form), Failure> {
    let LeaseText { version, resources, token, fence, ttl_ms, valid_until_ms, probation } =
        LeaseText::read(text).ok_or_else(not_a_lease)?;
    if version != VERSION {
        let message = format!("the lease has version {version}; this redlatch reads {VERSION}");
        return Err(Failure::new(Exit::Data, message));
    }

    let valid_until = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(valid_until_ms));
    let valid_until = valid_until.ok_or_else(not_a_lease)?;
    let ttl = Duration::from_millis(ttl_ms);
    let lease =
        LeaseParts { resources: resources.into(), token, fence, ttl, valid_until, probation };

    let form = if LeaseText::is_json(text) { Form::Json } else { Form::Line };
    Ok((lease, form))
}

fn not_a_lease() -> Failure {
    Failure::new(
        Exit::Data,
        "the input is not a lease; pass what `redlatch acquire` or `redlatch extend` printed, unchanged",
    )
}

/// Formats `time`, clamped to the years 1970 to 9999.
///
/// humantime 2.4 panics before 1970. After 9999 its `Display` fails, which makes `to_string` panic.
/// See `Rfc3339Timestamp` in its `date.rs`.
fn rfc3339(time: SystemTime) -> String {
    let end_of_9999 = SystemTime::UNIX_EPOCH + Duration::from_millis(253_402_300_799_999);
    humantime::format_rfc3339_millis(time.clamp(SystemTime::UNIX_EPOCH, end_of_9999)).to_string()
}

fn format_line(lease: &LeaseParts) -> String {
    let until = lease.valid_until.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let text = LeaseText {
        version: VERSION,
        resources: names(&lease.resources),
        token: lease.token,
        fence: lease.fence,
        ttl_ms: output::millis(lease.ttl),
        valid_until_ms: output::millis(until),
        probation: lease.probation,
    };
    format!("{text}\n")
}

#[cfg(test)]
mod tests {
    use super::{Form, read, write};
    use redlatch::{LeaseParts, Token};
    use std::time::{Duration, SystemTime};

    fn lease(names: &[&str], fence: Option<u64>) -> LeaseParts {
        LeaseParts {
            resources: names.to_vec().into(),
            token: Token::new([0xAB; 16], 3),
            fence,
            ttl: Duration::from_millis(1_500),
            valid_until: SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_123),
            probation: 0,
        }
    }

    #[test]
    fn a_lease_reads_back_as_it_was_written() {
        let names: [&[&str]; 4] = [
            &["report"],
            &["{a}:1", "{a}:2"],
            &["with space, 100 %, \n and ünïcode"],
            &["=", "%%"],
        ];
        for names in names {
            for fence in [None, Some(7)] {
                for form in [Form::Line, Form::Json] {
                    let lease = lease(names, fence);
                    let text = write(&lease, form).expect("a document");
                    // Some editors and shells save a byte order mark, and CRLF.
                    for text in [format!("\u{feff}{}", text.replace('\n', "\r\n")), text] {
                        assert_eq!(read(&text).expect("a lease"), (lease.clone(), form), "{text}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_lease_that_ends_after_9999_keeps_its_end() {
        let valid_until = SystemTime::UNIX_EPOCH + Duration::from_secs(300_000_000_001);
        let lease = LeaseParts { valid_until, ..lease(&["report"], None) };
        let text = write(&lease, Form::Json).expect("a document");
        assert!(text.contains("9999-12-31T23:59:59.999Z"), "{text}");
        assert_eq!(read(&text).expect("a lease"), (lease, Form::Json));
    }

    #[test]
    fn unknown_fields_are_ignored() {
        let lease = lease(&["report"], Some(7));
        for (form, known, both) in [
            (Form::Line, "version=", "resources=a version="),
            (Form::Json, "\"version\"", "\"resource\": \"a\", \"version\""),
        ] {
            let text = write(&lease, form).expect("a document").replace(known, both);
            assert_eq!(read(&text).expect("a lease"), (lease.clone(), form), "{text}");
        }
    }

    #[test]
    fn the_line_is_one_line_of_words() {
        let text = write(&lease(&["a b\nc"], Some(7)), Form::Line).expect("a document");
        let expected = "redlatch-lease version=1 token=abababababababababababababababab00000003 \
                        fence=7 ttl_ms=1500 valid_until_ms=1700000000123 resource=a%20b%0Ac\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn other_input_is_rejected_and_not_repeated() {
        let good = write(&lease(&["report"], Some(7)), Form::Line).expect("a document");
        let json = write(&lease(&["report"], Some(7)), Form::Json).expect("a document");
        let cases = [
            String::new(),
            "sesame".to_owned(),
            "{\"token\": \"sesame\"}".to_owned(),
            good.replace("token=ab", "token=sesame"),
            good.replace("ttl_ms=1500", "ttl_ms=sesame"),
            good.replace("resource=report", "resource=%zsesame"),
            good.replace("version=1 ", ""),
            good.replace("version=1", "version=2"),
            json.replace("\"ttl_ms\": 1500", "\"ttl_ms\": \"sesame\""),
            json.replace("abab", "sesame"),
            json.replace("\"version\"", "\"sesame\": { \"fence\": 1 }, \"version\""),
        ];
        for case in cases {
            let error = read(&case).expect_err(&case);
            assert!(!error.to_string().contains("sesame"), "{error}");
        }
    }

    #[test]
    fn both_forms_keep_the_nodes_on_probation() {
        let lease = LeaseParts { probation: u32::MAX, ..lease(&["report"], None) };
        for form in [Form::Line, Form::Json] {
            let text = write(&lease, form).expect("a lease");
            assert_eq!(read(&text).ok(), Some((lease.clone(), form)), "{text}");
            assert!(read(&text.replace("=4294967295]", "=x]")).is_err());
        }

        let json = serde_json::to_string(&lease).expect("JSON");
        assert_eq!(serde_json::from_str(&json).ok(), Some(lease));
    }
}
