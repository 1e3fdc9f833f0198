//! Tests of the warnings about costly statements.

use super::session::{TestShell, succeed};
use super::{TestNode, run};

#[test]
fn batches_over_several_partitions_warn_if_large_or_wide() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let large = "Batch for [dunlin.kv] is of size ";
        let wide = "Unlogged batch covering 11 partitions detected against table [dunlin.kv].";
        for (kind, statements, partitions, bytes, expected) in [
            ("", 2, 2, 3000, &[large][..]),
            ("", 2, 2, 2400, &[]),
            ("", 2, 1, 3000, &[]),
            ("", 11, 11, 1, &[]),
            ("UNLOGGED", 10, 10, 1, &[]),
            ("UNLOGGED", 11, 11, 1, &[wide]),
            ("UNLOGGED", 11, 11, 600, &[large, wide]),
        ] {
            let value = "v".repeat(bytes);
            let insert =
                |n: u32| format!("INSERT INTO kv (key, value) VALUES ('{}', '{value}');", n % partitions);
            let writes: Vec<_> = (0..statements).map(insert).collect();
            let batch = format!("BEGIN {kind} BATCH {} APPLY BATCH", writes.concat());
            let warnings = succeed(&mut shell, &batch).await.warnings;
            assert_eq!(warnings.len(), expected.len(), "{batch:.80}: {warnings:?}");
            assert!(
                warnings.iter().zip(expected).all(|(text, start)| text.starts_with(start)),
                "{warnings:?}"
            );
        }
        let delete = "DELETE FROM lww WHERE k IN (0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10)";
        assert!(succeed(&mut shell, delete).await.warnings.is_empty());
    });
}

#[test]
fn aggregates_warn_unless_they_name_one_partition_or_a_token_range() {
    run(async {
        let node = TestNode::start().await;
        let mut shell = TestShell::new(&node);
        let whole = "Aggregation query used without partition key";
        let several = "Aggregation query used on multiple partition keys (IN restriction)";
        for (select, expected) in [
            ("count(*) FROM lww", whole),
            ("k FROM lww GROUP BY k", whole),
            ("max(v) FROM lww WHERE k IN (1, 2)", several),
            ("count(*) FROM lww WHERE k IN (1)", ""),
            ("count(*) FROM lww WHERE token(k) > 5", ""),
            ("DISTINCT k FROM lww", ""),
        ] {
            let reply = succeed(&mut shell, &format!("SELECT {select}")).await;
            assert_eq!(reply.warnings.concat(), expected, "{select}");
        }
    });
}
