//! Project rules that neither the compiler nor clippy can check, enforced as tests.
//!
//! Each rule comes from ARCHITECTURE.md or CONTRIBUTING.md, and its failure message restates it.

#![allow(clippy::disallowed_methods, reason = "the rules read the repository")]

mod cycles;
mod dependencies;
mod imports;
mod methods;
mod names;
mod stored_types;
mod tokens;

use cargo_metadata::{Metadata, MetadataCommand};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

const FILE_LINES_MAX: usize = 800;
const FUNCTION_LINES_MAX: usize = 70;

// Each of these takes seconds to compute, so the tests share them.
static METADATA: LazyLock<Metadata> = LazyLock::new(metadata);
static SOURCES: LazyLock<Vec<(PathBuf, String)>> = LazyLock::new(sources);
static IMPORTS: LazyLock<imports::ImportGraph<'static>> = LazyLock::new(|| imports::import_graph(&SOURCES));
static METHODS: LazyLock<methods::MethodIndex<'static>> =
    LazyLock::new(|| methods::MethodIndex::new(&IMPORTS, &SOURCES));

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("xtask/ is a subdirectory of the workspace")
        .to_owned()
}

/// Returns cargo metadata for the host platform only; those packages are already present, so nothing is
/// downloaded.
fn metadata() -> Metadata {
    let version = std::process::Command::new("rustc").arg("-vV").output().expect("rustc runs").stdout;
    let version = String::from_utf8(version).expect("rustc prints UTF-8");
    let host =
        version.lines().find_map(|line| line.strip_prefix("host: ")).expect("rustc prints its host triple");
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .other_options(["--locked", "--offline", "--filter-platform", host].map(str::to_owned).to_vec())
        .exec()
        .expect("cargo metadata succeeds")
}

/// Returns the path and text of every Rust file in the workspace's own crates.
fn sources() -> Vec<(PathBuf, String)> {
    let all = sources_in(&["crates", "tests", "xtask"]);
    assert!(all.len() > 50, "too few source files were found");
    all
}

fn sources_in(directories: &[&str]) -> Vec<(PathBuf, String)> {
    fn walk(dir: &Path, out: &mut Vec<(PathBuf, String)>) {
        let mut entries: Vec<_> = std::fs::read_dir(dir)
            .expect("the directory is readable")
            .map(|e| e.expect("entry").path())
            .collect();
        entries.sort();
        for path in entries {
            if path.is_dir() {
                if path.file_name().is_some_and(|n| n != "target") {
                    walk(&path, out);
                }
            } else if path.extension().is_some_and(|e| e == "rs") {
                out.push((path.clone(), std::fs::read_to_string(&path).expect("sources are UTF-8")));
            }
        }
    }
    let mut out = Vec::new();
    directories.iter().for_each(|directory| walk(&root().join(directory), &mut out));
    out
}

fn fail_if_any(rule: &str, found: Vec<String>) {
    assert!(found.is_empty(), "{rule}\n  {}", found.join("\n  "));
}

#[test]
fn files_are_not_too_long() {
    let long = sources()
        .into_iter()
        .map(|(path, text)| (path, text.lines().count()))
        .filter(|(_, lines)| *lines > FILE_LINES_MAX)
        .map(|(path, lines)| format!("{}: {lines} lines", path.display()))
        .collect();
    fail_if_any("a file may have at most 800 lines: split it by concept", long);
}

/// Returns the name and line count of each function before a file's tests. Relies on rustfmt closing a body
/// at the function's indentation.
fn functions(text: &str) -> Vec<(String, usize)> {
    let text = text.split("\nmod tests {").next().unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let function = |(at, line): (usize, &&str)| {
        let (before, after) = line.split_once("fn ")?;
        let indent = before.len() - before.trim_start().len();
        let is_head = before.split_whitespace().all(|token| {
            token.starts_with("pub") || ["const", "async", "unsafe", "in", "crate)"].contains(&token)
        });
        let name = after.split(['(', '<']).next().filter(|_| is_head)?;
        // A declaration without a body ends in a semicolon.
        let body = lines[at..].iter().position(|line| line.ends_with('{') || line.ends_with([';', '}']))?;
        let end = format!("{}}}", " ".repeat(indent));
        let length = lines[at..].iter().position(|line| *line == end)? + 1;
        lines[at + body].ends_with('{').then(|| (name.to_owned(), length))
    };
    lines.iter().enumerate().filter_map(function).collect()
}

