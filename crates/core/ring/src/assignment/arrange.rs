//! Incremental vnode reassignment: chooses which vnodes move to which member.
//!
//! Nearby vnodes should belong to different nodes on different racks. The replicas of a vnode are then simply
//! the owners of the next few vnodes, replica load follows primary load, and reassigning a vnode moves only
//! its own replicas. A *clash* is a pair of nearby vnodes on the same node or rack. First, each receiving
//! member takes its vnodes one at a time, at evenly spaced positions with the fewest clashes. Then pairs of
//! vnodes swap owners while that reduces clashes without moving more data. The algorithm is deterministic and
//! all searches are bounded.

use crate::member::Member;
use std::collections::BTreeMap;

/// Placement penalty for two vnodes with the same owner at distance 1, 2, ..., counting only the vnodes of
/// their data centre.
const NODE_CLASH: [u64; 4] = [1000, 600, 60, 20];
/// Placement penalty for two vnodes with different owners on the same rack, at distance 1, 2, ...
const RACK_CLASH: [u64; 4] = [200, 120, 0, 0];
/// Cost of moving a vnode into a data centre that already owns an adjacent vnode. Divided by the distance for
/// vnodes further apart.
const CENTER_CLASH: u64 = 400;
/// Maximum number of vnodes compared each time one is chosen for a member that owns too few.
const CHOICES_MAX: usize = 192;
/// Maximum number of passes that swap vnode owners to keep nearby vnodes on different nodes and racks.
const ROUNDS_MAX: usize = 6;
/// Maximum number of owner swaps evaluated in one search for a better vnode arrangement.
const SWAPS_TRIED_MAX: usize = 400_000;
/// For every this many vnodes that have to move, one more may move to keep nearby vnodes on different nodes
/// and racks.
const EXTRA_MOVES_DIVISOR: usize = 8;

/// Working state while vnodes are reassigned to members. Members are identified by their index.
struct Arrangement<'a> {
    before: &'a [Option<usize>],
    owners: Vec<Option<usize>>,
    /// Data centre index of each member.
    center: Vec<usize>,
    /// Rack index of each member, unique across all data centres.
    rack: Vec<usize>,
    /// For each data centre, the distances in vnodes up to which (same-node, same-rack) vnodes can be kept
    /// apart, given its number of nodes and racks.
    reach: Vec<(usize, usize)>,
    /// Number of vnodes that may still move beyond the minimum, to keep nearby vnodes on different nodes and
    /// racks.
    spare: usize,
}

/// Returns the new owner of each vnode; see the module documentation for the algorithm. `before` gives each
/// vnode's current owner if that node remains a member, `held` the number of vnodes each member owns, and
/// `targets` the number each should own.
pub(super) fn arrange(
    before: &[Option<usize>],
    held: &[usize],
    members: &[Member],
    targets: &[usize],
) -> Vec<usize> {
    let mut ring = Arrangement::new(before, members, targets);
    let mut surplus: Vec<usize> = held.iter().zip(targets).map(|(&h, &t)| h.saturating_sub(t)).collect();
    let wants: Vec<usize> = held.iter().zip(targets).map(|(&h, &t)| t.saturating_sub(h)).collect();
    let total: usize = wants.iter().sum();

    let mut turns = WeightedRoundRobin::new(&wants);
    let mut taken = vec![0; members.len()];
    for _ in 0..total {
        let receiver = turns.next();
        // Position that even spacing would give this vnode; each receiver starts at a different offset.
        let q = before.len();
        let ideal = (taken[receiver] * q + receiver * q / members.len()) / wants[receiver] % q;
        taken[receiver] += 1;
        ring.give_one(receiver, ideal, &mut surplus);
    }
    ring.swap_clashes();

    // Allow extra moves only when members join or leave: a weight change must not move vnodes between other
    // nodes.
    let is_joining = |(held, target): (&usize, &usize)| *held == 0 && *target > 0;
    if before.contains(&None) || held.iter().zip(targets).any(is_joining) {
        ring.spare = before.len().min(total) / EXTRA_MOVES_DIVISOR;
        ring.swap_clashes();
    }

    ring.owners
        .into_iter()
        .map(|owner| owner.expect("every vnode has an owner: demand equals the number of available vnodes"))
        .collect()
}

