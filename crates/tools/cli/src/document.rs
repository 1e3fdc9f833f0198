//! The option by which a subcommand names a member of a document.

use clap::builder::ArgPredicate;
use clap::{Arg, Args};

/// The default table of a subcommand that works on documents.
pub const DOCUMENTS_TABLE: &str = "dunlin.docs";

/// The member of a document that a subcommand reads or writes.
#[derive(Args, Debug)]
pub struct MemberArgs {
    /// Only this member of a document, such as /cart/milk; the default table is then dunlin.docs
    #[arg(id = "member", long = "member", value_name = "POINTER", value_parser = pointer_argument)]
    pub pointer: Option<String>,
}

/// Gives `--table` the default of documents if there is a `--member`.
pub fn default_for_member(table: Arg) -> Arg {
    table.default_value_if("member", ArgPredicate::IsPresent, DOCUMENTS_TABLE)
}

/// Parses a JSON pointer (RFC 6901). The empty one is rejected: an unset shell variable must not name a whole document.
pub fn pointer_argument(text: &str) -> Result<String, &'static str> {
    if !text.starts_with('/') {
        return Err(
            "expected a slash before each name, as in /cart/milk; within a name, write ~1 for / and ~0 for ~",
        );
    }
    Ok(text.to_owned())
}
