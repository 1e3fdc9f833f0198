//! Tests of Cassandra's spelling, and of the page that describes it.

use super::*;
use crate::args::NodetoolCommand;
use clap::{CommandFactory, Parser};

const PAGE: &str = include_str!("../../../../../docs/operating/cassandra-operators.md");

fn try_parse(line: &str) -> Result<NodetoolCli, String> {
    let arguments: Vec<OsString> =
        ["nodetool"].into_iter().chain(line.split(' ')).map(OsString::from).collect();
    NodetoolCli::try_parse_from(with_long_options(&arguments))
        .map_err(|error| advice(&error, &arguments).unwrap_or_else(|| error.to_string()))
}

/// Returns the texts between backticks.
fn code(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// Returns the rows of the table in one section of the page, each split after its first cell.
fn rows(heading: &str) -> Vec<(&'static str, &'static str)> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    let rows: Vec<_> = section
        .lines()
        .filter(|line| line.starts_with("| `"))
        .filter_map(|row| row.split_once(" | "))
        .collect();
    assert!(rows.len() > 10, "{heading}");
    rows
}

#[test]
fn options_are_read_as_in_cassandra() {
    let cli = try_parse("-h n1 -p 7200 repair -pr -full -seq -dc east -dc west shop a b").unwrap();
    assert_eq!((cli.host.as_deref(), cli.port), (Some("n1"), Some(7200)));
    let NodetoolCommand::Repair(args) = cli.subcommand else { panic!("not a repair") };
    assert!(args.partitioner_range && args.in_dc == ["east", "west"]);
    assert_eq!(args.task.scope.selection().table.as_deref(), Some("a,b"));
    let NodetoolCommand::Getendpoints(of) = try_parse("getendpoints shop t -- -pr").unwrap().subcommand
    else {
        panic!("another subcommand")
    };
    assert_eq!(of.key, "-pr");
    assert!(try_parse("-h").is_err() && try_parse("getendpoints shop t -5").is_ok());
    assert!(try_parse("statsu").unwrap_err().contains("status"));
    assert!(try_parse("repair -xy").unwrap_err().starts_with("unknown option --xy"));
    for line in ["repair --peer n2", "repair --primary", "snapshot --name a"] {
        assert!(try_parse(line).unwrap_err().starts_with("unknown option"), "{line}");
    }
}

#[test]
fn every_form_that_the_page_calls_supported_is_accepted() {
    for line in rows("Subcommands that work").into_iter().flat_map(|(forms, _)| code(forms)) {
        assert_eq!(try_parse(line).err(), None, "{line}");
    }
}

#[test]
fn every_unavailable_form_gets_its_advice() {
    assert!(PAGE.contains(UNAVAILABLE), "copy unavailable.md into the page");
    for (form, advice) in unavailable() {
        let error = try_parse(form).err().unwrap_or_default();
        assert!(error.ends_with(advice), "{form}: {error}");
    }
}

#[test]
fn the_page_names_only_subcommands_and_settings_that_exist() {
    let defaults: toml::Table = include_str!("../../../../../conf/dunlin.toml").parse().unwrap();
    let is_setting = |name: &str| {
        name.split_once('.')
            .is_some_and(|(section, key)| defaults.get(section).is_some_and(|keys| keys.get(key).is_some()))
    };
    let command = NodetoolCli::command();
    let advice =
        ["Subcommands that work", "Subcommands that Dunlin lacks", "Settings"].into_iter().flat_map(rows);
    for text in advice.flat_map(|(_, ours)| code(ours)) {
        if let Some(line) = text.strip_prefix("nodetool ") {
            assert!(command.find_subcommand(line.split(' ').next().unwrap()).is_some(), "{text}");
        }
        for word in text.split(' ').filter(|word| word.contains('.') && !word.starts_with("system")) {
            assert!(is_setting(word), "{text}");
        }
    }
}

#[test]
fn help_lists_each_operation_in_one_group() {
    let mut program = NodetoolCli::command();
    let help = program.render_help().to_string();
    let (grouped, _) = help.split_once("\nOther commands:\n").unwrap();

    for name in program.get_subcommands().filter(|one| !one.is_hide_set()).map(clap::Command::get_name) {
        let entries = grouped.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
        let is_operation = !["completions", "manpages", "help"].contains(&name);
        assert_eq!(entries.filter(|entry| *entry == name).count(), usize::from(is_operation), "{name}");
    }
}