#[test]
fn functions_are_not_too_long() {
    let product = sources().into_iter().filter(|(path, _)| {
        let path = path.to_string_lossy();
        path.contains("/src/") && !path.contains("/tests") && !path.ends_with("tests.rs")
    });
    let crates = root().join("crates");
    let named = |(path, text): (PathBuf, String)| {
        let file = path.strip_prefix(&crates).unwrap_or(&path).display().to_string().replace("/src", "");
        functions(&text).into_iter().map(move |(name, lines)| (format!("{file} {name}"), lines))
    };
    let long = product.flat_map(named).filter(|(_, lines)| *lines > FUNCTION_LINES_MAX);
    fail_if_any(
        "a function may have at most 70 lines: split it",
        long.map(|(name, lines)| format!("{name}: {lines} lines")).collect(),
    );
}

#[test]
fn imports_have_no_cycles() {
    assert!(IMPORTS.len() > 500, "too few modules were found");
    fail_if_any(
        "imports among files must not form a cycle: move the shared code to a module below both",
        cycles::describe_cycles(&IMPORTS, &root()).concat(),
    );
}

#[test]
fn modules_of_the_types_are_layered() {
    let sources = sources_in(&["crates/core/types"]);
    let modules = cycles::among_modules(&imports::import_graph(&sources));
    assert!(modules.len() > 20, "too few modules were found");
    fail_if_any(
        "the modules of dunlin-types, each with its directory, must not form a cycle",
        cycles::describe_cycles(&modules, &root()).concat(),
    );
}

/// Modules whose files call each other because they follow a recursive grammar.
const RECURSIVE_MODULES: &[&str] = &["query/cql/src/syntax/parser", "query/cql/src/expression"];

#[test]
fn method_calls_have_no_cycles() {
    let mut graph = IMPORTS.clone();
    let crates = root().join("crates");
    let is_exempt = |file: &Path| {
        let module = file.with_extension("");
        RECURSIVE_MODULES.iter().any(|listed| module.starts_with(crates.join(listed)))
    };
    METHODS.add_calls(&mut graph, |file| !is_exempt(file));
    fail_if_any(
        "method calls and imports among files must not form a cycle: move the shared methods to a file below both",
        cycles::describe_cycles(&graph, &root()).concat(),
    );
}

/// Directories that may have methods of `Coordinator`. It is the one handle through which callers read and write,
/// and each path needs most of its fields.
const COORDINATOR_DIRECTORIES: &[&str] = &["coordinator", "read", "write", "batch"];

#[test]
fn methods_of_a_type_are_in_one_directory() {
    let mut spread = METHODS.spread_types();
    let is_listed = |found: &PathBuf| COORDINATOR_DIRECTORIES.iter().any(|listed| found.starts_with(listed));
    spread.retain(|(name, found)| *name != "Coordinator" || !found.iter().all(is_listed));
    fail_if_any(
        "the inherent methods of a type must be in one directory: elsewhere, use a function or another type",
        spread.iter().map(|(name, found)| format!("{name} in {found:?}")).collect(),
    );
}

#[test]
fn public_functions_have_a_caller() {
    let sources = sources_in(&["crates", "tests", "xtask", "bench", "fuzz"]);
    let is_end = |c: char| !c.is_alphanumeric() && c != '_';
    let mut named: BTreeMap<&str, usize> = BTreeMap::new();
    // A hidden line of a documentation example is code.
    let is_code = |line: &&str| {
        !line.starts_with("//") || line.get(3..).is_some_and(|rest| rest.starts_with(" # dunlin_"))
    };
    let code = sources.iter().flat_map(|(_, text)| text.lines()).map(str::trim_start).filter(is_code);
    for identifier in code.flat_map(|line| line.split(is_end)) {
        *named.entry(identifier).or_default() += 1;
    }
    let mut found = Vec::new();
    // The client library's callers are outside this workspace.
    for (path, text) in
        sources.iter().filter(|(path, _)| !path.starts_with(root().join("crates/tools/client")))
    {
        let public = text.lines().filter(|line| line.trim_start().starts_with("pub "));
        let names = public.filter_map(|line| line.split_once(" fn ")?.1.split(is_end).next());
        found.extend(names.filter(|name| named[name] == 1).map(|name| format!("{}: {name}", path.display())));
    }
    fail_if_any("these public functions have no caller: remove them", found);
}

/// Allowed number of `as` casts to 32 bits or fewer in each crate that stores or moves data. These counts may
/// only decrease.
const NARROWING_CASTS: &[(&str, usize)] = &[
    ("types", 4),
    ("ring", 0),
    ("gossip", 0),
    ("storage", 21),
    ("transport", 2),
    ("ranges", 0),
    ("replication", 9),
    ("repair", 5),
    ("cluster", 2),
    ("store", 0),
    ("query", 0),
    ("frontend", 0),
    ("cas", 0),
    ("watch", 0),
    ("node", 0),
    ("server", 0),
];

