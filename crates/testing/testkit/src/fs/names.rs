//! Directory tree of a simulated disk: the visible entries, the durable entries and the unsynced changes
//! between them.

use super::content::FileContent;
use super::faults::CrashRng;
use dunlin_storage::fs::{DirEntry, parent};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

/// Content of a file, shared by its hard links and open handles.
pub(crate) type Inode = Arc<Mutex<FileContent>>;

#[derive(Clone)]
enum MemFsNode {
    Dir,
    File(Inode),
}

#[derive(Clone)]
enum NamespaceChange {
    Set(String, MemFsNode),
    Remove(String),
    /// Atomic rename within one directory.
    Rename {
        from: String,
        to: String,
        node: MemFsNode,
    },
}

impl NamespaceChange {
    fn directory(&self) -> &str {
        match self {
            NamespaceChange::Set(path, _) | NamespaceChange::Remove(path) => parent(path),
            NamespaceChange::Rename { to, .. } => parent(to),
        }
    }
}

type Tree = BTreeMap<String, MemFsNode>;

/// Directory tree of a simulated disk. Invariant: `live` equals `durable` with all of `pending` applied.
#[derive(Clone, Default)]
pub(crate) struct MemFsNamespace {
    live: Tree,
    durable: Tree,
    pending: Vec<NamespaceChange>,
}

fn error(kind: io::ErrorKind, path: &str) -> io::Error {
    io::Error::new(kind, format!("{path:?}"))
}

impl MemFsNamespace {
    fn check_parent(&self, path: &str) -> io::Result<()> {
        match parent(path) {
            "" => Ok(()),
            dir => match self.live.get(dir) {
                Some(MemFsNode::Dir) => Ok(()),
                Some(MemFsNode::File(_)) => Err(error(io::ErrorKind::NotADirectory, dir)),
                None => Err(error(io::ErrorKind::NotFound, dir)),
            },
        }
    }

    pub(crate) fn file(&self, path: &str) -> io::Result<&Inode> {
        match self.live.get(path) {
            Some(MemFsNode::File(inode)) => Ok(inode),
            Some(MemFsNode::Dir) => Err(error(io::ErrorKind::IsADirectory, path)),
            None => Err(error(io::ErrorKind::NotFound, path)),
        }
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (&str, &Inode)> {
        self.live.iter().filter_map(|(path, node)| match node {
            MemFsNode::File(inode) => Some((path.as_str(), inode)),
            MemFsNode::Dir => None,
        })
    }

    pub(crate) fn create(&mut self, path: &str) -> io::Result<Inode> {
        self.check_parent(path)?;
        if self.live.contains_key(path) {
            return Err(error(io::ErrorKind::AlreadyExists, path));
        }
        let inode = Inode::default();
        self.change(NamespaceChange::Set(path.to_owned(), MemFsNode::File(inode.clone())));
        Ok(inode)
    }

    pub(crate) fn create_dir(&mut self, path: &str) -> io::Result<()> {
        self.check_parent(path)?;
        match self.live.get(path) {
            Some(MemFsNode::Dir) => Ok(()),
            Some(MemFsNode::File(_)) => Err(error(io::ErrorKind::AlreadyExists, path)),
            None if path.is_empty() => Ok(()),
            None => {
                self.change(NamespaceChange::Set(path.to_owned(), MemFsNode::Dir));
                Ok(())
            }
        }
    }

    pub(crate) fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let node = MemFsNode::File(self.file(from)?.clone());
        self.check_parent(to)?;
        if let Some(MemFsNode::Dir) = self.live.get(to) {
            return Err(error(io::ErrorKind::IsADirectory, to));
        }
        let same = |other: &Inode| self.file(from).is_ok_and(|inode| Arc::ptr_eq(inode, other));
        if from == to || self.file(to).is_ok_and(same) {
            return Ok(());
        }
        if parent(from) == parent(to) {
            self.change(NamespaceChange::Rename { from: from.to_owned(), to: to.to_owned(), node });
        } else {
            // Across directories, each half becomes durable with its own directory's sync.
            self.change(NamespaceChange::Set(to.to_owned(), node));
            self.change(NamespaceChange::Remove(from.to_owned()));
        }
        Ok(())
    }

    pub(crate) fn hard_link(&mut self, from: &str, to: &str) -> io::Result<()> {
        let node = MemFsNode::File(self.file(from)?.clone());
        self.check_parent(to)?;
        if self.live.contains_key(to) {
            return Err(error(io::ErrorKind::AlreadyExists, to));
        }
        self.change(NamespaceChange::Set(to.to_owned(), node));
        Ok(())
    }

    pub(crate) fn remove(&mut self, path: &str) -> io::Result<()> {
        self.file(path)?;
        self.change(NamespaceChange::Remove(path.to_owned()));
        Ok(())
    }

