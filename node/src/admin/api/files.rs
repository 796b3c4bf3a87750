//! File sets: API schemas and WAF rule sets.

use std::{collections::BTreeMap, sync::Arc};

use model::{
    Kind, Name, Op,
    api::{FilesRequest, PutRuleSet, PutSchema, WriteResult},
    document,
};
use serde_json::{Value, json};

use super::write;
use crate::{
    admin::server::{Answer, Call, Context, Refusal, reply},
    node::Node,
};

endpoints!(put_schema, put_rule_set);

async fn put_schema(node: Arc<Node>, call: Call<PutSchema>) -> Answer<WriteResult> {
    put(&node, &call.context, (Kind::Schema, call.parameters.name), call.body).await
}

async fn put_rule_set(node: Arc<Node>, call: Call<PutRuleSet>) -> Answer<WriteResult> {
    put(&node, &call.context, (Kind::RuleSet, call.parameters.name), call.body).await
}

async fn put(
    node: &Arc<Node>,
    call: &Context,
    (kind, name): (Kind, Name),
    FilesRequest { files }: FilesRequest,
) -> Answer<WriteResult> {
    if files.is_empty() {
        return Err(Refusal::invalid("files is empty: write {\"files\": {\"NAME\": \"TEXT\"}}"));
    }
    let set = gateway::pack(&files).map_err(Refusal::invalid)?;
    let doc = document::canonical(&json!(set));
    if doc.len() > kind.bytes_max() {
        let (mebibytes, most) = (doc.len() >> 20, kind.bytes_max() >> 20);
        return Err(Refusal::invalid(format!(
            "the files have {mebibytes} MiB after compression, but may have at most {most} MiB"
        )));
    }
    let expect = write::expect(&call.headers, kind, &name)?;
    let applied = write::change(node, call, vec![Op::Put { kind, name, doc }], expect, None).await?;
    reply::tagged(&applied, applied.revision, applied.revision)
}

/// Replaces the packed content of a file set with the file sizes.
pub(super) fn add_facts(spec: &mut Value) {
    let set = serde_json::from_value(spec.clone()).map_err(|error| error.to_string());
    let files = set.and_then(|set| gateway::unpack(&set)).unwrap_or_default();
    let sizes: BTreeMap<&String, usize> = files.iter().map(|(name, text)| (name, text.len())).collect();
    *spec = json!({"files": sizes});
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sizes_of_files_are_shown() {
        let files = [("a.yaml".to_owned(), "openapi".to_owned())].into();
        let mut spec = json!(gateway::pack(&files).unwrap());
        add_facts(&mut spec);
        assert_eq!(spec, json!({"files": {"a.yaml": 7}}));
    }
}
