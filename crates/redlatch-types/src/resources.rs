//! The names of locked resources.

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::sync::Arc;

use redlatch_core::internal::names::RUN_SEPARATOR;
use redlatch_core::wire::{Keys, KeysError};

/// One resource, or several that are locked together.
///
/// The name of a resource is its key on the nodes, so that Redlatch and other Redlock clients
/// respect each other's locks. Several resources must share a Redis Cluster slot: give their names
/// the same hash tag.
///
/// ```
/// # use redlatch_types::Resources;
/// let one: Resources = "report".into();
/// let two: Resources = ["{order:7}:stock", "{order:7}:invoice"].into();
/// assert_eq!(two.to_string(), "{order:7}:stock, {order:7}:invoice");
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct Resources(Arc<[Box<[u8]>]>);

impl Resources {
    /// Returns the names, in their original order.
    pub fn names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.0.iter().map(|name| &**name)
    }
}

/// For Redlatch's own drivers.
#[doc(hidden)]
impl Resources {
    /// Returns the name of the lock for one run of a job.
    pub fn of_run(job: &str, run: impl fmt::Display) -> Self {
        format!("{job}{RUN_SEPARATOR}{run}").into()
    }

    /// Returns the same resources, with `prefix` before each name.
    pub fn prefixed(&self, prefix: &[u8]) -> Self {
        if prefix.is_empty() {
            return self.clone();
        }
        Self(self.names().map(|name| [prefix, name].concat().into()).collect())
    }

    /// Strips the prefix that [`prefixed`](Self::prefixed) adds.
    pub fn without_prefix(&self, prefix: &[u8]) -> Self {
        self.names().map(|name| name.trim_prefix(prefix)).collect()
    }

    /// Returns the names as the keys of one lock.
    pub fn keys(&self) -> Result<Keys<'_>, KeysError> {
        let mut names: [&[u8]; Keys::MAX] = [b""; Keys::MAX];
        let count = self.0.len();
        let names = names.get_mut(..count).ok_or(KeysError::Count { count })?;
        for (slot, name) in names.iter_mut().zip(self.names()) {
            *slot = name;
        }
        Keys::new(names)
    }
}

/// Prints the names as text instead of bytes, because they appear in errors.
impl fmt::Debug for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names().map(String::from_utf8_lossy)).finish()
    }
}

impl fmt::Display for Resources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, name) in self.names().enumerate() {
            f.write_str(if index == 0 { "" } else { ", " })?;
            for c in String::from_utf8_lossy(name).chars() {
                // Escape control characters, which could manipulate the terminal.
                if c.is_control() { write!(f, "{}", c.escape_default())? } else { f.write_char(c)? }
            }
        }
        Ok(())
    }
}

impl From<&Self> for Resources {
    fn from(resources: &Self) -> Self {
        resources.clone()
    }
}

macro_rules! from_text {
    ($($text:ty),*) => { $(
        impl From<$text> for Resources {
            fn from(name: $text) -> Self {
                name.as_bytes().into()
            }
        }
    )* };
}

from_text!(&str, &String, String, Arc<str>, Cow<'_, str>);

impl<T: AsRef<[u8]>> From<&Vec<T>> for Resources {
    fn from(names: &Vec<T>) -> Self {
        names.iter().collect()
    }
}

impl From<&[u8]> for Resources {
    fn from(name: &[u8]) -> Self {
        Self([name.into()].into())
    }
}

impl<T: AsRef<[u8]>, const N: usize> From<[T; N]> for Resources {
    fn from(names: [T; N]) -> Self {
        names.iter().collect()
    }
}

impl<T: AsRef<[u8]>> From<Vec<T>> for Resources {
    fn from(names: Vec<T>) -> Self {
        names.iter().collect()
    }
}

impl<T: AsRef<[u8]>> FromIterator<T> for Resources {
    fn from_iter<I: IntoIterator<Item = T>>(names: I) -> Self {
        Self(names.into_iter().map(|name| name.as_ref().into()).collect())
    }
}
