//! Reference-counted text that shares the buffer it was read from.

use bytes::Bytes;
use std::fmt;
use std::ops::Deref;
use std::str::Utf8Error;

/// UTF-8 text in a reference-counted buffer: cheap to clone, and created from received bytes without copying.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct SharedText(Bytes);

impl SharedText {
    /// Wraps `bytes` as text without copying.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not valid UTF-8.
    pub fn from_utf8(bytes: Bytes) -> Result<SharedText, Utf8Error> {
        std::str::from_utf8(&bytes)?;
        Ok(SharedText(bytes))
    }

    /// Returns the text as a byte slice.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the underlying shared buffer.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

impl Deref for SharedText {
    type Target = str;

    fn deref(&self) -> &str {
        std::str::from_utf8(&self.0).expect("every constructor guarantees valid UTF-8")
    }
}

impl AsRef<str> for SharedText {
    fn as_ref(&self) -> &str {
        self
    }
}

impl From<String> for SharedText {
    fn from(text: String) -> SharedText {
        SharedText(text.into())
    }
}

impl From<&str> for SharedText {
    fn from(text: &str) -> SharedText {
        SharedText(Bytes::copy_from_slice(text.as_bytes()))
    }
}

impl From<SharedText> for String {
    fn from(text: SharedText) -> String {
        (*text).to_owned()
    }
}

impl fmt::Display for SharedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self)
    }
}

impl fmt::Debug for SharedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

impl PartialEq<str> for SharedText {
    fn eq(&self, other: &str) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl PartialEq<&str> for SharedText {
    fn eq(&self, other: &&str) -> bool {
        self == *other
    }
}
