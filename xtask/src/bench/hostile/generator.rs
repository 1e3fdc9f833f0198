//! The data and the statements of the fuzzer. A statement takes several of its sizes to their limits at once.

use std::fmt;

/// Maximum size of the repeated part of a statement, and of all its pipelined copies.
const REPEATED_BYTES_MAX: usize = 12 << 20;

/// For each type: its letter, a constant, and the column that has it.
const LEAVES: [(char, &str, Option<&str>); 9] = [
    ('i', "(int) 7", Some("i")),
    ('d', "(decimal) 1.5", Some("d")),
    ('t', "(text) 'abc'", Some("t")),
    ('l', "(list<int>) [1, 2]", Some("l")),
    ('m', "(map<int, int>) {1: 2}", Some("m")),
    ('x', "(blob) 0x01", None),
    ('s', "current_timestamp()", None),
    ('u', "now()", None),
    ('v', "(vector<float, 2>) [1, 2]", None),
];

/// For each type: its terms, separated by `;`. `$` and a letter stand for a term of that type.
const TERMS: [(char, &str); 8] = [
    (
        'i',
        "($i + $i);($i * $i);abs($i);collection_count($l);collection_min($l);collection_max($l);\
           collection_sum($l);collection_avg($l);collection_count(map_keys($m));blob_as_int(int_as_blob($i));\
           mask_default($i);mask_replace($i, $i);CAST($d AS int)",
    ),
    (
        'd',
        "($d + $d);($d * $d);($d / (decimal) 7);round($d);exp($d % (decimal) 9);log(abs($d) + (decimal) 2);\
           log10(abs($d) + (decimal) 2);CAST($i AS decimal);CAST($d AS decimal);($d + (decimal) 1e-600);\
           CAST(similarity_cosine($v, $v) AS decimal);CAST(similarity_euclidean($v, $v) AS decimal);\
           CAST(similarity_dot_product($v, $v) AS decimal);CAST(to_unix_timestamp($u) AS decimal)",
    ),
    (
        't',
        "($t + $t);mask_inner($t, 1, 1);mask_outer($t, 1, 1);to_json($l);to_json($m);to_json($d);to_json($s);\
           CAST($d AS text);CAST(uuid() AS text);CAST(current_date() AS text);CAST(current_time() AS text)",
    ),
    ('l', "map_values($m);mask_replace($l, $l)"),
    ('m', "mask_replace($m, $m)"),
    ('x', "mask_hash($t);mask_hash($l);text_as_blob($t);mask_null($x)"),
    ('s', "to_timestamp($u);to_timestamp(to_date($u));floor($s, 1h)"),
    ('u', "min_timeuuid($s);max_timeuuid($s);current_timeuuid()"),
];

/// Items of a `SELECT` from a user table.
const ITEMS: &str =
    "$i;$d;$t;$x;t;l;m;w;m[1];m[1..];to_json(w);token(k);ttl(l);writetime(m);maxwritetime(l);context(t)";
const AGGREGATES: &str = "count($x);min($t);max($t);sum($d);avg($d)";
const CONDITIONS: &str = "l CONTAINS 99999;m CONTAINS KEY 99999;m CONTAINS 0;m[99999] = 0";
/// Clauses of an `UPDATE`.
const ASSIGNMENTS: &str = "i = $i;d = $d;t = $t;l = [#];l = from_json('[#]')";

