//! The modules of all libraries and binaries, with what each defines, imports and names.
//!
//! Modules, imports, types and functions that are compiled only for tests are left out.

use crate::repository::Sources;
use proc_macro2::TokenTree;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use syn::ext::IdentExt;
use syn::parse::{ParseStream, Parser};
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, Ident, Item, Token, UseTree, Visibility};

/// The segments of a Rust path.
pub type Segments = Vec<String>;

/// The modules of a library or binary, by their path from its root.
pub type Crate<'a> = BTreeMap<Segments, Module<'a>>;

/// One module, without its children.
pub struct Module<'a> {
    pub file: &'a Path,
    /// Paths of `use` declarations, by the name that they bind.
    pub imports: BTreeMap<String, Segments>,
    /// Paths in the code and in private imports.
    pub paths: BTreeSet<Segments>,
    /// Names of the types and traits that are defined here.
    pub types: Vec<String>,
    /// Names of the types that have inherent methods here.
    pub implemented: BTreeSet<String>,
}

/// Parses each library and binary in `sources`. Panics on a syntax error, or if a module's file is missing.
pub fn parse_crates(sources: &Sources) -> Vec<Crate<'_>> {
    let is_root = |path: &Path| {
        path.ends_with("lib.rs") || path.ends_with("main.rs") || path.with_file_name("").ends_with("bin")
    };
    // `#[path]` is not followed, and the fuzz targets are put together with it.
    let is_parsed = |path: &Path| path.iter().any(|part| part == "src") && !path.starts_with("tests/fuzz");

    let mut crates = Vec::new();
    for root in sources.keys().filter(|path| is_root(path) && is_parsed(path)) {
        let mut parser = CrateParser { sources, root, modules: Crate::new() };
        parser.add_file(Segments::new(), root);
        crates.push(parser.modules);
    }
    crates
}

struct CrateParser<'a> {
    sources: &'a Sources,
    root: &'a Path,
    modules: Crate<'a>,
}

impl<'a> CrateParser<'a> {
    fn add_file(&mut self, name: Segments, file: &'a Path) {
        match syn::parse_file(&self.sources[file]) {
            Ok(syntax) => self.add_module(name, file, &syntax.items),
            Err(error) => panic!("{}: {error}", file.display()),
        }
    }

    fn add_module(&mut self, name: Segments, file: &'a Path, items: &[Item]) {
        let mut module = Module {
            file,
            imports: BTreeMap::new(),
            paths: BTreeSet::new(),
            types: Vec::new(),
            implemented: BTreeSet::new(),
        };

        for item in items {
            match item {
                Item::Mod(child) if is_test_only(&child.attrs) => {}
                Item::Mod(child) => {
                    let name = [name.clone(), vec![child.ident.to_string()]].concat();
                    match &child.content {
                        Some((_, items)) => self.add_module(name, file, items),
                        None => self.add_file(name.clone(), self.file_of(&name)),
                    }
                }
                _ => module.visit_item(item),
            }
        }
        self.modules.insert(name, module);
    }

    fn file_of(&self, module: &Segments) -> &'a Path {
        let stem = self.root.with_file_name(module.join("/"));
        let candidates = [stem.with_extension("rs"), stem.join("mod.rs")];
        let found = candidates.iter().find_map(|path| self.sources.get_key_value(path));
        found.unwrap_or_else(|| panic!("the module {} has no file", stem.display())).0
    }
}

/// Returns whether there is a `#[cfg(test)]` or a `#[cfg(all(test, ...))]`.
fn is_test_only(attributes: &[Attribute]) -> bool {
    let lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.filter(|list| list.path.is_ident("cfg")).any(|list| {
        let condition = list.tokens.to_string().replace(' ', "");
        condition == "test" || condition.starts_with("all(test,")
    })
}

