//! Stores a schema or a rule set whose texts are in the request.

use std::sync::Arc;

use base::text_file::without_marks;
use gateway_proxy::Catalog;
use model::{
    Change, Config, Kind, Name, Op, PolicyFiles, Violation,
    api::{FilesRequest, PutRuleSet, PutSchema, WriteResult},
    document,
    files::{PACKED_BYTES_MAX, ReadError, Texts},
};
use serde_json::json;

use super::{
    objects::{self, View},
    steps, write,
};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    cluster::admission,
    node::Node,
    uploads::{self, as_files, migration},
};

endpoints!(put_schema, put_rule_set);

/// The parameters of a request for either kind.
struct Put {
    kind: Kind,
    name: Name,
    skip_unsupported: bool,
    is_dry_run: bool,
}

impl Put {
    fn to_op(&self, files: PolicyFiles) -> Op {
        let files = PolicyFiles {
            skip_unsupported: self.skip_unsupported,
            ..files
        };
        Op::Put {
            kind: self.kind,
            name: self.name.clone(),
            doc: document::canonical(&json!(files)),
        }
    }
}

async fn put_schema(node: Arc<Node>, call: Call<PutSchema>) -> Answer<WriteResult> {
    let request = Put {
        kind: Kind::Schema,
        name: call.parameters.name,
        skip_unsupported: call.parameters.skip_unsupported == Some(true),
        is_dry_run: call.parameters.dry_run == Some(true),
    };
    Box::pin(put(&node, &call.context, request, call.body)).await
}

async fn put_rule_set(node: Arc<Node>, call: Call<PutRuleSet>) -> Answer<WriteResult> {
    let request = Put {
        kind: Kind::RuleSet,
        name: call.parameters.name,
        skip_unsupported: false,
        is_dry_run: call.parameters.dry_run == Some(true),
    };
    Box::pin(put(&node, &call.context, request, call.body)).await
}

async fn put(
    node: &Arc<Node>,
    call: &Context,
    request: Put,
    FilesRequest { files: mut texts }: FilesRequest,
) -> Answer<WriteResult> {
    let Put { kind, ref name, .. } = request;
    if texts.is_empty() {
        return Err(ApiError::invalid(
            "files is empty: write {\"files\": {\"NAME\": \"TEXT\"}}",
        ));
    }
    model::private_keys::check_files(kind, &texts).map_err(ApiError::invalid)?;
    for text in texts.values_mut() {
        *text = without_marks(text).into_owned();
    }
    let expect = write::read_preconditions(&call.headers, kind, name)?;

    // The files are checked in memory, so that bad ones are never uploaded.
    let cluster = node.cluster()?;
    let mut config = Config::clone(&*objects::config(node, call).await?);
    let holder = config.holder_of(name);
    let is_by_digest = migration::stores_by_digest(&cluster);
    let files = if is_by_digest {
        let assumed = config.contents.assume_files(&holder, as_files(&texts));
        PolicyFiles {
            digest: Some(assumed.map_err(ReadError::from)?),
            ..PolicyFiles::default()
        }
    } else {
        pack(&config, kind, name, &texts)?
    };
    let change = Change {
        base: config.revision,
        ops: vec![request.to_op(files.clone())],
    };
    if request.is_dry_run {
        return objects::preview(node, call, &config, change, Vec::new(), false).await;
    }

    let (counts, steps) = steps::describe(View::new(node, &call.caller, &config), &change.ops);
    if is_by_digest {
        write::check_still_allowed(&cluster, call)?;
        let owner = call.caller.visibility.owner();
        ApiError::unless_empty(model::check::ownership(&config, &change.ops, owner))?;
        check_alone(&node.catalog, &config, &request.to_op(files.clone()))?;
        Box::pin(uploads::store_texts(node, holder, &texts)).await?;
    }
    let mut applied = write::change(node, call, change.ops, expect, None).await?;
    if applied.changed {
        applied.counts = counts;
        applied.steps = steps;
    }
    if request.skip_unsupported {
        let left_out = list_left_out(&node.catalog, &config, kind, name, &files);
        applied.warnings.extend(left_out);
    }
    reply::tagged(&applied, applied.revision, applied.revision)
}

