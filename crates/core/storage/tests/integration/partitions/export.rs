//! Export of a partition that spans many blocks.

use super::{TABLE, deletion, open, range, row, write, write_sstable};
use crate::ingest::check_copy;
use dunlin_testkit::fs::MemFs;
use dunlin_types::TokenRange;

#[test]
fn pages_of_a_wide_partition_omit_what_another_source_deletes() {
    let engine = open(&MemFs::new());
    let check = || {
        for bytes in [1, 600, 4096] {
            check_copy(&engine, TABLE, TokenRange::ALL, bytes);
        }
    };
    write_sstable(&engine, (0..200).map(|number| row(number, 5)));
    check();
    write(&engine, [deletion(range(50, 120), 9), row(60, 10)]);
    check();
    engine.flush(None).expect("flush");
    check();
}