#[test]
fn narrowing_casts_do_not_increase() {
    let mut found = Vec::new();
    for (name, allowed) in NARROWING_CASTS {
        let sources = sources_in(&[&format!("crates/dunlin-{name}/src")]);
        let product =
            sources.iter().filter(|(path, _)| !path.iter().any(|part| part == "tests" || part == "tests.rs"));
        let code = product.filter_map(|(_, text)| text.split("\nmod tests {").next());
        let is_narrow =
            |to: &&str| ["u8", "u16", "u32", "i8", "i16", "i32"].iter().any(|narrow| to.starts_with(narrow));
        let casts = code.flat_map(|code| code.split(" as ").skip(1)).filter(is_narrow).count();
        if casts != *allowed {
            found.push(format!("dunlin-{name}: {casts}, not {allowed}"));
        }
    }
    fail_if_any(
        "`as` truncates silently: use `try_from`, and lower NARROWING_CASTS for each cast removed",
        found,
    );
}

#[test]
fn simulator_lists_every_buggify_point() {
    let sources = sources_in(&["crates"]);
    let support = ["dunlin-sim", "dunlin-testkit"].map(|name| root().join("crates").join(name));
    let product = sources.iter().filter(|(path, _)| !support.iter().any(|support| path.starts_with(support)));
    let points = product.flat_map(|(_, text)| text.split(concat!(".bugg", "ify(\"")).skip(1));
    let marked: BTreeSet<&str> = points.filter_map(|rest| rest.split('"').next()).collect();
    let (_, list) = sources
        .iter()
        .find_map(|(_, text)| text.split_once("pub const BUGGIFY_POINTS"))
        .expect("the simulator's list of buggify points exists");
    let known = list.split("\n];").next().unwrap_or_default().split('"').skip(1).step_by(2).collect();
    assert_eq!(marked, known, "the simulator's BUGGIFY_POINTS must list exactly the buggify points");
}

#[test]
fn every_select_is_biased() {
    let mut found = Vec::new();
    for (path, text) in sources() {
        let needle = concat!("select", "! {");
        for (at, _) in text.match_indices(needle) {
            let body = text[at + needle.len()..].trim_start();
            if !body.starts_with("biased;") {
                let line = text[..at].lines().count();
                found.push(format!("{}:{line}", path.display()));
            }
        }
    }
    fail_if_any(
        "every select! must start with `biased;`: random branch order breaks deterministic replay",
        found,
    );
}

#[test]
fn files_are_accessed_only_through_the_fs_trait() {
    // I/O boundary code that never runs in the simulator, and tests.
    let allowed = [
        "crates/core/storage/src/fs/",
        "crates/core/transport/src/certs",
        "crates/core/transport/src/quic",
        "crates/query/query/src/auth/secret.rs",
        "crates/node/server/src/config",
        "crates/node/server/src/process",
        "crates/node/server/src/observability/log.rs",
        "crates/node/server/src/observability/process_metrics.rs",
        "crates/node/server/src/admin/http",
        "crates/tools/check/src/real/nodes.rs",
        "crates/tools/cli/",
        "crates/tools/migrate/",
        "crates/tools/nodetool/",
        "crates/node/admin/src/client/",
        "crates/testing/sim/src/cli/",
        "crates/tools/terminal/",
        "crates/testing/testkit/src/golden.rs",
        "tests/",
        "xtask/",
    ];
    let mut found = Vec::new();
    for (path, text) in sources() {
        let relative = path.strip_prefix(root()).expect("below the root").to_string_lossy().into_owned();
        if allowed.iter().any(|prefix| relative.starts_with(prefix))
            || relative.contains("/tests/")
            || relative.contains("/examples/")
        {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
        for (number, line) in code.lines().enumerate() {
            let line = line.trim_start();
            if !line.starts_with("//") && (line.contains("std::fs") || line.contains("tokio::fs")) {
                found.push(format!("{relative}:{}", number + 1));
            }
        }
    }
    fail_if_any("use std::fs only behind the Fs trait (dunlin_storage::fs)", found);
}

#[test]
fn no_stubs_or_ignored_tests() {
    let marks = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("#[", "ignore"),
        concat!("FIX", "ME"),
        concat!("XX", "X"),
    ];
    let slow =
        ["check", "nightly"].map(|task| format!("#[{} = \"slow: run by `cargo xtask {task}`\"]", "ignore"));
    let mut found = Vec::new();
    for (path, text) in sources() {
        for (number, line) in text.lines().enumerate() {
            if marks.iter().any(|mark| line.contains(mark))
                && !slow.iter().any(|allowed| line.trim() == allowed)
            {
                found.push(format!("{}:{}: {}", path.display(), number + 1, line.trim()));
            }
        }
    }
    fail_if_any("stubs and ignored tests are not allowed, except slow tests that a task runs", found);
}

