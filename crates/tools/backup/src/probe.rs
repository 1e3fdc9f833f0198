//! Probes a backup store with a few bytes, so that unsupported operations are detected before any data is
//! uploaded.

use crate::store::{BackupStore, new_tag};
use anyhow::{Context, ensure};
use dunlin_storage::fs::{Fs, OpenMode, read_exact_at};
use dunlin_terminal::{errln, explain};

const DIR: &str = "probe";
const CONTENT: &[u8] = b"Dunlin tests its backup store with this file. It may be deleted.\n";
/// Byte range of the probe file that is read back.
const RANGE: std::ops::Range<usize> = 7..12;
/// Age in seconds (one day) after which a probe file is considered abandoned.
const ABANDONED_AFTER_S: i64 = 86_400;

/// Checks that the store supports writes, immediately consistent listings, range reads and multipart uploads.
/// A store that cannot delete only causes a warning, since only `prune` needs deletion. Then marks a new
/// encrypted store with its key.
///
/// # Errors
///
/// Fails with the name of the first operation that does not work.
pub fn run(store: &BackupStore) -> anyhow::Result<()> {
    let stem = format!("{}-{}", jiff::Timestamp::now().as_second(), new_tag());
    let mut written = Vec::new();
    let tried = try_features(store, &stem, &mut written);
    let deleted = written.iter().try_for_each(|path| {
        store.remove(path)?;
        ensure!(store.length(path)?.is_none(), "{path} still exists after being deleted");
        Ok(())
    });
    tried.with_context(|| {
        format!("{} cannot be used as a backup store; nothing was uploaded", store.location)
    })?;
    if let Err(error) = deleted {
        errln!(
            "cannot delete files in {}: backups work, but `dunlin backup prune` needs credentials with \
             delete permission ({})",
            store.location,
            explain(&error)
        );
    }
    store.mark_key()
}

/// Tests each required store operation, adding the paths of the files it creates to `written`.
fn try_features(store: &BackupStore, stem: &str, written: &mut Vec<String>) -> anyhow::Result<()> {
    let name = format!("{stem}.txt");
    let path = format!("{DIR}/{name}");
    store.put(&path, CONTENT).context("writing does not work")?;
    written.push(path.clone());
    let listed = store.entries(DIR).context("listing does not work")?;
    ensure!(
        listed.iter().any(|entry| entry.name == name && entry.bytes >= CONTENT.len() as u64),
        "listings do not show a file that was just written"
    );
    read_range(&*store.fs, &path).context("reading a range of a file does not work")?;
    if let Some(objects) = &store.objects {
        let path = format!("{DIR}/{stem}.multipart.txt");
        let uploaded = objects.put_multipart(&path, CONTENT);
        // As with SSTables, losing the response to the completion request is not a failure.
        if objects.open(&path, OpenMode::Read).is_err() {
            uploaded.context("multipart uploads do not work")?;
        }
        written.push(path.clone());
        read_range(&**objects, &path).context("a multipart upload cannot be read back")?;
    }
    Ok(())
}

fn read_range(fs: &dyn Fs, path: &str) -> anyhow::Result<()> {
    let file = fs.open(path, OpenMode::Read)?;
    let bytes = read_exact_at(&*file, RANGE.start as u64, RANGE.len())?;
    ensure!(bytes == CONTENT[RANGE], "the bytes read back differ from the bytes written");
    Ok(())
}

/// Deletes old files left by probes that were killed or lacked delete permission.
///
/// # Errors
///
/// Fails if the files cannot be listed or deleted.
pub fn prune(store: &BackupStore) -> anyhow::Result<()> {
    let limit_s = jiff::Timestamp::now().as_second() - ABANDONED_AFTER_S;
    let is_old = |name: &&String| {
        name.split_once('-').and_then(|(second, _)| second.parse::<i64>().ok()).is_some_and(|s| s < limit_s)
    };
    store.names(DIR)?.iter().filter(is_old).try_for_each(|name| store.remove(&format!("{DIR}/{name}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testkit::store_on;
    use dunlin_testkit::fs::{FsFault, FsOperationKind, MemFs};
    use std::io::ErrorKind;

    fn probe_without(kind: FsOperationKind) -> (anyhow::Result<()>, usize) {
        let disk = MemFs::new();
        let denied = FsFault::Error(ErrorKind::PermissionDenied);
        disk.set_hook(Some(Box::new(move |operation| (operation.kind == kind).then_some(denied))));
        (run(&store_on(disk.clone())), disk.files().len())
    }

    #[test]
    fn a_missing_feature_is_named_and_the_probe_cleans_up() {
        for (kind, expected) in [
            (FsOperationKind::Create, "writing does not work"),
            (FsOperationKind::List, "listing does not work"),
            (FsOperationKind::Read, "reading a range"),
        ] {
            let (result, files) = probe_without(kind);
            let error = explain(&result.unwrap_err());
            assert!(error.contains(expected) && files == 0, "{error}");
        }
    }

    #[test]
    fn a_store_that_cannot_delete_is_accepted() {
        let (result, files) = probe_without(FsOperationKind::Remove);
        assert!(result.is_ok() && files == 1);
    }

    #[test]
    fn only_old_probe_files_are_pruned() {
        let store = store_on(MemFs::new());
        let running = format!("{}-b.txt", jiff::Timestamp::now().as_second());
        for name in ["1000-a.txt", &running] {
            store.put(&format!("{DIR}/{name}"), CONTENT).unwrap();
        }
        prune(&store).unwrap();
        assert_eq!(store.names(DIR).unwrap(), [running]);
    }
}
