//! The Debian package. Its maintainer scripts are in `xtask/debian`.

use super::licences;
use crate::process::{RunCommand, command, in_temp_dir, require, root, wait_until};
use anyhow::{Context, Result};
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// Files that are installed unchanged: source in the repository, and path in the package.
const FILES: &[(&str, &str)] = &[
    ("conf/dunlin.service", "lib/systemd/system/dunlin.service"),
    ("conf/prometheus", "usr/share/dunlin/prometheus"),
    ("conf/proxies", "usr/share/dunlin/proxies"),
    ("conf/grafana", "usr/share/dunlin/grafana"),
    ("README.md", "usr/share/doc/dunlin/README.md"),
    ("CHANGELOG.md", "usr/share/doc/dunlin/CHANGELOG.md"),
    ("SECURITY.md", "usr/share/doc/dunlin/SECURITY.md"),
    ("LICENSE", "usr/share/doc/dunlin/copyright"),
    ("docs/.", "usr/share/doc/dunlin"),
    ("xtask/debian/needrestart.conf", "etc/needrestart/conf.d/dunlin.conf"),
    ("xtask/debian/postinst", "DEBIAN/postinst"),
    ("xtask/debian/prerm", "DEBIAN/prerm"),
    ("xtask/debian/postrm", "DEBIAN/postrm"),
];

/// Packages the binaries in `bin`, and returns the path of the package in `output`.
pub(crate) fn build(bin: &Path, output: &Path) -> Result<PathBuf> {
    require(&[("dpkg-deb", "Debian package dpkg"), ("strip", "Debian package binutils")])?;
    let staging = tempfile::tempdir()?;
    let tree = staging.path();
    for (source, path) in FILES {
        command("cp", "-r").arg(source).arg(create_parent(tree, path)?).run()?;
    }
    install_commands(bin, tree)?;
    install_config(tree)?;
    licences::write(&tree.join("usr/share/doc/dunlin"))?;

    let version = version(bin)?;
    let architecture = command("dpkg", "--print-architecture").read()?;
    let size = command("du", "-sk").arg(tree).read()?;
    let control = format!(
        include_str!("../../debian/control.in"),
        version = version,
        architecture = architecture,
        depends = dependencies(&bin.join("dunlin"))?,
        size = size.split('\t').next().unwrap_or_default(),
    );
    fs::write(tree.join("DEBIAN/control"), control)?;
    command("chmod", "-R u=rwX,go=rX").arg(tree).run()?;

    fs::create_dir_all(output)?;
    let package = output.join(format!("dunlin_{version}_{architecture}.deb"));
    let mut build = command("dpkg-deb", "-z1 --root-owner-group --build");
    // dpkg-deb clamps modification times to this, which makes the package reproducible.
    if let Ok(time) =
        std::env::var("SOURCE_DATE_EPOCH").or_else(|_| command("git", "log -1 --format=%ct").read())
    {
        build.env("SOURCE_DATE_EPOCH", time);
    }
    build.arg(tree).arg(&package).read()?;
    Ok(package)
}

/// Returns the version of the binaries in `bin`, such as `0.1.0`.
pub(super) fn version(bin: &Path) -> Result<String> {
    let line = command(bin.join("dunlin"), "--version").read()?;
    Ok(line.split(' ').nth(1).context("`dunlin --version` printed no version")?.to_owned())
}

/// Creates the parent directory of `path` in `tree`, and returns the full path.
fn create_parent(tree: &Path, path: &str) -> Result<PathBuf> {
    let path = tree.join(path);
    fs::create_dir_all(path.parent().unwrap_or(tree))?;
    Ok(path)
}

