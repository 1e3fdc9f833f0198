//! Golden files: bytes that a release has written or sent, and that must stay readable (`docs/operating/upgrade.md`).
//!
//! `DUNLIN_WRITE_GOLDEN=1` creates the files that are missing. Nothing overwrites one that exists.

#![allow(clippy::disallowed_methods, reason = "golden files are real files")]

use std::io::ErrorKind;
use std::path::Path;

/// Instructions for a test that has found a difference from a golden file.
pub const FROZEN: &str = "Released formats are frozen, so do not replace the golden file. Undo the change, or add a \
    version: keep this file and the code that reads it, and create the new version's files with DUNLIN_WRITE_GOLDEN=1 \
    (design/compatibility.md)";

/// Returns the content of a golden file. A missing one is created from `content` if `DUNLIN_WRITE_GOLDEN` is set.
///
/// # Panics
///
/// Panics if the file is unreadable, or is missing and cannot or may not be created.
pub fn read_or_create(path: impl AsRef<Path>, content: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path = path.as_ref();
    match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error)
            if error.kind() == ErrorKind::NotFound && std::env::var_os("DUNLIN_WRITE_GOLDEN").is_some() =>
        {
            let bytes = content();
            std::fs::create_dir_all(path.parent().expect("a file has a directory"))
                .expect("the directory is writable");
            std::fs::write(path, &bytes).expect("the directory is writable");
            bytes
        }
        Err(error) => {
            panic!("{}: {error}. DUNLIN_WRITE_GOLDEN=1 creates the files of a new version", path.display())
        }
    }
}

/// Asserts that a golden file holds exactly `written`.
///
/// # Panics
///
/// Panics if it differs, and like [`read_or_create`].
pub fn assert_equal(path: impl AsRef<Path>, written: impl AsRef<[u8]>) {
    let (path, written) = (path.as_ref(), written.as_ref());
    let expected = read_or_create(path, || written.to_vec());
    let offset = expected.iter().zip(written).take_while(|(expected, written)| expected == written).count();
    assert!(expected == written, "{} differs from byte {offset} on. {FROZEN}", path.display());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The filter `golden` selects this test, so it also runs with `DUNLIN_WRITE_GOLDEN`.
    #[test]
    #[should_panic(expected = "Released formats are frozen")]
    fn existing_file_is_not_replaced() {
        assert_equal(
            concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/golden/schema.json"),
            "other content",
        );
    }
}
