//! Reads and writes config objects, individually or as a document, and explains route matching.

#[cfg(test)]
mod view_tests;

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use gateway_proxy::Catalog;
use model::{
    Change, Config, Kind, Name, Op, Revision,
    api::{
        Apply, Consistency, DeleteObject, ExplainTcp, ExportConfig, ExportFormat, GetObject,
        ListObjects, Object, ObjectSpec, Objects, PlannedVersion, PutObject, TcpExplanation,
        TrafficPeriod, WriteResult,
    },
    block,
    config::StoredObject,
    credential,
    document::{self, Document, Normalizer},
    files::Holder,
};
use raft::{BaseCondition, Edit, Expect};
use serde_json::Value;

use super::{
    certificates, effects, file_lists, history, keys, search::Search, steps, traffic, violations,
    warnings, write,
};
use crate::{
    admin::server::{Answer, ApiError, Call, Caller, Context, Reply, memory, reply},
    cluster::{admission, handle::ClusterHandle},
    node::Node,
    uploads::migration,
};

endpoints!(list, get, put, delete, apply, export, explain_tcp);

/// Default number of objects in a page.
const DEFAULT_PAGE_SIZE: usize = 1_000;
/// Maximum number of retries of an apply after a concurrent config change.
const APPLY_RETRIES_MAX: usize = 4;
/// Maximum number of versions of files that one request assumes, because each list is read.
const NEW_VERSIONS_MAX: usize = 1_000;
/// Time limit for a linearizable read.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// Removes the fields that no caller may see. A certificate gets a summary.
pub(super) fn hide_secrets(kind: Kind, spec: &mut Value) {
    if let Some(fields) = spec.as_object_mut() {
        for hidden in kind.hidden_fields() {
            fields.remove(*hidden);
        }
    }
    if kind == Kind::Certificate {
        certificates::add_facts(spec);
    }
}

/// Shows the objects of a config to a caller.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) catalog: &'a Catalog,
    pub(super) caller: &'a Caller,
    pub(super) config: &'a Config,
}

impl<'a> View<'a> {
    pub(super) fn new(node: &'a Node, caller: &'a Caller, config: &'a Config) -> Self {
        Self {
            catalog: &node.catalog,
            caller,
            config,
        }
    }

    /// Returns the fields of an object, with its secrets redacted.
    pub(super) fn fields(self, kind: Kind, stored: &StoredObject) -> Value {
        let mut spec: Value = serde_json::from_slice(&stored.doc).unwrap_or_default();
        self.hide_credentials(kind, &mut spec);
        hide_secrets(kind, &mut spec);
        spec
    }

    /// Returns an object with its secrets redacted, and with a summary of its files.
    pub(super) fn show(self, kind: Kind, name: &Name, stored: &StoredObject) -> Object {
        let mut spec = self.fields(kind, stored);
        if kind.has_files() {
            file_lists::add_facts(self.config, kind, name, &stored.doc, &mut spec);
        }
        Object {
            kind,
            name: name.clone(),
            team: self.config.owner_of(kind, name).team().map(str::to_owned),
            created: stored.created,
            changed: stored.changed,
            spec,
            traffic: None,
            required_policies: Vec::new(),
            partly_required: Vec::new(),
        }
    }

    /// Hides the values that the caller may not see. Objects with files have none.
    pub(super) fn hide_credentials(self, kind: Kind, spec: &mut Value) {
        if !self.caller.role.may_see_values() && !kind.has_files() {
            credential::hide(kind, spec, self.config, self.catalog);
        }
    }
}

/// For a route, fills in the policies that it gets from requirements and does not list itself.
/// Returns any other object unchanged.
fn with_required_policies(config: &Config, object: Object) -> Object {
    if object.kind != Kind::Route {
        return object;
    }
    let Some(route) = config.routes.get(&object.name) else {
        return object;
    };

    let policies = config.policies_of(&object.name, &route.spec);
    let required = policies
        .names()
        .into_iter()
        .filter(|name| !route.spec.policies.contains(name))
        .cloned();
    let partly_required = required
        .clone()
        .filter(|name| !policies.always_runs(name))
        .collect();
    Object {
        required_policies: required.collect(),
        partly_required,
        ..object
    }
}

