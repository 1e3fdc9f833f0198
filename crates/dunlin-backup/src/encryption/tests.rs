//! Tests of encrypted files, and of backup stores with and without a key.

use super::*;
use crate::store::BackupStore;
use crate::testkit::{Silent, add, assess, part, store_on};
use crate::{catalog, probe, prune};
use dunlin_storage::fs::{read_file, replace_file};
use dunlin_testkit::fs::MemFs;

fn encrypted(disk: &MemFs, key: u8) -> EncryptedFs {
    EncryptedFs { inner: Arc::new(disk.clone()), key: BackupKey([key; KEY_BYTES]) }
}

fn content(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

fn open(disk: &MemFs, key: Option<u8>) -> anyhow::Result<BackupStore> {
    store_on(disk.clone()).with_key(key.map(|key| BackupKey([key; KEY_BYTES])))
}

fn rejection(disk: &MemFs, key: Option<u8>) -> String {
    open(disk, key).err().expect("an error").to_string()
}

#[test]
fn file_written_by_tink_is_readable() {
    // Written by Tink 1.16.1 for Python, with the associated data "file".
    let disk = MemFs::new();
    replace_file(&disk, "file", include_bytes!("tink.bin")).unwrap();
    assert_eq!(read_file(&encrypted(&disk, 7), "file").unwrap(), content(4100));
}

#[test]
fn any_range_is_read_back_however_it_was_written() {
    // The stored sizes are those of Tink's files.
    for (bytes, stored) in [(0, 56), (4040, 4096), (4041, 4113), (8120, 8192), (8121, 8209), (8200, 8288)] {
        for piece in [1000, 4040, 9000] {
            let (disk, content) = (MemFs::new(), content(bytes));
            let fs = encrypted(&disk, 1);
            let file = fs.open("file", OpenMode::Truncate).unwrap();
            for (number, written) in content.chunks(piece).enumerate() {
                file.write_at((number * piece) as u64, written).unwrap();
            }
            file.sync().unwrap();
            assert!(file.write_at(bytes as u64, b"late").is_err());
            assert_eq!(
                (disk.list("").unwrap()[0].bytes, fs.list("").unwrap()[0].bytes),
                (stored, bytes as u64)
            );
            let (file, mut buffer) = (fs.open("file", OpenMode::Read).unwrap(), [0; 5000]);
            for offset in [0, 1, 4039, 4040, 8119, 8120, 9000] {
                let read = file.read_at(offset as u64, &mut buffer).unwrap();
                assert_eq!(buffer[..read], content[offset.min(bytes)..(offset + 5000).min(bytes)]);
            }
        }
    }
}

#[test]
fn changed_truncated_swapped_and_foreign_files_are_rejected() {
    let disk = MemFs::new();
    let fs = encrypted(&disk, 1);
    let stored = |fs: &dyn Fs, path: &str| {
        replace_file(fs, path, &content(13_000)).unwrap();
        read_file(&disk, path).unwrap()
    };
    let good = stored(&fs, "file");
    assert_ne!(good, stored(&fs, "file"), "the salt is random");
    let mut bad = vec![stored(&fs, "other"), stored(&encrypted(&disk, 2), "file"), stored(&disk, "file")];
    bad.push([&good[..4096], &good[8192..12_288], &good[4096..8192], &good[12_288..]].concat());
    bad.push([&good[..], &[0]].concat());
    for at in [0, 1, 39, 40, 56, 4096, 4100, 8192, good.len() - 1] {
        let mut changed = good.clone();
        changed[at] ^= 1;
        bad.extend([changed, good[..at].to_vec()]);
    }
    for (number, bytes) in bad.iter().enumerate() {
        replace_file(&disk, "file", bytes).unwrap();
        assert_eq!(read_file(&fs, "file").unwrap_err().kind(), ErrorKind::InvalidData, "{number}");
    }
}

#[test]
fn keys_are_64_hexadecimal_digits() {
    assert_eq!(format!("{}\n", "aB".repeat(32)).parse::<BackupKey>().unwrap().0, [0xab; KEY_BYTES]);
    for text in [String::new(), "ab".repeat(31), "ab".repeat(33), "xy".repeat(32)] {
        assert!(text.parse::<BackupKey>().is_err(), "{text}");
    }
}

#[test]
fn store_has_one_key_or_none() {
    let (plain, secret) = (MemFs::new(), MemFs::new());
    add(&open(&plain, None).unwrap(), "night", &part("n1", &["n1"], 1, &[1])).unwrap();
    assert!(rejection(&plain, Some(1)).contains("has unencrypted backups"));

    // All three find the store empty.
    let [first, same, other] = [1, 1, 2].map(|key| open(&secret, Some(key)).unwrap());
    probe::run(&first, &Silent).unwrap();
    probe::run(&same, &Silent).unwrap();
    assert!(probe::run(&other, &Silent).is_err());
    assert!(rejection(&secret, None).contains("--key-file"));
    assert!(rejection(&secret, Some(2)).contains("wrong key"));
    assert!(open(&secret, Some(1)).is_ok());
}

#[test]
fn forged_plain_backup_is_never_read_with_a_key() {
    let disk = MemFs::new();
    add(&store_on(disk.clone()), "forged", &part("n1", &["n1"], 1, &[1])).unwrap();
    assert!(rejection(&disk, Some(1)).contains("do not restore"));
    // The name of the marker is no secret.
    let marker = format!("encryption/{}.tag", BackupKey([1; KEY_BYTES]).id());
    store_on(disk.clone()).put(&marker, &[]).unwrap();
    let backup = catalog::read(&open(&disk, Some(1)).unwrap(), "forged").unwrap();
    assert!(backup.parts.is_empty() && backup.corrupt[0].contains("decryption failed"));
}

#[test]
fn encrypted_backups_share_sstables_and_a_changed_record_affects_only_its_own() {
    let disk = MemFs::new();
    let store = open(&disk, Some(1)).unwrap();
    probe::run(&store, &Silent).unwrap();
    let sent = [("a", 1, [1, 2]), ("b", 2, [2, 3]), ("c", 3, [2, 3])]
        .map(|(name, second, files)| add(&store, name, &part("n1", &["n1"], second, &files)).unwrap());
    assert_eq!(sent, [32, 16, 0]);
    prune(&store, 2, &Silent).unwrap();
    assert_eq!(store.names("sstables/n1").unwrap().len(), 2);

    let end = store.names("backups/b").unwrap().pop().unwrap();
    replace_file(&disk, &format!("backups/b/{end}"), b"{}").unwrap();
    assert!(catalog::find(&store, "b").unwrap().corrupt[0].contains("decryption failed"));
    assert!(!assess(&store, "b").is_complete() && assess(&store, "c").is_complete());
}
