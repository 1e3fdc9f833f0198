//! Programs of others that some tests need.

use std::process::Command;

/// Whether this line of the shell succeeds here. If not, the test is to skip itself, which is said; or fails, where
/// `DUNLIN_REQUIRE_TOOLS` is set.
pub fn works(line: &str) -> bool {
    let works = Command::new("sh").args(["-c", line]).output().is_ok_and(|output| output.status.success());
    if !works {
        assert!(
            std::env::var_os("DUNLIN_REQUIRE_TOOLS").is_none(),
            "DUNLIN_REQUIRE_TOOLS is set and `{line}` fails"
        );
        eprintln!("SKIPPED: `{line}` fails here");
    }
    works
}
