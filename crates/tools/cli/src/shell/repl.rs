//! The interactive prompt: line editing, history, multi-line statements and completion.

use super::command::{ends_with_line, expand_shortcut, first_keyword};
use super::failure::{ExecutionStatus, StatementOrigin};
use super::session::StatementFailure;
use super::state::ShellState;
use dunlin_client::TableSchema;
use dunlin_cql::syntax::complete;
use dunlin_cql::syntax::complete::CompletionNames;
use dunlin_cql::syntax::splitter::{self, ConstructKind, ScriptSegment};
use dunlin_terminal::{errln, outln_or_stop, printable};
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Config, Context, Editor, Helper, Highlighter, Hinter, Validator};
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

const PROMPT: &str = "dunlin> ";
/// Prompt for the continuation lines of a multi-line statement.
const CONTINUATION: &str = "   ... ";

/// Reads and runs statements until QUIT, EXIT or Ctrl-D.
///
/// # Errors
///
/// Fails if the terminal cannot be read or standard output cannot be written.
pub async fn run(shell: &mut ShellState) -> anyhow::Result<ExitCode> {
    let host = shell.session.host();
    outln_or_stop!(
        "Connected to {host}. End statements with a semicolon. Type HELP; for help or press Ctrl-D to exit."
    )?;

    let config = Config::builder().max_history_size(HISTORY_ENTRIES_MAX)?.auto_add_history(false).build();
    let mut editor: Editor<CompletionHelper, FileHistory> = Editor::with_config(config)?;
    let known = names(shell).await.unwrap_or_default();
    editor.set_helper(Some(CompletionHelper { names: known, ..CompletionHelper::default() }));
    let mut history = HistoryFile::open(&mut editor);

    while !shell.ended {
        let Some(text) = read(&mut editor)? else { break };
        // Earlier interrupts were meant for the prompt.
        shell.interrupts.discard_pending().await;
        if text.trim().is_empty() {
            if shell.paused_select.is_some() {
                run_all(shell, "MORE;").await?;
            }
            continue;
        }

        shell.history = editor.history().iter().cloned().collect();
        history.add(&mut editor, &text);
        run_all(shell, &expand_shortcut(&text).unwrap_or(text)).await?;

        if std::mem::take(&mut shell.names_changed)
            && let Some(names) = names(shell).await
            && let Some(input) = editor.helper_mut()
        {
            input.names = names;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Reads lines until a statement is complete; returns `None` at the end of input.
fn read(editor: &mut Editor<CompletionHelper, FileHistory>) -> anyhow::Result<Option<String>> {
    let mut text = String::new();
    loop {
        if let Some(input) = editor.helper_mut() {
            input.before.clone_from(&text);
        }

        match editor.readline(if text.is_empty() { PROMPT } else { CONTINUATION }) {
            Ok(line) if text.is_empty() && (line.trim().is_empty() || expand_shortcut(&line).is_some()) => {
                return Ok(Some(line));
            }
            Ok(line) => {
                for line in line.split_inclusive('\n') {
                    append_line(&mut text, line);
                }
                if splitter::statements(&text).last().is_none_or(|last| !is_open(&last)) {
                    return Ok(Some(text));
                }
                text.push('\n');
            }
            // Ctrl-C discards the current line and the earlier lines of the statement.
            Err(ReadlineError::Interrupted) => text.clear(),
            Err(ReadlineError::Eof) => {
                if !text.is_empty() {
                    errln!("unterminated statement was not run: {}", printable(text.trim_end()));
                }
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Appends one line of the input. A command that ends in the middle of a pasted text gets its `;`.
fn append_line(text: &mut String, line: &str) {
    text.push_str(line);
    if line.ends_with('\n') && ends_with_line(line.trim_start().as_bytes()) {
        let command = splitter::statements(text).last().filter(|last| !is_open(last));
        let completed = command.and_then(|last| Some((last.start.offset, format!("{}\n", last.to_send()?))));
        if let Some((start, completed)) = completed {
            text.replace_range(start.., &completed);
        }
    }
}

/// Returns whether a statement may contain a password. Matches keywords instead of parsing, since an invalid
/// statement may contain one too.
fn has_password(piece: &ScriptSegment<'_>) -> bool {
    let first = first_keyword(piece.body);
    first == "LOGIN"
        || ["CREATE", "ALTER"].contains(&first.as_str())
            && piece.body.to_ascii_uppercase().contains("PASSWORD")
}

fn is_open(piece: &ScriptSegment<'_>) -> bool {
    match piece.unfinished {
        Some(open) => open.part != ConstructKind::Statement || !ends_with_line(piece.body.as_bytes()),
        None => !piece.is_blank() && !piece.is_terminated,
    }
}

/// Runs the statements typed at the prompt, stopping at the first that fails.
async fn run_all(shell: &mut ShellState, text: &str) -> anyhow::Result<()> {
    let mut pieces = splitter::statements(text);
    for piece in pieces.by_ref() {
        let status = shell.run(&piece, &StatementOrigin::PROMPT).await?;
        if status != ExecutionStatus::Done || shell.ended {
            break;
        }
    }
    match pieces.filter(|piece| !piece.is_blank()).count() {
        0 => {}
        1 => errln!("the following statement was not run"),
        n => errln!("the following {n} statements were not run"),
    }
    Ok(())
}

/// Fetches all keyspace, table, column, type and index names for completion; returns `None` if the query fails
/// or is interrupted.
async fn names(shell: &mut ShellState) -> Option<CompletionNames> {
    let tables = shell.read("SELECT * FROM system.tables;").await.ok()?;
    let mut optional = async |statement: &str| match shell.read(statement).await {
        Err(StatementFailure::Cancelled(_)) => None,
        outcome => Some(outcome.unwrap_or_default()),
    };
    let types = optional("DESCRIBE TYPES;").await?;
    let indexes = optional("SELECT index_name FROM system_schema.indexes;").await?;
    let mut names = CompletionNames::default();
    for table in TableSchema::all(&tables) {
        names.keyspaces.extend(table.name.keyspace);
        names.tables.push(table.name.table);
        names.columns.extend(table.columns.iter().map(|column| column.name.to_string()));
    }
    for (kind, reply) in [(&mut names.types, types), (&mut names.indexes, indexes)] {
        kind.extend(reply.rows.iter().filter_map(|row| row.last()?.as_deref().map(str::to_owned)));
    }
    for kind in [&mut names.keyspaces, &mut names.tables, &mut names.columns] {
        kind.sort();
        kind.dedup();
    }
    Some(names)
}

/// Rustyline helper that completes statements, and file names in COPY, SOURCE and CAPTURE.
#[derive(Default, Helper, Highlighter, Hinter, Validator)]
struct CompletionHelper {
    /// Earlier lines of the statement being typed.
    before: String,
    /// Keyspace, table and column names to complete.
    names: CompletionNames,
    files: FilenameCompleter,
}

/// Returns the start offset of the file name if `text` ends inside the quoted file name of a command.
fn file_name_at_end(text: &str) -> Option<usize> {
    let last = splitter::statements(text).last()?;
    let open = last.unfinished.filter(|open| open.part == ConstructKind::Text)?;
    ["COPY", "SOURCE", "CAPTURE"]
        .contains(&first_keyword(last.body).as_str())
        .then_some(open.position.offset + 1)
}

impl Completer for CompletionHelper {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let whole = format!("{}{}", self.before, &line[..at]);
        let before = self.before.len();
        if let Some(start) = file_name_at_end(&whole).and_then(|start| start.checked_sub(before)) {
            // Undo CQL quote doubling to get the real file name.
            let name = line[start..at].replace("''", "'");
            let (from, mut pairs) = self.files.complete_path_unsorted(&format!("'{name}"), name.len() + 1)?;
            pairs.sort_by(|a, b| a.display.cmp(&b.display));
            let kept = &name[..from.saturating_sub(1).min(name.len())];
            for pair in &mut pairs {
                let found = pair.replacement.trim_end_matches('\'');
                pair.replacement = format!("{kept}{found}").replace('\'', "''");
            }
            return Ok((start, pairs));
        }
        let completion = complete::complete(&whole, &self.names);
        let Some(start) = completion.start.checked_sub(before) else { return Ok((at, Vec::new())) };
        let candidates = completion.candidates.into_iter();
        Ok((start, candidates.map(|text| Pair { display: text.clone(), replacement: text }).collect()))
    }
}

/// Maximum number of history entries kept.
const HISTORY_ENTRIES_MAX: usize = 10_000;
/// Header line of rustyline's history file format.
const HISTORY_HEADER: &[u8] = b"#V2\n";

/// The file of the prompt history. Every statement is appended at once, so that concurrent shells can share it.
struct HistoryFile {
    path: Option<PathBuf>,
}

impl HistoryFile {
    /// Loads the history from `$DUNLIN_HISTORY`, or `.dunlin_history` in the home directory. History is not
    /// saved if the variable is empty or does not name a regular file.
    fn open<H: Helper>(editor: &mut Editor<H, FileHistory>) -> HistoryFile {
        let path = match std::env::var_os("DUNLIN_HISTORY") {
            Some(path) if path.is_empty() => None,
            Some(path) => Some(PathBuf::from(path)),
            None => std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".dunlin_history")),
        };
        let mut history = HistoryFile { path };
        if let Some(path) = &history.path {
            match create_history(path) {
                Ok(true) => {
                    if let Err(error) = editor.load_history(path) {
                        history.disable(&error);
                    }
                }
                Ok(false) => history.path = None,
                Err(error) => history.disable(&error),
            }
        }
        history
    }

    /// Adds an entry to the history and appends it to the file, unless it may contain a password.
    fn add<H: Helper>(&mut self, editor: &mut Editor<H, FileHistory>, text: &str) {
        if splitter::statements(text).any(|piece| has_password(&piece)) {
            return;
        }
        let _ = editor.add_history_entry(text.trim_end());
        if let Some(path) = &self.path
            && let Err(error) = editor.append_history(path)
        {
            self.disable(&error);
        }
    }

    fn disable(&mut self, error: &dyn std::error::Error) {
        let path = self.path.take().unwrap_or_default();
        errln!("cannot save the history to {}: {error}", path.display());
    }
}

/// Creates the history file with owner-only permissions if it is missing. Returns false if the path is not a
/// regular file.
fn create_history(path: &Path) -> std::io::Result<bool> {
    match std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path) {
        Ok(mut file) => file.write_all(HISTORY_HEADER).map(|()| true),
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {
            Ok(std::fs::metadata(path)?.is_file())
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pasted_commands_get_their_semicolon() {
        let mut text = String::new();
        for line in "tracing on\nshow host;\nSELECT\ndesc\nFROM t;".split_inclusive('\n') {
            append_line(&mut text, line);
        }
        assert_eq!(text, "tracing on;\nshow host;\nSELECT\ndesc\nFROM t;");
    }

    #[test]
    fn file_names_are_completed_inside_quotes_of_copy_and_source() {
        for (text, offset) in [
            ("SOURCE '", Some(8)),
            ("USE x; copy kv FROM '/tm", Some(21)),
            ("/* a */ COPY kv TO 'a''b", Some(20)),
            ("SELECT * FROM kv WHERE key = '", None),
            ("COPY kv FROM 'x'", None),
            ("COPY kv ", None),
        ] {
            assert_eq!(file_name_at_end(text), offset, "{text}");
        }
    }
}
