//! Conformance tests for [`Fs`] implementations, covering all behaviour observable without a crash. They
//! panic on a violation.

use dunlin_storage::fs::{
    Advice, AlignedBuffer, DirEntry, Fs, OpenMode, create_dirs, read_exact_at, read_file, replace_file,
};
use std::io::ErrorKind;

/// Runs the whole suite on an empty file system.
pub fn check(fs: &dyn Fs) {
    files(fs);
    direct_writes(fs);
    direct_reads(fs);
    cached_reads(fs);
    names(fs);
    links(fs);
    directories(fs);
    locks(fs);
    let space = fs.space().expect("space");
    assert!(space.free_bytes <= space.total_bytes && space.total_bytes > 0);
}

fn kind<T>(result: std::io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|e| e.kind())
}

fn files(fs: &dyn Fs) {
    assert_eq!(kind(fs.open("a", OpenMode::Read)), Some(ErrorKind::NotFound));
    assert_eq!(kind(fs.open("a", OpenMode::Write)), Some(ErrorKind::NotFound));
    let file = fs.open("a", OpenMode::CreateNew).expect("create");
    assert_eq!(kind(fs.open("a", OpenMode::CreateNew)), Some(ErrorKind::AlreadyExists));
    file.write_at(3, b"defg").expect("write");
    file.write_at(1, b"bc").expect("write");
    assert_eq!(file.length().expect("length"), 7);
    assert_eq!(read_file(fs, "a").expect("read"), b"\0bcdefg");
    let mut buffer = [9u8; 8];
    assert_eq!(file.read_at(4, &mut buffer).expect("read to the end"), 3);
    assert_eq!(&buffer[..4], b"efg\x09");
    assert_eq!(file.read_at(100, &mut buffer).expect("read past the end"), 0);
    assert_eq!(kind(read_exact_at(&*file, 4, 4)), Some(ErrorKind::UnexpectedEof));
    file.set_length(2).expect("truncate");
    file.set_length(4).expect("grow");
    assert_eq!(read_file(fs, "a").expect("read"), b"\0b\0\0");
    file.allocate(5).expect("preallocate");
    assert_eq!(read_file(fs, "a").expect("read"), b"\0b\0\0\0");
    file.allocate(2).expect("preallocate within the current length");
    assert_eq!(file.length().expect("length"), 5);
    file.sync().expect("sync");
    let reader = fs.open("a", OpenMode::Read).expect("open");
    assert!(reader.write_at(0, b"x").is_err(), "a write to a read-only handle must fail");
    let writer = fs.open("a", OpenMode::Write).expect("open");
    writer.write_at(0, b"A").expect("write");
    assert_eq!(read_exact_at(&*reader, 0, 2).expect("read through another handle"), b"Ab");
    fs.open("a", OpenMode::Truncate).expect("truncate");
    assert_eq!(reader.length().expect("length"), 0);
    fs.remove("a").expect("remove");
    writer.write_at(0, b"still").expect("write after unlink");
    assert_eq!(read_exact_at(&*reader, 0, 5).expect("read"), b"still");
    assert_eq!(kind(fs.remove("a")), Some(ErrorKind::NotFound));
    for bad in ["/a", "a/../b", "./a", "a//b", ".."] {
        assert_eq!(kind(fs.open(bad, OpenMode::Truncate)), Some(ErrorKind::InvalidInput), "{bad}");
    }
}