/// Returns the statements that create the data. In `dunlin.h`, partition 0 has many rows, 1 and 2 have large values,
/// 3 has large collections, 4 their tombstones, and 6 values with long field names.
pub(super) fn setup() -> Vec<String> {
    let columns = "(k int, c int, i int, d decimal, t text, l list<int>, m map<int, int>, \
                   w frozen<list<wide>>, PRIMARY KEY (k, c))";
    let mut all = vec![
        format!("CREATE TYPE dunlin.wide ({} int)", "f".repeat(255)),
        format!("CREATE TABLE dunlin.h {columns}"),
        format!("CREATE TABLE dunlin.written {columns} WITH conflicts = 'last_write_wins'"),
        "CREATE INDEX ON dunlin.h (i)".to_owned(),
    ];
    all.extend((0..500).map(|n| format!("CREATE TABLE dunlin.t{n} (k int PRIMARY KEY, a text, b text)")));
    let update =
        |k: usize, c: usize, set: &str| format!("UPDATE dunlin.h SET {set} WHERE k = {k} AND c = {c}");
    let values = |bytes: usize| format!("i = 1, d = 2.5, t = '{}'", "x".repeat(bytes));
    all.extend(
        (0..2000).map(|c| update(0, c, &format!("{}, l = [99999], m = {{99999: 0}}", values(1 << 10)))),
    );
    all.extend((0..20).map(|c| update(1, c, &values(1 << 20))));
    all.push(update(2, 0, &values(15 << 20)));
    let each = |suffix: &str| (0..100_000).map(|n| format!("{n}{suffix}")).collect::<Vec<_>>().join(", ");
    all.extend([3, 4].map(|k| update(k, 0, &format!("i = 1, l = [{}], m = {{{}}}", each(""), each(": 0")))));
    all.push(update(4, 0, &format!("m = m - {{{}}}", each(""))));
    all.push(update(6, 0, &format!("w = from_json('[{}]')", vec!["{}"; 100_000].join(","))));
    all
}

/// Returns the statements that give partition 5 many siblings, given the context of its absent row.
pub(super) fn siblings(context: &str) -> impl Iterator<Item = String> {
    (0..50).map(move |n| {
        let text = "x".repeat(50_000 + n);
        format!("INSERT INTO dunlin.h (k, c, t) VALUES (5, 0, '{text}') USING CONTEXT '{context}'")
    })
}

/// A statement, and how it is sent.
pub(super) struct HostileCase {
    pub text: String,
    pub copies: usize,
    pub is_native: bool,
    pub is_prepared: bool,
    pub has_grants: bool,
    /// Whether it reads or writes values of a megabyte or more, for which a step may take longer.
    pub has_large_values: bool,
}

impl fmt::Display for HostileCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostileCase { text, copies, is_native, is_prepared, has_grants, .. } = self;
        let (bytes, end) = (text.len(), &text[text.len().saturating_sub(100)..]);
        write!(
            f,
            "{copies} of {bytes} bytes, native {is_native}, prepared {is_prepared}, grants {has_grants}: "
        )?;
        write!(f, "{text:.400} ... {end}")
    }
}

/// Generator of one case from a seed.
pub(super) struct StatementGenerator(pub u64);

