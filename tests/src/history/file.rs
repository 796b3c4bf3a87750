//! Histories as files, with one operation per line in JSON.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, Write},
    path::Path,
};

use super::History;

impl History {
    /// Writes the history to a file. Creates missing folders.
    ///
    /// # Errors
    ///
    /// Fails if a folder or the file can't be written.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder)?;
        }
        let mut file = BufWriter::new(File::create(path)?);
        for operation in &self.operations {
            serde_json::to_writer(&mut file, operation)?;
            file.write_all(b"\n")?;
        }
        file.flush()
    }

    /// Reads a history from a file.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be read, or has an invalid line. The error names that line.
    pub fn read(path: &Path) -> io::Result<Self> {
        let mut operations = Vec::new();
        for (at, line) in BufReader::new(File::open(path)?).lines().enumerate() {
            let operation = serde_json::from_str(&line?).map_err(|error| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{}:{}: {error}", path.display(), at + 1),
                )
            })?;
            operations.push(operation);
        }
        Ok(Self { operations })
    }
}
