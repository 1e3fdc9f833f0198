//! Tests of how files of various layouts are read.

use super::*;
use crate::copy::statement::parse;
use dunlin_client::ColumnSchema;
use dunlin_types::ConflictMode;
use futures::FutureExt;

const PAIRS: &str = "key text partition_key, value text regular";
const PEOPLE: &str = "id int partition_key, full_name text regular, city text regular";
const PRICES: &str =
    "\"Sku\" text partition_key, day int asc, name text static, cents int regular, n int regular";

/// Returns the rows of a file, and its rejected lines, separated by `/`. `copy` is the statement without its start.
fn read(columns: &str, copy: &str, file: &str) -> Result<(String, FileLayout), String> {
    let columns = dunlin_cql::text::column_list::parse(columns).unwrap().into_iter();
    let columns = columns.map(|(name, ty, kind)| ColumnSchema { name: name.into(), ty, kind }).collect();
    let schema = TableSchema::new("t".parse().unwrap(), columns, ConflictMode::Siblings);
    let copy = parse(&format!("COPY t {copy}")).unwrap();
    let mut records = RecordReader::new(file.as_bytes(), &copy.format);
    let layout = read_layout(&copy, &schema, &mut records).now_or_never().unwrap();
    let layout = layout.map_err(|error| format!("{error:#}"))?;
    let mut rows = Vec::new();
    while let Some(record) = records.next().now_or_never().unwrap().unwrap() {
        rows.push(match record.cells.and_then(|cells| ParsedRecord::new(&layout.mapping, &cells)) {
            Ok(ParsedRecord { row, .. }) => {
                listed(row.iter().flat_map(|row| row.key.iter().chain(&row.values)))
            }
            Err(reason) => format!("line {}: {reason}", record.line),
        });
    }
    Ok((rows.join(" / "), layout))
}

fn rows(columns: &str, options: &str, file: &str) -> String {
    let with = if options.is_empty() { "" } else { "WITH" };
    read(columns, &format!("FROM STDIN {with} {options}"), file)
        .map_or_else(|error| format!("refused: {error}"), |read| read.0)
}

