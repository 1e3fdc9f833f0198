//! Text formatting shared by all subcommands: trees, tables, sizes, durations and numbers.

use bytesize::ByteSize;
use comfy_table::{Row, Table, presets};
use dunlin_terminal::printable;
use serde::Serialize;
use serde_json::{Value, json};

/// Field name suffixes that indicate the unit of the value.
pub(super) const UNITS: [&str; 3] = ["_bytes", "_s", "_us"];

/// Renders objects as aligned `name : value` lines and lists of objects as tables, indenting nested values.
pub(super) fn tree(value: &Value, depth: usize) -> String {
    let Value::Object(map) = value else { return cell(value) + "\n" };
    let pad = "  ".repeat(depth);
    let width = map.iter().map(|(name, value)| label(name, value).len()).max().unwrap_or(0);
    let field = |(name, value): (&String, &Value)| match value {
        Value::Object(inner) if !inner.is_empty() => format!("{pad}{name}:\n{}", tree(value, depth + 1)),
        Value::Array(list) if !list.is_empty() && list.iter().all(Value::is_object) => {
            format!("{pad}{name}:\n{}\n", table(list, &pad))
        }
        _ => format!("{pad}{:width$} : {}\n", label(name, value), with_unit(name, value)),
    };
    map.iter().map(field).collect()
}

/// Renders objects as a table with a column for each field, and starts each line with `pad`.
pub(crate) fn table(objects: &[impl Serialize], pad: &str) -> String {
    let list: Vec<Value> = objects.iter().map(|object| json!(object)).collect();
    let mut columns: Vec<&String> = Vec::new();
    for name in list.iter().filter_map(Value::as_object).flat_map(|map| map.keys()) {
        if !columns.contains(&name) {
            columns.push(name);
        }
    }
    // Put the identifying columns first; the others stay in alphabetical order.
    let subjects = ["name", "node", "peer", "table", "task", "target", "worker", "pool name"];
    columns.sort_by_key(|name| !subjects.contains(&name.to_lowercase().as_str()));
    let mut table = plain_table(columns.iter().map(|name| {
        // Drop the unit suffix from the header if any value is printed with its unit.
        let units = list.iter().map(|row| label(name, &row[name.as_str()]));
        units.min_by_key(|label| label.len()).unwrap_or(name).to_owned()
    }));
    for row in &list {
        table.add_row(columns.iter().map(|c| with_unit(c, &row[c.as_str()])));
    }
    lines(&mut table).lines().map(|line| format!("{pad}{line}")).collect::<Vec<_>>().join("\n")
}

/// Creates a table without borders, for [`lines`].
pub(crate) fn plain_table(header: impl Into<Row>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    table
}

/// Renders a header and rows as [`lines`] does.
pub(crate) fn grid<R: Into<Row>>(header: impl Into<Row>, rows: impl IntoIterator<Item = R>) -> String {
    lines(plain_table(header).add_rows(rows))
}

/// Renders a table with two spaces between columns and no trailing whitespace.
pub(crate) fn lines(table: &mut Table) -> String {
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.to_string().lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

/// Strips the unit suffix from a field name if its value is printed with the unit, or is absent.
fn label<'a>(name: &'a str, value: &Value) -> &'a str {
    let with_unit = UNITS.into_iter().find_map(|unit| name.strip_suffix(unit));
    with_unit.filter(|_| value.is_number() || value.is_null()).unwrap_or(name)
}

/// Formats a value in the unit that its field name indicates.
fn with_unit(name: &str, value: &Value) -> String {
    match (value.as_u64(), value.as_f64()) {
        (Some(bytes), _) if name.ends_with("bytes") || name == "Bytes" => size(bytes),
        (_, Some(seconds)) if name.ends_with("_s") => age(seconds.max(0.0) as u64),
        (_, Some(micros)) if name.ends_with("_us") => duration_us(micros),
        _ => cell(value),
    }
}

/// Formats a duration given in microseconds as us, ms or s.
pub(crate) fn duration_us(micros: f64) -> String {
    match micros.abs() {
        0.0..1000.0 => format!("{micros:.0} us"),
        1000.0..1_000_000.0 => format!("{:.1} ms", micros / 1000.0),
        _ => format!("{:.1} s", micros / 1_000_000.0),
    }
}

/// Formats a duration given in seconds, using its two largest units.
pub(crate) fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

/// Formats a byte count with binary units (KiB, MiB and so on).
pub(crate) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Escapes control characters in a text, or returns a dash if there is no text.
pub(super) fn or_dash(text: &Option<String>) -> String {
    text.as_deref().map_or("-".to_owned(), printable)
}

/// Formats a JSON value for one table cell, escaping control characters.
pub(crate) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        Value::String(text) => printable(text),
        Value::Array(list) if list.is_empty() => "none".to_owned(),
        Value::Array(list) => list.iter().map(cell).collect::<Vec<_>>().join(", "),
        Value::Object(map) => map
            .iter()
            .map(|(name, value)| format!("{name}={}", with_unit(name, value)))
            .collect::<Vec<_>>()
            .join(" "),
        Value::Number(number) if number.is_f64() => rounded(number.as_f64().unwrap_or_default()),
        Value::Number(number) => number.to_string(),
    }
}

/// Formats a number with at most three decimal places.
pub(crate) fn rounded(real: f64) -> String {
    let text = format!("{real:.3}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}
