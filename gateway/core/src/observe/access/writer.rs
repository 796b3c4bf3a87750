//! The thread that writes the access log.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
};

use arc_swap::ArcSwap;

use super::{AccessLog, Destination, Lines};
use crate::{message::error::Error, observe::metrics::Metrics};

/// The maximum number of buffers that wait for the writer, of all workers together: about 4 MiB.
const WAITING_MAX: usize = 64;

/// The file of the access log.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    file: ArcSwap<File>,
}

impl LogFile {
    /// Opens the file at the same path again. Later lines go there, and no line is split or lost.
    pub fn reopen(&self) -> Result<(), Error> {
        self.file.store(open(&self.path)?);
        Ok(())
    }
}

fn open(path: &Path) -> Result<Arc<File>, Error> {
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.map(Arc::new).map_err(|error| Error::AccessLog { path: path.to_owned(), error })
}

/// Starts the writer thread. It exits and drops `alive` after all workers have ended and all lines
/// are written. Also returns the log file, if the destination is a file.
pub fn start<A: Send + 'static>(
    log: &AccessLog,
    metrics: Arc<Metrics>,
    alive: A,
) -> Result<(SyncSender<Lines>, Option<Arc<LogFile>>), Error> {
    let file = match &log.to {
        Destination::File(path) => {
            Some(Arc::new(LogFile { path: path.clone(), file: ArcSwap::new(open(path)?) }))
        }
        Destination::Stdout | Destination::Stderr => None,
    };
    let (written, is_stdout) = (file.clone(), log.to == Destination::Stdout);
    let to = move |bytes: &[u8]| match &written {
        Some(written) => (&*written.file.load_full()).write_all(bytes),
        None if is_stdout => io::stdout().write_all(bytes).and_then(|()| io::stdout().flush()),
        None => io::stderr().write_all(bytes),
    };
    let (sender, lines) = sync_channel(WAITING_MAX);
    let thread = std::thread::Builder::new().name("gateway-access".into()).spawn(move || {
        let _alive = alive;
        write(to, &lines, &metrics);
    });
    thread.map_err(Error::Worker)?;
    Ok((sender, file))
}

fn write(mut to: impl FnMut(&[u8]) -> io::Result<()>, lines: &Receiver<Lines>, metrics: &Metrics) {
    let mut failing = false;
    for mut lines in lines {
        if failing {
            // The failed write may have left half a line.
            lines.bytes.insert(0, b'\n');
        }
        let written = to(&lines.bytes);
        match &written {
            Ok(()) if failing => tracing::info!("the access log can be written again"),
            Err(error) if !failing => {
                tracing::warn!(%error, "can't write the access log; lines are dropped")
            }
            _ => {}
        }
        failing = written.is_err();
        if failing {
            metrics.access_log_dropped.add(lines.count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_that_can_not_be_written_are_counted() {
        let (sender, lines) = sync_channel(3);
        for count in [1, 10, 100] {
            sender.send(Lines { bytes: b"x\n".to_vec(), count }).unwrap();
        }
        drop(sender);
        let metrics = Metrics::default();
        let (mut results, mut file) = ([false, true, false].into_iter(), Vec::new());
        let flaky = |bytes: &[u8]| -> io::Result<()> {
            let has_room = results.next().unwrap();
            file.extend_from_slice(if has_room { bytes } else { &bytes[..1] });
            if has_room { Ok(()) } else { Err(io::ErrorKind::StorageFull.into()) }
        };
        write(flaky, &lines, &metrics);
        assert_eq!(file, b"x\nx\nx");
        assert_eq!(metrics.access_log_dropped.get(), 101);
    }

    #[test]
    fn workers_do_not_wait_for_a_slow_writer() {
        let (sender, lines) = sync_channel(1);
        let metrics = Arc::new(Metrics::default());
        let log = super::super::Log::new(true, sender, metrics.clone());
        let entry = super::super::Entry::example();
        let outcome = crate::observe::Outcome {
            status: http::StatusCode::OK,
            reason: None,
            bytes_in: 0,
            bytes_out: 0,
            duration: std::time::Duration::ZERO,
        };
        for _ in 0..3 {
            log.write(&super::super::Line::new(&entry, &outcome));
            log.flush();
        }
        assert_eq!(metrics.access_log_dropped.get(), 2);
        assert_eq!(lines.recv().unwrap().count, 1);
    }
}