/// bincode omits a skipped field and silently reads the next one in its place, and it cannot read tagged or
/// flattened types. Types deserialised through another type (`from`) are exempt, because that type omits the
/// skipped fields.
#[test]
fn internode_types_have_no_serde_attributes_that_break_bincode() {
    let crates = ["types", "ring", "gossip", "transport", "replication", "repair", "storage", "cluster"];
    let mut found = Vec::new();
    for (path, text) in sources() {
        let place = path.strip_prefix(root().join("crates")).unwrap_or(&path).display().to_string();
        // `node.toml` is TOML, and is never sent.
        let is_toml = place == "core/cluster/src/identity.rs";
        if is_toml || !crates.iter().any(|name| place.starts_with(&format!("dunlin-{name}/"))) {
            continue;
        }
        for item in text.split("\n\n") {
            let attributes = item.lines().filter(|line| line.trim_start().starts_with("#[serde("));
            let is_read_through_another =
                item.contains("#[serde(from = ") || item.contains("#[serde(try_from = ");
            for line in attributes {
                let tokens = line.split(|c: char| !c.is_alphanumeric() && c != '_');
                let wrong = |token: &str| {
                    ["flatten", "tag", "untagged"].contains(&token) || token.starts_with("skip")
                };
                if tokens.into_iter().any(wrong) && !is_read_through_another {
                    found.push(format!("{place}: {}", line.trim()));
                }
            }
        }
    }
    fail_if_any("types sent between nodes must have no skipped, flattened or tagged fields", found);
}

#[test]
fn every_target_has_a_crate_level_doc_comment() {
    let mut found = Vec::new();
    for package in METADATA.workspace_packages() {
        for target in &package.targets {
            let text = std::fs::read_to_string(&target.src_path).expect("targets have a source");
            if !text.starts_with("//!") {
                found.push(target.src_path.to_string());
            }
        }
        if package.rust_version.is_none() || package.license.as_deref() != Some("Apache-2.0") {
            found.push(format!("{}: rust-version and license must come from the workspace", package.name));
        }
    }
    fail_if_any("every target must start with a doc comment that states its purpose", found);
}

#[test]
fn lint_exceptions_give_a_reason() {
    let mut found = Vec::new();
    for (path, text) in sources() {
        let lines: Vec<&str> = text.lines().collect();
        for (number, line) in lines.iter().enumerate() {
            if !line.contains(concat!("allow(clippy::", "disallowed")) {
                continue;
            }
            let near = &lines[number.saturating_sub(3)..(number + 2).min(lines.len())];
            if !near.iter().any(|l| l.contains("reason") || l.trim_start().starts_with("//")) {
                found.push(format!("{}:{}", path.display(), number + 1));
            }
        }
    }
    fail_if_any("every exception to the clippy ban list must give a reason", found);
}

/// Returns the text between the bracket at the start of `text` and its match, omitting string literals and
/// nested brackets.
fn arguments(text: &str) -> String {
    let (mut out, mut depth, mut quoted, mut escaped) = (String::new(), 0_u32, false, false);
    for c in text.chars() {
        match c {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' => quoted = !quoted,
            _ if quoted => {}
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth == 1 => break,
            ')' | ']' | '}' => depth -= 1,
            _ if depth == 1 => out.push(c),
            _ => {}
        }
    }
    out
}

#[test]
fn log_fields_do_not_shadow_built_in_json_fields() {
    let taken = ["timestamp", "level", "target", "message", "span", "spans"];
    let fields = |event: &str| -> Vec<String> {
        let names = event.split(',').map(|field| field.split('=').next().unwrap_or_default());
        names.map(|name| name.trim().trim_start_matches(['%', '?']).to_owned()).collect()
    };
    let tried = fields(&arguments(r#"(target = %f(a, b), ?level, x = "y, span", "a \", message"); z"#));
    assert_eq!(tried, ["target", "level", "x", ""]);
    let (mut found, mut events) = (Vec::new(), 0);
    for (path, text) in sources() {
        for level in ["trace", "debug", "info", "warn", "error"] {
            let needle = format!("{level}!(");
            for (at, _) in text.match_indices(&needle) {
                events += 1;
                let event = arguments(&text[at + needle.len() - 1..]);
                if fields(&event).iter().any(|name| taken.contains(&name.as_str())) {
                    found.push(format!("{}:{}", path.display(), text[..at].matches('\n').count() + 1));
                }
            }
        }
    }
    assert!(events > 100, "too few log statements were found");
    fail_if_any(
        "these field names are reserved in JSON log lines: timestamp, level, target, message, span",
        found,
    );
}
