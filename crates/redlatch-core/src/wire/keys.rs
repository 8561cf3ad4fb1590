//! Names of resources, and the keys that stand for them.

use core::fmt;
use core::time::Duration;

use crate::names::{COPY_SUFFIX, FENCE, OWN_PREFIX, RUN_SEPARATOR};

/// The key in which the restart guard stores the node's last known `run_id`. The application's
/// name, if any, is appended after a colon.
pub const MARKER: &[u8] = b"redlatch:run_id";
/// The key that keeps a node with a restart guard from voting while the key exists. The
/// application's name, if any, is appended after a colon.
pub const QUARANTINE: &[u8] = b"redlatch:quarantine";

/// How long a node keeps a client's name, which shows operators who holds a lock.
pub const CLIENT_NAME_RETENTION: Duration = Duration::from_hours(24);

const MAX_KEYS: usize = 8;

/// The keys of one lock: one resource, or several that are locked together, all or none on each
/// node.
///
/// A resource's name is its key, byte for byte, so that other Redlock clients and this one exclude
/// each other. Several keys must be in one Redis Cluster slot, because one script handles them all.
///
/// ```
/// use redlatch_core::wire::Keys;
///
/// let one = Keys::new(&[b"report"])?;
/// let two = Keys::new(&[b"{order:7}:stock", b"{order:7}:invoice"])?;
/// assert!(Keys::new(&[b"stock", b"invoice"]).is_err());
/// # Ok::<(), redlatch_core::wire::KeysError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys<'a> {
    names: [&'a [u8]; MAX_KEYS],
    len: usize,
}

impl<'a> Keys<'a> {
    /// The most keys of one lock.
    pub const MAX: usize = MAX_KEYS;
    /// The longest name of a resource, in bytes.
    pub const MAX_NAME: usize = 1024;

    /// Creates the keys for `resources`.
    ///
    /// # Errors
    /// [`KeysError`] if:
    ///
    /// - there are no resources, or more than [`Keys::MAX`];
    /// - a name is empty, is longer than [`Keys::MAX_NAME`], or appears twice;
    /// - a name begins with the prefix that is reserved for Redlatch's own keys;
    /// - the names are not all in one cluster slot.
    pub fn new(resources: &[&'a [u8]]) -> Result<Self, KeysError> {
        if resources.is_empty() || resources.len() > Self::MAX {
            return Err(KeysError::Count { count: resources.len() });
        }
        let mut names: [&'a [u8]; MAX_KEYS] = [b""; MAX_KEYS];
        for (index, &name) in resources.iter().enumerate() {
            if name.is_empty() || name.len() > Self::MAX_NAME {
                return Err(KeysError::Length { index, len: name.len() });
            }
            if name.starts_with(OWN_PREFIX) {
                return Err(KeysError::Reserved { index });
            }
            if names[..index].contains(&name) {
                return Err(KeysError::Duplicate { index });
            }
            if index > 0 {
                let (slot, first) = (slot(name), slot(resources[0]));
                if slot != first {
                    return Err(KeysError::Slots { index, slot, first });
                }
            }
            names[index] = name;
        }
        Ok(Self { names, len: resources.len() })
    }

    /// Returns the names, in the order in which they were given.
    #[must_use]
    pub fn names(&self) -> &[&'a [u8]] {
        &self.names[..self.len]
    }

    /// Checks that every name has a fence key in its slot. A name with a `}` but no hash tag has
    /// none.
    ///
    /// # Errors
    /// [`KeysError::FenceSlot`] otherwise.
    pub fn check_fence_keys(&self) -> Result<(), KeysError> {
        match self.names().iter().position(|name| OwnKey::of(FENCE, name).is_none()) {
            Some(index) => Err(KeysError::FenceSlot { index }),
            None => Ok(()),
        }
    }

    /// Returns `true` if every name has its own queue in its slot. `{b}` does not: it would share
    /// the queue of `b`.
    pub(super) fn have_queues(&self) -> bool {
        self.names().iter().all(|name| match hash_tag(name) {
            Some(tag) => tag.len() + 2 < name.len(),
            None => !name.contains(&b'}'),
        })
    }
}

/// One of Redlatch's own keys for a resource, such as its fence key or its queue key. The key is
/// the concatenation of `parts`.
pub(super) struct OwnKey<'a> {
    parts: [&'a [u8]; 5],
}

impl<'a> OwnKey<'a> {
    /// Returns the key with `prefix` for `name`, which must be in the same cluster slot as `name`.
    ///
    /// If `name` has no hash tag, it is wrapped in braces and so becomes the key's hash tag.
    /// Returns `None` if such a name contains a `}`, which would end the tag too early.
    pub(super) fn of(prefix: &'a [u8], name: &'a [u8]) -> Option<Self> {
        if hash_tag(name).is_some() {
            Some(Self { parts: [prefix, name, b"", b"", b""] })
        } else if name.contains(&b'}') {
            None
        } else {
            Some(Self { parts: [prefix, b"{", name, b"}", b""] })
        }
    }

    /// Returns the key for the copy of a job's mark, if `name` identifies a run.
    ///
    /// A node checks each key of a script against the user's permissions, so this key begins with
    /// `name`: any pattern that allows all runs of a job allows it too. A run without a name
    /// gets no copy, because its user may be allowed only that one key.
    pub(super) fn of_copy(name: &'a [u8]) -> Option<Self> {
        let suffix = COPY_SUFFIX.as_bytes();
        if !name.contains(&RUN_SEPARATOR.as_bytes()[0]) {
            None
        } else if hash_tag(name).is_some() {
            Some(Self { parts: [name, suffix, b"", b"", b""] })
        } else if name.contains(&b'{') || name.contains(&b'}') {
            None
        } else {
            Some(Self { parts: [name, suffix, b"{", name, b"}"] })
        }
    }

    pub(super) fn len(&self) -> usize {
        self.parts.iter().map(|part| part.len()).sum()
    }

    /// Writes the key into `buffer`, which must be `self.len()` bytes long.
    pub(super) fn write(&self, mut buffer: &mut [u8]) {
        for part in self.parts {
            let (head, tail) = buffer.split_at_mut(part.len());
            head.copy_from_slice(part);
            buffer = tail;
        }
    }
}

/// Returns the text between the first `{` and the next `}`, unless it is empty. Redis Cluster
/// hashes only this part of a key.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let start = key.iter().position(|&byte| byte == b'{')? + 1;
    let len = key[start..].iter().position(|&byte| byte == b'}')?;
    (len > 0).then(|| &key[start..start + len])
}

/// Returns the Redis Cluster slot of `key`.
#[must_use]
pub fn slot(key: &[u8]) -> u16 {
    crc16(hash_tag(key).unwrap_or(key)) % 16_384
}

/// CRC-16/XMODEM, as the Redis Cluster specification requires.
fn crc16(bytes: &[u8]) -> u16 {
    let mut crc = 0_u16;
    for &byte in bytes {
        crc ^= u16::from(byte) << 8;
        for _ in 0..8 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
        }
    }
    crc
}

