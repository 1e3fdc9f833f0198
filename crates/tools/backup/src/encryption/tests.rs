//! Tests of encrypted files, and of backup stores with and without a key.

use super::*;
use crate::key::BackupKey;
use crate::store::BackupStore;
use crate::testkit::{add, assess, part, store_on};
use crate::{catalog, probe, prune};
use dunlin_storage::fs::{read_file, replace_file};
use dunlin_testkit::fs::MemFs;
use std::io::ErrorKind;

/// Identities from `age-keygen` and `age-keygen -pq`.
const KEYS: [&str; 2] = [
    "AGE-SECRET-KEY-139L55ZV9C20RNGMMPUVEPSPFQHC3V6RDD0L48DZT4HSNP3WWDVAQZ7JMJK",
    "AGE-SECRET-KEY-PQ-19NFTHVL4GVY0CHSZ73YMQ9CGQ7K8EGZN48J34JRVKN4XMQMQ2XCQFM03H6",
];
/// Size of the content of a full chunk, and its size with the authentication tag.
const CHUNK: usize = 1 << 16;
const STORED_CHUNK: usize = CHUNK + 16;

fn backup_key(number: u8) -> BackupKey {
    KEYS[usize::from(number) - 1].parse().unwrap()
}

fn encrypted(disk: &MemFs, key: u8) -> EncryptedFs {
    let key = Arc::new(AgeKey::parse(KEYS[usize::from(key) - 1]).unwrap());
    EncryptedFs { inner: Arc::new(disk.clone()), key }
}

fn content(bytes: usize) -> Vec<u8> {
    (0..=250).cycle().take(bytes).collect()
}

fn open(disk: &MemFs, key: Option<u8>) -> anyhow::Result<BackupStore> {
    store_on(disk.clone()).with_key(key.map(backup_key))
}

fn rejection(disk: &MemFs, key: Option<u8>) -> String {
    open(disk, key).err().expect("an error").to_string()
}

#[test]
fn age_decrypts_a_file_to_exactly_its_content() {
    let disk = MemFs::new();
    let stored = |key| {
        replace_file(&encrypted(&disk, key), "file", &content(100)).unwrap();
        assert_eq!(read_file(&encrypted(&disk, key), "file").unwrap(), content(100));
        read_file(&disk, "file").unwrap()
    };
    let classic: x25519::Identity = KEYS[0].parse().unwrap();
    assert_eq!(age::decrypt(&classic, &stored(1)).unwrap(), content(100));
    let hybrid: pq::Identity = KEYS[1].parse().unwrap();
    assert_eq!(age::decrypt(&hybrid, &stored(2)).unwrap(), content(100));
}

#[test]
fn file_written_with_only_the_public_key_is_rejected() {
    let disk = MemFs::new();
    let public = KEYS[1].parse::<pq::Identity>().unwrap().to_public();
    replace_file(&disk, "file", &age::encrypt(&public, b"forged").unwrap()).unwrap();
    assert_eq!(read_file(&encrypted(&disk, 2), "file").unwrap_err().kind(), ErrorKind::InvalidData);
}

