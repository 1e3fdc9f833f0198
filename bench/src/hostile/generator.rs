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
const ITEMS: &str = "$i;$d;$t;$x;t;l;m;w;m[1];m[1..];to_json(w);token(k);ttl(l);writetime(m);maxwritetime(l);context(t);deleted(t);row_ttl(t)";
const PARTITIONS: &str = "k = 0;k = 0;k = 1;k = 2;k = 3;k = 4;k = 5;k = 6;i = 1;k IN (0, 1, 2, 3, 4, 5, 6)";
const AGGREGATES: &str = "count($x);min($t);max($t);sum($d);avg($d)";
const CONDITIONS: &str =
    "l CONTAINS 99999;m CONTAINS KEY 99999;m CONTAINS 0;m[99999] = 0;n CONTAINS $d;d > $d";
/// Clauses of an `UPDATE`.
const ASSIGNMENTS: &str = "i = $i;d = $d;t = $t;l = $l;l = [#];l = from_json('[#]')";

/// Returns the statements that create the data. In `dunlin.h`, partition 0 has many rows, 1 and 2 have large values,
/// 3 has large collections, 4 their tombstones, and 6 values with long field names.
pub(super) fn setup() -> Vec<String> {
    let columns = "(k int, c int, i int, d decimal, t text, l list<int>, m map<int, int>, \
                   n list<decimal>, w frozen<list<wide>>, PRIMARY KEY (k, c))";
    let mut all = vec![
        format!("CREATE TYPE dunlin.wide ({} int)", "f".repeat(255)),
        format!("CREATE TABLE dunlin.h {columns} WITH conflicts = 'last_write_wins'"),
        format!("CREATE TABLE dunlin.siblings {columns} WITH conflicts = 'siblings'"),
        format!("CREATE TABLE dunlin.written {columns} WITH conflicts = 'last_write_wins'"),
        "CREATE INDEX ON dunlin.h (i)".to_owned(),
    ];
    let many: String = (0..100).map(|n| format!(", c{n} text")).collect();
    all.extend((0..50).map(|n| format!("CREATE TABLE dunlin.t{n} (k int PRIMARY KEY{many})")));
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
    all.push(update(3, 0, &format!("n = [{}]", each(".25"))));
    all.push(update(4, 0, &format!("m = m - {{{}}}", each(""))));
    all.push(update(6, 0, &format!("w = from_json('[{}]')", vec!["{}"; 100_000].join(","))));
    all
}

/// Returns the statements that give partition 5 of `dunlin.siblings` many siblings, given the context of its absent row.
pub(super) fn siblings(context: &str) -> impl Iterator<Item = String> {
    (0..50).map(move |n| {
        let text = "x".repeat(50_000 + n);
        format!("INSERT INTO dunlin.siblings (k, c, t) VALUES (5, 0, '{text}') USING CONTEXT '{context}'")
    })
}

/// A statement, and how it is sent.
pub(super) struct HostileCase {
    pub text: String,
    /// Values of its bind markers.
    pub values: Vec<Vec<u8>>,
    /// Number of times that a `BATCH` frame holds the statement, if it is sent in one.
    pub batched: Option<usize>,
    pub copies: usize,
    pub is_native: bool,
    pub is_prepared: bool,
    pub has_grants: bool,
    /// Whether it reads or writes values of a megabyte or more, for which a step may take longer.
    pub has_large_values: bool,
}

