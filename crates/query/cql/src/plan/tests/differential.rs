//! Compares the binder with the [one that it replaces](super::former), on random statements and bound values. Both must
//! return equal operations or equal errors, and count the same work and memory.

use super::*;
use crate::meter::MemoryAccount;
use crate::parse_with_markers;
use crate::value::join_elements;
use dunlin_types::schema::{
    ColumnDef, ColumnKind, ColumnType, IndexDef, IndexId, IndexKind, IndexTarget, Similarity,
};
use dunlin_types::{BoundValue, SerialConsistency};
use std::cell::Cell;
use std::collections::BTreeSet;

const STATEMENTS: u64 = 40_000;
const EXECUTIONS_PER_STATEMENT: usize = 10;

const LWW: &str = "WITH conflicts = 'last_write_wins'";
const WIDE: &str = "k int, j text, a int, b text, s int STATIC, z set<int> STATIC, v text, w bigint, l list<int>, \
                    m map<text, int>, e set<text>, f frozen<list<int>>, PRIMARY KEY ((k, j), a, b)";

fn tables() -> Schema {
    let mut schema = schema();
    for table in [
        format!("wide ({WIDE})"),
        format!(
            "wide_lww ({WIDE}) {LWW} AND CLUSTERING ORDER BY (a DESC, b DESC) AND default_time_to_live = 9"
        ),
        format!(
            "fast.exact (k decimal, c decimal, d double, v varint, t boolean, PRIMARY KEY (k, c, d)) {LWW}"
        ),
        "counts (k bigint, c int, n counter, s counter STATIC, PRIMARY KEY (k, c))".to_owned(),
        "compact (k blob, a int, b text, v text, PRIMARY KEY (k, a, b)) WITH COMPACT STORAGE".to_owned(),
        "narrow (k text, a text, v blob, PRIMARY KEY (k, a)) WITH COMPACT STORAGE".to_owned(),
        "keys (k ascii, a blob, PRIMARY KEY (k, a))".to_owned(),
        "indexed (k int, c text, n int, v vector<float, 2>, PRIMARY KEY (k, c))".to_owned(),
    ] {
        define(&mut schema, &format!("CREATE TABLE {table}"));
    }

    let mut table = TableDef::clone(schema.table("dunlin", "indexed").unwrap());
    let kinds = [("n", IndexKind::StorageAttached), ("v", IndexKind::Vector(Similarity::Cosine))];
    for (id, (name, kind)) in (1..).zip(kinds) {
        let index = IndexDef::new(IndexId(id), name, table.column(name).unwrap().id, IndexTarget::Full);
        table.indexes.push(IndexDef { kind, ..index });
    }
    schema.set_table("dunlin", "indexed", (Micros(100), HostId([1; 16])), Some(table));
    schema
}

