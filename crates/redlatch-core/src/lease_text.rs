//! A lease as text, in the two forms of the CLI's lease files: one line of words, or JSON.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::{self, Write};
use core::time::Duration;

use crate::address::decode;
use crate::{Config, Fence, Instant, Lease, Token, Ttl};

/// The first word of a line.
const MARK: &str = "redlatch-lease";
/// Precedes the nodes on probation in the field `valid_until`, which is otherwise only for people
/// to read. Stored leases have them in that place (`docs/format.md`).
const PROBATION: &str = "[probation=";

/// A lock that was handed over. `Display` writes it as a line, with its token.
#[derive(Debug)]
pub struct LeaseText {
    pub version: u32,
    /// The names of the locked resources, without the key prefix.
    pub resources: Vec<String>,
    pub token: Token,
    pub fence: Option<u64>,
    pub ttl_ms: u64,
    /// The end of the lease, in Unix milliseconds. It is rounded down, so that a hand-over never
    /// lengthens the lease.
    pub valid_until_ms: u64,
    /// See [`Session::probation`](crate::Session::probation).
    pub probation: u32,
}

impl LeaseText {
    pub const VERSION: u32 = 1;

    /// Parses `redlatch-lease version=1 token=… … resource=…`.
    fn from_line(text: &str) -> Option<Self> {
        let mut words = text.split_ascii_whitespace();
        if words.next() != Some(MARK) {
            return None;
        }

        let field = |word: &str| {
            let (name, value) = word.split_once('=')?;
            // Reject a `%` that begins no valid escape. A valid escape shrinks from 3 bytes to 1,
            // so the decoded value must be 2 bytes shorter for each `%`.
            let bytes = decode(value);
            let is_whole = bytes.len() + 2 * value.matches('%').count() == value.len();
            if !is_whole {
                return None;
            }
            Some((name.into(), String::from_utf8(bytes).ok()?))
        };
        Self::from_fields(words.map(field).collect::<Option<_>>()?, "resource")
    }

    /// Parses a line or JSON of any version.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        if Self::is_json(text) {
            Self::from_fields(json_fields(trim(text))?, "resources")
        } else {
            Self::from_line(trim(text))
        }
    }

    /// Returns `true` if a lease has the form of JSON, and not of a line.
    #[must_use]
    pub fn is_json(text: &str) -> bool {
        trim(text).starts_with('{')
    }

    /// Returns the end of the field `valid_until`, or `None` if no node is on probation.
    #[must_use]
    pub fn write_probation(probation: u32) -> Option<String> {
        (probation != 0).then(|| format!("{PROBATION}{probation}]"))
    }

    /// Reads the nodes on probation from the field `valid_until`. Returns `None` if it is damaged.
    #[must_use]
    pub fn read_probation(valid_until: &str) -> Option<u32> {
        let Some((_, rest)) = valid_until.split_once(PROBATION) else { return Some(0) };
        rest.strip_suffix(']')?.parse().ok()
    }

    /// Like [`Self::read`], but also checks the version. The errors do not quote `text`, because it
    /// contains a token.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match Self::read(text) {
            Some(lease) if lease.version == Self::VERSION => Ok(lease),
            Some(Self { version, .. }) => {
                Err(format!("the lease has version {version}; this client reads 1"))
            }
            None => Err("the text is not a lease; pass it on unchanged".into()),
        }
    }

    #[must_use]
    pub fn of(
        resources: Vec<String>,
        ttl: Ttl,
        lease: &Lease,
        probation: u32,
        now: Instant,
        wall: Duration,
    ) -> Self {
        let left = lease.valid_until.saturating_duration_since(now);
        Self {
            version: Self::VERSION,
            resources,
            token: lease.token,
            fence: lease.fence.map(Fence::get),
            // The next owner trusts a lease for at most `ttl_ms`. After `extend_for`, more than the
            // ttl can be left, so write the longer of the two.
            ttl_ms: ttl.millis().max(left.as_millis() as u64),
            valid_until_ms: wall.saturating_add(left).as_millis().try_into().unwrap_or(0),
            probation,
        }
    }

    /// Returns the resource, the settings and the lease for the new owner.
    pub(crate) fn adopt(
        &self,
        config: Config,
        now: Instant,
        wall: Duration,
    ) -> Result<(String, Config, Lease), String> {
        let [resource] = &*self.resources else {
            return Err("an endpoint can only adopt a lock on one resource".into());
        };

        let config = config
            .with_short_ttl(Ttl::from_millis(self.ttl_ms).map_err(|error| error.to_string())?);
        let Some(lease) = self.lease(&config, now, wall) else {
            return Err(format!("the lease of {resource:?} has expired"));
        };
        Ok((resource.clone(), config, lease))
    }

    /// Returns the lease for a new owner, or `None` if it has expired. `config` must have the ttl
    /// `ttl_ms`.
    #[must_use]
    pub fn lease(&self, config: &Config, now: Instant, wall: Duration) -> Option<Lease> {
        let left = Duration::from_millis(self.valid_until_ms).saturating_sub(wall);
        // The two owners' wall clocks may differ, so subtract the drift margin again.
        let left = left.min(config.validity()).saturating_sub(config.drift().margin(config.ttl()));

        let fence = self.fence.and_then(Fence::new);
        let valid_until = now.saturating_add(left);
        (valid_until > now).then_some(Lease { token: self.token, fence, valid_until })
    }

    /// Ignores unknown fields, which a later version or the application may have added.
    fn from_fields(fields: Vec<(String, String)>, of_resources: &str) -> Option<Self> {
        let mut version = None;
        let mut token = None;
        let mut fence = None;
        let mut ttl = None;
        let mut until = None;
        let mut probation = 0;
        let mut resources = Vec::new();

        for (name, value) in fields {
            match &*name {
                "version" => version = value.parse().ok(),
                "token" => token = Token::from_hex(value.as_bytes()).ok(),
                "fence" => fence = Some(value.parse().ok()?),
                "ttl_ms" => ttl = value.parse().ok(),
                "valid_until_ms" => until = value.parse().ok(),
                "valid_until" => probation = Self::read_probation(&value)?,
                name if name == of_resources => resources.push(value),
                _ => {}
            }
        }

        Some(Self {
            version: version?,
            resources,
            token: token?,
            fence,
            ttl_ms: ttl?,
            valid_until_ms: until?,
            probation,
        })
    }
}