impl fmt::Display for HostileCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HostileCase { text, values, batched, copies, is_native, is_prepared, has_grants, .. } = self;
        let (bytes, end) = (text.len(), &text[text.len().saturating_sub(100)..]);
        let bound: usize = values.iter().map(Vec::len).sum();
        write!(f, "{copies} of {bytes} + {bound} bytes, native {is_native}, prepared {is_prepared}, ")?;
        write!(f, "batched {batched:?}, grants {has_grants}: ")?;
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

    /// Picks a number of parts of `bytes` each: up to `max`, and often as many as that.
    fn count(&mut self, bytes: usize, max: usize) -> usize {
        self.pick(&[1, max.isqrt(), max / 8, max]).min(REPEATED_BYTES_MAX / bytes).max(1)
    }

    fn repeat(&mut self, part: &str, separator: &str, max: usize) -> String {
        vec![part; self.count(part.len() + separator.len(), max)].join(separator)
    }

    pub(super) fn case(mut self) -> HostileCase {
        let (is_native, depth) = (self.pick(&[false, true]), self.pick(&[0, 1, 3, 7]));
        let kind = self.pick(&['s', 's', 'w', 'w', 'c', 'r', 'r', 'r']);
        let is_batched = is_native && kind == 'w' && self.pick(&[false, true, true]);
        let partitions = self.pick(&PARTITIONS.split(';').collect::<Vec<_>>());
        let (mut text, has_grants) = match kind {
            's' => (self.system_read(is_native, depth), false),
            'w' => (self.write(depth, is_batched), self.pick(&[false, true])),
            'c' => (self.conditional_write(), true),
            _ => (self.read(partitions, depth), true),
        };
        let values = if is_native && self.pick(&[false, true]) { self.bind(&mut text) } else { Vec::new() };
        let mut bytes = text.len() + values.iter().map(Vec::len).sum::<usize>();
        let batched = is_batched.then(|| self.count(bytes, 10_000));
        bytes *= batched.unwrap_or(1);
        let reads_large_values = kind == 'c' || kind == 'r' && partitions != "k = 0";
        // A list element takes two bytes of text, and at least ten times as many with its position and timestamp.
        let expansion = if text.contains("[0,0") { 10 } else { 1 };
        let rows = if text.contains("c IN (") { 4 } else { 1 };
        HostileCase {
            copies: self.pick(&[1, 8, 128]).min(REPEATED_BYTES_MAX / bytes).max(1),
            is_prepared: is_native && text.len() < 1 << 20 && self.pick(&[false, true]),
            has_large_values: reads_large_values || has_grants && bytes * expansion * rows >= 1 << 20,
            text,
            values,
            batched,
            is_native,
            has_grants,
        }
    }

    /// Replaces the constants of one type by bind markers, and returns their values, which are often large.
    fn bind(&mut self, text: &mut String) -> Vec<Vec<u8>> {
        let is_used =
            |(ty, constant, _): &(char, &str, Option<&str>)| "dtlx".contains(*ty) && text.contains(*constant);
        let used: Vec<_> = LEAVES.into_iter().filter(is_used).collect();
        if used.is_empty() {
            return Vec::new();
        }
        let (ty, constant, _) = self.pick(&used);
        let markers = text.matches(constant).count().min(u16::MAX.into());
        let hint = constant.split_inclusive(')').next().unwrap_or_default();
        *text = text.replacen(constant, &format!("{hint} ?"), markers);
        let value = match ty {
            // A scale of 1,200, and up to 1,233 digits.
            'd' => [vec![0_u8, 0, 0x04, 0xb0], vec![0x7f; self.count(markers, 512)]].concat(),
            'l' => {
                let elements = self.count(8 * markers, 1 << 20);
                [(elements as u32).to_be_bytes().to_vec(), [0_u8, 0, 0, 4, 0, 0, 0, 1].repeat(elements)]
                    .concat()
            }
            _ => vec![b'x'; self.count(markers, 4 << 20)],
        };
        vec![value; markers]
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
        let table = if partitions == "k = 5" || item == "context(t)" || item == "deleted(t)" {
            "siblings"
        } else {
            "h"
        };
        if templates == ITEMS && partitions.starts_with("k =") && self.pick(&[true, false, false, false]) {
            return format!("WATCH {items} FROM dunlin.{table} WHERE {partitions}");
        }
        let condition = format!(" AND {}", self.fill(CONDITIONS, 0, &|_| None));
        let conditions =
            if self.pick(&[false, true]) { self.repeat(&condition, "", 4000) } else { String::new() };
        let json = self.pick(&["", "", "JSON "]);
        format!("SELECT {json}{items} FROM dunlin.{table} WHERE {partitions}{conditions} ALLOW FILTERING")
    }

    fn conditional_write(&mut self) -> String {
        let condition = self.fill(CONDITIONS, 0, &|_| None);
        let (k, conditions) = (self.pick(&[0, 2, 3, 4]), self.repeat(&condition, " AND ", 4000));
        format!("UPDATE dunlin.h SET i = 1 WHERE k = {k} AND c = 0 IF {conditions} AND t = 'other'")
    }

    /// Returns a batch, or one statement for a `BATCH` frame.
    fn write(&mut self, depth: usize, is_batched: bool) -> String {
        let elements = self.repeat("0", ",", 1 << 20);
        let set = self.fill(ASSIGNMENTS, depth, &|_| None).replace('#', &elements);
        let rows = self.pick(&["c = 0", "c IN (0, 1, 2, 3)"]);
        let update = format!("UPDATE dunlin.written SET {set} WHERE k = 0 AND {rows}");
        if is_batched {
            return update;
        }
        format!("BEGIN UNLOGGED BATCH {}; APPLY BATCH", self.repeat(&update, "; ", 2500))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_documented_function_is_generated() {
        let page = include_str!("../../../docs/reference/expressions.md");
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
