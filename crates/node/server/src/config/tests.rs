use super::{changed_keys, keys, parse_with_errors};
use dunlin_node::config::*;
use std::path::Path;

const REFERENCE: &str = include_str!("../../../../../conf/dunlin.toml");

fn parse(text: &str) -> Result<Config, ConfigError> {
    super::parse("dunlin.toml", text, &[])
}

fn check_error(text: &str, expected: &str) {
    let error = parse(text).unwrap_err().to_string();
    assert!(error.contains(expected), "{error:?} does not contain {expected:?}");
}

#[test]
fn reference_file_equals_the_defaults_and_lists_every_key() {
    assert_eq!(parse(REFERENCE).unwrap(), Config::default());
    let written: toml::Table = REFERENCE.parse().unwrap();
    for (section, keys) in keys::known() {
        for key in keys.as_table().unwrap().keys() {
            assert!(written[&section].get(key).is_some(), "conf/dunlin.toml lacks {section}.{key}");
        }
    }
}

#[test]
fn changed_keys_are_listed() {
    let (old, mut new) = (Config::default(), Config::default());
    assert!(changed_keys(&old, &new).is_empty());
    new.cluster.seeds = vec!["n1:7000".into()];
    assert_eq!(changed_keys(&old, &new), ["cluster.seeds"]);
}

#[test]
fn operator_sets_a_key_by_its_name() {
    let set = |value: &str| super::with_value(&Config::default(), "repair.interval_s", value);
    assert_eq!(set("7").unwrap().repair.interval_s, 7);
    assert_eq!(set("x").unwrap_err().to_string(), "repair.interval_s: \"x\" is not a whole number");
}

#[test]
fn empty_file_gives_the_defaults() {
    assert_eq!(parse("").unwrap(), Config::default());
}

#[test]
fn round_trip() {
    let mut config = Config::default();
    config.cluster.seeds = vec!["n1:7000".into(), "[::1]:7000".into()];
    config.client.address = "0.0.0.0:9041".into();
    (config.client.allow_plaintext, config.client.allow_anonymous) = (true, true);
    config.storage.memtable_size = Size::mib(3);
    config.log.format = LogFormat::Json;
    let text = toml::to_string(&config).unwrap();
    assert_eq!(parse(&text).unwrap(), config);
}

#[test]
fn unknown_key_errors_give_line_and_suggestion() {
    check_error(
        "[cluster]\nnmae = \"x\"\n",
        "dunlin.toml:2: unknown key \"cluster.nmae\"; did you mean \"cluster.name\"?",
    );
    check_error("\n[gosip]\n", "dunlin.toml:2: unknown key \"gosip\"; did you mean \"gossip\"?");
    check_error("[node]\nseeds = []\n", "did you mean \"cluster.seeds\"?");
    check_error("rack = 'a'\n", "did you mean \"node.rack\"?");
    check_error("[cluster]\nfrobnicate = 1\n", "unknown key \"cluster.frobnicate\"");
}

#[test]
fn type_and_syntax_errors_give_the_line() {
    check_error("[cluster]\nvnodes = \"many\"\n", "line 2");
    check_error("[cluster\n", "line 1");
    check_error("[storage]\nmemtable_size = \"64 apples\"\n", "64 apples");
}

#[test]
fn invalid_values_are_rejected() {
    check_error("[cluster]\nvnodes = 100\n", "cluster.vnodes: must be a power of two");
    check_error("[cluster]\npartitioner = 'random'\n", "`siphash` or `murmur3`");
    check_error("[cluster]\nseeds = ['nowhere']\n", "cluster.seeds");
    check_error("[cluster]\nname = ''\n", "cluster.name");
    check_error("[limits]\nconnections = 0\n", "limits.connections");
}

#[test]
fn storage_sizes_must_be_consistent() {
    let check = |text: &str, expected: &str| check_error(&format!("[storage]\n{text}\n"), expected);
    check("memtable_size = 1", "storage.memtable_size: must be 64 KiB to 4 GiB");
    check(
        "memtable_size = '300 MiB'\nmemtables_size_max = '512 MiB'",
        "at least twice storage.memtable_size (300 MiB)",
    );
    check("log_segment_size = '2 GiB'", "storage.log_segment_size: must be 1 MiB to 1 GiB");
    check("log_size_max = '100 MiB'", "at least twice storage.log_segment_size (64 MiB)");
    check("block_cache_size = 7", "storage.block_cache_size: must be 1 MiB");
    check("open_files_max = 3", "storage.open_files_max: must be at least 16");
    check_error("[node]\nmemory = '64 MiB'\n", "node.memory: must be at least 128 MiB");
    check("read_threads = 0", "storage.read_threads: must be 1 to 256");
    check("compaction_threads = 0", "storage.compaction_threads: must be 1 to 64");
    check("compaction_bytes_per_second = '10 KiB'", "must be at least 1 MiB, or 0 for no limit");
    parse("[storage]\ncompaction_bytes_per_second = 0\ncompaction_threads = 4\n").unwrap();
}