impl fmt::Display for LeaseText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MARK} version={} token={}", self.version, self.token.to_hex().escape_ascii())?;
        if let Some(fence) = self.fence {
            write!(f, " fence={fence}")?;
        }
        write!(f, " ttl_ms={} valid_until_ms={}", self.ttl_ms, self.valid_until_ms)?;
        if let Some(probation) = Self::write_probation(self.probation) {
            write!(f, " valid_until={probation}")?;
        }

        for name in &self.resources {
            f.write_str(" resource=")?;
            for byte in name.bytes() {
                if byte.is_ascii_graphic() && byte != b'%' {
                    f.write_char(byte.into())?;
                } else {
                    write!(f, "%{byte:02X}")?;
                }
            }
        }
        Ok(())
    }
}

/// Removes a byte order mark, and surrounding whitespace.
fn trim(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

/// Returns the strings and whole numbers of a JSON object, each with the name of its field.
fn json_fields(text: &str) -> Option<Vec<(String, String)>> {
    let mut name = String::new();
    let mut fields = Vec::new();
    let mut rest = text.strip_prefix('{')?.strip_suffix('}')?;
    let is_separator = |it: char| it.is_ascii_whitespace() || ",[]".contains(it);

    loop {
        rest = rest.trim_start_matches(is_separator);
        let (word, after) = rest.split_once(is_separator).unwrap_or((rest, ""));
        rest = match (word.as_bytes().first(), word) {
            (None, _) => return Some(fields),
            (Some(b':'), _) => {
                name = fields.pop().map(|(_, value)| value)?;
                &rest[1..]
            }
            // The fields of a nested object would pass for the lease's own.
            (Some(b'{'), _) => return None,
            (_, "null") => after,
            (Some(first), _) => {
                let (value, after) =
                    if *first == b'"' { json_string(&rest[1..])? } else { (word.into(), after) };
                fields.push((name.clone(), value));
                after
            }
        };
    }
}

/// Reads a string up to its closing quote, and returns it with the text after it.
fn json_string(text: &str) -> Option<(String, &str)> {
    let mut chars = text.chars();
    let mut units = Vec::new();
    loop {
        match chars.next()? {
            '"' => return Some((String::from_utf16(&units).ok()?, chars.as_str())),
            '\\' => units.push(match chars.next()? {
                'u' => u16::from_str_radix(&chars.by_ref().take(4).collect::<String>(), 16).ok()?,
                escape => b"\"\\/\x08\x0C\n\r\t"["\"\\/bfnrt".find(escape)?].into(),
            }),
            plain => units.extend_from_slice(plain.encode_utf16(&mut [0; 2])),
        }
    }
}
