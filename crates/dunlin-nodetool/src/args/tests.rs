//! Tests of the command-line arguments.

use super::*;
use clap::CommandFactory;

#[test]
fn the_command_line_is_consistent() {
    NodetoolCli::command().debug_assert();
    let cli = NodetoolCli::parse_from(["nodetool", "status", "--format", "json", "--port", "1"]);
    assert_eq!((cli.format, cli.port, cli.subcommand.name()), (Format::Json, Some(1), "status"));
    let cli = NodetoolCli::parse_from(["nodetool", "removenode", "h", "--force"]);
    assert!(matches!(cli.subcommand, NodetoolCommand::Removenode { force: true, .. }));
    let cli = NodetoolCli::parse_from(["nodetool", "hints", "wait", "--target", "n2", "--timeout", "5"]);
    assert!(matches!(cli.subcommand, NodetoolCommand::Hints { subcommand: Some(HintsCommand::Wait { .. }) }));
    assert_eq!(cli.timeout, Some(Duration::from_secs(5)));
    assert!(matches!(
        NodetoolCli::parse_from(["nodetool", "hints"]).subcommand,
        NodetoolCommand::Hints { subcommand: None }
    ));
    let wrong = |args: &[&str]| NodetoolCli::try_parse_from([&["nodetool"], args].concat()).is_err();
    assert!(
        wrong(&["--timeout", "0", "status"])
            && wrong(&["--timeout", "-1", "status"])
            && wrong(&["clearsnapshot"])
            && wrong(&["clearsnapshot", "a", "--all"])
            && wrong(&["restore", "a"])
    );
    assert!(wrong(&["restore", "a", "--data-dir", "d", "--table", "ks.t"]));
    let cli = NodetoolCli::parse_from(["nodetool", "restore", "a", "--data-dir", "d"]);
    assert_eq!(cli.subcommand.name(), "restore");
}