/// Source of random statements and values: xorshift64*.
struct Generator(u64);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        usize::try_from(self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33).unwrap() % bound
    }

    fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    /// Returns each of the clauses with a chance of one in `cases`.
    fn some(&mut self, cases: usize, clauses: &[&str]) -> Vec<String> {
        clauses.iter().filter(|_| self.one_in(cases)).map(|clause| (*clause).to_owned()).collect()
    }

    fn term(&mut self, ty: &ColumnType) -> String {
        let terms: &[&str] = match ty {
            _ if !self.one_in(3) => &["?"],
            _ if self.one_in(12) => &["null"],
            ColumnType::Int => &["1", "-7", "(int)? + 1", "blob_as_int(?)"],
            ColumnType::Bigint | ColumnType::Counter | ColumnType::Varint => &["0", "-9223372036854775808"],
            ColumnType::Decimal | ColumnType::Double => &["1.5", "1.50", "0"],
            ColumnType::Text | ColumnType::Ascii => &["'a'", "''", "'b%'"],
            ColumnType::Blob => &["0x", "0x0001", "text_as_blob(?)"],
            ColumnType::List(_) => &["[]", "[1, ?]"],
            ColumnType::Set(_) => &["{}", "{?, ?}"],
            ColumnType::Map(_) => &["{}", "{'a': ?}"],
            _ => &["?"],
        };
        self.pick(terms).to_owned()
    }

    fn relation(&mut self, ColumnDef { name, ty, .. }: &ColumnDef, is_last: bool) -> String {
        match self.below(if is_last { 14 } else { 10 }) {
            0 => format!("{name} IN ?"),
            1 => format!(
                "{name} IN ({})",
                Vec::from_iter((0..self.below(4)).map(|_| self.term(ty))).join(", ")
            ),
            10 => format!("{name} {} {}", self.pick(&["<", "<=", ">", ">="]), self.term(ty)),
            11 => format!("{name} >= {} AND {name} < {}", self.term(ty), self.term(ty)),
            12 => format!("{name} NOT IN (?, ?)"),
            13 => format!("{name} LIKE {}", self.term(ty)),
            _ => format!("{name} = {}", self.term(ty)),
        }
    }

    fn relations(&mut self, table: &TableDef, may_be_range: bool) -> Vec<String> {
        let mut all: Vec<_> =
            table.partition_key().iter().map(|column| self.relation(column, false)).collect();
        let mut clustering = table.clustering();
        if self.one_in(if may_be_range { 2 } else { 8 }) {
            clustering = &clustering[..self.below(clustering.len() + 1)];
        }
        if let [a, b] = clustering
            && self.one_in(5)
        {
            let predicate = self.pick(&["= ?", "= (?, ?)", "IN ?", "IN (?, (?, ?))", "> ?", "<= (?, ?)"]);
            all.push(format!("({}, {}) {predicate}", a.name, b.name));
            return all;
        }
        for (at, column) in clustering.iter().enumerate() {
            all.push(self.relation(column, may_be_range && at + 1 == clustering.len()));
        }
        all
    }

    fn value_columns<'t>(&mut self, table: &'t TableDef) -> Vec<&'t ColumnDef> {
        let all: Vec<_> = table.value_columns().collect();
        let mut some: Vec<_> = all.iter().copied().filter(|_| self.below(all.len()) < 2).collect();
        if self.one_in(2) {
            some.reverse();
        }
        some
    }

    fn assignment(&mut self, ColumnDef { name, ty, is_multi_cell, .. }: &ColumnDef) -> String {
        let term = self.term(ty);
        match self.below(if *is_multi_cell { 5 } else { 16 }) {
            choice if *ty == ColumnType::Counter => {
                format!("{name} = {name} {} {term}", ["+", "-"][choice % 2])
            }
            0 => format!("{name} = {name} + {term}"),
            1 if *is_multi_cell => format!("{name} = {name} - ?"),
            2 if *is_multi_cell => format!("{name}[?] = ?"),
            3 if matches!(ty, ColumnType::List(_)) => format!("{name} = {term} + {name}"),
            _ => format!("{name} = {term}"),
        }
    }

    fn using(&mut self, options: &[&str]) -> String {
        let mut chosen = self.some(9, options);
        chosen.extend(self.some(25, &["CONSISTENCY ONE", "STRICT", "TIMEOUT 1s"]));
        if chosen.is_empty() { String::new() } else { format!(" USING {}", chosen.join(" AND ")) }
    }

    fn condition(&mut self, table: &TableDef) -> String {
        match (self.below(16), self.value_columns(table).first()) {
            (0, _) => " IF EXISTS".to_owned(),
            (1, _) => " IF CONTEXT = ?".to_owned(),
            (2 | 3, Some(column)) => format!(" IF {} {} ?", column.name, self.pick(&["=", "<", "!=", "IN"])),
            _ => String::new(),
        }
    }

    fn write(&mut self, table: &TableDef) -> String {
        let name = format!("{}.\"{}\"", table.keyspace, table.name);
        let using = self.using(&["TTL ?", "TIMESTAMP ?", "CONTEXT ?", "REQUEST ?", "DURABILITY buffered"]);
        let columns = self.value_columns(table);
        let condition = self.condition(table);
        let if_new = if condition.is_empty() { "" } else { " IF NOT EXISTS" };
        match self.below(12) {
            0 => format!("INSERT INTO {name} JSON ?{}{if_new}{using}", self.pick(&["", " DEFAULT UNSET"])),
            1..=4 => {
                let key = table.primary_key();
                let key = &key
                    [..key.len() - if self.one_in(6) { self.below(table.clustering().len() + 1) } else { 0 }];
                let (names, terms): (Vec<_>, Vec<_>) = key
                    .iter()
                    .chain(columns)
                    .map(|column| (column.name.clone(), self.term(&column.ty)))
                    .unzip();
                format!(
                    "INSERT INTO {name} ({}) VALUES ({}){if_new}{using}",
                    names.join(", "),
                    terms.join(", ")
                )
            }
            5..=8 => {
                let set: Vec<_> = columns.iter().map(|column| self.assignment(column)).collect();
                let set = if set.is_empty() { String::new() } else { format!(" SET {}", set.join(", ")) };
                format!(
                    "UPDATE {name}{using}{set} WHERE {}{condition}",
                    self.relations(table, false).join(" AND ")
                )
            }
            choice => {
                let deleted = columns.iter().filter(|_| choice == 9).map(|column| {
                    format!(
                        "{}{}",
                        column.name,
                        if column.is_multi_cell && self.one_in(2) { "[?]" } else { "" }
                    )
                });
                let deleted = deleted.collect::<Vec<_>>().join(", ");
                let relations = self.relations(table, choice != 9).join(" AND ");
                format!("DELETE {deleted} FROM {name}{using} WHERE {relations}{condition}")
            }
        }
    }

    fn select(&mut self, table: &TableDef) -> String {
        let key: Vec<_> = table.partition_key().iter().map(|column| column.name.as_str()).collect();
        let key = key.join(", ");
        let last = &table.columns().last().unwrap().name;
        let (context, distinct) = (format!("context({last})"), format!("DISTINCT {key}"));
        let items = self.pick(&["*", "*", last, "JSON *", "count(*)", "(int)?", &context, &distinct]);

        let mut relations = if self.one_in(6) { Vec::new() } else { self.relations(table, true) };
        relations.extend(self.some(10, &[&format!("token({key}) > ?")]));
        for column in self.value_columns(table) {
            if self.one_in(6) {
                relations.push(self.relation(column, true));
            }
        }
        let relations =
            if relations.is_empty() { String::new() } else { format!(" WHERE {}", relations.join(" AND ")) };
        if self.one_in(12) {
            return format!(
                "WATCH {items} FROM {}.\"{}\"{relations}{}",
                table.keyspace,
                table.name,
                self.using(&["SINCE ?"])
            );
        }

        let order = match (table.name.as_str(), table.clustering().first()) {
            ("indexed", _) if self.one_in(2) => " ORDER BY v ANN OF ?".to_owned(),
            (_, Some(first)) => format!(" ORDER BY {} {}", first.name, self.pick(&["ASC", "DESC"])),
            (_, None) => String::new(),
        };
        let mut clauses = self.some(12, &[&format!(" GROUP BY {key}")]);
        clauses.extend(self.some(5, &[&order, " PER PARTITION LIMIT ?"]));
        let limit = self.pick(&[" LIMIT ?", " LIMIT 100", " LIMIT ?", " LIMIT 0"]);
        clauses.extend(self.some(3, &[limit, " ALLOW FILTERING"]));
        clauses.push(self.using(&["PAGE ?", "AFTER ?"]));
        format!("SELECT {items} FROM {}.\"{}\"{relations}{}", table.keyspace, table.name, clauses.concat())
    }

    fn statement(&mut self, tables: &[&TableDef]) -> String {
        let table = self.pick(tables);
        match self.below(10) {
            0..=2 => self.select(table),
            3 => {
                let other = if self.one_in(2) { table } else { self.pick(tables) };
                let (kind, using) = (self.pick(&["", "UNLOGGED"]), self.using(&["TIMESTAMP ?", "REQUEST ?"]));
                format!("BEGIN {kind} BATCH{using} {}; {} APPLY BATCH", self.write(table), self.write(other))
            }
            _ => self.write(table),
        }
    }

    /// Returns a value of the type, which need not be canonical.
    fn value(&mut self, ty: &ColumnType) -> Bytes {
        let values: &[&'static [u8]] = match ty {
            ColumnType::Int => &[&[0, 0, 0, 1], &[0, 0, 0, 2], &[0; 4], &[0, 0, 1, 0], &[0xff; 4]],
            ColumnType::Bigint | ColumnType::Counter => {
                &[&[0; 8], &[1; 8], &[0xff; 8], &[0x80, 0, 0, 0, 0, 0, 0, 0]]
            }
            ColumnType::Float => &[&[0; 4], &[0x3f; 4], &[0xff; 4]],
            ColumnType::Double => &[&[0; 8], &[0x3f; 8], &[0xff; 8]],
            ColumnType::Varint => &[&[1], &[0, 1], &[0xff, 0xff]],
            ColumnType::Decimal => &[&[0, 0, 0, 1, 15], &[0, 0, 0, 2, 0, 150], &[0, 0, 0, 0, 0, 0, 1]],
            ColumnType::Boolean => &[&[0], &[1], &[7]],
            ColumnType::Uuid => &[&[1; 16], &[2; 16]],
            _ if ty.is_scalar() => &[b"a", b"b", b"a\0b", b"a%", b"%a", "\u{e9}".as_bytes(), &[b'x'; 40]],
            _ => {
                let count = match ty {
                    ColumnType::Vector(_) => 2,
                    ColumnType::Tuple(fields) => fields.len() - usize::from(self.one_in(8)),
                    ColumnType::Map(_) => 2 * self.below(3),
                    _ if self.one_in(60) => 120,
                    _ => self.below(4),
                };
                let element = |at: usize| match crate::value::element_type(ty, at)? {
                    ColumnType::Int if count > 100 => Some(Bytes::from(at.to_be_bytes()[4..].to_vec())),
                    ColumnType::Text if count > 100 => Some(at.to_string().into()),
                    inner => Some(self.value(inner)),
                };
                return join_elements(ty, &(0..count).map(element).collect::<Vec<_>>());
            }
        };
        Bytes::from_static(self.pick(values))
    }

    fn document(&mut self, table: &TableDef) -> Bytes {
        let member = |column: &ColumnDef| {
            let value = crate::expression::to_json(&column.ty, Some(&self.value(&column.ty))).ok()?;
            let is_present = !self.one_in(if column.kind == ColumnKind::Regular { 2 } else { 12 });
            is_present.then(|| format!("\"{}\": {value}", column.name))
        };
        format!("{{{}}}", table.columns().iter().filter_map(member).collect::<Vec<_>>().join(", ")).into()
    }

    /// Returns a value for each marker. One in `faults` is missing, empty, malformed or long.
    fn values(&mut self, statement: &PreparedStatement, faults: usize) -> Vec<BoundValue> {
        let value = |marker: &dunlin_types::ColumnSpec| match self.below(6 * faults) {
            0 => BoundValue::Null,
            1 | 2 => BoundValue::Unset,
            3 => BoundValue::Value(Bytes::new()),
            4 => BoundValue::Value(vec![self.pick(&[0, 1, 0xff]); self.below(10)].into()),
            5 => BoundValue::Value(vec![b'y'; self.pick(&[300, 40_000, 65_530, 65_535, 65_536])].into()),
            _ if marker.name == "[json]" => {
                BoundValue::Value(self.document(statement.tables().next().unwrap()))
            }
            _ => BoundValue::Value(self.value(&marker.ty)),
        };
        let mut values: Vec<_> = statement.markers().iter().map(value).collect();
        if self.one_in(100) {
            values.pop();
        }
        values
    }

    /// Returns a session of this protocol. Its other settings may change between executions.
    fn session(&mut self, protocol: ClientProtocol) -> SessionState {
        use Consistency::{Any, LocalQuorum, Quorum, Serial};
        let default = SessionState::default();
        SessionState {
            protocol,
            consistency: if self.one_in(6) { self.pick(&[Any, Serial, LocalQuorum]) } else { Quorum },
            serial: self.pick(&[SerialConsistency::Serial, SerialConsistency::LocalSerial]),
            is_strict: self.one_in(8),
            page_rows: self.pick(&[None, Some(10)]),
            value_bytes_max: if self.one_in(6) { 60 } else { default.value_bytes_max },
            ..default
        }
    }
}

