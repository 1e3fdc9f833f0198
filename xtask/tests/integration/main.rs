//! Tests of the command line.

use std::process::Command;

#[test]
fn every_documented_benchmark_exists() {
    let page = include_str!("../../../docs/evidence/benchmarks.md");
    let (_, table) = page.split_once("| name | measures |\n").expect("the page has a table of benchmarks");
    let cells = table.lines().map_while(|line| line.split('|').nth(1));
    let names: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(names.contains(&"compare"), "the table was not parsed: {names:?}");
    for name in names {
        let help = Command::new(env!("CARGO_BIN_EXE_xtask")).args(["bench", name, "--help"]).output();
        assert!(help.is_ok_and(|output| output.status.success()), "there is no benchmark {name}");
    }
}