fn direct_writes(fs: &dyn Fs) {
    assert_eq!(kind(fs.open("d", OpenMode::Direct)), Some(ErrorKind::NotFound));
    replace_file(fs, "d", &[1; 10_000]).expect("write");
    let file = fs.open("d", OpenMode::Direct).expect("open");
    assert!(file.block_bytes() == 0 || file.block_bytes().is_power_of_two());
    assert!(file.block_bytes() <= AlignedBuffer::ALIGNMENT);
    let mut bytes = AlignedBuffer::new();
    bytes.extend_from_slice(&[2; 8192]);
    let (reader, plain) =
        (fs.open("d", OpenMode::Read).expect("open"), fs.open("d", OpenMode::Write).expect("open"));
    plain.write_at(0, &[4; 100]).expect("buffered write alongside direct writes");
    file.write_at(4096, &bytes[..4096]).expect("direct write within the file");
    file.write_synced_at(8192, &bytes).expect("direct write across the end of the file");
    file.write_synced_at(3 * 8192, &bytes).expect("direct write past the end of the file");
    file.write_synced_at(0, &[]).expect("empty direct write");
    plain.write_synced_at(5_000, &[5; 5]).expect("buffered write after direct writes");
    let found = read_exact_at(&*reader, 0, 4 * 8192).expect("read");
    let expected = [(4, 100), (1, 3_996), (2, 904), (5, 5), (2, 12_288 - 909), (0, 8192), (2, 8192)];
    assert_eq!(found, expected.iter().flat_map(|&(byte, times)| vec![byte; times]).collect::<Vec<u8>>());
    fs.remove("d").expect("remove");
}

fn cached_reads(fs: &dyn Fs) {
    let content: Vec<u8> = (0..10_000u32).map(|n| (n / 7) as u8).collect();
    replace_file(fs, "c", &content).expect("write");
    let file = fs.open("c", OpenMode::Read).expect("open");
    file.advise(Advice::Random);
    for (offset, bytes) in [(0, 0), (100, 5_000), (9_000, 1 << 20), (1 << 20, 1)] {
        file.advise(Advice::WillNeed { offset, bytes });
    }
    // Any read may miss, but one that hits is complete and correct.
    let mut buffer = [0; 5_000];
    for offset in [0, 3_333, 5_000] {
        let hit = file.read_cached_at(offset as u64, &mut buffer);
        assert!(!hit || buffer[..] == content[offset..offset + 5_000], "at {offset}");
    }
    assert!(!file.read_cached_at(5_001, &mut buffer), "a short read is a miss");
    assert!(!file.read_cached_at(10_000, &mut buffer), "an empty read is a miss");
    assert_eq!(read_exact_at(&*file, 0, 10_000).expect("read after a miss"), content);
    let direct = fs.open("c", OpenMode::ReadDirect).expect("open");
    let mut aligned = AlignedBuffer::new();
    aligned.resize(4096);
    assert!(direct.block_bytes() == 0 || !direct.read_cached_at(0, &mut aligned), "direct I/O always waits");
    fs.remove("c").expect("remove");
}

fn direct_reads(fs: &dyn Fs) {
    assert_eq!(kind(fs.open("d", OpenMode::ReadDirect)), Some(ErrorKind::NotFound));
    let content: Vec<u8> = (0..10_000u32).map(|n| (n / 7) as u8).collect();
    replace_file(fs, "d", &content).expect("write");
    let file = fs.open("d", OpenMode::ReadDirect).expect("open");
    assert!(file.block_bytes() == 0 || file.block_bytes().is_power_of_two());
    assert!(file.block_bytes() <= AlignedBuffer::ALIGNMENT);
    fs.open("d", OpenMode::Write)
        .expect("open")
        .write_at(5_000, b"new")
        .expect("buffered write alongside direct reads");
    let mut expected = content;
    expected[5_000..5_003].copy_from_slice(b"new");
    let mut buffer = AlignedBuffer::new();
    buffer.resize(8192);
    assert_eq!(file.read_at(0, &mut buffer).expect("direct read within the file"), 8192);
    assert_eq!(&buffer[..], &expected[..8192]);
    assert_eq!(
        file.read_at(4096, &mut buffer).expect("direct read across the end of the file"),
        10_000 - 4096
    );
    assert_eq!(&buffer[..10_000 - 4096], &expected[4096..]);
    assert_eq!(file.read_at(3 * 4096, &mut buffer).expect("direct read past the end of the file"), 0);
    assert_eq!(file.length().expect("length"), 10_000);
    assert!(file.write_at(0, &buffer[..4096]).is_err(), "a write to a read-only handle must fail");
    fs.remove("d").expect("remove");
}

