//! The destination of the access log.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    path::PathBuf,
    sync::{Arc, mpsc},
    time::Duration,
};

use arc_swap::ArcSwapOption;
use base::log_writer::LogWriter;

use super::{AccessLog, Destination};
use crate::message::error::Error;

/// The memory for buffers that wait for the writer, of all workers together.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// How long the start of a gateway waits for the file. Opening blocks on a disk that hangs, and on
/// a named pipe without a reader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The file of the access log.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    /// `None` until the file is open.
    file: ArcSwapOption<File>,
}

impl LogFile {
    /// Opens the file. If that takes too long, it continues in the background.
    fn open(path: PathBuf) -> Result<Arc<Self>, Error> {
        let file = Arc::new(Self {
            path,
            file: ArcSwapOption::empty(),
        });

        let opening = file.clone();
        let (sender, receiver) = mpsc::channel();
        std::thread::Builder::new()
            .name("access-log-open".into())
            .spawn(move || {
                // After the timeout, nobody receives the result.
                let _ = sender.send(opening.reopen());
            })
            .map_err(Error::Worker)?;

        match receiver.recv_timeout(OPEN_TIMEOUT) {
            Ok(opened) => opened?,
            Err(_) => {
                let path = file.path.display();
                tracing::warn!(
                    %path,
                    "opening the access log blocks; lines are dropped until it is open"
                );
            }
        }
        Ok(file)
    }

    /// Opens the file at the same path again. Later lines go there, and no line is split or lost.
    ///
    /// # Errors
    ///
    /// Fails if the file can't be opened. Lines then still go to the previous file.
    pub fn reopen(&self) -> Result<(), Error> {
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.path)
            .map_err(|error| Error::AccessLog {
                path: self.path.clone(),
                error,
            })?;
        self.file.store(Some(Arc::new(file)));
        Ok(())
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        let file = self
            .file
            .load_full()
            .ok_or_else(|| io::Error::other("the file is not open"))?;
        (&*file).write_all(bytes)
    }
}

/// Starts the writer thread. Also returns the log file, if the destination is a file.
///
/// # Errors
///
/// Fails if the file can't be opened, or if a thread can't be started.
pub fn start(log: &AccessLog) -> Result<(LogWriter, Option<Arc<LogFile>>), Error> {
    let file = match &log.to {
        Destination::File(path) => Some(LogFile::open(path.clone())?),
        Destination::Stdout | Destination::Stderr => None,
    };

    let writer_file = file.clone();
    let is_stdout = log.to == Destination::Stdout;
    let write = move |bytes: &[u8]| match &writer_file {
        Some(file) => file.write(bytes),
        None if is_stdout => io::stdout()
            .write_all(bytes)
            .and_then(|()| io::stdout().flush()),
        None => io::stderr().write_all(bytes),
    };
    let writer = LogWriter::start("access-log", WAITING_BYTES_MAX, write).map_err(Error::Worker)?;
    Ok((writer, file))
}