/// Returns this node's config, or the latest committed one with `consistency=linearizable`.
pub(super) async fn config(node: &Node, call: &Context) -> Result<Arc<Config>, ApiError> {
    if call.common.consistency == Some(Consistency::Linearizable) {
        return fetch_newest_config(node, call).await;
    }
    Ok(node.cluster()?.consensus.config().borrow().clone())
}

/// Returns a config that includes every change committed before this call.
pub(super) async fn fetch_newest_config(
    node: &Node,
    call: &Context,
) -> Result<Arc<Config>, ApiError> {
    let timeout = write::WriteOptions::read(call)?
        .timeout()
        .min(BARRIER_TIMEOUT);
    let cluster = &*node.cluster()?;
    write::catch_up(cluster, call, timeout).await?;
    Ok(cluster.consensus.config().borrow().clone())
}

/// Returns the config with which a document is compared. Objects that don't differ are left out of
/// the change, so this must be the newest config, or a config at least as new as the `base` of the
/// request. For a dry run, this node's own config is enough.
async fn config_to_plan(
    node: &Node,
    call: &Context,
    base: Option<Revision>,
    dry_run: bool,
) -> Result<Arc<Config>, ApiError> {
    let local = config(node, call).await?;
    match base {
        Some(base) if base <= local.revision => Ok(local),
        None if dry_run => Ok(local),
        _ => fetch_newest_config(node, call).await,
    }
}

async fn list(node: Arc<Node>, call: Call<ListObjects>) -> Answer<Objects> {
    let ListObjects {
        kind,
        limit,
        traffic: traffic_since,
        to_s,
        last_use,
        ref after,
        q: ref filter,
        ref sort,
    } = call.parameters;
    let limit = limit.unwrap_or(DEFAULT_PAGE_SIZE);
    let after = after.as_deref().unwrap_or_default();
    let config = config(&node, &call).await?;
    let filter = filter.as_deref().unwrap_or_default();
    let has_traffic = traffic_since.is_some();
    let search = Search::read(kind, filter, sort.as_deref(), has_traffic)?;
    if search.is_sorted() && !after.is_empty() {
        return Err(ApiError::invalid(
            "a sorted list has only one page: leave out after, and raise limit",
        ));
    }

    let visibility = &call.caller.visibility;
    let period = TrafficPeriod {
        since: traffic_since,
        from_s: None,
        to_s,
    };
    // Unless the search depends on the traffic, only the consumers of the page need theirs.
    let has_traffic_of_page = has_traffic && kind == Kind::Consumer && !search.needs_traffic();
    let (mut traffic_by_name, mut silent_nodes) = if has_traffic && !has_traffic_of_page {
        Box::pin(traffic::traffic_by_object(
            &node, visibility, kind, &period, None,
        ))
        .await?
    } else {
        Default::default()
    };

    let _memory_permit = memory::for_list().await?;
    // One name more than the limit shows whether there is a next page.
    let (names, total) = search.page(
        &config,
        visibility,
        &node.catalog,
        &traffic_by_name,
        after,
        limit + 1,
    );

    // Shorten the page if its objects are large. Lists don't show the contents of files.
    let listed_bytes = |name: &Name| match config.get(kind, name) {
        Some(stored) if !kind.has_texts() => stored.doc.len(),
        _ => 0,
    };
    let count = memory::count_fitting(names.iter().take(limit).map(listed_bytes));
    let has_next = names.len() > count && !search.is_sorted();
    let names = &names[..count];
    if has_traffic_of_page {
        let asking = traffic::traffic_by_object(&node, visibility, kind, &period, Some(names));
        (traffic_by_name, silent_nodes) = Box::pin(asking).await?;
    }

    let view = View::new(&node, &call.caller, &config);
    let mut items = Vec::new();
    for name in names {
        if let Some(stored) = config.get(kind, name) {
            let mut object = with_required_policies(&config, view.show(kind, name, &stored));
            object.traffic = traffic_by_name.remove(name.as_str());
            items.push(object);
        }
    }
    let has_last_use = kind == Kind::Key && last_use == Some(true);
    if has_last_use {
        silent_nodes = keys::add_last_use(&node, &mut items).await?;
    }

    let page = Objects {
        revision: config.revision,
        items,
        total,
        next: if has_next {
            names.last().cloned()
        } else {
            None
        },
        silent: silent_nodes,
    };

    // Traffic and last use change without a new revision, so the response has no ETag.
    if has_last_use || has_traffic {
        return reply::json(&page);
    }
    reply::tagged(&page, page.revision, page.revision)
}

