//! Hides the secrets of the environment, which child processes inherit and may print.
//!
//! A secret is the value of a variable such as `DB_PASSWORD`, or the password of a URL in any
//! variable. Programs often print only a part of a secret: pytest elides the middle of a long
//! string, and a private key spans several lines. So the search is for fragments.

use std::collections::HashSet;
use std::env;
use std::path::Path;
use std::sync::LazyLock;

use percent_encoding::percent_decode_str;

/// The placeholder for a secret.
pub(super) const PLACEHOLDER: &str = "***";

/// The minimum length of a secret. Shorter values, such as `true` or `redis`, also occur in
/// ordinary text.
const MIN_SECRET_BYTES: usize = 8;
/// The length of the fragments to search for. Any run of this many bytes from a secret is hidden.
/// Shorter fragments would match ordinary words. Longer ones would miss the 12 characters that
/// pytest keeps before an ellipsis.
const FRAGMENT_BYTES: usize = 12;

/// The words that mark a variable's name as a secret. The variable `PWD` matches too, but is exempt
/// because its value is a path.
const SECRET_WORDS: [&str; 8] = ["AUTH", "DBPASS", "KEY", "KEYS", "PASS", "PW", "PWD", "SSHPASS"];
/// Suffixes that mark a variable's name as a secret. Unlike `SECRET_WORDS`, they also match at the
/// end of a longer word, as in `PGPASSWORD`, and in the plural.
const SECRET_SUFFIXES: [&str; 8] =
    ["APIKEY", "CREDENTIAL", "PASSPHRASE", "PASSWD", "PASSWORD", "SECRET", "SECRETKEY", "TOKEN"];
/// If a variable's name ends in one of these words, as in `TOKEN_FILE`, its value is a setting and
/// not the secret itself.
const SETTING_WORDS: [&str; 10] =
    ["DIR", "FILE", "HOST", "MODE", "NAME", "PATH", "PORT", "PREFIX", "TIMEOUT", "TTL"];
/// Name endings in which `KEY` does not mean a secret. Reports have to be able to name the keys of
/// locks.
const PUBLIC_KEYS: [&str; 3] = ["CACHE_KEY", "LOCK_KEY", "PUBLIC_KEY"];
/// Default passwords and settings that are also ordinary words of an error message.
const COMMON_VALUES: [&str; 8] = [
    "changeme",
    "database",
    "disabled",
    "localhost",
    "password",
    "postgres",
    "redlatch",
    "required",
];

static SECRETS: LazyLock<Secrets> = LazyLock::new(|| {
    let mut secrets = Secrets::default();
    // Use `vars_os`, because `env::vars` would panic on a variable that is not UTF-8.
    for (name, value) in env::vars_os() {
        secrets.add_variable(&name.to_string_lossy(), &value.to_string_lossy());
    }
    secrets
});

/// Replaces the secrets of the environment in `text`, and changes nothing else.
pub(super) fn hide_secrets(text: &str) -> String {
    SECRETS.hide(text)
}

#[derive(Default)]
struct Secrets {
    /// Each fragment has a length from `MIN_SECRET_BYTES` to `FRAGMENT_BYTES`.
    fragments: HashSet<Vec<u8>>,
}

impl Secrets {
    fn add_variable(&mut self, name: &str, value: &str) {
        if is_secret_name(name) {
            self.add_secret(value);
        }

        // A driver parses its URL, so a program may print the password alone, and decoded.
        for address in value.split_whitespace().flat_map(|word| word.split("://").skip(1)) {
            for password in user_password(address).into_iter().chain(query_passwords(address)) {
                self.add_secret(password);
                self.add_secret(&percent_decode_str(password).decode_utf8_lossy());
            }
        }
    }

    fn add_secret(&mut self, value: &str) {
        if is_ordinary_value(value) {
            return;
        }

        for line in value.lines().map(str::trim).filter(|line| line.len() >= MIN_SECRET_BYTES) {
            self.add_fragments(line);

            // Also hide the secret as it appears in a string literal, which escapes backslashes and
            // its own kind of quote.
            let escaped = line.replace('\\', r"\\");
            self.add_fragments(&escaped.replace('"', "\\\""));
            self.add_fragments(&escaped.replace('\'', "\\'"));
        }
    }

    fn add_fragments(&mut self, secret: &str) {
        let fragments = secret.as_bytes().windows(secret.len().min(FRAGMENT_BYTES));
        self.fragments.extend(fragments.map(<[u8]>::to_vec));
    }

    fn hide(&self, text: &str) -> String {
        if self.fragments.is_empty() {
            return text.to_owned();
        }

        // Mark all matches before replacing any, because secrets may overlap.
        let mut is_secret = vec![false; text.len()];
        for length in MIN_SECRET_BYTES..=FRAGMENT_BYTES {
            for (start, window) in text.as_bytes().windows(length).enumerate() {
                if self.fragments.contains(window) {
                    is_secret[start..start + length].fill(true);
                }
            }
        }

        let mut safe = String::with_capacity(text.len());
        let mut follows_secret = false;
        for (at, c) in text.char_indices() {
            if !is_secret[at] {
                safe.push(c);
            } else if !follows_secret {
                safe.push_str(PLACEHOLDER);
            }
            follows_secret = is_secret[at];
        }
        safe
    }
}

