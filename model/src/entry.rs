//! One object of the config, with its revisions and its JSON document.

use std::{fmt, sync::Arc};

use crate::{Kind, Name, Revision, upgrade::upgrade};

/// An object of a [`Config`](crate::Config). Cheap to clone.
pub struct Entry<T> {
    /// The revision that created the object. Of two routes that match equally well, the older one
    /// wins.
    pub created: Revision,
    /// The revision that last changed the object.
    pub changed: Revision,
    /// The JSON document of the object as it was proposed, or its upgraded form if an earlier
    /// version has stored it. It keeps fields that this version does not know.
    pub doc: Arc<[u8]>,
    /// The parsed document.
    pub spec: Arc<T>,
}

impl<T> Entry<T> {
    /// Returns the stored form of the object, without its original document.
    pub(crate) fn object(&self) -> StoredObject {
        StoredObject {
            created: self.created,
            changed: self.changed,
            doc: self.doc.clone(),
            outdated: None,
        }
    }
}

// The document is left out because it may contain secrets.
impl<T: fmt::Debug> fmt::Debug for Entry<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("created", &self.created)
            .field("changed", &self.changed)
            .field("spec", &self.spec)
            .finish_non_exhaustive()
    }
}

impl<T> Clone for Entry<T> {
    fn clone(&self) -> Self {
        Self {
            created: self.created,
            changed: self.changed,
            doc: self.doc.clone(),
            spec: self.spec.clone(),
        }
    }
}

impl<T> PartialEq for Entry<T> {
    fn eq(&self, other: &Self) -> bool {
        self.created == other.created && self.changed == other.changed && self.doc == other.doc
    }
}

/// The stored form of an object of any kind.
#[derive(Clone, PartialEq)]
pub struct StoredObject {
    /// See [`Entry::created`].
    pub created: Revision,
    /// See [`Entry::changed`].
    pub changed: Revision,
    /// See [`Entry::doc`].
    pub doc: Arc<[u8]>,
    /// The document in the replicated state, if `doc` is its upgraded form. Other crates can't set
    /// this field, so they can't create an object that is not upgraded.
    pub(crate) outdated: Option<Arc<[u8]>>,
}

impl StoredObject {
    /// Creates an object from its document in the replicated state. A document of an earlier
    /// version is upgraded.
    pub fn new(kind: Kind, created: Revision, changed: Revision, original: Arc<[u8]>) -> Self {
        let (doc, outdated) = match upgrade(kind, &original) {
            Some(upgraded) => (upgraded, Some(original)),
            None => (original, None),
        };
        Self {
            created,
            changed,
            doc,
            outdated,
        }
    }

    /// Returns the document as it was proposed. Only the replicated state uses it, because nodes of
    /// all versions must store and compare the same bytes.
    pub fn original(&self) -> &Arc<[u8]> {
        self.outdated.as_ref().unwrap_or(&self.doc)
    }
}

/// An object that differs between two revisions.
#[derive(Debug, Clone, PartialEq)]
pub struct Difference {
    /// The kind of the object.
    pub kind: Kind,
    /// The name of the object.
    pub name: Name,
    /// The object at the first revision; `None` if it did not exist.
    pub before: Option<StoredObject>,
    /// The object at the second revision.
    pub after: Option<StoredObject>,
}

impl fmt::Debug for StoredObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredObject")
            .field("created", &self.created)
            .field("changed", &self.changed)
            .finish_non_exhaustive()
    }
}