impl Module<'_> {
    /// Records the imports of a use tree below the prefix `path`.
    fn add_use(&mut self, mut path: Segments, tree: &UseTree, is_reexport: bool) {
        let (last, alias) = match tree {
            UseTree::Name(name) => (&name.ident, None),
            UseTree::Rename(rename) => (&rename.ident, Some(rename.rename.to_string())),
            UseTree::Path(prefix) => {
                path.push(prefix.ident.to_string());
                return self.add_use(path, &prefix.tree, is_reexport);
            }
            UseTree::Group(group) => {
                for tree in &group.items {
                    self.add_use(path.clone(), tree, is_reexport);
                }
                return;
            }
            // Names are not followed through a glob, so even a public one counts as a use.
            UseTree::Glob(_) => {
                path.push("*".to_owned());
                self.paths.insert(path);
                return;
            }
        };

        if last != "self" {
            path.push(last.to_string());
        }
        if !is_reexport {
            self.paths.insert(path.clone());
        }
        self.imports.entry(alias.unwrap_or_else(|| path[path.len() - 1].clone())).or_insert(path);
    }

    fn add_path(&mut self, path: &syn::Path, is_called: bool) {
        let path: Segments = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        // A lone lower-case name that is not called is taken for a variable.
        if is_called || path.len() > 1 || path[0].starts_with(char::is_uppercase) {
            self.paths.insert(path);
        }
    }

    /// Records the paths and type definitions in the arguments of a macro, whose grammar is unknown.
    fn add_macro_arguments(&mut self, input: ParseStream<'_>) -> syn::Result<()> {
        while !input.is_empty() {
            if (input.peek(Token![struct]) || input.peek(Token![enum])) && input.peek2(Ident) {
                input.call(Ident::parse_any)?;
                self.types.push(input.parse::<Ident>()?.to_string());
            } else if input.peek(Token![.]) && input.peek2(Ident) && !input.peek3(Token![::]) {
                // A field or a method.
                input.parse::<Token![.]>()?;
                input.parse::<Ident>()?;
            } else if input.peek(Ident::peek_any) && input.fork().call(syn::Path::parse_mod_style).is_ok() {
                let path = input.call(syn::Path::parse_mod_style)?;
                self.add_path(&path, input.peek(syn::token::Paren));
            } else if let TokenTree::Group(group) = input.parse()? {
                (|inner: ParseStream<'_>| self.add_macro_arguments(inner)).parse2(group.stream())?;
            }
        }
        Ok(())
    }
}

impl Visit<'_> for Module<'_> {
    fn visit_item(&mut self, item: &Item) {
        let (attributes, defined) = match item {
            Item::Struct(item) => (&item.attrs, Some(&item.ident)),
            Item::Enum(item) => (&item.attrs, Some(&item.ident)),
            Item::Trait(item) => (&item.attrs, Some(&item.ident)),
            Item::Type(item) => (&item.attrs, Some(&item.ident)),
            Item::Fn(item) => (&item.attrs, None),
            Item::Impl(item) => (&item.attrs, None),
            Item::Use(item) => (&item.attrs, None),
            _ => return visit::visit_item(self, item),
        };

        if !is_test_only(attributes) {
            self.types.extend(defined.map(Ident::to_string));
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        self.add_use(Segments::new(), &item.tree, !matches!(item.vis, Visibility::Inherited));
    }

    fn visit_item_impl(&mut self, item: &syn::ItemImpl) {
        if let (None, syn::Type::Path(named)) = (&item.trait_, &*item.self_ty) {
            self.implemented.extend(named.path.segments.last().map(|last| last.ident.to_string()));
        }
        visit::visit_item_impl(self, item);
    }

    fn visit_impl_item_fn(&mut self, method: &syn::ImplItemFn) {
        if !is_test_only(&method.attrs) {
            visit::visit_impl_item_fn(self, method);
        }
    }

    fn visit_expr_call(&mut self, call: &syn::ExprCall) {
        if let Expr::Path(function) = &*call.func {
            self.add_path(&function.path, true);
        }
        visit::visit_expr_call(self, call);
    }

    fn visit_path(&mut self, path: &syn::Path) {
        self.add_path(path, false);
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        let parser = |input: ParseStream<'_>| self.add_macro_arguments(input);
        call.parse_body_with(parser).expect("any tokens are accepted");
        visit::visit_macro(self, call);
    }
}

#[test]
fn types_and_their_methods_are_found_outside_of_tests() {
    let text = "type A = u8; impl B for A { type C = A; } named! { enum D {} } impl<T> e::E<T> {} \
                #[cfg(test)] struct F; #[cfg(test)] impl A {}";
    let sources = Sources::from([("src/lib.rs".into(), text.to_owned())]);
    let root = &parse_crates(&sources)[0][&Segments::new()];

    assert_eq!(root.types, ["A", "D"]);
    assert_eq!(Vec::from_iter(&root.implemented), ["E"]);
}