/// The resources cannot be locked together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeysError {
    /// There are no resources, or more than `Keys::MAX`.
    Count {
        /// How many were given.
        count: usize,
    },
    /// A name is empty or too long.
    Length {
        /// The index of the name, from 0.
        index: usize,
        /// Its length in bytes.
        len: usize,
    },
    /// A name begins with `redlatch:`, as the names of the library's own keys do.
    Reserved {
        /// The index of the name, from 0.
        index: usize,
    },
    /// A name appears twice.
    Duplicate {
        /// The index of the duplicate, from 0.
        index: usize,
    },
    /// A name is in another slot than the first.
    Slots {
        /// The index of the name, from 0.
        index: usize,
        /// Its slot.
        slot: u16,
        /// The first name's slot.
        first: u16,
    },
    /// A fence was requested, but this name cannot have a fence key in its own slot.
    FenceSlot {
        /// The index of the name, from 0.
        index: usize,
    },
}

impl fmt::Display for KeysError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Count { count } => {
                write!(
                    f,
                    "{count} resources were named; a lock takes 1 to {}: lock one name that stands for all of them, \
                 or several groups in sorted order",
                    Keys::MAX
                )
            }
            Self::Length { index, len } => write!(
                f,
                "the name of resource {} has {len} bytes; it must have 1 to {}",
                index + 1,
                Keys::MAX_NAME
            ),
            Self::Reserved { index } => write!(
                f,
                "the name of resource {} begins with `redlatch:`, which is kept for the library's own \
                 keys; choose another",
                index + 1
            ),
            Self::Duplicate { index } => {
                write!(f, "resource {} was named before; name each one once", index + 1)
            }
            Self::Slots { index, .. } => write!(
                f,
                "resource {} needs the same hash tag as the first, a part in braces, as in \
                 {{order:7}}:stock and {{order:7}}:invoice; that holds on every server, so that \
                 the lock would also fit into one slot of a cluster",
                index + 1
            ),
            Self::FenceSlot { index } => write!(
                f,
                "the name of resource {} has a closing brace but no hash tag, so no key for its \
                 fence can share its slot: give it a hash tag, as in {{order:7}}:stock, take the \
                 brace out, or lock it without a fence",
                index + 1
            ),
        }
    }
}

impl core::error::Error for KeysError {}
