//! The output of COPY TO: a file that appears only once it is complete, or a stream.

use super::format::is_gzip;
use anyhow::{Context, bail};
use dunlin_terminal::{AtomicFile, printable_lines, write_or_stop};
use flate2::write::GzEncoder;
use std::fs::{File, OpenOptions};
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;

/// The output of a COPY TO, which is compressed if the file's name says so.
pub struct CopyOutput {
    destination: CopyDestination,
    gzip: Option<GzEncoder<Vec<u8>>>,
    is_terminal: bool,
}

impl CopyOutput {
    /// Opens a file, or standard output for `None`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    pub fn open(path: Option<&Path>) -> anyhow::Result<CopyOutput> {
        let gzip =
            path.is_some_and(is_gzip).then(|| GzEncoder::new(Vec::new(), flate2::Compression::default()));
        let destination = CopyDestination::open(path)?;
        let is_terminal = match &destination {
            CopyDestination::Standard => std::io::stdout().is_terminal(),
            CopyDestination::Stream(file) => file.is_terminal(),
            CopyDestination::File(_) => false,
        };
        Ok(CopyOutput { destination, gzip, is_terminal })
    }

    /// Returns whether nothing appears unless the output is finished.
    pub fn is_atomic(&self) -> bool {
        matches!(self.destination, CopyDestination::File(_))
    }

    /// Writes whole rows. A terminal gets control characters as text, except for line feeds and tabs.
    ///
    /// # Errors
    ///
    /// Fails if the output cannot be written.
    pub fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        if self.is_terminal {
            let parts = Vec::from_iter(String::from_utf8_lossy(bytes).split('\t').map(printable_lines));
            return self.destination.write(parts.join("\t").as_bytes());
        }
        let Some(gzip) = &mut self.gzip else { return self.destination.write(bytes) };
        gzip.write_all(bytes)?;
        self.destination.write(&std::mem::take(gzip.get_mut()))
    }

    /// Ends the output and, for a regular file, moves it into place.
    ///
    /// # Errors
    ///
    /// Fails if the output cannot be written.
    pub fn finish(mut self) -> anyhow::Result<()> {
        if let Some(gzip) = self.gzip.filter(|_| !self.is_terminal) {
            self.destination.write(&gzip.finish()?)?;
        }
        let CopyDestination::File(file) = self.destination else { return Ok(()) };
        let cannot = cannot_write(&file.path);
        file.commit().context(cannot)
    }
}

/// Destination of the rows of a COPY TO.
enum CopyDestination {
    Standard,
    /// A pipe, device or other non-regular file, written to directly.
    Stream(File),
    File(AtomicFile),
}

impl CopyDestination {
    fn open(path: Option<&Path>) -> anyhow::Result<CopyDestination> {
        let Some(path) = path else { return Ok(CopyDestination::Standard) };
        let cannot = || cannot_write(path);
        // Resolve symbolic links, so that the link is kept and its target is replaced.
        let wanted = std::fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        match std::fs::metadata(&wanted) {
            Ok(found) if found.is_dir() => bail!("{}: it is a directory", cannot()),
            Ok(found) if !found.is_file() => {
                let file = OpenOptions::new().write(true).open(&wanted).with_context(cannot)?;
                return Ok(CopyDestination::Stream(file));
            }
            // Replacing the file requires permission to write it.
            Ok(_) => drop(OpenOptions::new().write(true).open(&wanted).with_context(cannot)?),
            Err(_) => {}
        }
        Ok(CopyDestination::File(AtomicFile::create(wanted).with_context(cannot)?))
    }

    fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        match self {
            CopyDestination::Standard => Ok(write_or_stop(bytes)?),
            CopyDestination::Stream(file) => file.write_all(bytes).context("cannot write"),
            CopyDestination::File(file) => file.write_all(bytes).with_context(|| cannot_write(&file.path)),
        }
    }
}

fn cannot_write(path: &Path) -> String {
    format!("cannot write {}", path.display())
}