impl StatementGenerator {
    /// Picks with SplitMix64 (Steele, Lea and Flood, 2014).
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        choices[(z ^ (z >> 31)) as usize % choices.len()]
    }

    /// Picks one of the templates, and fills it with terms of up to `depth` levels. `leaf` gives a column of a type.
    fn fill(&mut self, templates: &str, depth: usize, leaf: &dyn Fn(char) -> Option<String>) -> String {
        let mut parts = self.pick(&templates.split(';').collect::<Vec<_>>()).split('$');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let ty = char::from(part.as_bytes()[0]);
            let constant = LEAVES.iter().find(|known| known.0 == ty).expect("every type has a constant").1;
            text += &match TERMS.iter().find(|known| known.0 == ty) {
                Some((_, terms)) if depth > 0 => self.fill(terms, depth - 1, leaf),
                _ => leaf(ty)
                    .filter(|_| self.pick(&[true, true, false]))
                    .unwrap_or_else(|| constant.to_owned()),
            };
            text += &part[1..];
        }
        text
    }

    /// Repeats a part up to `max` times, and often as many as that.
    fn repeat(&mut self, part: &str, separator: &str, max: usize) -> String {
        let count = self
            .pick(&[1, max.isqrt(), max / 8, max])
            .min(REPEATED_BYTES_MAX / (part.len() + separator.len()));
        vec![part; count.max(1)].join(separator)
    }

    pub(super) fn case(mut self) -> HostileCase {
        let (is_native, depth) = (self.pick(&[false, true]), self.pick(&[0, 1, 3, 7]));
        let (text, has_grants, reads_large_values) = match self.pick(&['s', 'w', 'r', 'r']) {
            's' => (self.system_read(is_native, depth), false, false),
            'w' => (self.write(depth), self.pick(&[false, true]), false),
            _ => {
                let partitions = self.pick(&[
                    "k = 0",
                    "k = 0",
                    "k = 1",
                    "k = 2",
                    "k = 3",
                    "k = 4",
                    "k = 5",
                    "k = 6",
                    "i = 1",
                    "k IN (0, 1, 2, 3, 4, 5, 6)",
                ]);
                (self.read(partitions, depth), true, partitions != "k = 0")
            }
        };
        HostileCase {
            copies: self.pick(&[1, 8, 128]).min(REPEATED_BYTES_MAX / text.len()).max(1),
            is_prepared: is_native && text.len() < 1 << 20 && self.pick(&[false, true]),
            has_large_values: reads_large_values || has_grants && text.len() >= 1 << 20,
            text,
            is_native,
            has_grants,
        }
    }

    fn system_read(&mut self, is_native: bool, depth: usize) -> String {
        let literal = "x".repeat(self.pick(&[1, 4000, 4_000_000]) >> depth);
        let leaf = |ty: char| (ty == 't').then(|| format!("(table_name + '{literal}')"));
        let templates = self.pick(&["$d;$t;$x;table_name", AGGREGATES]);
        let item = self.fill(templates, depth, &leaf);
        let (json, items) = (self.pick(&["", "JSON "]), self.repeat(&item, ", ", 4096));
        let table = if is_native { "system_schema.columns" } else { "system.tables" };
        let clause = match self.pick(&['n', 'w', 'g']) {
            'w' => format!("WHERE {}", self.repeat("table_name > ''", " AND ", 4096)),
            'g' => format!("GROUP BY {}", self.repeat("table_name", ", ", 4096)),
            _ => String::new(),
        };
        format!("SELECT {json}{items} FROM {table} {clause}")
    }

    fn read(&mut self, partitions: &str, depth: usize) -> String {
        let leaf = |ty: char| LEAVES.iter().find(|known| known.0 == ty)?.2.map(str::to_owned);
        let templates = self.pick(&[ITEMS, ITEMS, AGGREGATES]);
        let item = self.fill(templates, depth, &leaf);
        let items = self.repeat(&item, ", ", 4096);
        if templates == ITEMS && partitions.starts_with("k =") && self.pick(&[true, false, false, false]) {
            return format!("WATCH {items} FROM dunlin.h WHERE {partitions}");
        }
        let condition = format!(" AND {}", self.fill(CONDITIONS, 0, &leaf));
        let conditions =
            if self.pick(&[false, true]) { self.repeat(&condition, "", 4000) } else { String::new() };
        let json = self.pick(&["", "", "JSON "]);
        format!("SELECT {json}{items} FROM dunlin.h WHERE {partitions}{conditions} ALLOW FILTERING")
    }

    fn write(&mut self, depth: usize) -> String {
        let elements = self.repeat("0", ",", 1 << 20);
        let set = self.fill(ASSIGNMENTS, depth, &|_| None).replace('#', &elements);
        let rows = self.pick(&["c = 0", "c IN (0, 1, 2, 3)"]);
        let update = format!("UPDATE dunlin.written SET {set} WHERE k = 0 AND {rows}");
        format!("BEGIN UNLOGGED BATCH {}; APPLY BATCH", self.repeat(&update, "; ", 2500))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_function_is_generated() {
        let page = include_str!("../../../../docs/expressions.md");
        let section = page.split("\n## ").find(|section| section.starts_with("Functions")).unwrap();
        let templates = format!("{LEAVES:?}{TERMS:?}{ITEMS}{AGGREGATES}{ASSIGNMENTS}");
        let cells =
            section.lines().filter(|line| line.starts_with("| `")).filter_map(|line| line.split('|').nth(1));
        for call in cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
            let name = call.split('(').next().unwrap();
            assert!(templates.contains(&format!("{name}(")), "the fuzzer never calls {name}");
        }
    }
}