fn links(fs: &dyn Fs) {
    create_dirs(fs, "links").expect("create");
    replace_file(fs, "one", b"1").expect("replace");
    fs.hard_link("one", "links/two").expect("link");
    assert_eq!(kind(fs.hard_link("one", "links/two")), Some(ErrorKind::AlreadyExists));
    assert_eq!(kind(fs.hard_link("none", "links/three")), Some(ErrorKind::NotFound));
    assert_eq!(kind(fs.hard_link("one", "nowhere/two")), Some(ErrorKind::NotFound));
    fs.open("links/two", OpenMode::Write).expect("open").write_at(1, b"2").expect("write");
    assert_eq!(read_file(fs, "one").expect("read"), b"12", "both links must share their content");
    fs.rename("one", "links/two").expect("rename over itself");
    assert_eq!(read_file(fs, "one").expect("both links remain"), b"12");
    fs.remove("one").expect("remove");
    assert_eq!(read_file(fs, "links/two").expect("the other link remains"), b"12");
    fs.remove("links/two").expect("remove");
    fs.remove_dir("links").expect("remove");
}

fn names(fs: &dyn Fs) {
    replace_file(fs, "one", b"1").expect("replace");
    replace_file(fs, "two", b"22").expect("replace");
    fs.rename("one", "two").expect("rename over a file");
    assert_eq!(read_file(fs, "two").expect("read"), b"1");
    assert_eq!(kind(fs.rename("one", "three")), Some(ErrorKind::NotFound));
    fs.rename("two", "two").expect("rename to itself");
    replace_file(fs, "two", b"333").expect("replace");
    assert_eq!(read_file(fs, "two").expect("read"), b"333");
    assert_eq!(fs.list("").expect("list").iter().map(|e| e.name.as_str()).collect::<Vec<_>>(), ["two"]);
    fs.remove("two").expect("remove");
}

fn directories(fs: &dyn Fs) {
    assert_eq!(kind(fs.list("d")), Some(ErrorKind::NotFound));
    assert_eq!(kind(fs.create_dir("d/e")), Some(ErrorKind::NotFound));
    assert_eq!(kind(fs.open("d/f", OpenMode::Truncate)), Some(ErrorKind::NotFound));
    create_dirs(fs, "d/e/f").expect("create");
    fs.create_dir("d").expect("create an existing directory");
    replace_file(fs, "d/e/file", b"12345").expect("replace");
    replace_file(fs, "d/e-file", b"1").expect("replace");
    let entry = |name: &str, is_dir, bytes| DirEntry { name: name.to_owned(), is_dir, bytes };
    assert_eq!(fs.list("d").expect("list"), [entry("e", true, 0), entry("e-file", false, 1)]);
    assert_eq!(fs.list("d/e").expect("list"), [entry("f", true, 0), entry("file", false, 5)]);
    assert!(fs.remove_dir("d/e").is_err(), "removing a non-empty directory must fail");
    fs.rename("d/e/file", "moved").expect("rename across directories");
    fs.remove("moved").expect("remove");
    fs.remove_dir("d/e/f").expect("remove");
    fs.remove_dir("d/e").expect("remove");
    fs.remove("d/e-file").expect("remove");
    fs.remove_dir("d").expect("remove");
    assert_eq!(fs.list("").expect("list"), []);
}

fn locks(fs: &dyn Fs) {
    let guard = fs.lock("LOCK").expect("lock");
    assert_eq!(kind(fs.lock("LOCK")), Some(ErrorKind::WouldBlock));
    let other = fs.lock("LOCK2").expect("another lock");
    drop(guard);
    let again = fs.lock("LOCK").expect("lock after release");
    drop((again, other));
}