impl<'a> Arrangement<'a> {
    fn new(before: &'a [Option<usize>], members: &[Member], targets: &[usize]) -> Arrangement<'a> {
        let mut centers: BTreeMap<&str, usize> = BTreeMap::new();
        let mut racks: BTreeMap<(&str, &str), usize> = BTreeMap::new();
        let mut center = Vec::new();
        let mut rack = Vec::new();
        for member in members {
            let next = centers.len();
            center.push(*centers.entry(&member.data_center).or_insert(next));
            let next = racks.len();
            rack.push(*racks.entry((&member.data_center, &member.rack)).or_insert(next));
        }

        let reach = (0..centers.len())
            .map(|at| {
                let owning = |m: &usize| center[*m] == at && targets[*m] > 0;
                let nodes = (0..members.len()).filter(owning).count();
                let mut used: Vec<usize> = (0..members.len()).filter(owning).map(|m| rack[m]).collect();
                used.sort_unstable();
                used.dedup();
                (
                    nodes.saturating_sub(1).min(NODE_CLASH.len()),
                    used.len().saturating_sub(1).min(RACK_CLASH.len()),
                )
            })
            .collect();
        Arrangement { before, owners: before.to_vec(), center, rack, reach, spare: 0 }
    }

    /// Returns the penalty for assigning the vnode `at` to `owner`: it grows with each nearby vnode on the
    /// same node or rack.
    fn clashes(&self, at: usize, owner: usize) -> u64 {
        let center = self.center[owner];
        let rack = self.rack[owner];
        let (nodes, racks) = self.reach[center];
        let q = self.owners.len();

        let mut cost = 0;
        for forward in [true, false] {
            let mut position = at;
            let mut distance = 0;
            // Limit the scan to a few rounds of all data centres.
            for _ in 0..NODE_CLASH.len() * 2 * self.reach.len() {
                // Avoids a division in the innermost loop.
                position += if forward { 1 } else { q - 1 };
                position -= if position >= q { q } else { 0 };
                if distance >= nodes.max(racks) || position == at {
                    break;
                }

                let Some(other) = self.owners[position] else { continue };
                // `NetworkTopologyStrategy` walks each data centre separately, skipping the others.
                if self.center[other] != center {
                    continue;
                }
                if other == owner {
                    cost += if distance < nodes { NODE_CLASH[distance] } else { 0 };
                } else if self.rack[other] == rack && distance < racks {
                    cost += RACK_CLASH[distance];
                }
                distance += 1;
            }
        }
        cost
    }

    /// Returns the cost of moving the vnode `at` into the data centre `center`, which grows with the
    /// proximity of that data centre's other vnodes.
    fn proximity_cost(&self, at: usize, center: usize) -> u64 {
        let q = self.owners.len();
        let near = |position: usize| self.owners[position].is_some_and(|o| self.center[o] == center);
        let distance = (1..=8).find(|d| near((at + d) % q) || near((at + q - d % q) % q));
        distance.map_or(0, |d| CENTER_CLASH / d as u64)
    }

    /// Assigns one vnode to the member `receiver`: among the vnodes nearest to position `ideal` that are
    /// unowned or whose owner has too many, the one with the lowest placement penalty.
    fn give_one(&mut self, receiver: usize, ideal: usize, surplus: &mut [usize]) {
        let q = self.owners.len();
        let mut best: Option<(u64, usize)> = None;
        let mut seen = 0;
        for step in 0..q {
            // Search outwards from the ideal position: 0, +1, -1, +2, ...
            let at = if step % 2 == 1 { (ideal + step.div_ceil(2)) % q } else { (ideal + q - step / 2) % q };
            let owner = self.owners[at];
            if owner.is_some_and(|o| surplus[o] == 0) {
                continue;
            }
            seen += 1;

            // The offset keeps the cost unsigned when the current owner's clashes are subtracted.
            let mut cost = 10_000 + self.clashes(at, receiver);
            match owner {
                Some(owner) => {
                    cost -= self.clashes(at, owner).min(10_000);
                    if self.center[owner] != self.center[receiver] {
                        cost += self.proximity_cost(at, self.center[receiver]);
                    }
                }
                None => cost += self.proximity_cost(at, self.center[receiver]) / 4,
            }

            // Strictly less, so that among equal costs the vnode nearest to the ideal position wins.
            if best.is_none_or(|(least, _)| cost < least) {
                best = Some((cost, at));
            }
            if seen >= CHOICES_MAX {
                break;
            }
        }

        let (_, at) = best.expect("a vnode is available: demand equals the number of available vnodes");
        if let Some(owner) = self.owners[at] {
            surplus[owner] -= 1;
        }
        self.owners[at] = Some(receiver);
    }

    fn moved(&self, at: usize, owner: usize) -> usize {
        usize::from(self.before[at] != Some(owner))
    }

    fn moved_by(&self, a: usize, b: usize) -> usize {
        [a, b].into_iter().filter(|&at| self.owners[at] != self.before[at]).count()
    }

    /// Returns how much the placement penalty falls if vnodes `a` and `b` swap owners, or `None` if the swap
    /// does not help, crosses data centres, or needs too many extra moves.
    fn saving(&mut self, a: usize, b: usize) -> Option<u64> {
        let (Some(x), Some(y)) = (self.owners[a], self.owners[b]) else { return None };
        if x == y || self.center[x] != self.center[y] {
            return None;
        }
        let extra = self.moved(a, y) + self.moved(b, x);
        if extra > self.moved(a, x) + self.moved(b, y) + self.spare {
            return None;
        }
        let now = self.clashes(a, x) + self.clashes(b, y);
        // Swap temporarily: if `a` and `b` are near each other, each one's penalty depends on the other's
        // owner.
        (self.owners[a], self.owners[b]) = (Some(y), Some(x));
        let then = self.clashes(a, y) + self.clashes(b, x);
        (self.owners[a], self.owners[b]) = (Some(x), Some(y));
        now.checked_sub(then).filter(|&saved| saved > 0)
    }

    fn swap_clashes(&mut self) {
        let q = self.owners.len();
        let mut tried = 0;
        for _ in 0..ROUNDS_MAX {
            let mut improved = false;
            for a in 0..q {
                let Some(owner) = self.owners[a] else { continue };
                if self.clashes(a, owner) == 0 {
                    continue;
                }

                let mut best: Option<(u64, usize)> = None;
                for step in 1..q {
                    let b = (a + step) % q;
                    tried += 1;
                    if let Some(saved) = self.saving(a, b)
                        && best.is_none_or(|(most, _)| saved > most)
                    {
                        best = Some((saved, b));
                    }
                }

                if let Some((_, b)) = best {
                    let moved = self.moved_by(a, b);
                    self.owners.swap(a, b);
                    self.spare = self.spare + moved - self.moved_by(a, b);
                    improved = true;
                }
                if tried > SWAPS_TRIED_MAX {
                    return;
                }
            }
            if !improved {
                return;
            }
        }
    }
}

/// Smooth weighted round robin: selects each item in proportion to its weight, spaced as evenly as possible.
pub(super) struct WeightedRoundRobin {
    weights: Vec<i64>,
    current: Vec<i64>,
    total: i64,
}

impl WeightedRoundRobin {
    pub(super) fn new(weights: &[usize]) -> WeightedRoundRobin {
        let weights: Vec<i64> = weights.iter().map(|&w| i64::try_from(w).unwrap_or(i64::MAX)).collect();
        WeightedRoundRobin { current: vec![0; weights.len()], total: weights.iter().sum(), weights }
    }

    pub(super) fn next(&mut self) -> usize {
        let mut best = 0;
        for at in 0..self.weights.len() {
            self.current[at] += self.weights[at];
            if self.current[at] > self.current[best] {
                best = at;
            }
        }
        self.current[best] -= self.total;
        best
    }
}
