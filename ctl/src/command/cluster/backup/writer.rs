//! Writes a backup to a file or to standard output, and encrypts it if necessary.

use std::{
    io::{self, Write},
    path::Path,
};

use age::{Encryptor, stream::StreamWriter};
use tempfile::NamedTempFile;

/// The destination of a backup, and the number of bytes written.
pub(super) struct Destination {
    /// A temporary file with owner-only permissions, renamed when the backup is complete. `None`
    /// for standard output.
    file: Option<NamedTempFile>,
    bytes: u64,
}

/// A backup that is being written.
pub(super) enum BackupWriter {
    Plain(Destination),
    Encrypted(StreamWriter<Destination>),
}

impl BackupWriter {
    /// Starts a backup on standard output if `file` is `-`, otherwise in a temporary file next to
    /// `file`.
    pub(super) fn create(file: &Path, encryptor: Option<Encryptor>) -> io::Result<Self> {
        let mut destination = Destination {
            file: None,
            bytes: 0,
        };
        if file != Path::new("-") {
            let temporary = tempfile::Builder::new()
                .prefix(".backup-")
                .tempfile_in(parent_dir(file))?;
            destination.file = Some(temporary);
        }

        match encryptor {
            Some(encryptor) => encryptor.wrap_output(destination).map(Self::Encrypted),
            None => Ok(Self::Plain(destination)),
        }
    }

    /// Appends a chunk to the backup.
    pub(super) fn write_all(&mut self, chunk: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(destination) => destination.write_all(chunk),
            Self::Encrypted(writer) => writer.write_all(chunk),
        }
    }

    /// Completes the backup and returns its size in bytes. Fails if `file` already exists.
    pub(super) fn finish(self, file: &Path) -> io::Result<u64> {
        let mut destination = match self {
            Self::Plain(destination) => destination,
            Self::Encrypted(writer) => writer.finish()?,
        };
        destination.flush()?;
        if let Some(temporary) = destination.file {
            temporary.as_file().sync_all()?;
            temporary
                .persist_noclobber(file)
                .map_err(|error| error.error)?;
            base::file::sync_parent(file)?;
        }
        Ok(destination.bytes)
    }
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = match &mut self.file {
            Some(file) => file.write(bytes)?,
            None => io::stdout().write(bytes)?,
        };
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.file {
            Some(file) => file.flush(),
            None => io::stdout().flush(),
        }
    }
}

fn parent_dir(file: &Path) -> &Path {
    file.parent()
        .filter(|folder| !folder.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_appears_during_the_download_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("backup");
        let mut writer = BackupWriter::create(&file, None).unwrap();
        writer.write_all(b"new").unwrap();
        std::fs::write(&file, "other").unwrap();

        let error = writer.finish(&file).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "other");
    }
}