/// Packs files, unless the stored object has the same files. Versions of Zstandard compress
/// differently, so after an upgrade, the same upload would otherwise become a new revision.
fn pack(config: &Config, kind: Kind, name: &Name, texts: &Texts) -> Result<PolicyFiles, ApiError> {
    let stored = config
        .get(kind, name)
        .and_then(|object| serde_json::from_slice(&object.doc).ok())
        .filter(|stored| config.read_texts(name, stored).as_ref() == Ok(texts));
    let files = match stored {
        Some(stored) => stored,
        None => PolicyFiles::pack(texts)?,
    };

    let bytes = files.packed.as_ref().map_or(0, String::len);
    if bytes > PACKED_BYTES_MAX {
        let size_mib = bytes >> 20;
        let limit_mib = PACKED_BYTES_MAX >> 20;
        return Err(ApiError::invalid(format!(
            "the files have {size_mib} MiB after compression, but may have at most {limit_mib} MiB"
        )));
    }
    Ok(files)
}

/// Returns the violations of an object in a config that has nothing but the files and the teams of
/// `config`.
fn find_own_violations(catalog: &Catalog, config: &Config, op: &Op) -> Vec<Violation> {
    let mut alone = Config::default();
    alone.contents = config.contents.clone();
    alone.teams = config.teams.clone();
    let change = Change {
        base: alone.revision,
        ops: vec![op.clone()],
    };
    admission::violations(catalog, &alone, &change)
}

/// Fails if an object is wrong in itself. An unchanged object may break newer rules.
fn check_alone(catalog: &Catalog, config: &Config, op: &Op) -> Result<(), ApiError> {
    if config.with_ops(std::slice::from_ref(op)).revision == config.revision {
        return Ok(());
    }
    ApiError::unless_empty(find_own_violations(catalog, config, op))
}

/// Returns a warning for each part that `skip_unsupported` has left out. These parts are found by
/// validating the files without that option.
fn list_left_out(
    catalog: &Catalog,
    config: &Config,
    kind: Kind,
    name: &Name,
    files: &PolicyFiles,
) -> Vec<String> {
    let strict = Put {
        kind,
        name: name.clone(),
        skip_unsupported: false,
        is_dry_run: true,
    };
    let prefix = format!("{}.{name}.", kind.plural());
    find_own_violations(catalog, config, &strict.to_op(files.clone()))
        .into_iter()
        .filter(|violation| violation.path.starts_with(&prefix))
        .map(|violation| format!("left out: {}", violation.message))
        .collect()
}

#[cfg(test)]
mod tests {
    use base64::{Engine, engine::general_purpose::STANDARD};

    use super::*;

    #[test]
    fn the_same_files_keep_the_compression_of_another_version() {
        let name = Name::new("a").unwrap();
        let texts = |text: &str| Texts::from([("a.yaml".to_owned(), text.repeat(100))]);
        let json = serde_json::to_vec(&texts("old")).unwrap();
        let mut compressor = zstd::bulk::Compressor::new(1).unwrap();
        compressor.include_checksum(true).unwrap();
        let stored = PolicyFiles {
            packed: Some(STANDARD.encode(compressor.compress(&json).unwrap())),
            ..PolicyFiles::default()
        };
        let config = Config::default().with_ops(&[Op::Put {
            kind: Kind::Schema,
            name: name.clone(),
            doc: document::canonical(&json!(stored)),
        }]);
        let packed = |config, text| {
            pack(config, Kind::Schema, &name, &texts(text))
                .ok()
                .unwrap()
        };

        let empty = Config::default();
        assert_ne!(packed(&empty, "old"), stored);
        assert_eq!(packed(&config, "old"), stored);
        assert_eq!(
            config.read_texts(&name, &packed(&config, "new")),
            Ok(texts("new"))
        );
    }

    #[test]
    fn unsupported_operations_are_found_without_a_policy() {
        let document = "openapi: 3.1.0\npaths: {/a: {get: {}, put: {parameters: [{in: body}]}}}";
        let service = "import 'google/api/annotations.proto'; message M {}
            service S { rpc Get(M) returns (M) { option (google.api.http).get = '/{id}'; } }";
        for (file, text, expected) in [
            ("a.yaml", document, "left out: PUT /a: "),
            ("a.proto", service, "left out: S.Get: "),
        ] {
            let files = PolicyFiles::pack(&[(file.to_owned(), text.to_owned())].into()).unwrap();
            let found = list_left_out(
                &policies_standard::standard(),
                &Config::default(),
                Kind::Schema,
                &Name::new("a").unwrap(),
                &files,
            );
            assert!(
                found.len() == 1 && found[0].starts_with(expected),
                "{found:?}"
            );
        }
    }
}
