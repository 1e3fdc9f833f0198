//! The inherent methods of a crate's types, and the calls of them whose receiver type is evident from the text.
//!
//! That is so for `Self::f` and `Type::f`, for `self.f()`, and for `x.f()` if all declarations `x: Type` in the
//! calling file agree on the type or, if it has none, all in the crate. Other calls are not seen.

use super::imports::ImportGraph;
use super::tokens::{is_identifier, product_tokens};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Smart pointers, through which a method call reaches the inner type.
const POINTERS: [&str; 4] = ["Arc", "Box", "Rc", "MutexGuard"];

/// The types with which each variable, parameter or field name is declared.
type Declarations<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// The expression before the dot or `::` of a call.
enum Receiver<'a> {
    Type(&'a str),
    Variable(&'a str),
}

/// The methods that one file defines and calls.
#[derive(Default)]
struct FileMethods<'a> {
    /// The functions in the inherent `impl` blocks of each type.
    defined: BTreeMap<&'a str, BTreeSet<&'a str>>,
    calls: Vec<(Receiver<'a>, &'a str)>,
    declarations: Declarations<'a>,
}

impl<'a> FileMethods<'a> {
    fn scan(text: &'a str) -> FileMethods<'a> {
        let tokens = product_tokens(text);
        let mut file = FileMethods::default();
        let mut depth = 0;
        // The enclosing `impl` block: its depth, its type, and whether it is inherent.
        let mut block = None;
        for at in 0..tokens.len() {
            let starts_item = at == 0 || matches!(tokens[at - 1], "{" | "}" | ";" | "]");
            match (&tokens[at..], block) {
                (["impl", head @ ..], None) if starts_item => {
                    block = implemented(head).map(|(name, is_inherent)| (depth, name, is_inherent));
                }
                (["{", ..], _) => depth += 1,
                (["}", ..], _) => {
                    depth -= 1;
                    block = block.filter(|(outside, ..)| *outside < depth);
                }
                (["fn", method, ..], Some((outside, name, true))) if depth == outside + 1 => {
                    file.defined.entry(name).or_default().insert(method);
                }
                (["Self", "::", method, ..] | ["self", ".", method, "(" | "::", ..], Some((_, name, _))) => {
                    file.calls.push((Receiver::Type(name), method));
                }
                ([name, "::", method, ..], _) if is_type(name) => {
                    file.calls.push((Receiver::Type(name), method))
                }
                ([name, ".", method, "(" | "::", ..], _) => {
                    file.calls.push((Receiver::Variable(name), method))
                }
                ([name, ":", rest @ ..], _) if *name != "self" => {
                    file.declarations.entry(name).or_default().extend(declared_type(rest));
                }
                _ => {}
            }
        }
        file.declarations.retain(|_, types| !types.is_empty());
        file
    }
}

/// The methods of the files of each crate, by its `src` directory.
pub struct MethodIndex<'a>(BTreeMap<&'a Path, BTreeMap<&'a Path, FileMethods<'a>>>);

impl<'a> MethodIndex<'a> {
    /// Scans those of `sources` that are modules in `graph`.
    pub fn new(graph: &ImportGraph<'a>, sources: &'a [(PathBuf, String)]) -> MethodIndex<'a> {
        let mut crates = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (path, text) in sources.iter().filter(|(path, _)| graph.contains_key(path.as_path())) {
            let src = path.ancestors().find(|above| above.ends_with("src")).expect("modules are below src");
            crates.entry(src).or_default().insert(path.as_path(), FileMethods::scan(text));
        }
        MethodIndex(crates)
    }

    /// Adds the method calls of the files that `is_checked` selects to `graph`.
    ///
    /// A file that adds methods to a type no longer depends on the type's definition for that. The methods of one
    /// type can thus be in several files, as long as they call each other in one direction.
    pub fn add_calls(&self, graph: &mut ImportGraph<'a>, is_checked: impl Fn(&Path) -> bool) {
        for files in self.0.values() {
            for (path, file) in files {
                graph.entry(path).or_default().retain(|_, items| {
                    items.retain(|item| !file.defined.contains_key(item));
                    !items.is_empty()
                });
            }
            for (from, to, method) in method_calls(files).into_iter().filter(|(from, ..)| is_checked(from)) {
                graph.entry(from).or_default().entry(to).or_default().insert(method);
            }
        }
    }

    /// Returns the types whose inherent methods are not all in one directory of their crate and below it, each
    /// with the directories. The files at the top of a crate count as a directory with nothing below it.
    pub fn spread_types(&self) -> Vec<(&'a str, BTreeSet<PathBuf>)> {
        let mut directories = BTreeMap::<_, BTreeSet<PathBuf>>::new();
        for (src, path, file) in
            self.0.iter().flat_map(|(src, all)| all.iter().map(move |(path, file)| (src, path, file)))
        {
            // `node.rs` belongs to `node/`, if there is such a directory.
            let own = Some(path.with_extension("")).filter(|own| own.is_dir());
            let directory = own.as_deref().or(path.parent()).and_then(|at| at.strip_prefix(src).ok());
            for name in file.defined.keys() {
                directories.entry((src, *name)).or_default().extend(directory.map(Path::to_owned));
            }
        }
        let is_together = |found: &BTreeSet<PathBuf>| {
            let top = found.first().filter(|top| !top.as_os_str().is_empty());
            found.len() == 1 || top.is_some_and(|top| found.iter().all(|other| other.starts_with(top)))
        };
        directories
            .into_iter()
            .filter(|(_, found)| !is_together(found))
            .map(|((_, name), found)| (name, found))
            .collect()
    }
}

