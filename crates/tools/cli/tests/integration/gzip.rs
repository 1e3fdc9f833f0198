//! A corrupt gzip file changes nothing, however it reaches a command.

use crate::key_value::run;
use crate::scripted::{dunlin, dunlin_reading, outcome};
use crate::served::ServerProcess;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::io::Write as _;
use std::ops::Range;

/// Returns a member with these rows. They are stored as they are, so that a changed byte changes only one of them.
fn member(rows: Range<u32>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    for row in rows {
        writeln!(encoder, "k{row},{row:0200}").unwrap();
    }
    encoder.finish().unwrap()
}

#[test]
fn a_corrupt_file_is_refused_before_its_first_row() {
    let node = ServerProcess::plain();
    let path = node.dir.path().join("rows.csv.gz");
    let (host, file) = (node.host.as_str(), path.to_str().unwrap());
    let intact = [member(0..2000), member(2000..3000)].concat();
    let changed = |at: usize| {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        bytes
    };
    let copy = |source: &str, bytes: &[u8]| {
        dunlin_reading(&["shell", host, "-e", &format!("COPY kv FROM {source}")], bytes)
    };

    let cut = intact[..intact.len() - 3].to_vec();
    for (case, bytes) in [changed(0), changed(100), changed(intact.len() - 100), cut].iter().enumerate() {
        std::fs::write(file, bytes).unwrap();
        for (way, output) in [
            ("file", copy(&format!("'{file}'"), &[])),
            ("standard input", copy("STDIN", bytes)),
            ("pipe", copy("'/dev/stdin'", bytes)),
            ("verify", dunlin(&["verify", file, "--host", host])),
            // The file is refused before a node is asked.
            ("load", dunlin(&["load", file, "--table", "dunlin.kv", "--host", host])),
        ] {
            let (status, out, err) = outcome(&output);
            assert!(
                status == 1 && out.is_empty() && err.contains("the gzip data is"),
                "{case}, {way}: {err}"
            );
            assert_eq!(run(&node, "scan --limit 1").1, "", "{case}, {way}");
        }
    }

    for bytes in [&[][..], &[&[0; 16], &intact[16..]].concat()] {
        std::fs::write(file, bytes).unwrap();
        assert!(outcome(&copy(&format!("'{file}'"), &[])).2.contains("it has no header"));
    }
    let script = [b"COPY kv FROM STDIN;\n", &intact[..]].concat();
    assert!(outcome(&dunlin_reading(&["shell", host], &script)).2.contains("gzip -d"));
    assert_eq!(run(&node, "scan --limit 1").1, "");

    let (status, out, err) = outcome(&copy("STDIN", &intact));
    assert!(status == 0 && out.starts_with("3000 rows loaded"), "{out}{err}");
}
