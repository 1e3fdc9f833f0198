//! The declarations of the types in the stable encoding, where the position of a field or variant is its identity.
//!
//! A golden file does not notice that two fields with equal values have changed places, or two variants that it lacks.
//! `stored_types.txt` therefore has a line with the file and the declaration of each such type.

use crate::fail_if_any;
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use xtask::process::root;

/// Returns the tokens that can affect an encoding, each after a space.
fn significant(tokens: TokenStream) -> String {
    let mut text = String::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) => {
                let inner = significant(group.stream());
                match group.delimiter() {
                    // Doc comments have become attributes.
                    Delimiter::Bracket if inner.starts_with(" doc =") || inner == " default" => {}
                    Delimiter::Parenthesis if inner == " crate" || inner == " super" => {}
                    delimiter => text += &format!(" {delimiter:?}({inner})"),
                }
            }
            TokenTree::Ident(word) if word == "pub" => {}
            TokenTree::Punct(sign) if matches!(sign.as_char(), ',' | '#') => {}
            other => text += &format!(" {other}"),
        }
    }
    text
}

fn declares(source: &str, declaration: &str) -> bool {
    let normalise = |text: &str| significant(text.parse().expect("the text is Rust"));
    normalise(source).contains(&normalise(declaration))
}

#[test]
fn stored_types_keep_their_fields_and_variants() {
    let is_changed = |line: &&str| {
        let (file, declaration) = line.split_once(": ").expect("a line has a file and a declaration");
        let source = std::fs::read_to_string(root().join("crates").join(file)).unwrap_or_default();
        !declares(&source, declaration)
    };
    fail_if_any(
        "these types are part of a frozen format (design/compatibility.md): change their lines in \
         stored_types.txt only if they were moved or renamed, or together with the version of the format",
        include_str!("stored_types.txt").lines().filter(is_changed).map(str::to_owned).collect(),
    );
}

#[test]
fn comments_and_visibility_are_not_compared() {
    let source = "pub struct A {\n    /// First.\n    pub(crate) a: u8,\n    b: u8,\n}";
    assert!(declares(source, "struct A { a: u8, b: u8 }"));
    for other in ["struct A { b: u8, a: u8 }", "struct A { a: u8, b: u16 }", "struct A { a: u8 }"] {
        assert!(!declares(source, other), "{other}");
    }
}
