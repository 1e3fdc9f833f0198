//! Arguments of `dunlin watch`.

use crate::settings::ConnectArgs;
use clap::Args;
use dunlin_client::{Consistency, TableName, Token};
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

#[derive(Args, Debug)]
#[command(after_help = "\
Examples: dunlin watch kv --since now
          dunlin watch shop.orders --checkpoint orders.checkpoint >> orders.jsonl
          dunlin watch shop.orders --part 2/4 --checkpoint 2.checkpoint >> 2.jsonl

The member \"change\" of each line says what to do with a copy of the rows:
  reset   remove all rows; those that exist follow
  row     replace the row \"key\" by \"values\", which has one object for each sibling
  delete  remove the row \"key\"
  clear   remove the rows of \"partition\" within the bounds \"from\" or \"after\", \"to\" or \"before\"
A line may be repeated, and if a row changes several times, the versions in between may be skipped.
Temporary errors are printed on standard error and retried on other nodes.")]
pub struct WatchArgs {
    /// Table, as table or keyspace.table
    pub table: TableName,
    /// Save the position in this file after printing, and resume from it if it exists
    #[arg(long, value_name = "FILE")]
    pub checkpoint: Option<PathBuf>,
    /// Where to start if no checkpoint exists: now, or a resume token [default: with all existing rows]
    #[arg(long, value_name = "now|TOKEN")]
    pub since: Option<String>,
    /// Follow only this partition or row: its key and any leading clustering values, separated by colons
    #[arg(long, value_name = "KEY", allow_hyphen_values = true)]
    pub partition: Option<String>,
    /// Follow only part I of N equal parts of the table, counting from 1
    #[arg(long, value_name = "I/N", conflicts_with = "partition")]
    pub part: Option<RingPart>,
    /// Exit once all changes so far have been printed
    #[arg(long)]
    pub until_caught_up: bool,
    /// End each page with a line "more" or "caught_up" that has the token for --since
    #[arg(long)]
    pub print_tokens: bool,
    /// A local level means LOCAL_QUORUM, and any other QUORUM [env: DUNLIN_CONSISTENCY] [default: QUORUM]
    #[arg(long, value_name = "LEVEL")]
    pub consistency: Option<Consistency>,
    #[command(flatten)]
    pub connect: ConnectArgs,
}

/// One of `count` equal ranges of the token ring. `number` is in `1..=count`.
#[derive(Debug, Clone, Copy)]
pub struct RingPart {
    number: u32,
    count: u32,
}

impl RingPart {
    /// Returns the part's tokens. Saved checkpoints depend on these bounds, so they must not change.
    pub fn tokens(self) -> RangeInclusive<Token> {
        let (width, number) = (u64::MAX / u64::from(self.count), u64::from(self.number));
        let last = if self.number == self.count { u64::MAX } else { width * number - 1 };
        Token(width * (number - 1))..=Token(last)
    }
}

impl FromStr for RingPart {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<RingPart, Self::Err> {
        match text.split_once('/').map(|(number, count)| (number.parse(), count.parse())) {
            Some((Ok(number), Ok(count))) if (1..=count).contains(&number) => Ok(RingPart { number, count }),
            _ => Err("expected I/N with I from 1 to N, such as 2/4"),
        }
    }
}

impl fmt::Display for RingPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_the_ring_without_overlap() {
        for count in [1, 2, 3, 7, 1000] {
            let mut next = Some(0);
            for tokens in (1..=count).map(|number| RingPart { number, count }.tokens()) {
                assert_eq!(Some(tokens.start().0), next);
                next = tokens.end().0.checked_add(1);
            }
            assert_eq!(next, None);
        }
    }
}