#[test]
fn any_range_is_read_back_however_it_was_written() {
    for bytes in [0, 1, CHUNK, CHUNK + 1, 2 * CHUNK] {
        for piece in [1000, 3 * CHUNK] {
            let (fs, content) = (encrypted(&MemFs::new(), 1), content(bytes));
            let file = fs.open("file", OpenMode::Truncate).unwrap();
            for (number, written) in content.chunks(piece).enumerate() {
                file.write_at((number * piece) as u64, written).unwrap();
            }
            file.sync().unwrap();
            assert!(file.write_at(bytes as u64, b"late").is_err());
            let (file, mut buffer) = (fs.open("file", OpenMode::Read).unwrap(), [0; 5000]);
            assert_eq!(file.length().unwrap(), bytes as u64);
            for offset in [CHUNK, 0, 1, CHUNK - 1, 2 * CHUNK - 1, 2 * CHUNK, CHUNK + 1, 0] {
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
        replace_file(fs, path, &content(2 * CHUNK + 100)).unwrap();
        read_file(&disk, path).unwrap()
    };
    let good = stored(&fs, "file");
    assert_ne!(good, stored(&fs, "file"), "the file key is random");
    let mut bad = vec![stored(&fs, "other"), stored(&encrypted(&disk, 2), "file"), stored(&disk, "file")];
    let last = good.len() - 116;
    let (first, second) = (last - 2 * STORED_CHUNK, last - STORED_CHUNK);
    bad.push([&good[..first], &good[second..last], &good[first..second], &good[last..]].concat());
    bad.push([&good[..], &[0]].concat());
    for at in [0, 1, 40, 150, first - 30, first - 1, first, second, last, good.len() - 1] {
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
fn key_file_has_one_age_identity() {
    let commented: BackupKey = format!("# created: today\r\n\n{}\r\n", KEYS[0]).parse().unwrap();
    assert_eq!(commented.id, backup_key(1).id);
    for text in [String::new(), "ab".repeat(32), KEYS[0][..70].to_owned(), KEYS.join("\n")] {
        assert!(text.parse::<BackupKey>().err().expect("an error").to_string().contains("age-keygen"));
    }
}

#[test]
fn truncated_sstable_counts_as_missing_and_is_uploaded_again() {
    let disk = MemFs::new();
    let store = open(&disk, Some(1)).unwrap();
    add(&store, "a", &part("n1", &["n1"], 1, &[1])).unwrap();
    let path = format!("sstables/n1/{}", store.names("sstables/n1").unwrap()[0]);
    let bytes = read_file(&disk, &path).unwrap();
    let recorded = catalog::find(&store, "a").unwrap().parts[0].files[0].encrypted_bytes;
    assert_eq!(recorded, Some(bytes.len() as u64));
    replace_file(&disk, &path, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(store.length(&path).unwrap(), None);
    assert!(!assess(&store, "a").is_complete());
    assert_eq!(add(&store, "b", &part("n1", &["n1"], 2, &[1])).unwrap(), 16);
    assert!(assess(&store, "a").is_complete());
}

#[test]
fn store_has_one_key_or_none() {
    let (plain, secret) = (MemFs::new(), MemFs::new());
    add(&open(&plain, None).unwrap(), "night", &part("n1", &["n1"], 1, &[1])).unwrap();
    assert!(rejection(&plain, Some(1)).contains("has unencrypted backups"));

    // All three find the store empty.
    let [first, same, other] = [1, 1, 2].map(|key| open(&secret, Some(key)).unwrap());
    probe::run(&first).unwrap();
    probe::run(&same).unwrap();
    assert!(probe::run(&other).is_err());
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
    let marker = format!("encryption/{}.tag", backup_key(1).id);
    store_on(disk.clone()).put(&marker, &[]).unwrap();
    let backup = catalog::read(&open(&disk, Some(1)).unwrap(), "forged").unwrap();
    assert!(backup.parts.is_empty() && backup.corrupt[0].contains("decryption failed"));
}

#[test]
fn encrypted_backups_share_sstables_and_a_changed_record_affects_only_its_own() {
    let disk = MemFs::new();
    let store = open(&disk, Some(1)).unwrap();
    probe::run(&store).unwrap();
    let sent = [("a", 1, [1, 2]), ("b", 2, [2, 3]), ("c", 3, [2, 3])]
        .map(|(name, second, files)| add(&store, name, &part("n1", &["n1"], second, &files)).unwrap());
    assert_eq!(sent, [32, 16, 0]);
    prune(&store, 2).unwrap();
    assert_eq!(store.names("sstables/n1").unwrap().len(), 2);

    let end = store.names("backups/b").unwrap().pop().unwrap();
    replace_file(&disk, &format!("backups/b/{end}"), b"{}").unwrap();
    assert!(catalog::find(&store, "b").unwrap().corrupt[0].contains("decryption failed"));
    assert!(!assess(&store, "b").is_complete() && assess(&store, "c").is_complete());
}
