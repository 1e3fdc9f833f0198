//! The archive of the Helm chart, as `helm package` lays it out.

use crate::process::{RunCommand, command};
use anyhow::{Result, ensure};
use std::fs;
use std::path::{Path, PathBuf};

/// The default image in the chart's `values.yaml`.
const LOCAL_IMAGE: &str = "  # docker/build.sh builds dunlin:local. Push it to a registry of your own.\n  \
                           repository: dunlin\n  tag: local\n";

/// Writes `dunlin-VERSION.tgz`, whose default image is `repository:version`, and returns its path.
pub(super) fn build(version: &str, repository: &str, output: &Path) -> Result<PathBuf> {
    let staging = tempfile::tempdir()?;
    let chart = staging.path().join("dunlin");
    command("cp", "-r conf/kubernetes").arg(&chart).run()?;
    command("cp", "LICENSE").arg(&chart).run()?;
    let versions = format!("\nversion: {version}\nappVersion: {version}\n");
    let has_version = fs::read_to_string(chart.join("Chart.yaml"))?.contains(&versions);
    ensure!(has_version, "conf/kubernetes/Chart.yaml must have the version and appVersion {version}");
    let values = fs::read_to_string(chart.join("values.yaml"))?;
    ensure!(values.contains(LOCAL_IMAGE), "conf/kubernetes/values.yaml lacks these lines:\n{LOCAL_IMAGE}");
    let image = format!("  repository: {repository}\n  tag: \"{version}\"\n");
    fs::write(chart.join("values.yaml"), values.replace(LOCAL_IMAGE, &image))?;
    let file = output.join(format!("dunlin-{version}.tgz"));
    command("tar", "--owner=0 --group=0 -czf").arg(&file).arg("dunlin").current_dir(staging.path()).run()?;
    Ok(file)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn chart_has_the_version_and_the_image_of_the_release() {
        let (output, version) = (tempfile::tempdir().unwrap(), env!("CARGO_PKG_VERSION"));
        let file = build(version, "registry.example/dunlin", output.path()).unwrap();
        let values = command("tar", "-xzOf").arg(file).arg("dunlin/values.yaml").read().unwrap();
        assert!(
            values
                .contains(&format!("image:\n  repository: registry.example/dunlin\n  tag: \"{version}\"\n"))
        );
        assert!(build("0.0.1", "dunlin", output.path()).is_err());
    }
}