/// Installs both binaries with their shell completions and man pages.
fn install_commands(bin: &Path, tree: &Path) -> Result<()> {
    let inode = |name| bin.join(name).metadata().map(|file| file.ino());
    let man_pages = tree.join("usr/share/man/man1");
    for name in ["dunlin", "nodetool"] {
        let installed = create_parent(tree, &format!("usr/bin/{name}"))?;
        // The static build is one binary with two names.
        if name == "nodetool" && inode("nodetool")? == inode("dunlin")? {
            symlink("dunlin", installed)?;
        } else {
            command("strip", "-o").arg(installed).arg(bin.join(name)).run()?;
        }
        for (shell, path) in [
            ("bash", format!("usr/share/bash-completion/completions/{name}")),
            ("zsh", format!("usr/share/zsh/vendor-completions/_{name}")),
            ("fish", format!("usr/share/fish/vendor_completions.d/{name}.fish")),
        ] {
            let file = fs::File::create(create_parent(tree, &path)?)?;
            command(bin.join(name), "completions").arg(shell).stdout(file).run()?;
        }
        command(bin.join(name), "manpages").arg(&man_pages).read()?;
    }
    command("gzip", "-9nr").arg(man_pages).run()
}

/// Installs the example configuration with the package's paths.
fn install_config(tree: &Path) -> Result<()> {
    let example = fs::read_to_string(root().join("conf/dunlin.toml"))?;
    let lines = example.lines().map(|line| {
        let line = if line.starts_with("data_dir = ") { "data_dir = \"/var/lib/dunlin\"" } else { line };
        line.replace("\"certs/", "\"/etc/dunlin/certs/") + "\n"
    });
    fs::create_dir_all(tree.join("etc/dunlin/certs"))?;
    fs::write(tree.join("etc/dunlin/dunlin.toml"), lines.collect::<String>())?;
    Ok(fs::write(
        tree.join("DEBIAN/conffiles"),
        "/etc/dunlin/dunlin.toml\n/etc/needrestart/conf.d/dunlin.conf\n",
    )?)
}

/// Returns the `Depends` field. A dynamically linked binary needs at least the C library that it was linked with.
fn dependencies(binary: &Path) -> Result<String> {
    if !command("readelf", "-lW").arg(binary).read()?.contains("INTERP") {
        return Ok("adduser".to_owned());
    }
    let glibc = command("getconf", "GNU_LIBC_VERSION").read()?;
    Ok(format!("adduser, libc6 (>= {}), libgcc-s1", glibc.trim_start_matches("glibc ")))
}

/// Runs `xtask/debian/install-test.sh` in a container with a minimal Debian and systemd.
pub(crate) fn test_installation(package: &Path) -> Result<()> {
    const IMAGE: &str = "dunlin-test-debian";
    require(&[("docker", "Docker Engine"), ("debootstrap", "Debian package debootstrap")])?;
    let docker = |args: &str| command("docker", args);
    docker("info").read().context("no Docker engine is running")?;
    if !docker("image inspect").arg(IMAGE).succeeds() {
        in_temp_dir(|work| {
            let bootstrap = "--variant=minbase --include=systemd,systemd-sysv,adduser bookworm root";
            command("debootstrap", bootstrap).current_dir(work).read()?;
            command("tar", "-C root -cf root.tar .").current_dir(work).run()?;
            docker("import root.tar").arg(IMAGE).current_dir(work).read()
        })?;
    }
    let container = docker(
        "run -d --hostname n1 --cap-add SYS_ADMIN --security-opt seccomp=unconfined --security-opt apparmor=unconfined \
         --tmpfs /run --tmpfs /run/lock --tmpfs /tmp -v /sys/fs/cgroup/systemd:/sys/fs/cgroup/systemd",
    )
    .args([IMAGE, "/sbin/init"])
    .read()?;
    let test = || {
        wait_until("systemd has started", || {
            let state = docker(&format!("exec {container} systemctl is-system-running")).output()?.stdout;
            Ok(matches!(state.trim_ascii(), b"running" | b"degraded"))
        })?;
        docker("cp -q").arg(package).arg(format!("{container}:/srv/dunlin.deb")).run()?;
        docker(&format!("exec {container} sh -c")).arg(include_str!("../../debian/install-test.sh")).run()
    };
    let result = test();
    if result.is_err() {
        // Only a diagnostic: the test's own error is returned.
        let _ = docker(&format!("exec {container} journalctl --no-pager -n 40 -u dunlin")).run();
    }
    docker("rm -f -v").arg(&container).read()?;
    result
}