async fn get(node: Arc<Node>, call: Call<GetObject>) -> Answer<Object> {
    let Call {
        context: call,
        parameters: GetObject { kind, name },
        ..
    } = call;
    let config = config(&node, &call).await?;
    let view = View::new(&node, &call.caller, &config);
    let stored = ApiError::unless_visible(&config, &call.caller.visibility, kind, &name)?;
    let object = view.show(kind, &name, &stored);
    reply::tagged(&object, stored.changed, config.revision)
}

async fn put(node: Arc<Node>, call: Call<PutObject>) -> Answer<WriteResult> {
    let Call {
        context: call,
        parameters: PutObject { kind, name },
        body: ObjectSpec(mut value),
    } = call;
    if kind.is_generated() {
        return Err(ApiError::invalid(format!(
            "a {kind} can't be written: /openapi.json lists what creates one"
        )));
    }
    if kind == Kind::Secret && !value.get("value").is_some_and(Value::is_string) {
        // Use a fixed message, because a parser error could echo the secret.
        return Err(ApiError::invalid("write the secret as {\"value\": \"…\"}"));
    }

    let mut expect = write::read_preconditions(&call.headers, kind, &name)?;
    if kind == Kind::Certificate {
        let copied_from = keep_stored_fields(&node, &call, &name, &mut value).await?;
        // The copied fields are only right if nobody replaces the certificate in the meantime.
        if copied_from.is_some() && expect.is_empty() {
            expect.push(Expect {
                kind,
                name: name.clone(),
                changed: copied_from,
            });
        }
        certificates::begin_order(&mut value).map_err(ApiError::invalid)?;
    }

    let path = format!("{}.{name}", kind.plural());
    let config = config(&node, &call).await?;
    if kind == Kind::Certificate {
        certificates::sort_new_chain(&mut value, &config, &name);
    }
    value = Normalizer::new(&config, &node.catalog)
        .normalize(kind, &name, &value)
        .into_owned();
    let doc = match document::read_object(kind, &path, &value) {
        Ok(doc) => doc,
        Err(invalid) => {
            // Also check the valid rest of the object, to report all errors at once.
            let document = Document {
                objects: [((kind, name), invalid.rest)].into(),
                ..Document::default()
            };
            // The platform may write a single object of any team.
            if !call.caller.visibility.is_all() {
                check_owner(&config, &document, &call)?;
            }
            let all_violations =
                violations::all(&node.catalog, &config, &document, invalid.violations);
            return Err(ApiError::violations(all_violations));
        }
    };

    let before = config.get(kind, &name);
    let may_keep_block = kind == Kind::Consumer && !block::asks_to_enable(&doc);
    let mut ops = vec![Op::Put {
        kind,
        name: name.clone(),
        doc,
    }];
    let mut block_warnings = Vec::new();
    if may_keep_block {
        block_warnings = warnings::keep_blocks(&config, &mut ops);
    }
    // The step shows the object as it is stored.
    if let [Op::Put { doc, .. }] = &ops[..] {
        value = serde_json::from_slice(doc).unwrap_or_default();
    }
    let mut applied = write::change(&node, &call, ops, expect, None).await?;
    applied.warnings.extend(block_warnings);

    hide_secrets(kind, &mut value);
    let view = View::new(&node, &call.caller, &config);
    steps::add_one(&mut applied, view, kind, name, before.as_ref(), Some(value));
    reply::tagged(&applied, applied.revision, applied.revision)
}

