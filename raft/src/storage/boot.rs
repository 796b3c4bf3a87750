//! Detects whether the machine has restarted since the store was created. If so, writes to the
//! store may be lost, and later writes may have reached the disk without earlier ones.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use journal::{Files, Sequential};

use crate::Error;

/// The longest boot id, in bytes.
const ID_BYTES_MAX: u64 = 128;

/// The id of the machine's current boot (Linux: random(4)). `None` if the system has none. Then
/// every start of the process counts as a restart of the machine.
pub(crate) fn current() -> Option<String> {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(id.trim().to_owned()).filter(|id| !id.is_empty())
}

/// The file with the boot id under which the store was created.
pub(crate) struct BootIdFile {
    files: Arc<dyn Files>,
    path: PathBuf,
}

impl BootIdFile {
    pub(crate) fn new(files: Arc<dyn Files>, path: PathBuf) -> Self {
        Self { files, path }
    }

    fn io_error(&self, error: &io::Error) -> Error {
        Error::io(&self.path, error)
    }

    fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    /// True if the store was created under this boot.
    pub(crate) fn matches(&self, boot: Option<&str>) -> Result<bool, Error> {
        let Some(boot) = boot else { return Ok(false) };
        if !self.files.exists(&self.path) {
            return Ok(false);
        }

        let id = self.read_id().map_err(|error| self.io_error(&error))?;
        Ok(id == boot.as_bytes())
    }

    fn read_id(&self) -> io::Result<Vec<u8>> {
        let file = self.files.open(&self.path)?;
        let mut id = Vec::new();
        Sequential::new(file)
            .take(ID_BYTES_MAX)
            .read_to_end(&mut id)?;
        Ok(id)
    }

    /// Records durably that there is no complete store.
    pub(crate) fn forget(&self) -> Result<(), Error> {
        if !self.files.exists(&self.path) {
            return Ok(());
        }
        self.files
            .remove(&self.path)
            .and_then(|()| self.files.sync_folder(self.folder()))
            .map_err(|error| self.io_error(&error))
    }

    /// Records that the store is complete and was created under this boot.
    pub(crate) fn remember(&self, boot: Option<&str>) -> Result<(), Error> {
        let Some(boot) = boot else { return Ok(()) };
        // If a crash leaves only a part of the id, it matches no boot.
        self.files
            .create(&self.path)
            .and_then(|file| file.write_at(boot.as_bytes(), 0))
            .map_err(|error| self.io_error(&error))
    }
}

#[cfg(test)]
mod tests {
    use journal::SystemFiles;

    use super::*;

    #[test]
    fn a_store_belongs_only_to_the_boot_under_which_it_was_created() {
        let dir = tempfile::tempdir().unwrap();
        let boot = BootIdFile::new(Arc::new(SystemFiles), dir.path().join("store-boot"));
        assert!(!boot.matches(Some("a")).unwrap());
        boot.remember(Some("a")).unwrap();
        assert!(
            boot.matches(Some("a")).unwrap()
                && !boot.matches(Some("b")).unwrap()
                && !boot.matches(None).unwrap()
        );
        boot.forget().unwrap();
        assert!(!boot.matches(Some("a")).unwrap());
    }
}