#[test]
fn ordinary_forms_give_the_rows_of_a_clean_file() {
    const CLEAN: &str = "id,full_name,city\n1,Ann Lee,\"Zürich\"\n2,陳博,\n";
    let bodies = [
        CLEAN.to_owned(),
        CLEAN.replace('\n', ",\n"),
        CLEAN.replace("city\n", "city,\n"),
        CLEAN.replace("\"\n", "\",\n").replace("博,", "博,,"),
        CLEAN.replace(',', ", "),
        CLEAN.replace("id,full_name,city", "ID ,\"Full Name\",City "),
        CLEAN.replace("\n2", "\n,,\n  \n\n2") + ",,\n",
        format!("Members,,\n,,\n# 2 rows, by id\nCity,,\n{CLEAN}"),
        format!("ID\n# fields,id,city\n{CLEAN}"),
        format!("\u{feff}sep=,\n{CLEAN}"),
    ];
    for body in &bodies {
        for separator in [",", ";", "\t", "|"] {
            for end in ["\n", "\r\n", "\r"] {
                let file = body.replace(',', separator).replace('\n', end);
                for options in ["", "header = true"] {
                    assert_eq!(
                        rows(PEOPLE, options, &file),
                        "1, 'Ann Lee', 'Zürich' / 2, '陳博', null",
                        "{file:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn rows_that_resemble_another_layout_stay_rows() {
    for (options, file, expected) in [
        ("", "key,door\nb, 2 \n", "'key', 'door' / 'b', ' 2 '"),
        ("", "a,x;y\nb,1;z\n", "'a', 'x;y' / 'b', '1;z'"),
        ("", "a,\"x\nkey,value\ny\"\n", "'a', 'x\nkey,value\ny'"),
        ("", "key,value\n# a, b\n\"key\",value\n", "'# a', ' b' / 'key', 'value'"),
        ("", "sep=;\na;1,5\n", "'a', '1,5'"),
        ("", "a,1,\nb,2,\n", "'a', '1' / 'b', '2'"),
        ("header = false", "key,value\na,1\n", "'key', 'value' / 'a', '1'"),
        ("header = false", "sep=,\n", "'sep=', null"),
        ("delimiter = ','", "a;1,5\n", "'a;1', '5'"),
        ("delimiter = '|'", "sep=;\na;b|c\n", "'a;b', 'c'"),
        ("delimiter = ' '", "key value\na \n", "'a', null"),
    ] {
        assert_eq!(rows(PAIRS, options, file), expected);
    }
    assert_eq!(rows("word text partition_key", "", "a\nword\n"), "'a' / 'word'");
}

#[test]
fn the_header_of_an_appended_file_is_no_row() {
    let found = rows(PAIRS, "", &"\u{feff}key,value\na,1\n".repeat(2));
    assert!(
        found.starts_with("'a', '1' / line 3: the header is repeated") && found.ends_with(" / 'a', '1'"),
        "{found}"
    );
}

#[test]
fn a_stray_separator_is_not_taken_for_a_trailing_one() {
    let found = rows(PEOPLE, "", "id,full_name,city\n1,Lee, Ann,\n2,Bo,Oslo\n");
    assert_eq!(found, "line 2: the row has 4 columns, not 3 / 2, 'Bo', 'Oslo'");
    let found = rows(PEOPLE, "", "id,full_name,city,\n1,Lee,Ann,Leeds\n2,Bo,Oslo,\n");
    assert_eq!(found, "line 2: column 4 has a value but no name / 2, 'Bo', 'Oslo'");
}

#[test]
fn a_file_that_does_not_fit_is_refused_with_the_remedy() {
    for (columns, options, file, part) in [
        (PAIRS, "", "a;1\nb;2,5\n", "add delimiter = ';'"),
        (PAIRS, "", "a;1,5\nb;2,5\n", "add delimiter = ';'"),
        (PAIRS, "header = false", "a\t1\n", "add delimiter = '\\t'"),
        (PAIRS, "", "a|1|x\nb|2|y\n", "add delimiter = '|'"),
        (
            PAIRS,
            "",
            "a,1,x\nb,2,y\n",
            "none of the first rows has the columns key, value; line 1: it has 3 cells",
        ),
        (PAIRS, "", "{\"key\":\"a\"}\n{\"key\":\"b\"}\n", "format = 'json'"),
        (PAIRS, "", "a,1\nkey,value\n", "line 1 above it looks like a row"),
        (PAIRS, "header = true", "a;1\nvalue;key\n", "line 1 above it looks like a row"),
        (
            PAIRS,
            "header = true",
            "lemma;gloss\na;b\n",
            "\"lemma\", \"gloss\" are not among the columns key, value",
        ),
        (PAIRS, "", ",key,value\n0,a,b\n", "the unnamed column 1 is not one of the columns"),
        (PAIRS, "delimiter = ',' AND header = true", "key;value\n", "\"key;value\" is not one of"),
        (PEOPLE, "", "Title\nid,nom,ville\n1,a,b\n", "header on line 2: \"nom\", \"ville\""),
        (PRICES, "", "sku,1,day,2,3\n", "line 1 (header = false would make it a row)"),
        (PEOPLE, "", "full_name,city\na,b\n", "id is missing"),
        (PEOPLE, "format = 'json'", "{\"id\": 1, \"x\": 2}\n{\"y\": 3}\n", "\"x\", \"y\" are not among"),
        (PRICES, "", "Sku,day,cents,CENTS", "cents is listed twice"),
        (PRICES, "", "Sku,day,ttl(cents)", "TTL(cents) applies only to cents"),
        (PRICES, "", "Sku,day,ttl(Sku),ttl(day)", "TTL(day): list the TTL of at most one key column"),
        (PRICES, "", "Sku,day,context(cents),context(n)", "CONTEXT(n): list the context of at most one"),
    ] {
        let found = rows(columns, options, file);
        assert!(found.starts_with("refused: ") && found.contains(part), "{file:?}: {found}");
    }
}

#[test]
fn unknown_columns_are_skipped_on_request() {
    const FILE: &str = ";city;note;id;full_name\n0;Oslo;x;2;Bo\n";
    assert_eq!(rows(PEOPLE, "skipunknown = true", FILE), "2, 'Oslo', 'Bo'");
    assert_eq!(read(PEOPLE, "(city, id) FROM STDIN WITH skipunknown = true", FILE).unwrap().0, "2, 'Oslo'");
    let error = read(PEOPLE, "(city, id) FROM STDIN", "id,city\n").err().unwrap();
    assert!(error.contains("the header has columns (id, city)"), "{error}");
    let array = "[{\"ID\": 2, \"fullName\": \"Bo\", \"note\": []}]";
    assert_eq!(rows(PEOPLE, "format = 'json' AND skipunknown = true", array), "2, 'Bo', null");
}

#[test]
fn ttls_and_contexts_are_found_by_name() {
    let header = "context(cents),day,sku,CENTS,TTL(cents),name,ttl(name),Context(name)";
    let Mapping { key, statics, regulars, .. } = read(PRICES, "FROM STDIN", header).unwrap().1.mapping;
    assert_eq!([key[0].0, key[1].0, regulars.columns[0].0, statics.columns[0].0], [2, 1, 3, 5]);
    assert_eq!(
        [regulars.context.unwrap().0, regulars.ttls[0].0, statics.ttls[0].0, statics.context.unwrap().0],
        [0, 4, 6, 7]
    );
    let json = read(PAIRS, "FROM 'a.json'", "{\"key\": \"a\", \"ttl(value)\": 5}").unwrap().1.mapping;
    assert_eq!(listed(json.fields), "key, value, TTL(value)");
}

#[test]
fn assumptions_are_shown() {
    let note = |copy, file| read(PEOPLE, copy, file).unwrap().1.note;
    assert_eq!(
        note("FROM STDIN", "\n1,Bo,\n").unwrap(),
        "no header, so line 2 is read as id = '1', full_name = 'Bo', city = null"
    );
    assert_eq!(
        note("FROM STDIN", "Members\n\nid,city\n").unwrap(),
        "skipped 1 line above the header on line 3"
    );
    assert_eq!(
        [note("(id, city) FROM STDIN", "1,Oslo\n"), note("FROM STDIN", "id,city\n1,Oslo\n")],
        [None, None]
    );
}