/// Copies the private key, the revocation lists and the bound ACME accounts from the stored
/// certificate if `spec` lacks them. Returns its revision, or `None` if nothing was copied.
async fn keep_stored_fields(
    node: &Node,
    call: &Context,
    name: &Name,
    spec: &mut Value,
) -> Result<Option<Revision>, ApiError> {
    certificates::remove_facts(spec);
    let lacks_key = certificates::lacks_key(spec);
    let lacks_crl = certificates::lacks_crl(spec);
    certificates::remove_empty_crl(spec);

    // The key and the lists must belong to the revision that is replaced, which another node may
    // have just written.
    let config = fetch_newest_config(node, call).await?;
    let Some(stored) = config.get(Kind::Certificate, name) else {
        return Ok(None);
    };
    if lacks_key {
        certificates::keep_key(spec, &stored);
    }
    let mut has_copied = lacks_key || lacks_crl;
    if let Some(entry) = config.certificates.get(name) {
        if lacks_crl {
            certificates::keep_crl(spec, &entry.spec);
        }
        has_copied |= certificates::keep_bound_accounts(spec, &entry.spec);
    }
    Ok(has_copied.then_some(stored.changed))
}

async fn delete(node: Arc<Node>, call: Call<DeleteObject>) -> Answer<WriteResult> {
    let DeleteObject {
        kind,
        name,
        with_keys,
        keep_successors,
        dry_run,
    } = call.parameters;
    let call = call.context;
    if with_keys.is_some() && kind != Kind::Consumer {
        return Err(ApiError::invalid(
            "only consumers have keys: leave out with_keys",
        ));
    }
    if keep_successors.is_some() && kind != Kind::Key {
        return Err(ApiError::invalid(
            "only keys have successors: leave out keep_successors",
        ));
    }
    if kind == Kind::RotatingKey {
        return Err(ApiError::invalid(
            "the cluster deletes this key itself; to rotate it: gwctl issuer rotate",
        ));
    }

    let expect = write::read_preconditions(&call.headers, kind, &name)?;
    if kind == Kind::Key && keep_successors != Some(true) {
        let revoking =
            keys::revocation::revoke(&node, &call, &name, &expect, dry_run == Some(true));
        if let Some(reply) = Box::pin(revoking).await? {
            return Ok(reply);
        }
    }

    let find =
        |config: &Config| ApiError::unless_visible(config, &call.caller.visibility, kind, &name);
    let mut before = find(&*config(&node, &call).await?).ok();
    // A mistyped name is an error, but this node may not have received the object yet. The answer
    // to a precondition would tell a team whether another owner has the object.
    if before.is_none() && (expect.is_empty() || !call.caller.visibility.is_all()) {
        let newest = fetch_newest_config(&node, &call).await?;
        before = Some(find(&newest)?);
    }

    let mut ops = vec![Op::Delete {
        kind,
        name: name.clone(),
    }];
    let config = config(&node, &call).await?;
    if with_keys == Some(true) {
        let consumer_keys = config.keys.of_consumer(&name);
        ops.extend(consumer_keys.map(|key| Op::Delete {
            kind: Kind::Key,
            name: key.name(),
        }));
    } else {
        keys::delete_expired(&config, &mut ops);
    }

    if dry_run == Some(true) {
        let base = config.revision;
        return preview(
            &node,
            &call,
            &config,
            Change { base, ops },
            Vec::new(),
            false,
        )
        .await;
    }

    let mut applied = write::change(&node, &call, ops, expect, None).await?;
    let view = View::new(&node, &call.caller, &config);
    steps::add_one(&mut applied, view, kind, name, before.as_ref(), None);
    reply::tagged(&applied, applied.revision, applied.revision)
}