#[test]
fn all_errors_are_reported_together() {
    let all = |text: &str, overrides: &[(String, String)]| {
        let wrong = parse_with_errors("f", text, overrides).unwrap_err();
        wrong.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    };
    let text =
        all("[node]\nweight = 0\n[limits]\nconnections = 0\n", &[("DUNLIN_NODE__RACKS".into(), "r".into())]);
    for part in ["node.weight: must be 1 or more", "limits.connections", "DUNLIN_NODE__RACKS"] {
        assert!(text.contains(part), "{part} in {text}");
    }
    let text = all("[node]\nracks = 'a'\n[cluster]\nnmae = 'b'\n", &[]);
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].starts_with("f:2:") && lines[1].starts_with("f:4:"), "{text}");
}

#[test]
fn plaintext_on_a_public_address_requires_opt_in() {
    check_error(
        "[client]\naddress = '0.0.0.0:9041'\n",
        "client.tls = true, or client.allow_plaintext = true",
    );
    parse("[client]\naddress = '0.0.0.0:9041'\ntls = true\nallow_anonymous = true\n").unwrap();
    parse("[client]\naddress = '0.0.0.0:9041'\nallow_plaintext = true\nallow_anonymous = true\n").unwrap();
    parse("[client]\naddress = '127.0.0.7:9041'\n").unwrap();
    parse("[client]\naddress = '[::1]:9041'\n").unwrap();
}

#[test]
fn anonymous_clients_on_a_public_address_require_opt_in() {
    let with = |line: &str| format!("admin.token_file = 't'\n[client]\naddress = '10.0.0.1:9041'\n{line}\n");
    for line in ["tls = true", "allow_plaintext = true", "tls = true\nca = 'c'"] {
        check_error(&with(line), "or client.allow_anonymous = true");
    }
    for line in ["allow_anonymous = true", "superuser_file = 's'", "ca = 'c'\nrequire_certificate = true"] {
        parse(&with(&format!("tls = true\n{line}"))).unwrap();
    }
}

#[test]
fn logins_require_an_admin_token() {
    check_error("client.superuser_file = 's'\n", "add admin.token_file");
    parse("client.superuser_file = 's'\nadmin.token_file = 't'\n").unwrap();
    parse("client.superuser_file = 's'\nadmin.allow_open = true\n").unwrap();
}

#[test]
fn clock_steps_must_be_held_for_as_long_as_a_receipt_lasts() {
    check_error("[repair]\npurge_margin_s = 0\n", "must be 1 or more");
    parse("[repair]\npurge_margin_s = 2\n").unwrap();
    check_error("[repair]\nclock_step_hold_s = 299\n", "must be 300 or more");
    parse("[repair]\nclock_step_hold_s = 300\n").unwrap();
}

#[test]
fn possibly_unintended_settings_produce_warnings() {
    let notes = |text: &str| parse(text).unwrap().warnings().join("\n");
    let empty = notes("");
    assert!(empty.contains("a cluster of its own") && empty.contains("dunlin-data"), "{empty}");
    let usual = "[cluster]\nseeds = ['n1:7000']\n[node]\ndata_dir = '/var/lib/dunlin'\n";
    assert_eq!(notes(usual), "");
    let small = notes(&format!("{usual}[limits]\nstatement_size_max = 15000\n"));
    assert_eq!(
        small,
        "limits.statement_size_max is 15000 B, so no value can reach the 16 MiB allowed by \
         limits.value_size_max"
    );
}

#[test]
fn open_admin_port_requires_opt_in() {
    check_error("[admin]\naddress = '0.0.0.0:7199'\n", "admin.token_file, or admin.allow_open = true");
    check_error("[admin]\naddress = '[::]:7199'\n", "admin.address: [::]:7199 is open to every network");
    parse("[admin]\naddress = 'n1:7199'\n").unwrap();
    parse("[admin]\naddress = '0.0.0.0:7199'\nallow_open = true\n").unwrap();
    parse("[admin]\naddress = '0.0.0.0:7199'\ntoken_file = 'token'\ntls = true\n").unwrap();
    parse("[admin]\naddress = 'localhost:7199'\n").unwrap();
}

