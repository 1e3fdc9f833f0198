//! The interface of backup stores that are object storage.

use dunlin_storage::fs::Fs;
use std::io;

/// A file system whose files are objects: each appears atomically, once it is completely uploaded.
pub trait ObjectStorage: Fs {
    /// Writes an object with a multipart upload, regardless of its size.
    ///
    /// # Errors
    ///
    /// Fails if the path is invalid or a request to the object store fails.
    fn put_multipart(&self, path: &str, bytes: &'static [u8]) -> io::Result<()>;

    /// Returns those of the objects, none of them empty, whose content cannot be read. An object in an archive, such as
    /// S3 Glacier, is listed like any other.
    ///
    /// # Errors
    ///
    /// Fails if a path is invalid, or a request fails for another reason than that.
    fn unreadable(&self, paths: Vec<String>) -> io::Result<Vec<String>>;
}
