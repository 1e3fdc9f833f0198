//! Warnings about settings and file modes that are valid but unsafe, for `dunlin check-config` and the log at startup.
// This module inspects real files.
#![allow(clippy::disallowed_methods)]

use dunlin_node::config::{Config, is_loopback};
use dunlin_types::cluster_time::TimeBounds;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Returns warnings about unsafe combinations of settings.
pub(super) fn of_settings(config: &Config) -> Vec<String> {
    let Config { client, admin, .. } = config;
    let has_logins = client.has_superuser();
    let has_token = is_set(&admin.token_file);
    let is_client_exposed = !is_loopback(&client.address);
    let is_admin_exposed = !is_loopback(&admin.address);

    let risks = [
        (
            is_set(&client.ca) && !has_logins,
            "client.ca is set without client.superuser_file: unless the cluster already requires logins, the roles in \
             certificates are ignored and every client has all permissions",
        ),
        (
            is_client_exposed && has_logins && !client.tls,
            "clients must log in, but client.tls is off: passwords cross the network in plain text",
        ),
        (
            (is_admin_exposed || has_logins) && admin.allow_open && !has_token,
            "admin.allow_open is set without admin.token_file: anyone who can reach admin.address controls the cluster",
        ),
        (
            is_admin_exposed && has_token && !admin.tls,
            "admin.tls is off: the admin token crosses the network in plain text",
        ),
    ];
    let warnings = risks.into_iter().filter(|(applies, _)| *applies).map(|(_, warning)| warning.to_owned());
    warnings.chain(low_margin(&config.time_bounds())).collect()
}

/// Returns a warning if the purge margin is below its default.
fn low_margin(bounds: &TimeBounds) -> Option<String> {
    (bounds.margin < TimeBounds::DEFAULT_MARGIN).then(|| {
        format!(
            "repair.purge_margin_s is only {}: timeouts are shortened to {} s, the clocks must agree within \
             {} s, and a longer delay can bring deleted data back; use {} or more outside tests",
            bounds.margin.as_secs(),
            bounds.timeout.as_secs(),
            bounds.clock_error.as_secs(),
            TimeBounds::DEFAULT_MARGIN.as_secs()
        )
    })
}

/// Returns warnings about the files that `config`, which was read from `file`, refers to. Private keys are checked
/// whenever they are loaded.
pub(super) fn of_files(file: &Path, config: &Config) -> Vec<String> {
    let Config { internode, client, admin, audit, .. } = config;
    let secrets =
        [("client.superuser_file", &client.superuser_file), ("admin.token_file", &admin.token_file)];
    let mut warnings: Vec<String> =
        secrets.into_iter().filter_map(|(key, path)| readable_by_others(key, path)).collect();

    let allows = |path: &Path, bits: u32| std::fs::metadata(path).is_ok_and(|found| found.mode() & bits != 0);
    let trusted = [("the configuration", file), ("internode.ca", &*internode.ca), ("client.ca", &*client.ca)];
    for (what, path) in trusted.into_iter().filter(|(_, path)| path.is_file() && allows(path, 0o002)) {
        warnings.push(format!("{what} {} is writable by all users: run chmod o-w on it", path.display()));
    }

    if client.has_superuser() && allows(&audit.dir, 0o007) {
        let dir = audit.dir.display();
        warnings.push(format!("audit.dir {dir} is open to all users of this machine: run chmod 700 on it"));
    }

    let ca_key = internode.ca.with_extension("key");
    if !is_loopback(&internode.address) && ca_key.exists() {
        let key = ca_key.display();
        warnings.push(format!("{key} can issue certificates for new members: keep it off the nodes"));
    }
    warnings
}

/// Returns a warning if other users have access to the secret at `path`, which `what` names.
pub fn readable_by_others(what: &str, path: &Path) -> Option<String> {
    let found = std::fs::metadata(path).ok()?;
    // Allow group read on root-owned files: that is how a non-root node reads them.
    let others = if found.uid() == 0 { 0o027 } else { 0o077 };
    (found.mode() & others != 0).then(|| {
        format!(
            "{what} {} is readable by users other than its owner: run chmod 600 on it, and replace it if it may have \
             been read",
            path.display()
        )
    })
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn unsafe_combinations_of_settings_produce_warnings() {
        let (exposed, logins) = ("client.address = '10.0.0.1:9041'", "client.superuser_file = 's'");
        let (tls, token) = ("client.tls = true", "admin.token_file = 't'");
        let admin = "admin.address = '10.0.0.1:7199'";
        for (lines, expected) in [
            (vec![], None),
            (vec![exposed, tls, logins, admin, token, "admin.tls = true"], None),
            (vec![tls, "client.ca = 'c'"], Some("client.ca is set without")),
            (vec![exposed, "client.allow_plaintext = true", logins, token], Some("client.tls is off")),
            (vec![logins, "admin.allow_open = true"], Some("admin.allow_open")),
            (vec![admin, "admin.allow_open = true"], Some("admin.allow_open")),
            (vec![admin, token, "admin.allow_plaintext = true"], Some("admin.tls is off")),
            (vec!["repair.purge_margin_s = 2"], Some("repair.purge_margin_s is only 2")),
            (vec!["repair.purge_margin_s = 240"], None),
        ] {
            let warnings = of_settings(&toml::from_str(&lines.join("\n")).unwrap());
            assert_eq!(warnings.len(), usize::from(expected.is_some()), "{lines:?}: {warnings:?}");
            assert!(warnings.concat().contains(expected.unwrap_or_default()), "{lines:?}: {warnings:?}");
        }
    }

    #[test]
    fn unsafe_file_modes_produce_warnings() {
        let dir = tempfile::tempdir().unwrap();
        let set_mode =
            |path: &Path, mode: u32| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        let [file, superuser, token, ca] = ["dunlin.toml", "superuser", "token", "ca.crt"].map(|name| {
            fs::write(dir.path().join(name), "").unwrap();
            set_mode(&dir.path().join(name), 0o600);
            dir.path().join(name)
        });
        let mut config = Config::default();
        (config.client.superuser_file, config.admin.token_file) = (superuser.clone(), token.clone());
        config.internode.ca = ca.clone();
        config.internode.address = "10.0.0.1:7000".into();
        config.audit.dir = dir.path().join("audit");
        fs::create_dir(&config.audit.dir).unwrap();
        set_mode(&config.audit.dir, 0o700);
        for (path, mode, expected) in [
            (&superuser, 0o644, "client.superuser_file"),
            (&token, 0o604, "admin.token_file"),
            (&file, 0o666, "the configuration"),
            (&ca, 0o666, "internode.ca"),
            (&config.audit.dir, 0o755, "audit.dir"),
        ] {
            set_mode(path, mode);
            let warnings = of_files(&file, &config);
            assert!(warnings.len() == 1 && warnings[0].starts_with(expected), "{warnings:?}");
            set_mode(path, 0o700);
        }
        fs::write(dir.path().join("ca.key"), "").unwrap();
        assert!(of_files(&file, &config).concat().contains("keep it off the nodes"));
    }
}
