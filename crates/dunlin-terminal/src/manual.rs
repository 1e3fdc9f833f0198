//! Man pages, made from the same words as `--help`.

use anyhow::Context;
use std::path::Path;

/// Writes `COMMAND.1`, and `COMMAND-VERB.1` for every verb, into a folder that is made if it is not there.
pub fn write_manpages(command: clap::Command, dir: &Path) -> anyhow::Result<()> {
    let name = command.get_name().to_owned();
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command, dir))
        .with_context(|| format!("cannot write to {}", dir.display()))?;
    Ok(crate::say!("wrote {} and a page for each verb", dir.join(name + ".1").display())?)
}
