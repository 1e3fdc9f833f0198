//! Prints a node's response in the selected output format. For JSON it infers the types of the columns, because
//! replies of the text protocol do not have them.

use super::classify::ShellStatementClass;
use crate::output::{self, RowFormat, json_cell};
use dunlin_client::{ColumnType, StatementReply, TableSchema};
use dunlin_cql::Statement;
use dunlin_cql::syntax::statement::{CreateTable, SchemaStatement};
use dunlin_cql::syntax::term::{Selector, Term};
use dunlin_query::fallback_warning;
use dunlin_terminal::{StdoutError, errln, outln_or_stop, printable, write_or_stop};
use dunlin_types::display::format_count;

/// Output options of the shell.
#[derive(Debug, Clone, Copy)]
pub struct Style {
    /// The row format: table, TSV or JSON.
    pub format: RowFormat,
    /// Whether the table format prints one line per column even if the rows fit the terminal (EXPAND ON).
    pub expanded: bool,
}

/// Prints the response to one statement, which may arrive in several pages.
pub struct ResponsePrinter {
    style: Style,
    is_text: bool,
    changes: bool,
    warned: Vec<String>,
    /// Types of the columns, where known; used only for JSON output.
    pub types: Vec<ColumnType>,
    /// Number of rows printed so far.
    pub rows: u64,
}

impl ResponsePrinter {
    /// Creates the printer for a statement of this class.
    pub fn new(style: Style, class: &ShellStatementClass) -> ResponsePrinter {
        let is_text = class.is_text;
        let changes = class.changes;
        ResponsePrinter { style, is_text, changes, warned: Vec::new(), types: Vec::new(), rows: 0 }
    }

    /// Prints one page's rows, warnings and trace; the footer is printed by `finish`.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be written.
    pub fn show(&mut self, reply: &StatementReply) -> Result<(), StdoutError> {
        let Some(columns) = &reply.columns else { return Ok(()) };
        let text = match self.style.format {
            RowFormat::Json => output::json::lines(columns, &reply.rows, &self.types),
            _ if self.is_text => output::text(reply),
            RowFormat::Tsv => output::tsv(&reply.rows),
            // Do not print an empty frame for a later page without rows.
            RowFormat::Table if reply.rows.is_empty() && self.rows > 0 => String::new(),
            RowFormat::Table => {
                let width = output::terminal_width(std::io::stdout());
                let framed =
                    if self.style.expanded { None } else { output::framed(columns, &reply.rows, width) };
                framed.unwrap_or_else(|| output::expanded(columns, &reply.rows, self.rows + 1))
            }
        };
        write_or_stop(text.as_bytes())?;
        self.rows += reply.rows.len() as u64;
        self.print_diagnostics(reply);
        Ok(())
    }

    /// Prints a reply's warnings and trace to standard error. Called after the rows, so that nothing is
    /// printed if those cannot be written.
    fn print_diagnostics(&mut self, reply: &StatementReply) {
        let of_fallbacks = (reply.fallbacks() > 0).then(|| fallback_warning(reply.fallbacks()));
        for warning in reply.warnings.iter().chain(&of_fallbacks) {
            // Every page of a statement repeats the same warnings.
            if !self.warned.contains(warning) {
                errln!("warning: {}", printable(warning));
                self.warned.push(warning.clone());
            }
        }
        for trace in &reply.trace {
            let line = format!("{:>8} us  {}  {}", trace.micros, trace.node, trace.text);
            errln!("trace: {}", printable(&line));
        }
    }

    /// Prints the row count and the fields of the last reply. With `has_more`, tells the user how to fetch
    /// the next page.
    ///
    /// # Errors
    ///
    /// Fails if standard output cannot be written.
    pub fn finish(&mut self, reply: &StatementReply, has_more: bool) -> Result<(), StdoutError> {
        let mut fields: Vec<_> =
            reply.fields.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        if reply.columns.is_none() {
            show_fields(self.style.format, self.changes, &fields)?;
            self.print_diagnostics(reply);
            return Ok(());
        }

        // Omit the row count, which is printed separately, and the page token when the shell does the paging
        // itself.
        fields.retain(|(name, _)| *name != "rows" && !(*name == "page" && has_more));
        let count = format_count(self.rows, "row");
        let more_hint = format!("{count} so far, there are more: press Enter or type MORE; to continue");

        match self.style.format {
            RowFormat::Table if self.is_text => {}
            RowFormat::Table => {
                let extra: String =
                    fields.iter().map(|(name, value)| format!(", {name}={}", printable(value))).collect();
                outln_or_stop!("({})", if has_more { more_hint } else { format!("{count}{extra}") })?;
            }
            _ if has_more => errln!("{more_hint}"),
            // Use standard error: on standard output these fields would be mistaken for rows.
            RowFormat::Tsv => {
                for (name, value) in &fields {
                    errln!("{name}={}", printable(value));
                }
            }
            RowFormat::Json if fields.is_empty() => {}
            RowFormat::Json => {
                let rows = self.rows.to_string();
                show_object([("rows", rows.as_str())].into_iter().chain(fields.iter().copied()))?;
            }
        }
        Ok(())
    }
}