/// Returns each call among the files of one crate: the calling file, the defining file and the method's name.
fn method_calls<'a>(files: &BTreeMap<&'a Path, FileMethods<'a>>) -> Vec<(&'a Path, &'a Path, &'a str)> {
    let mut definitions = BTreeMap::new();
    let mut in_crate = Declarations::new();
    for (path, file) in files {
        for (name, methods) in &file.defined {
            definitions.extend(methods.iter().map(|method| ((*name, *method), *path)));
        }
        for (variable, types) in &file.declarations {
            in_crate.entry(variable).or_default().extend(types);
        }
    }
    let mut found = Vec::new();
    for (from, file) in files {
        for (receiver, method) in &file.calls {
            let name = match receiver {
                Receiver::Type(name) => Some(name),
                Receiver::Variable(variable) => {
                    let types = file.declarations.get(variable).or_else(|| in_crate.get(variable));
                    types.filter(|types| types.len() == 1).and_then(BTreeSet::first)
                }
            };
            let to = name.and_then(|name| definitions.get(&(*name, *method)));
            found.extend(to.filter(|to| *to != from).map(|to| (*from, *to, *method)));
        }
    }
    found
}

fn is_type(token: &str) -> bool {
    token.starts_with(char::is_uppercase)
}

/// Returns the type of the `impl` block whose head starts `tokens`, and whether the block implements no trait.
fn implemented<'a>(tokens: &[&'a str]) -> Option<(&'a str, bool)> {
    let (mut depth, mut name, mut is_inherent, mut previous) = (0, None, true, "");
    for token in tokens.iter().copied().take_while(|token| !matches!(*token, "{" | "where")) {
        match token {
            "<" => depth += 1,
            ">" if previous != "-" => depth -= 1,
            "for" if depth == 0 => (name, is_inherent) = (None, false),
            _ if depth == 0 && is_type(token) => name = Some(token),
            _ => {}
        }
        previous = token;
    }
    Some((name?, is_inherent))
}

/// Returns the type that starts `tokens`, without references and smart pointers. Returns `None` for most
/// expressions, which follow the colon in a struct literal.
fn declared_type<'a>(tokens: &[&'a str]) -> Option<&'a str> {
    match tokens {
        ["&" | "mut" | "dyn" | "impl", rest @ ..] | ["'", _, ",", rest @ ..] | ["'", _, rest @ ..] => {
            declared_type(rest)
        }
        [pointer, "<", rest @ ..] if POINTERS.contains(pointer) => declared_type(rest),
        [module, "::", rest @ ..] if is_identifier(module) && !is_type(module) => declared_type(rest),
        [_, "::" | "(" | ".", ..] => None,
        [name, ..] if is_type(name) => Some(name),
        _ => None,
    }
}

#[test]
fn calls_are_found_only_if_the_receiver_type_is_evident() {
    let calls = |text: &str| {
        let log = "struct Store { log: Arc<Log> } impl<T: Fn() -> A> Log<T> { fn sync() {} } impl Io for Log { fn read() {} }";
        let files = [("log.rs", log), ("other.rs", text)];
        method_calls(&files.map(|(path, text)| (Path::new(path), FileMethods::scan(text))).into()).len()
    };
    for text in [
        "fn f() { Log::sync(); }",
        "impl Log { fn f(&self) { self.sync(); } }",
        "impl Drop for Log { fn drop(&mut self) { Self::sync(); } }",
        "fn f(journal: &'a mut Log) { journal.sync(); }",
        "fn f(store: Store) { store.log.sync(); }",
    ] {
        assert_eq!(calls(text), 1, "{text}");
    }
    for text in [
        "impl Store { fn f(&self) { self.sync(); } }",
        "fn f(log: File) { log.sync(); }",
        "fn f(log: File) { log.sync(); } fn g(log: Log) {}",
        "fn f(log: Log) { log.read(); open().sync(); }",
    ] {
        assert_eq!(calls(text), 0, "{text}");
    }
}

#[test]
fn methods_in_several_files_may_call_each_other_in_one_direction_only() {
    let cycles = |child: &str| {
        let parent = "mod sync; pub struct Log; impl Log { fn append(&self) { self.sync(); } }";
        let files = [("src/lib.rs", parent), ("src/sync.rs", child)]
            .map(|(path, text)| (path.into(), text.to_owned()));
        let mut graph = super::imports::import_graph(&files);
        MethodIndex::new(&graph, &files).add_calls(&mut graph, |_| true);
        super::cycles::describe_cycles(&graph, Path::new("src")).concat()
    };
    assert!(cycles("use super::Log; impl Log { fn sync(&self) {} }").is_empty());
    let expected = ["lib.rs -> sync.rs: sync", "sync.rs -> lib.rs: append"];
    assert_eq!(cycles("use super::Log; impl Log { fn sync(&self) { self.append(); } }"), expected);
}