    pub(crate) fn remove_dir(&mut self, path: &str) -> io::Result<()> {
        match self.live.get(path) {
            Some(MemFsNode::Dir) if self.list(path)?.is_empty() => {
                self.change(NamespaceChange::Remove(path.to_owned()));
                Ok(())
            }
            Some(MemFsNode::Dir) => Err(error(io::ErrorKind::DirectoryNotEmpty, path)),
            Some(MemFsNode::File(_)) => Err(error(io::ErrorKind::NotADirectory, path)),
            None => Err(error(io::ErrorKind::NotFound, path)),
        }
    }

    pub(crate) fn check_dir(&self, path: &str) -> io::Result<()> {
        match self.live.get(path) {
            _ if path.is_empty() => Ok(()),
            Some(MemFsNode::Dir) => Ok(()),
            Some(MemFsNode::File(_)) => Err(error(io::ErrorKind::NotADirectory, path)),
            None => Err(error(io::ErrorKind::NotFound, path)),
        }
    }

    pub(crate) fn list(&self, path: &str) -> io::Result<Vec<DirEntry>> {
        self.check_dir(path)?;
        let prefix = if path.is_empty() { String::new() } else { format!("{path}/") };
        let from = (Bound::Included(prefix.as_str()), Bound::Unbounded);
        let below = self.live.range::<str, _>(from).take_while(|(p, _)| p.starts_with(&prefix));
        Ok(below
            .filter(|(p, _)| !p[prefix.len()..].contains('/'))
            .map(|(p, node)| {
                let bytes = match node {
                    MemFsNode::File(inode) => inode.lock().bytes().len() as u64,
                    MemFsNode::Dir => 0,
                };
                DirEntry { name: p[prefix.len()..].to_owned(), is_dir: matches!(node, MemFsNode::Dir), bytes }
            })
            .collect())
    }

    pub(crate) fn sync_dir(&mut self, path: &str) -> io::Result<()> {
        self.check_dir(path)?;
        for change in std::mem::take(&mut self.pending) {
            if change.directory() == path {
                apply(&mut self.durable, &change);
            } else {
                self.pending.push(change);
            }
        }
        Ok(())
    }

    /// Simulates a crash, keeping a random prefix of the unsynced changes. Returns the number of changes
    /// lost.
    pub(crate) fn crash(&mut self, rng: &mut CrashRng) -> u64 {
        let pending = std::mem::take(&mut self.pending);
        let kept = rng.below(pending.len() as u64 + 1) as usize;
        for change in &pending[..kept] {
            apply(&mut self.durable, change);
        }
        // Entries in a directory whose own entry was lost are unreachable.
        let mut reachable = Tree::new();
        for (path, node) in &self.durable {
            if parent(path).is_empty() || matches!(reachable.get(parent(path)), Some(MemFsNode::Dir)) {
                reachable.insert(path.clone(), node.clone());
            }
        }
        self.live.clone_from(&reachable);
        self.durable = reachable;
        (pending.len() - kept) as u64
    }

    /// Returns a deep copy, including file contents.
    pub(crate) fn fork(&self) -> MemFsNamespace {
        // Copy each inode once, so that hard links stay shared in the copy.
        let mut copies: BTreeMap<usize, Inode> = BTreeMap::new();
        let mut copy = |node: &MemFsNode| match node {
            MemFsNode::Dir => MemFsNode::Dir,
            MemFsNode::File(inode) => MemFsNode::File(
                copies
                    .entry(Arc::as_ptr(inode) as usize)
                    .or_insert_with(|| Arc::new(Mutex::new(inode.lock().clone())))
                    .clone(),
            ),
        };
        let live = self.live.iter().map(|(p, n)| (p.clone(), copy(n))).collect();
        let durable = self.durable.iter().map(|(p, n)| (p.clone(), copy(n))).collect();
        let pending = self
            .pending
            .iter()
            .map(|change| match change {
                NamespaceChange::Set(path, node) => NamespaceChange::Set(path.clone(), copy(node)),
                NamespaceChange::Remove(path) => NamespaceChange::Remove(path.clone()),
                NamespaceChange::Rename { from, to, node } => {
                    NamespaceChange::Rename { from: from.clone(), to: to.clone(), node: copy(node) }
                }
            })
            .collect();
        MemFsNamespace { live, durable, pending }
    }

    fn change(&mut self, change: NamespaceChange) {
        apply(&mut self.live, &change);
        self.pending.push(change);
    }
}

fn apply(tree: &mut Tree, change: &NamespaceChange) {
    match change {
        NamespaceChange::Set(path, node) => {
            tree.insert(path.clone(), node.clone());
        }
        NamespaceChange::Remove(path) => {
            tree.remove(path);
        }
        NamespaceChange::Rename { from, to, node } => {
            tree.remove(from);
            tree.insert(to.clone(), node.clone());
        }
    }
}
