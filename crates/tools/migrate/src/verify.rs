//! `dunlin migrate verify`.
//!
//! The clusters order their partitions differently, so each row of the source is looked up in the target. To find the
//! rows that only the target has, the keys of both sides are hashed into buckets. Only the keys of unequal buckets are
//! looked up in the source, which otherwise serves a single scan.
//!
//! Such a lookup can miss a row, because the source may have other bytes for its key; see [`crate::identity`]. A row
//! therefore counts as only on the target, and is deleted, only if a scan of the source that began after the row was seen
//! returns no key of its identity.

use crate::args::{MigrateVerifyArgs, MigrationConsistency};
use crate::compare::{RowPair, contents};
use crate::connection::InvalidRequest;
use crate::identity::{KEY_COLLISION, KeyCollisions, KeyIdentity, is_canonical};
use crate::part::{RowVersions, TablePart};
use crate::reader::PartReader;
use crate::scan::{RingPosition, RingScanner, concurrently, count_rows};
use crate::target::ClusterPair;
use crate::writer::{PartWriter, current_write_time};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dunlin_terminal::{explain, outln_or_stop, printable};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Pause before a row that differs is read again, in which a write can reach the second cluster.
const RECHECK_DELAY: Duration = Duration::from_millis(200);
/// Number of times that a row is read again while it differs and keeps changing.
const RECHECKS_MAX: usize = 5;
const KEY_BUCKETS: usize = 1 << 20;
/// Number of [`SuspectRow`]s that are collected before the source is scanned for them.
const SUSPECTS_MAX: usize = 1_000_000;

/// Returns whether the clusters were equal.
pub(crate) async fn run(args: MigrateVerifyArgs) -> Result<bool> {
    let may_be_stale = matches!(args.clusters.scan.from_consistency, MigrationConsistency::One);
    ensure!(!(args.repair && may_be_stale), "--repair at ONE could write stale rows: use a quorum");

    let clusters = ClusterPair::connect(&args.clusters).await?;
    clusters.require_tables()?;

    let scanner = RingScanner::new(&args.clusters.scan);
    let mut total = 0;
    for part in &clusters.parts {
        let source = &PartReader::prepare(&clusters.source, part).await?;
        let target = &PartReader::prepare(&clusters.target, part).await?;
        let writer = if args.repair { Some(PartWriter::prepare(target).await?) } else { None };
        let verifier = PartVerifier {
            args: &args,
            source,
            target,
            writer,
            keys: KeyBuckets::new(),
            differences: Cell::new(0),
        };

        let rows = verifier.run(&scanner).await.with_context(|| format!("cannot verify {part}"))?;
        outln_or_stop!(
            "{part}: {} in the source, {} different",
            count_rows(rows),
            verifier.differences.get()
        )?;
        total += verifier.differences.get();
    }

    if args.clusters.scan.without_element_times {
        outln_or_stop!("The TTLs and write times of collections and user types were not compared.")?;
    }
    match total {
        0 => outln_or_stop!("No differences.")?,
        _ if args.repair => {
            outln_or_stop!("{} differed. Verify again to confirm the repair.", count_rows(total))?
        }
        _ => {
            outln_or_stop!("{} differed. --repair makes the target equal to the source.", count_rows(total))?
        }
    }
    Ok(total == 0)
}

/// For each bucket of keys, the sum of the source's hashes minus that of the target's. Invalid keys are left out.
struct KeyBuckets {
    hasher: RandomState,
    buckets: RefCell<Vec<u64>>,
}

impl KeyBuckets {
    fn new() -> KeyBuckets {
        KeyBuckets { hasher: RandomState::new(), buckets: RefCell::new(vec![0; KEY_BUCKETS]) }
    }

    fn locate(&self, identity: &KeyIdentity) -> (usize, u64) {
        let hash = self.hasher.hash_one(identity);
        (usize::try_from(hash % KEY_BUCKETS as u64).unwrap_or_default(), hash)
    }

    /// Combines the bucket of a key with its hash.
    fn update(&self, part: &TablePart, key: &[Bytes], combine: fn(u64, u64) -> u64) {
        if let Some(identity) = KeyIdentity::of(part, key) {
            let (bucket, hash) = self.locate(&identity);
            let mut buckets = self.buckets.borrow_mut();
            buckets[bucket] = combine(buckets[bucket], hash);
        }
    }