/// Checks a change and returns its effects, without making it. `warnings` are those of its plan.
pub(super) async fn preview(
    node: &Node,
    call: &Context,
    config: &Config,
    change: Change,
    mut warnings: Vec<String>,
    prunes_all: bool,
) -> Answer<WriteResult> {
    let mut violations =
        model::check::ownership(config, &change.ops, call.caller.visibility.owner());
    // The other checks of a foreign object would tell a team about its owner's config.
    if violations.is_empty() || call.caller.visibility.is_all() {
        violations.extend(admission::violations(&node.catalog, config, &change));
    }
    if let Some(cluster) = node.cluster.get() {
        let cluster_state = cluster.consensus.cluster().borrow().clone();
        violations.extend(model::check::floating_ips_of_members(
            &change.ops,
            &cluster_state,
        ));
    }
    ApiError::unless_empty(violations)?;

    let (counts, steps) = steps::describe(View::new(node, &call.caller, config), &change.ops);
    warnings.extend(warnings::inherited_host_prefixes(config, &change.ops));
    // Only a warning, so that users can plan an edited copy of the config file that this node
    // serves before they save it.
    let overwritten = node.served.lock().find_overwritten(config, &change.ops);
    warnings.extend(overwritten.map(|violation| violation.to_string()));
    warnings.extend(warnings::certificates(node, config, &change.ops));

    let ops = &change.ops;
    let effects =
        effects::find(node, &call.caller.visibility, config, ops, Range::default()).await?;
    warnings.extend(effects.warnings);

    let mut planned = WriteResult {
        revision: config.revision,
        counts,
        steps,
        warnings,
        reroutes: effects.reroutes,
        unprotected: effects.unprotected,
        ..WriteResult::default()
    };
    effects::add_confirmation(
        node,
        call,
        config,
        ops,
        Range::default(),
        prunes_all,
        &mut planned,
    )
    .await;
    reply::json(&planned)
}

async fn apply(node: Arc<Node>, call: Call<Apply>) -> Answer<WriteResult> {
    let Call {
        context: call,
        body: mut request,
        ..
    } = call;
    if !request.prune && !request.keep.is_empty() {
        return Err(ApiError::invalid(
            "keep has no effect without prune: leave it out",
        ));
    }

    if !request.dry_run && !request.versions.is_empty() {
        return Err(ApiError::invalid(
            "versions is only for a dry run: upload the files first",
        ));
    }

    let stored = node.config.borrow().clone();
    let (document, parse_errors) =
        Document::read_leniently(&request.document, &stored, &node.catalog);
    drop(stored);
    // The text can be large, so free it before the write.
    drop(request.document);
    if !parse_errors.is_empty() {
        let config = with_versions(config(&node, &call).await?, &call, &request.versions)?;
        check_owner(&config, &document, &call)?;
        let all_violations = violations::all(&node.catalog, &config, &document, parse_errors);
        return Err(ApiError::violations(all_violations));
    }

    let requested_base = write::if_match(&call.headers)?;
    let owner = call.caller.visibility.owner();
    // A later `gwctl schema set` is no conflict for a document without schemas.
    if migration::stores_by_digest(&*node.cluster()?) {
        request.keep.extend(document.unmanaged_kinds());
    }
    let mut retries = 0;
    loop {
        let config = config_to_plan(&node, &call, requested_base, request.dry_run).await?;
        let config = with_versions(config, &call, &request.versions)?;
        check_owner(&config, &document, &call)?;
        let mut change = document.change(&config);
        if request.prune {
            change
                .ops
                .extend(document.prune(&config, owner, &request.keep));
        }
        let prunes_all = request.prune && write::prunes_all(&document, &change.ops);
        let block_warnings = warnings::keep_blocks(&config, &mut change.ops);
        keys::delete_expired(&config, &mut change.ops);
        if request.dry_run {
            let cluster = &*node.cluster()?;
            if let Some(base) = requested_base {
                let condition = BaseCondition {
                    base,
                    owner,
                    ops: &change.ops,
                    keep: &request.keep,
                };
                check_base(cluster, &call, &condition).await?;
            }
            return preview(&node, &call, &config, change, block_warnings, prunes_all).await;
        }

        let (counts, steps) = steps::describe(View::new(&node, &call.caller, &config), &change.ops);
        // With prune, objects that were created in the meantime would stay. So the owner's objects
        // must not have changed since the plan.
        let base = requested_base.or_else(|| request.prune.then_some(config.revision));
        let edit = Edit {
            ops: change.ops,
            base,
            keep: request.keep.clone(),
            intent: write::read_intent(&call, prunes_all),
            ..Edit::default()
        };
        match write::submit(&node, &call, edit).await {
            Ok(mut applied) => {
                applied.counts = counts;
                applied.steps = steps;
                applied.warnings.extend(block_warnings);
                return reply::tagged(&applied, applied.revision, applied.revision);
            }
            Err(error) if error.is_conflict() && retries < APPLY_RETRIES_MAX => retries += 1,
            Err(error) => return Err(error),
        }
    }
}

