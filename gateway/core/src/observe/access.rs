//! The access log: a line for each request, and for each connection of a TCP route. Workers collect
//! lines in buffers of their own, and one thread writes them out. If that thread falls behind,
//! lines are dropped and counted, so that no request waits.

mod format;
mod line;
pub mod otlp;
mod policy_fields;
mod rule;
pub mod sinks;
mod steps;
mod syslog;
mod tcp;
mod writer;

use std::{
    cell::{Cell, RefCell},
    path::PathBuf,
};

use base::{clock::Timestamp, log_writer::LogWriter};

pub(crate) use format::write_address;
pub(crate) use line::millis;
pub use line::{Field, Fields, Line};
pub use policy_fields::{LogField, PolicyFields};
pub use rule::{Condition, LogRule, condition};
pub(crate) use steps::StepRequest;
pub use steps::{StepLine, StepTrace};
pub use tcp::TcpLine;
pub use writer::{LogFile, start};

/// A worker sends its buffer to the writer at intervals, or when it has this many bytes.
const BUFFER_BYTES: usize = 64 * 1024;
/// Extra capacity for the line that fills a buffer. Most lines are much shorter.
const LINE_BYTES: usize = 4 * 1024;

/// The destination and format of the access log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AccessLog {
    /// The destination.
    pub to: Destination,
    /// True for the JSON format, and false for the text format.
    pub json: bool,
}

/// The destination of the access log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// Standard output.
    Stdout,
    /// Standard error, between the other log lines.
    Stderr,
    /// This file. It is created if it does not exist, and lines are added at its end.
    File(PathBuf),
}

/// One worker's buffer for the access log.
#[derive(Debug)]
pub struct Log {
    json: bool,
    buffer: RefCell<Vec<u8>>,
    /// The number of lines in `buffer`.
    count: Cell<u64>,
    writer: LogWriter,
}

impl Log {
    /// Creates an empty buffer for `writer`.
    pub fn new(json: bool, writer: LogWriter) -> Self {
        Self {
            json,
            buffer: RefCell::default(),
            count: Cell::new(0),
            writer,
        }
    }

    /// Writes the line of a finished request, unless it belongs only to sinks and taps.
    pub fn write(&self, line: &Line<'_>) {
        if !line.details.is_logged {
            return;
        }
        if let Some(condition) = &line.details.condition
            && !condition.matches(line)
        {
            return;
        }

        self.append(|buffer| {
            if self.json {
                let no_truncation = usize::MAX;
                line.write_json(Fields::ACCESS_LOG, &[], no_truncation, buffer);
            } else {
                line.write_text(buffer);
            }
        });
    }

    /// Writes the line of a finished connection of a TCP route.
    pub fn write_tcp(&self, line: &TcpLine<'_>) {
        let now = Timestamp::now();
        self.append(|buffer| {
            if self.json {
                line.write_json(now, buffer)
            } else {
                line.write_text(now, buffer)
            }
        });
    }

    /// Appends a line to the buffer, and flushes the buffer if it is full.
    fn append(&self, write_line: impl FnOnce(&mut Vec<u8>)) {
        let mut buffer = self.buffer.borrow_mut();
        if buffer.capacity() == 0 {
            buffer.reserve(BUFFER_BYTES + LINE_BYTES);
        }
        write_line(&mut buffer);
        buffer.push(b'\n');
        self.count.set(self.count.get() + 1);

        let is_full = buffer.len() >= BUFFER_BYTES;
        drop(buffer);
        if is_full {
            self.flush();
        }
    }

    /// Sends the buffer to the writer, or drops it if the writer is too far behind.
    pub fn flush(&self) {
        let count = self.count.take();
        if count > 0 {
            self.writer.send(self.buffer.take(), count);
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.flush();
    }
}
