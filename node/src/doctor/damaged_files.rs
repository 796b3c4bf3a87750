//! Reports the files of the config that are damaged on this node, and that no voter could replace.

use std::collections::BTreeSet;

use model::{
    Config, Kind, Name,
    api::{FoundProblem, ProblemKind, ProblemSubject},
    files::{Digest, Holder, Inventory, ReadError},
};

use super::{CheckContext, Doctor, list_names, take_per_owner};

/// The maximum number of the platform's objects that are reported.
const OBJECTS_MAX: usize = 50;
/// The kinds that have files, each with the command for their upload.
const COMMANDS: [(Kind, &str); 4] = [
    (Kind::Site, "site"),
    (Kind::Schema, "schema"),
    (Kind::RuleSet, "rule-set"),
    (Kind::AddressList, "address-list"),
];

impl Doctor {
    /// Records the chunks whose repair has failed. It reads lists of files, so this is not part of
    /// the check.
    pub(crate) fn set_damaged_chunks(&self, config: &Config, chunks: &[(Holder, Digest)]) {
        let problems = if chunks.is_empty() {
            Vec::new()
        } else {
            tokio::task::block_in_place(|| describe(config, chunks))
        };
        *self.damaged_files.lock() = problems;
    }
}

pub(super) fn check(context: &CheckContext<'_>) -> Vec<FoundProblem> {
    context.doctor.damaged_files.lock().clone()
}

/// Returns a problem for each object with damaged chunks, and one for all other damaged chunks.
fn describe(config: &Config, chunks: &[(Holder, Digest)]) -> Vec<FoundProblem> {
    let mut of_earlier: BTreeSet<_> = chunks.iter().cloned().collect();
    let mut of_objects = Vec::new();
    for (kind, files) in COMMANDS {
        for name in config.names(kind) {
            let holder = config.holder_of(&name);
            let damaged = find_in_object(config, kind, &name, chunks);
            if damaged.is_empty() {
                continue;
            }
            for digest in &damaged {
                of_earlier.remove(&(holder.clone(), *digest));
            }
            let problem = FoundProblem::new(
                ProblemKind::FilesDamaged,
                ProblemSubject::Path {
                    path: format!("{}.{name}", kind.plural()),
                },
                format!("{kind} {name} has {}", name_chunks(damaged)),
                "requests that need these files can fail, and backups lack them",
                format!(
                    "upload the same files again, through a node that has found this: gwctl \
                     {files} set {name} PATH"
                ),
            );
            of_objects.push((name, problem.critical()));
        }
    }

    let of_objects = take_per_owner(of_objects, OBJECTS_MAX, config, |(name, _)| name.as_str());
    let mut problems = Vec::from_iter(of_objects.into_iter().map(|(_, problem)| problem));
    if !of_earlier.is_empty() {
        let digests = of_earlier.into_iter().map(|(_, digest)| digest).collect();
        problems.push(FoundProblem::new(
            ProblemKind::FilesDamaged,
            ProblemSubject::None,
            format!("replaced files have {}", name_chunks(digests)),
            "open tabs can lack old assets, and a revert would bring damaged files back",
            "upload these files again instead of a revert. Otherwise they expire by themselves",
        ));
    }
    problems
}

/// Returns the `chunks` that belong to the files of an object. Blocks the thread.
fn find_in_object(
    config: &Config,
    kind: Kind,
    name: &Name,
    chunks: &[(Holder, Digest)],
) -> Vec<Digest> {
    let holder = config.holder_of(name);
    let own = chunks.iter().filter(|(owner, _)| *owner == holder);
    let mut digests = Vec::from_iter(own.map(|(_, digest)| *digest));
    let stored = config.get(kind, name);
    let version = stored.and_then(|stored| Digest::named_by(kind, &stored.doc));
    let Some(version) = version.filter(|_| !digests.is_empty()) else {
        return Vec::new();
    };

    let mut inventory = Inventory::new(&config.contents, &holder);
    let unreadable = match inventory.add_version(version) {
        Err(ReadError::Chunk { digest, .. }) => Some(digest),
        _ => None,
    };
    digests.retain(|digest| inventory.contains(*digest) || unreadable == Some(*digest));
    digests
}

fn name_chunks(digests: Vec<Digest>) -> String {
    let names = Vec::from_iter(digests.into_iter().map(|digest| digest.to_string()));
    format!(
        "damaged chunks that no other node could replace: {}",
        list_names(&names)
    )
}
