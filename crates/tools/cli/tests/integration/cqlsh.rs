//! Tests of the flags and commands that `dunlin shell` shares with cqlsh.

use crate::scripted::{ReceivedStatements, check, dunlin_reading, node, ok_node, outcome};

#[test]
fn flags_select_the_node_user_and_keyspace() {
    let (address, received) = ok_node();
    let (host, port) = address.split_once(':').unwrap();
    let flags = ["-u", "ann", "-p", "it's", "-k", "Shop", "--request-timeout=60", "--no-color"];
    check(&[&["shell", host, port, "-e", "INSERT 1"][..], &flags].concat(), 0, "", "--password-file");
    assert_eq!(received.take(), ["LOGIN 'ann' 'it''s';", "USE \"Shop\";", "INSERT 1;"]);
    check(&["shell", &address, port], 1, "", "give the port once");
    check(&["shell", &address, "-p", "secret"], 1, "", "needs a user");
    check(&["shell", &address, "--ssl"], 1, "", "--tls-ca");
    assert!(received.take().is_empty());
}

#[test]
fn commands_in_a_script_need_no_semicolon() {
    let (host, received) = ok_node();
    let script = "CONSISTENCY ONE\nLOGIN Ann 'secret'\nELAPSED ON\nINSERT\n1;\nLOGIN bob\n";
    let (status, _, err) = outcome(&dunlin_reading(&["shell", &host], script.as_bytes()));
    assert_eq!(received.take(), ["CONSISTENCY ONE;", "LOGIN 'ann' 'secret';", "INSERT\n1;"]);
    assert_eq!((status, err.matches(" ms\n").count()), (1, 1), "{err}");
    assert!(err.contains("stdin:6: no password for user bob"), "{err}");
}

#[test]
fn capture_appends_results_to_a_file() {
    let received = ReceivedStatements::default();
    let host = node(move |statement| {
        received.record(statement).or(Some(format!("COLUMNS\tv\nROW\t{statement}\nEND\trows=1\n")))
    });
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("rows");
    std::fs::write(&file, "old\n").unwrap();
    let script =
        format!("CAPTURE '{}'\nSELECT a FROM t;\nCAPTURE OFF\nSELECT b FROM t;\nCAPTURE", file.display());
    check(&["shell", &host, "-e", "CAPTURE '/'"], 1, "", "cannot write to /");
    let (status, out, err) = outcome(&dunlin_reading(&["shell", &host], script.as_bytes()));
    assert_eq!((status, out.as_str()), (0, "SELECT b FROM t;\ncapture\tOFF\n"), "{err}");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "old\nSELECT a FROM t;\n");
}
