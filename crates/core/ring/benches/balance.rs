//! Measures how evenly replicas are balanced across nodes, compared with the three partitioning strategies of
//! the Dynamo paper (section 6.2), and how much more data than necessary is streamed when a node joins.
//! Prints the figures in docs/reference/benchmarks.md:
//!
//! ```text
//! cargo bench -p dunlin-ring --bench balance
//! ```
//!
//! Every strategy uses 1,024 partitions or tokens in total, three replicas and uniformly distributed keys.
//! Balance is the mean node load divided by the maximum, which the paper calls efficiency. The paper's rings
//! are random, so their figures are means over twenty rings.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "a program that prints a table")]

#[path = "../tests/dynamo/ring.rs"]
mod ring;

use dunlin_ring::{Layout, Placement};
use dunlin_types::schema::Replication;
use ring::{bootstrap, grow, loads, moves, primaries};

const PARTITIONS: usize = 1024;
const REPLICAS: usize = 3;
const RINGS: u64 = 20;

/// Returns a deterministic pseudo-random number derived from the arguments.
fn random(ring: u64, node: usize, token: usize) -> u64 {
    let numbers = [ring, node as u64, token as u64].map(u64::to_le_bytes).concat();
    u64::from_le_bytes(blake3::hash(&numbers).as_bytes()[..8].try_into().unwrap())
}

/// Returns the first `REPLICAS` distinct nodes in `owners`, starting at index `from`.
fn walk(owners: &[usize], from: usize) -> Vec<usize> {
    let mut found = Vec::with_capacity(REPLICAS);
    for step in 0..owners.len() {
        let owner = owners[(from + step) % owners.len()];
        if !found.contains(&owner) {
            found.push(owner);
        }
        if found.len() == REPLICAS {
            break;
        }
    }
    found
}

/// Returns the mean node load divided by the maximum, given each partition's width and replicas.
fn balance(nodes: usize, partitions: impl Iterator<Item = (f64, Vec<usize>)>) -> f64 {
    let mut loads = vec![0.0; nodes];
    for (width, replicas) in partitions {
        for node in replicas {
            loads[node] += width;
        }
    }
    loads.iter().sum::<f64>() / nodes as f64 / loads.iter().copied().fold(0.0, f64::max)
}

/// Returns every node's random tokens, sorted in ring order.
fn tokens(ring: u64, nodes: usize) -> Vec<(u64, usize)> {
    let each = PARTITIONS / nodes;
    let tokens = (0..nodes).flat_map(|node| (0..each).map(move |token| (random(ring, node, token), node)));
    let mut tokens: Vec<(u64, usize)> = tokens.collect();
    tokens.sort_unstable();
    tokens
}

/// Strategy 1: random tokens, with one partition between each pair of adjacent tokens.
fn by_token(ring: u64, nodes: usize) -> f64 {
    let tokens = tokens(ring, nodes);
    let owners: Vec<usize> = tokens.iter().map(|(_, node)| *node).collect();
    let partition = |at: usize| {
        let before = tokens[(at + tokens.len() - 1) % tokens.len()].0;
        (tokens[at].0.wrapping_sub(before) as f64, walk(&owners, at))
    };
    balance(nodes, (0..tokens.len()).map(partition))
}

/// Strategy 2: random tokens and equal-sized partitions; each partition goes to the nodes that follow its
/// end.
fn by_equal_partitions(ring: u64, nodes: usize) -> f64 {
    let tokens = tokens(ring, nodes);
    let owners: Vec<usize> = tokens.iter().map(|(_, node)| *node).collect();
    let partition = |at: usize| {
        let end = (u64::MAX / PARTITIONS as u64).wrapping_mul(at as u64 + 1);
        (1.0, walk(&owners, tokens.partition_point(|(token, _)| *token < end)))
    };
    balance(nodes, (0..PARTITIONS).map(partition))
}

/// Strategy 3: equal-sized partitions, assigned randomly so that each node gets the same number.
fn by_equal_shares(ring: u64, nodes: usize) -> f64 {
    let mut partitions: Vec<usize> = (0..PARTITIONS).collect();
    partitions.sort_unstable_by_key(|partition| random(ring, nodes, *partition));
    let mut owners = vec![0; PARTITIONS];
    for (turn, partition) in partitions.into_iter().enumerate() {
        owners[partition] = turn % nodes;
    }
    balance(nodes, (0..PARTITIONS).map(|at| (1.0, walk(&owners, at))))
}

fn mean(nodes: usize, strategy: fn(u64, usize) -> f64) -> f64 {
    (0..RINGS).map(|ring| strategy(ring, nodes)).sum::<f64>() / RINGS as f64
}

/// Returns the number of replicas streamed when one node joins, divided by the number that the new node
/// needs.
fn copied(layout: &Layout, next: &Layout, replication: &Replication) -> f64 {
    let joined = next.members.iter().find(|m| !layout.contains(m.host)).unwrap();
    let needed = Placement::new(next, replication).load(joined.host);
    moves(layout, next, replication).len() as f64 / f64::from(needed)
}

fn main() {
    println!(
        "| nodes | 1: random tokens | 2: and equal partitions | 3: equal shares | Dunlin | vnodes a node | copied for one more ÷ least |"
    );
    println!("|---|---|---|---|---|---|---|");
    let replication = Replication::Simple(REPLICAS as u32);
    let mut layout = grow(&bootstrap(PARTITIONS as u32), 2..=2);
    for nodes in 3..=100_usize {
        layout = grow(&layout, [nodes as u64]);
        if !(nodes <= 10 || nodes.is_multiple_of(10) || nodes.is_power_of_two()) {
            continue;
        }
        let loads = loads(&layout, &replication);
        let ours = f64::from(loads.iter().sum::<u32>())
            / loads.len() as f64
            / f64::from(*loads.iter().max().unwrap());
        let owned = primaries(&layout);
        let (fewest, most) = (owned.iter().min().unwrap(), owned.iter().max().unwrap());
        let next = grow(&layout, [nodes as u64 + 1]);
        println!(
            "| {nodes} | {:.2} | {:.2} | {:.2} | {ours:.2} | {fewest}–{most} | {:.2} |",
            mean(nodes, by_token),
            mean(nodes, by_equal_partitions),
            mean(nodes, by_equal_shares),
            copied(&layout, &next, &replication)
        );
    }
}