/// Returns the password in `user:password@host/path`. People often forget to escape a password, so
/// it may contain `/` and `@`, which a strict parser of URLs would reject or misread.
fn user_password(address: &str) -> Option<&str> {
    let (user, rest) = address.split_once(':')?;
    let first_at = rest.find('@')?;
    let host_end = rest[first_at..].find(['/', '?']).map_or(rest.len(), |end| first_at + end);
    let (password, _) = rest[..host_end].rsplit_once('@')?;

    // In `host:8080/packages/@scope`, the colon precedes a port, and the `@` is part of the path.
    let is_port = password.split_once('/').is_some_and(|(port, _)| port.parse::<u16>().is_ok());
    (!is_port && !user.contains('/')).then_some(password)
}

/// Returns the values of parameters such as `?password=`. JDBC may separate them with `;`.
fn query_passwords(address: &str) -> impl Iterator<Item = &str> {
    let parameters = address.split(['?', '&', ';', ',']).filter_map(|part| part.split_once('='));
    parameters.filter(|(name, _)| is_secret_name(name)).map(|(_, value)| value)
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_uppercase();
    let words: Vec<_> = name.split(|c: char| !c.is_ascii_alphabetic()).collect();

    let is_setting = words.last().is_some_and(|last| SETTING_WORDS.contains(last));
    let is_public_key = PUBLIC_KEYS.iter().any(|ending| name.ends_with(ending));
    // Don't hide the value of `AUTH_URL` or `TOKEN_URL`, which is the address of a service. A name
    // with `SECRET`, such as `SECRET_URL`, still marks a secret.
    let is_address = words.last() == Some(&"URL") && !name.contains("SECRET");
    if is_setting || is_public_key || is_address {
        return false;
    }

    words.iter().any(|word| {
        let singular = word.trim_end_matches('S');
        SECRET_WORDS.contains(word) || SECRET_SUFFIXES.iter().any(|it| singular.ends_with(it))
    })
}

/// Returns `true` if `value` is an existing absolute path, or one of `COMMON_VALUES`. Such a value
/// also occurs in ordinary text, so hiding it would garble a report.
fn is_ordinary_value(value: &str) -> bool {
    // Don't hide an existing path, such as the value of `GOOGLE_APPLICATION_CREDENTIALS`: the same
    // folders appear in stack traces.
    let is_path = value.starts_with('/') && Path::new(value).exists();
    is_path || COMMON_VALUES.iter().any(|common| value.eq_ignore_ascii_case(common))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hide(name: &str, value: &str, text: &str) -> String {
        let mut secrets = Secrets::default();
        secrets.add_variable(name, value);
        secrets.hide(text)
    }

    #[test]
    fn the_name_of_a_variable_decides_whether_it_is_secret() {
        let secret = "PGPASSWORD db_pass dbPass DB_PW MYSQL_PWD API_KEY_2 REDISCLI_AUTH SECRETS \
                      SECRETKEY SECRET_URL";
        for name in secret.split(' ') {
            assert_eq!(hide(name, "made-up!", "a made-up! b"), "a *** b", "{name}");
        }
        let public = "HOME LOCK_KEY KEY_PREFIX TOKEN_FILE GIT_AUTHOR BYPASS AUTH_MODE AUTH_URL \
                      AUTH_REDIS_HOST";
        for name in public.split(' ') {
            assert_eq!(hide(name, "made-up!", "a made-up! b"), "a made-up! b", "{name}");
        }
    }

    #[test]
    fn a_secret_is_hidden_even_if_it_is_escaped_or_cut() {
        for (value, text, expected) in [
            ("madeupword\n", "é madeupword é", "é *** é"),
            ("geheim-größe", "(geheim-größe)", "(***)"),
            (r#"a"b\c'd-e"#, r#""a\"b\\c'd-e" 'a"b\\c\'d-e'"#, r#""***" '***'"#),
            ("MadeUpFirstHalf/MadeUpOtherHalf", "'MadeUpFirstH...eUpOtherHalf'", "'***...***'"),
            ("made-up line\nanother line", "> another line", "> ***"),
        ] {
            assert_eq!(hide("TOKEN", value, text), expected);
        }
    }

    #[test]
    fn the_password_of_a_url_is_hidden_whatever_its_variable_is_called() {
        for (url, password) in [
            ("postgres://shop:made-up!@db.invalid/shop?user=a@b", "made-up!"),
            ("redis://:made%2Fup%21@a.invalid", "made/up!"),
            ("redis://:made%2Fup%21@a.invalid", "made%2Fup%21"),
            ("amqp://me:ma/de@up!@a.invalid:5672/", "ma/de@up!"),
            ("redis://a.invalid:1,redis://:made-up!@b.invalid:2", "made-up!"),
            ("jdbc:postgresql://db.invalid/shop?user=shop&password=made-up!", "made-up!"),
        ] {
            assert_eq!(hide("DATABASE_URL", url, &format!("a {password} b")), "a *** b", "{url}");
        }
        for url in [
            "postgres://postgres:postgres@localhost/shop?sslmode=verify-full",
            "https://registry.invalid:8443/packages/@scope/name",
            "https://registry.invalid/a:packages/@scope",
            "ssh://git@forge.invalid:2222/shop/shop.git",
        ] {
            assert_eq!(hide("DATABASE_URL", url, url), url);
        }
    }

    #[test]
    fn a_short_or_common_value_does_not_garble_the_text() {
        let folder = env!("CARGO_MANIFEST_DIR");
        let text = format!("{folder}/a.py:1: the password of redis or postgres is not true");
        for value in ["", "1", "true", "redis", "postgres", "password", "my-password-1", folder] {
            assert_eq!(hide("TOKEN", value, &text), text, "{value}");
        }
    }
}