#[derive(Default)]
struct HeldBytes(Cell<usize>);

impl MemoryAccount for HeldBytes {
    fn hold(&self, bytes: usize) -> Result<(), PlanError> {
        self.0.set(self.0.get() + bytes);
        Ok(())
    }
}

/// Returns the outcome of binding, with its work and the memory that it has reserved.
fn metered<T>(bind: impl FnOnce(&Meter<'_>) -> T) -> (T, u64, usize) {
    let memory = HeldBytes::default();
    let meter = Meter::new(&memory);
    (bind(&meter), meter.used(), memory.0.get())
}

#[test]
fn binder_agrees_with_the_former_one() {
    let schema = tables();
    let tables: Vec<&TableDef> = schema.tables().collect();
    let mut generator = Generator(0x9e37_79b9_7f4a_7c15);
    let (mut prepared, mut operations, mut errors) = (0, 0, 0);
    let mut kinds_of_errors = BTreeSet::new();

    for _ in 0..STATEMENTS {
        let text = generator.statement(&tables);
        let Ok(statement) = parse_with_markers(&text) else { continue };
        let protocol = generator.pick(&[ClientProtocol::Text, ClientProtocol::Native]);
        let session = generator.session(protocol);
        let new = PreparedStatement::new(statement.clone(), &schema, &session);
        let former = former::prepared::PreparedStatement::new(statement, &schema, &session);
        assert_eq!(new.as_ref().err(), former.as_ref().err(), "{text}");
        let (Ok(new), Ok(former)) = (new, former) else { continue };
        prepared += 1;

        for execution in 0..EXECUTIONS_PER_STATEMENT {
            let values = generator.values(&new, [100, 8, 3][execution % 3]);
            let session = generator.session(protocol);
            let found = metered(|meter| new.bind(&values, &schema, &session, meter));
            let expected = metered(|meter| former.bind(&values, &schema, &session, meter));
            assert!(found == expected, "{text}\n{values:.600?}\n{found:?}\n{expected:?}");
            match found.0 {
                Ok(_) => operations += 1,
                Err(error) => {
                    errors += 1;
                    let words = error.message.split(' ').filter(|word| word.len() > 3);
                    let words = words.filter(|word| word.bytes().all(|byte| byte.is_ascii_alphabetic()));
                    kinds_of_errors.insert(words.take(5).collect::<Vec<_>>().join(" "));
                }
            }
        }
    }
    println!("{prepared} statements, {operations} operations, {errors} errors: {kinds_of_errors:#?}");
    assert!(operations > STATEMENTS && errors > STATEMENTS, "{operations} operations, {errors} errors");
}