/// Prints the `name=value` fields of a response that has no rows.
///
/// # Errors
///
/// Fails if standard output cannot be written.
pub fn show_fields(format: RowFormat, changes: bool, fields: &[(&str, &str)]) -> Result<(), StdoutError> {
    match format {
        RowFormat::Table if changes || fields.is_empty() => {
            let fields: String =
                fields.iter().map(|(name, value)| format!("  {name}={}", printable(value))).collect();
            outln_or_stop!("OK{fields}")
        }
        RowFormat::Table => {
            let width = fields.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
            fields.iter().try_for_each(|(name, value)| outln_or_stop!("{name:width$}  {}", printable(value)))
        }
        RowFormat::Tsv => {
            let cell = |text: &str| Some(text.into());
            let rows: Vec<_> = fields.iter().map(|(name, value)| vec![cell(name), cell(value)]).collect();
            write_or_stop(output::tsv(&rows).as_bytes())
        }
        RowFormat::Json if fields.is_empty() => Ok(()),
        RowFormat::Json => show_object(fields.iter().copied()),
    }
}

fn show_object<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Result<(), StdoutError> {
    let typed = fields.map(|(name, value)| {
        let ty = if ["rows", "applied"].contains(&name) { ColumnType::Bigint } else { ColumnType::Text };
        (name, json_cell(&ty, value))
    });
    outln_or_stop!("{}", output::object(typed).trim_end())
}

/// Returns the definition, with its qualified name, in a reply to `DESCRIBE TABLE`.
pub fn described_table(reply: &StatementReply) -> Option<CreateTable> {
    match dunlin_cql::parse(reply.rows.first()?.last()?.as_deref()?) {
        Ok(Statement::Schema { statement: SchemaStatement::CreateTable(create), .. }) => Some(create),
        _ => None,
    }
}

/// Returns the type of each selected item, or `text` where it is unknown. No items means `*`.
pub fn result_types(schema: &TableSchema, items: &[Selector]) -> Vec<ColumnType> {
    if items.is_empty() {
        return schema.columns.iter().map(|column| column.ty.clone()).collect();
    }
    items.iter().map(|item| term_type(schema, &item.term).unwrap_or(ColumnType::Text)).collect()
}

/// Returns the types in the result of a conditional statement: `[applied]`, then columns of the table.
pub fn conditional_types(schema: &TableSchema, reply: &StatementReply) -> Vec<ColumnType> {
    let columns = reply.columns.iter().flatten().skip(1).map(|name| column_type(schema, name));
    std::iter::once(ColumnType::Boolean).chain(columns).collect()
}

/// Returns the types in the result of a WATCH, up to its last column, `[token]`, which the selected items precede.
pub fn watch_types(schema: &TableSchema, items: &[Selector], reply: &StatementReply) -> Vec<ColumnType> {
    let names = reply.columns.as_deref().unwrap_or_default();
    let named = names.iter().take(names.len().saturating_sub(items.len() + 1));
    let selected = result_types(schema, items).into_iter().take(items.len());
    named.map(|name| column_type(schema, name)).chain(selected).collect()
}

fn column_type(schema: &TableSchema, name: &str) -> ColumnType {
    term_type(schema, &Term::Column(name.to_owned())).unwrap_or(ColumnType::Text)
}

fn term_type(schema: &TableSchema, term: &Term) -> Option<ColumnType> {
    let of = |term| term_type(schema, term);
    Some(match term {
        Term::Column(name) => schema.columns.iter().find(|column| *column.name == **name)?.ty.clone(),
        Term::Cast(_, ty) => ty.clone(),
        Term::CountRows => ColumnType::Bigint,
        Term::Slice(collection, ..) => of(collection)?,
        Term::Element(collection, _) => member_type(&of(collection)?)?,
        Term::Field(value, name) => match of(value)? {
            ColumnType::User(user) => user.fields.iter().find(|field| field.name == *name)?.ty.clone(),
            _ => return None,
        },
        Term::Call { name, arguments } => match (name.as_str(), arguments.first().and_then(of)) {
            ("ttl" | "row_ttl" | "count" | "collection_count", _) => ColumnType::Bigint,
            ("min" | "max" | "sum" | "avg", argument) => argument?,
            ("map_keys", Some(ColumnType::Map(entry))) => ColumnType::set(entry.0.clone()),
            ("map_values", argument) => ColumnType::list(member_type(&argument?)?),
            (name, argument) if name.starts_with("collection_") => member_type(&argument?)?,
            (name, _) if name.starts_with("similarity_") => ColumnType::Float,
            _ => return None,
        },
        _ => return None,
    })
}

/// Returns the type of a map's values, or of the elements of a list or set.
fn member_type(collection: &ColumnType) -> Option<ColumnType> {
    match collection {
        ColumnType::List(element) | ColumnType::Set(element) => Some(ColumnType::clone(element)),
        ColumnType::Map(entry) => Some(entry.1.clone()),
        _ => None,
    }
}