/// Returns the config as if the caller had uploaded these versions of files.
pub(super) fn with_versions(
    mut config: Arc<Config>,
    call: &Context,
    versions: &[PlannedVersion],
) -> Result<Arc<Config>, ApiError> {
    if versions.is_empty() {
        return Ok(config);
    }
    let holder = Holder(call.caller.visibility.team().cloned());
    let contents = &mut Arc::make_mut(&mut config).contents;
    let digests = versions.iter().map(|version| version.digest);
    let new = digests
        .clone()
        .filter(|digest| !contents.has(&holder, *digest));
    if new.count() > NEW_VERSIONS_MAX {
        return Err(ApiError::invalid(format!(
            "at most {NEW_VERSIONS_MAX} objects may have new files: split the document"
        )));
    }

    contents.hide_unowned_chunks(&holder, BTreeSet::from_iter(digests));
    for PlannedVersion { digest, chunks } in versions {
        contents.add_in_memory(&holder, chunks.iter().cloned());
        contents.assume_version(&holder, *digest);
    }
    Ok(config)
}

/// Fails if the document has an object of another owner than the caller acts for.
fn check_owner(config: &Config, document: &Document, call: &Context) -> Result<(), ApiError> {
    let owner = call.caller.visibility.owner();
    ApiError::unless_empty(model::check::foreign_objects(config, document, owner))
}

/// For a dry run, fails if a write with `If-Match` would be refused.
async fn check_base(
    cluster: &ClusterHandle,
    call: &Context,
    condition: &BaseCondition<'_>,
) -> Result<(), ApiError> {
    let past = cluster.consensus.past();
    if past.fulfills(condition) {
        return Ok(());
    }

    let current = past.config.revision;
    let later_changes = history::describe_since(cluster, call, condition.base, current).await;
    let detail = format!("the config is at revision {current}{later_changes}");
    Err(write::precondition_failed(detail))
}

async fn export(node: Arc<Node>, call: Call<ExportConfig>) -> Answer<Value> {
    let _memory_permit = memory::for_list().await?;
    let config = history::config_at(&node, &call, call.parameters.revision).await?;
    let mut document = Document::export(&config, call.caller.visibility.owner());
    let view = View::new(&node, &call.caller, &config);
    for kind in Kind::ALL {
        if let Some(Value::Object(objects)) = document.get_mut(kind.plural()) {
            for spec in objects.values_mut() {
                view.hide_credentials(kind, spec);
            }
        }
    }

    if call.parameters.format != Some(ExportFormat::Yaml) {
        return reply::tagged(&document, config.revision, config.revision);
    }
    let text = yaml::to_string(&document).map_err(|error| ApiError::invalid(error.to_string()))?;
    let reply = Reply::raw(reply::full_body(text)).with_revisions(config.revision, config.revision);
    Ok(reply.with_header(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("application/yaml"),
    ))
}

async fn explain_tcp(node: Arc<Node>, call: Call<ExplainTcp>) -> Answer<TcpExplanation> {
    let explanation = node
        .with_gateway(|gateway| gateway.explain_tcp(&call.body))
        .map_err(|_| ApiError::draining())?;
    reply::tagged(&explanation, explanation.revision, explanation.revision)
}