#[test]
fn admin_token_in_plain_text_beyond_loopback_requires_opt_in() {
    let with =
        |host: &str, line: &str| format!("{line}\n[admin]\naddress = '{host}:7199'\ntoken_file = 't'\n");
    for host in ["10.0.0.1", "0.0.0.0", "[::]", "n1"] {
        for line in ["", "client.tls = true", "client.allow_plaintext = true"] {
            check_error(&with(host, line), "admin.tls = true, or admin.allow_plaintext = true");
        }
        check_error(&(with(host, "") + "allow_open = true\n"), "admin.allow_plaintext");
        parse(&(with(host, "") + "tls = true\n")).unwrap();
        parse(&(with(host, "") + "allow_plaintext = true\n")).unwrap();
    }
    for host in ["127.0.0.2", "[::1]", "localhost"] {
        parse(&with(host, "")).unwrap();
    }
}

#[test]
fn environment_overrides_the_file() {
    let set = |pairs: &[(&str, &str)]| {
        let pairs: Vec<(String, String)> =
            pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        super::parse("f", "[cluster]\nname = 'file'\n", &pairs)
    };
    let config = set(&[
        ("DUNLIN_CLUSTER__SEEDS", "n1:7000, n2:7000"),
        ("DUNLIN_NODE__DATA_DIR", "/var/lib/dunlin"),
        ("DUNLIN_CLUSTER__VNODES", "64"),
        ("DUNLIN_CLIENT__TLS", "true"),
        ("DUNLIN_GOSSIP__PHI_THRESHOLD", "9.5"),
        ("DUNLIN_STORAGE__MEMTABLE_SIZE", "1 MiB"),
    ])
    .unwrap();
    assert_eq!(config.cluster.name, "file");
    assert_eq!(config.cluster.seeds, ["n1:7000", "n2:7000"]);
    assert_eq!(config.node.data_dir, Path::new("/var/lib/dunlin"));
    assert_eq!((config.cluster.vnodes, config.client.tls, config.gossip.phi_threshold), (64, true, 9.5));
    assert_eq!(config.storage.memtable_size, Size::mib(1));
    let error = |pairs| set(pairs).unwrap_err().to_string();
    assert!(error(&[("DUNLIN_CLUSTER__NMAE", "x")]).contains("did you mean DUNLIN_CLUSTER__NAME?"));
    assert!(
        error(&[("DUNLIN_CLUSTER__VNODES", "x")])
            .contains("DUNLIN_CLUSTER__VNODES: \"x\" is not a whole number")
    );
    assert!(error(&[("DUNLIN_CLUSTER__VNODES", "7")]).contains("cluster.vnodes"));
}

/// Uses sizes that one decimal place cannot represent, and an integer that only validation may reject.
#[test]
fn override_changes_only_its_own_key() {
    let text = "[limits]\nstatement_size_max = 15000\nvalue_size_max = 14951\n\
                [storage]\nmemtable_size = '1.06 GiB'\nmemtables_size_max = '2.13 GiB'\nlog_size_max = 700000001\n\
                [gossip]\nphi_threshold = 8.123456789\n";
    let mut expected = parse(text).unwrap();
    expected.node.rack = "r2".into();
    let set = |pairs: &[(&str, &str)]| {
        let pairs: Vec<(String, String)> =
            pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        parse_with_errors("f", text, &pairs)
    };
    assert_eq!(set(&[("DUNLIN_NODE__RACK", "r2")]), Ok(expected.clone()));
    expected.limits.value_size_max = Size(12_345);
    expected.repair.interval_s = u64::MAX;
    let both = [
        ("DUNLIN_LIMITS__VALUE_SIZE_MAX", "12345"),
        ("DUNLIN_NODE__RACK", "r2"),
        ("DUNLIN_REPAIR__INTERVAL_S", "18446744073709551615"),
    ];
    assert_eq!(set(&both), Ok(expected));
    let wrong =
        set(&[("DUNLIN_STORAGE__MEMTABLE_SIZE", "64 apples"), ("DUNLIN_LOG__FORMAT", "xml")]).unwrap_err();
    let wrong: Vec<String> = wrong.iter().map(ToString::to_string).collect();
    assert!(
        wrong.len() == 2
            && wrong[0].starts_with("DUNLIN_STORAGE__MEMTABLE_SIZE: \"64 apples\"")
            && wrong[1].starts_with("DUNLIN_LOG__FORMAT: "),
        "{wrong:?}"
    );
}