    fn is_unequal(&self, identity: &KeyIdentity) -> bool {
        self.buckets.borrow()[self.locate(identity).0] != 0
    }
}

/// A row of the target that the source does not find by the target's bytes of its key.
struct SuspectRow {
    key: Vec<Bytes>,
    /// The hash of its contents when it was seen.
    fingerprint: u64,
}

struct PartVerifier<'a> {
    args: &'a MigrateVerifyArgs,
    source: &'a PartReader<'a>,
    target: &'a PartReader<'a>,
    /// Present with `--repair`.
    writer: Option<PartWriter<'a>>,
    keys: KeyBuckets,
    differences: Cell<u64>,
}

impl PartVerifier<'_> {
    /// Returns the number of rows in the source.
    async fn run(&self, scanner: &RingScanner) -> Result<u64> {
        let part = self.source.part;
        let collisions = KeyCollisions::new(self.source);
        let rows = self.pass(scanner, "comparing", self.source, async |row| {
            if collisions.collides(&row.key).await? {
                self.report(&row.key, KEY_COLLISION)?;
                return Ok(None);
            }

            self.keys.update(part, &row.key, u64::wrapping_add);
            let target = self.target.get_if_valid(&row.key).await?;
            // Otherwise the row would later count as only on the target.
            ensure!(
                target.as_ref().is_none_or(|found| {
                    found.key == row.key
                        || KeyIdentity::of(part, &found.key) == KeyIdentity::of(part, &row.key)
                }),
                "the target returns another key for {}: use the target's version of dunlin",
                part.key_text(&row.key)
            );
            Ok(Some(RowPair { target, source: Some(row) }))
        });
        let rows = rows.await?;

        // The target's keys cancel those of the source. Extra rows are searched for only if something remains.
        let hashing = self.pass(scanner, "reading the target's keys of", self.target, async |row| {
            self.keys.update(part, &row.key, u64::wrapping_sub);
            Ok(None)
        });
        hashing.await?;
        if self.keys.buckets.borrow().iter().any(|hashes| *hashes != 0) {
            self.find_extra_rows(scanner).await?;
        }
        Ok(rows)
    }

    /// Reports the rows that only the target has.
    async fn find_extra_rows(&self, scanner: &RingScanner) -> Result<()> {
        let suspects = RefCell::new(BTreeMap::new());
        let process = async |rows: Vec<RowVersions>| -> Result<()> {
            let found = concurrently(rows.into_iter().map(|row| self.suspect(row))).await?;
            suspects.borrow_mut().extend(found.into_iter().flatten());
            let is_full = suspects.borrow().len() >= SUSPECTS_MAX;
            if is_full {
                self.confirm(scanner, suspects.take()).await?;
            }
            Ok(())
        };
        let start = RingPosition::default();
        scanner.scan("looking for extra rows in", self.target, start, process, |(), _| Ok(())).await?;
        self.confirm(scanner, suspects.take()).await
    }

    /// Returns a row of the target if the source seems to lack it.
    async fn suspect(&self, row: RowVersions) -> Result<Option<(KeyIdentity, SuspectRow)>> {
        let identity = KeyIdentity::of(self.target.part, &row.key).context(
            "the target has a key that this version finds invalid: use the target's version of dunlin",
        )?;
        if !self.keys.is_unequal(&identity) || self.source.get_if_valid(&row.key).await?.is_some() {
            return Ok(None);
        }
        // The values are copied, because they would keep their whole page allocated.
        let key = row.key.iter().map(|value| Bytes::copy_from_slice(value)).collect();
        Ok(Some((identity, SuspectRow { key, fingerprint: self.fingerprint(&row) })))
    }

    fn fingerprint(&self, row: &RowVersions) -> u64 {
        self.keys.hasher.hash_one(contents(row))
    }

    /// Scans the source, and reports the suspects whose identity none of its keys has.
    async fn confirm(
        &self,
        scanner: &RingScanner,
        suspects: BTreeMap<KeyIdentity, SuspectRow>,
    ) -> Result<()> {
        if suspects.is_empty() {
            return Ok(());
        }
        // The scan may miss later writes, so the deletions must not hide them.
        let time = current_write_time()?;
        tokio::time::sleep(RECHECK_DELAY).await;
        let suspects = RefCell::new(suspects);
        let search = self.pass(scanner, "confirming the extra rows of", self.source, async |row| {
            if let Some(identity) = KeyIdentity::of(self.source.part, &row.key) {
                suspects.borrow_mut().remove(&identity);
            }
            Ok(None)
        });
        search.await?;
        let extra = suspects.take();
        concurrently(extra.into_values().map(|row| self.settle_extra_row(row, time))).await?;
        Ok(())
    }

    /// Reports a row that a scan of the source lacked. A repair deletes it at `time`, unless it has changed.
    async fn settle_extra_row(&self, row: SuspectRow, time: i64) -> Result<()> {
        let (source, target) =
            futures::try_join!(self.source.get_if_valid(&row.key), self.target.get(&row.key))?;
        let pair = RowPair { source, target };
        let Some(difference) = self.difference(&pair) else { return Ok(()) };
        if pair.source.is_some() {
            tokio::time::sleep(RECHECK_DELAY).await;
            self.recheck(pair).await
        } else if pair.target.as_ref().is_some_and(|target| self.fingerprint(target) == row.fingerprint) {
            self.repair_and_report(&row.key, pair, difference, time).await
        } else {
            self.report(&row.key, &format!("{difference} (keeps changing)"))
        }
    }

    /// Scans one side, and reports the differences among the pairs that `visit` returns.
    async fn pass(
        &self,
        scanner: &RingScanner,
        activity: &str,
        side: &PartReader<'_>,
        visit: impl AsyncFn(RowVersions) -> Result<Option<RowPair>>,
    ) -> Result<u64> {
        let process = async |rows: Vec<RowVersions>| {
            let mut pairs = concurrently(rows.into_iter().map(|row| visit(row))).await?;
            pairs.retain(|pair| pair.as_ref().is_some_and(|pair| self.difference(pair).is_some()));
            if !pairs.is_empty() {
                tokio::time::sleep(RECHECK_DELAY).await;
            }
            concurrently(pairs.into_iter().flatten().map(|pair| self.recheck(pair))).await
        };
        scanner.scan(activity, side, RingPosition::default(), process, |_, _| Ok(())).await
    }

    fn difference(&self, pair: &RowPair) -> Option<String> {
        pair.difference(self.source.part, self.args.write_times)
    }

    /// Reads a row of the source again until it is equal or stops changing. A remaining difference is reported.
    async fn recheck(&self, mut earlier: RowPair) -> Result<()> {
        let key = earlier.source.as_ref().map(|row| row.key.clone()).unwrap_or_default();
        for _ in 0..RECHECKS_MAX {
            let time = current_write_time()?;
            let (source, target) = futures::try_join!(self.source.get(&key), self.target.get_if_valid(&key))?;
            if source.is_none() {
                // The target's row may belong to another key of the source. The search for extra rows decides.
                self.keys.update(self.source.part, &key, u64::wrapping_sub);
                return Ok(());
            }
            let pair = RowPair { source, target };
            let Some(difference) = self.difference(&pair) else { return Ok(()) };
            if pair.is_unchanged_since(&earlier) {
                return self.repair_and_report(&key, pair, difference, time).await;
            }
            earlier = pair;
            tokio::time::sleep(RECHECK_DELAY).await;
        }
        self.report(&key, &format!("{} (keeps changing)", self.difference(&earlier).unwrap_or_default()))
    }

    /// Reports a difference. With `--repair`, it first gives the target the source's row as of `time`.
    async fn repair_and_report(
        &self,
        key: &[Bytes],
        pair: RowPair,
        mut difference: String,
        time: i64,
    ) -> Result<()> {
        if self.writer.is_some() && pair.target.is_some() && !is_canonical(self.source.part, key) {
            // Which of two such keys is met first differs between runs.
            difference += " (NOT repaired: the target's row may belong to another encoding of this key; \
                if it does not, delete it and repair again)";
        } else if let Some(writer) = &self.writer {
            difference += &match writer.replace(key, pair.source, pair.target.as_ref(), time).await {
                Err(error) if error.is::<InvalidRequest>() => format!(" (NOT repaired: {})", explain(&error)),
                result => result.map(|()| " (repaired)".to_owned())?,
            };
        }
        self.report(key, &difference)
    }

    fn report(&self, key: &[Bytes], difference: &str) -> Result<()> {
        let part = self.source.part;
        self.differences.update(|count| count + 1);
        if self.differences.get() <= self.args.show {
            outln_or_stop!("{part} WHERE {}: {}", part.key_text(key), printable(difference))?;
        }
        Ok(())
    }
}
