//! Tests of the Debian package with its systemd service. Checks whose tool is missing are skipped with a notice.

use dunlin_tests::binaries::{binaries, packaged};
use dunlin_tests::cluster::{LocalCluster, TIMEOUT};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ is a subdirectory of the workspace")
        .to_owned()
}

/// Runs a command and returns its standard output; panics if it fails. Returns `None`, with a notice, if the
/// command is not installed.
fn run(command: &mut Command) -> Option<String> {
    command.current_dir(root());
    let Ok(output) = command.output() else {
        println!("skipped: {} is not installed", command.get_program().display());
        return None;
    };
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}: {out}{err}");
    Some(out.into_owned())
}

#[test]
fn debian_package_has_a_valid_configuration_and_service() {
    if run(Command::new("dpkg-deb").arg("--version")).is_none()
        || run(Command::new("strip").arg("--version")).is_none()
    {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let mut build = Command::new(&binaries().xtask);
    build.args(["package", "deb"]).arg(dir.path()).env("DUNLIN_BIN_DIR", packaged());
    // Compressing the unoptimised binaries would take most of the time.
    build.env("DPKG_DEB_COMPRESSOR_TYPE", "none");
    let path = run(&mut build).expect("xtask was built");
    let unpacked = dir.path().join("unpacked");
    run(Command::new("dpkg-deb").arg("--raw-extract").arg(path.trim()).arg(&unpacked));

    let config = unpacked.join("etc/dunlin/dunlin.toml");
    let text = std::fs::read_to_string(&config).expect("the package has a configuration");
    assert!(text.contains("data_dir = \"/var/lib/dunlin\"") && text.contains("\"/etc/dunlin/certs/ca.crt\""));
    run(Command::new(unpacked.join("usr/bin/dunlin")).args(["check-config", "--text-only"]).arg(&config));
    let conffiles =
        std::fs::read_to_string(unpacked.join("DEBIAN/conffiles")).expect("the package lists its conffiles");
    assert_eq!(conffiles, "/etc/dunlin/dunlin.toml\n/etc/needrestart/conf.d/dunlin.conf\n");
    // needrestart evaluates the file, and leaves alone the services whose pattern has the value 0.
    let spared = "do $ARGV[0]; my $rules = $nrconf{override_rc}; \
                  for my $unit ('dunlin.service', 'dunlin2.service') { print $unit for grep { $unit =~ $_ && !$rules->{$_} } keys %$rules }";
    let rules = unpacked.join("etc/needrestart/conf.d/dunlin.conf");
    assert!(
        run(Command::new("perl").args(["-e", spared]).arg(rules))
            .is_none_or(|units| units == "dunlin.service")
    );
    let licences = std::fs::read_to_string(unpacked.join("usr/share/doc/dunlin/THIRD-PARTY-LICENSES.txt"))
        .expect("the package lists its dependencies");
    // A crate, the notice of a C library inside a crate, and neither a crate of the tests nor one of the workspace.
    assert!(licences.contains("\ntokio v") && licences.contains("For Zstandard software"));
    assert!(!licences.contains("proptest v") && !licences.contains("dunlin-types v"));

    // Verify the unit with its command path pointing at the unpacked binary.
    let unit =
        std::fs::read_to_string(unpacked.join("lib/systemd/system/dunlin.service")).expect("a service");
    let here = format!("ExecStart={}", unpacked.join("usr/bin/dunlin").display());
    let checked = dir.path().join("dunlin.service");
    std::fs::write(&checked, unit.replace("ExecStart=/usr/bin/dunlin", &here)).expect("a file is written");
    run(Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&checked));
}

/// The group's bits of a mode are also the mask of an ACL.
#[test]
fn upgrades_and_restarts_keep_an_acl() {
    let unit = std::fs::read_to_string(root().join("conf/dunlin.service")).expect("a service");
    assert!(unit.contains("\nStateDirectoryMode=0750\n"));

    // Functions take the place of the commands, and print what the script would change.
    let stand_ins = "getent() { :; }; systemctl() { :; }; install() { echo \"$@\"; }; chmod() { echo \"$@\"; }; \
                     chown() { echo \"$@\"; }; . xtask/debian/postinst";
    let changed = |earlier_version: &str| {
        let output =
            run(Command::new("sh").args(["-c", stand_ins, "postinst", "configure", earlier_version]));
        let output = output.expect("a shell");
        output.lines().filter(|line| !line.starts_with("dunlin:")).map(str::to_owned).collect::<Vec<_>>()
    };
    assert!(changed("").iter().any(|line| line.contains("-m 750") && line.ends_with("/var/lib/dunlin")));
    assert_eq!(changed("0.2.0"), [""; 0]);
}

#[test]
fn dunlin_invoked_as_nodetool_acts_as_nodetool() {
    let dir = tempfile::tempdir().expect("a directory");
    let link = dir.path().join("nodetool");
    std::os::unix::fs::symlink(&binaries().dunlin, &link).expect("a link");
    let help = |program: &Path| run(Command::new(program).arg("--help")).expect("the program runs");
    assert_eq!(help(&link), help(&binaries().nodetool));
    let subcommand = run(Command::new(&binaries().dunlin).args(["nodetool", "--help"]));
    assert_eq!(subcommand, Some(help(&link)));
}

#[test]
fn service_manager_is_notified_of_start_and_stop() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = LocalCluster::start(dir.path(), 1);
    cluster.kill(1);
    let (socket, pid) = (dir.path().join("notify"), dir.path().join("pid"));
    let manager = UnixDatagram::bind(&socket).expect("a socket");
    manager.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let next_state = || {
        let mut state = [0; 64];
        let length = manager.recv(&mut state).expect("the manager receives a notification");
        String::from_utf8_lossy(&state[..length]).into_owned()
    };
    let before = format!("export NOTIFY_SOCKET={}; echo $$ > {}", socket.display(), pid.display());
    cluster.restart_under(1, &before);
    assert_eq!(next_state(), "READY=1");
    let pid = std::fs::read_to_string(&pid).expect("the shell has written the pid file");
    run(Command::new("kill").args(["-TERM", pid.trim()]));
    assert_eq!(next_state(), "STOPPING=1");
}
