//! Help texts for the shell's built-in commands.

/// Overview of the built-in commands, printed after the node's HELP overview.
pub const OVERVIEW: &str = "
Shell commands:
  files      COPY  SOURCE
  output     MORE  EXPAND  CLEAR  SHOW HOST

At the prompt quit, exit, help, ?, clear, more and expand need no semicolon, and Enter alone means MORE. Ctrl-C cancels a statement, not the shell.
WATCH prints changes until Ctrl-C or, with USING WAIT 0s, until it has caught up. It then shows how to resume.";

/// Returns the help text of a built-in command; `None` for topics that the node handles.
pub fn topic(topic: &str) -> Option<&'static str> {
    let keywords: Vec<String> = topic.split_whitespace().map(str::to_ascii_lowercase).collect();
    let found = match keywords.join(" ").as_str() {
        "copy" => COPY,
        "source" => SOURCE,
        "more" => MORE,
        "expand" => EXPAND,
        "clear" => CLEAR,
        "show host" => SHOW_HOST,
        _ => return None,
    };
    Some(found)
}

const COPY: &str = r#"COPY table [(column, ...)] FROM 'file.csv' | STDIN [WITH option = value [AND ...]]
COPY table [(column, ...)] TO 'file.csv' | STDOUT [WITH option = value [AND ...]]
  FROM loads the rows of a CSV file; the last row of a key wins. An invalid row is reported with its line number and
  the rest is loaded; a row that fails because nodes are down is retried for a minute. Exit status 1 if any row
  was rejected. TO exports a table's rows; the file appears only once it is complete.
  Columns: the primary key and any others, in any order; by default all, in the order of SELECT *. An empty cell is null,
  and "" is an empty string. TTL(column) is the time to live of the whole row or, for a static column, of all static
  values. With CONTEXT(column), consecutive rows with the same key and context are loaded as concurrent values; without
  it, TO fails on a row that has concurrent values.
  Collections, tuples, vectors and user types are written like literals: "{'a': 1, 'b': 2}".
  Options:
    header = true         the first row names the columns, in any order
    delimiter = ';'       cell separator; '\t' is a tab
    quote = ''''          quote character, instead of "
    escape = '\'          escapes a quote inside quotes, as cqlsh does, instead of doubling it
    source = 'cqlsh'      FROM: the file was exported by cqlsh, which also escapes backslashes and line breaks in text
    encoding = 'utf8'     the only supported encoding
    rejects = 'bad.csv'   FROM: saves the line number, reason and text of every rejected row
  With STDIN in a script or at the prompt, the rows follow the statement, up to a line with \. alone.
  COPY kv FROM 'rows.csv' WITH header = true AND rejects = 'bad.csv';
  COPY kv (key, value, CONTEXT(value)) TO 'all.csv' WITH header = true;"#;

const SOURCE: &str = "\
SOURCE 'file'
  Runs the statements of a file and stops at the first that fails. A relative path is resolved against the directory of
  the file that contains the SOURCE command or, at the prompt, against the shell's working directory.
  SOURCE 'schema.cql';";

const MORE: &str = "\
MORE
  Shows the next page of a paused SELECT; Enter alone does the same. Any other statement discards the remaining
  pages. PAGING sets the page size. Without a terminal all pages are shown.";

const EXPAND: &str = "\
EXPAND [ON | OFF]
  ON shows each column of a row on its own line, in full; OFF shows a table, truncating values that do not fit the terminal
  with an ellipsis. Has no effect with --format tsv or json, which never truncate values.";

const CLEAR: &str = "\
CLEAR
  Clears the screen, as Ctrl-L does.";

const SHOW_HOST: &str = "\
SHOW HOST
  Shows the node that the shell is connected to, which changes after a failover.";
