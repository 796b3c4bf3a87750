//! Files in the config: schemas, rule sets, sites and address lists (docs/design/config.md#files).
//!
//! An object names its files by one [`Digest`], and such a set of files is a *version*. All bytes
//! are stored in [`Chunk`]s: the contents of the files, and the [`FileList`] with their names.
//! [`Contents`] says which versions the cluster has, and reads them.

mod chunk;
mod contents;
mod earlier;
mod inventory;
mod list;
mod objects;
mod packed;
mod parsed_lists;
mod records;
#[cfg(test)]
mod tests;
mod uploads;

use std::time::Duration;

pub(crate) use self::earlier::SiteChange;
pub use self::{
    chunk::{CHUNK_BYTES, Chunk, Digest, ReadChunks, ReadError},
    contents::{Contents, EarlierVersion, Holder, Texts},
    inventory::{Inventory, disk_bytes},
    list::{EncodedList, File, FileList, ListError, PATH_BYTES_MAX},
    objects::{PolicyFiles, Site},
    packed::is_packed,
    records::RecordKey,
    uploads::{BATCH_BYTES_MAX, BATCH_CHUNKS_MAX, ContentsChange, Refusal, Upload},
};
pub use crate::kind::PACKED_BYTES_MAX;

/// The maximum size of a file.
pub const FILE_BYTES_MAX: u64 = 64 << 20;
/// The maximum number of files in a version.
pub const FILES_MAX: usize = 50_000;
/// The maximum [memory](File::list_bytes) for the lists of all sites of an owner, which is enough
/// for about a million usual files. Sites with equal files need no further room on the disk, but
/// each has its own list.
pub const SITE_LISTS_BYTES_MAX: usize = 256 << 20;
/// The maximum [memory](File::list_bytes) for the earlier assets that a site adds to its list,
/// which is enough for about 50,000 usual files.
pub const EARLIER_LIST_BYTES_MAX: usize = 12 << 20;
/// The maximum size of all files of a schema or a rule set, which are compiled in memory.
pub const TEXTS_BYTES_MAX: usize = 16 << 20;
/// How long a version stays after the config has stopped naming it.
pub const UNNAMED_KEPT: Duration = Duration::from_secs(14 * 86_400);
/// The maximum number of an owner's versions that stay only for reverts.
pub const UNNAMED_MAX: usize = 1_000;
/// The feature level from which a cluster stores files by their digests.
pub const FILES_LEVEL: u32 = 4;
