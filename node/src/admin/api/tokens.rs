//! Manages join tokens and admin tokens.

use std::sync::Arc;

use base::clock::Timestamp;
use model::{
    Kind, Name,
    api::{
        CreateAdminToken, CreateJoinToken, DeleteAdminToken, DeleteJoinToken, Items,
        ListAdminTokens, ListJoinTokens, NewAdminToken, NewJoinToken, TokenInfo,
    },
    cluster::{AdminToken, ClusterChange, Role},
};

use super::{
    cluster,
    write::{WriteOptions, catch_up},
};
use crate::{
    admin::server::{Answer, ApiError, Call, Context, reply},
    identity,
    node::Node,
    tokens,
};

endpoints!(
    list_join,
    create_join,
    delete_join,
    list_admin,
    create_admin,
    delete_admin
);

/// The maximum length of the label of an admin token.
pub(super) const LABEL_BYTES_MAX: usize = 128;
/// The default validity of a join token, in milliseconds.
const JOIN_TTL_MS: u64 = 3_600_000;
/// The maximum number of nodes that can join with one token.
const JOIN_USES_MAX: u32 = 1_000;
/// The longest validity of a token, in milliseconds: ten years.
const TTL_MS_MAX: u64 = 10 * 365 * 86_400_000;

fn parse_ttl_ms(text: Option<&str>) -> Result<Option<u64>, ApiError> {
    let Some(text) = text else { return Ok(None) };
    let ttl = model::duration::parse(text).map_err(ApiError::invalid)?;
    match u64::try_from(ttl.as_millis()) {
        Ok(ms @ 1..=TTL_MS_MAX) => Ok(Some(ms)),
        _ => Err(ApiError::invalid("ttl must be from 1ms to 3650d")),
    }
}

async fn list_join(node: Arc<Node>, _: Call<ListJoinTokens>) -> Answer<Items<TokenInfo>> {
    let cluster_state = node.cluster()?.consensus.cluster().borrow().clone();
    let tokens = cluster_state
        .join_tokens
        .iter()
        .map(|(id, token)| TokenInfo {
            id: id.clone(),
            role: None,
            upstream: None,
            team: None,
            label: String::new(),
            expires_at_ms: Some(token.expires_at_ms),
            uses_left: Some(token.uses_left),
        });
    reply::json(&Items {
        items: tokens.collect(),
    })
}

async fn create_join(node: Arc<Node>, call: Call<CreateJoinToken>) -> Answer<NewJoinToken> {
    let request = &call.body;
    let uses = request.uses.unwrap_or(1);
    if !(1..=JOIN_USES_MAX).contains(&uses) {
        return Err(ApiError::invalid("uses must be from 1 to 1,000"));
    }

    let expires_at_ms =
        Timestamp::now().as_millis() + parse_ttl_ms(request.ttl.as_deref())?.unwrap_or(JOIN_TTL_MS);
    let cluster = &*node.cluster()?;
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    // This node's own certificate may still be signed by a replaced CA.
    let founding = cluster_state
        .founding
        .as_ref()
        .ok_or_else(ApiError::not_in_cluster)?;
    let token = tokens::Join::generate(identity::certificate_sha256(&founding.ca_certificate)?);
    let change = ClusterChange::PutJoinToken {
        id: token.id.clone(),
        token: token.stored(expires_at_ms, uses),
    };
    cluster::propose(cluster, &call, change).await?;

    let address = node.advertised();
    let data = std::path::absolute(&node.settings.data)
        .unwrap_or_default()
        .display()
        .to_string();
    let created = NewJoinToken {
        id: token.id.clone(),
        token: token.text(),
        address,
        data,
        expires_at_ms,
    };
    reply::json(&created)
}

async fn delete_join(node: Arc<Node>, call: Call<DeleteJoinToken>) -> Answer<()> {
    let cluster = &*node.cluster()?;
    let id = call.parameters.id.clone();
    cluster::propose(cluster, &call, ClusterChange::DeleteJoinToken { id }).await?;
    Ok(reply::empty())
}

async fn list_admin(node: Arc<Node>, _: Call<ListAdminTokens>) -> Answer<Items<TokenInfo>> {
    let cluster_state = node.cluster()?.consensus.cluster().borrow().clone();
    let tokens = cluster_state
        .all_admin_tokens()
        .map(|(id, token)| TokenInfo {
            id: id.clone(),
            role: Some(token.role),
            upstream: token.upstream.clone(),
            team: token.team.clone(),
            label: token.label.clone(),
            expires_at_ms: token.expires_at_ms,
            uses_left: None,
        });
    reply::json(&Items {
        items: tokens.collect(),
    })
}

async fn create_admin(node: Arc<Node>, call: Call<CreateAdminToken>) -> Answer<NewAdminToken> {
    let Call {
        context: call,
        body: request,
        ..
    } = call;
    if request.label.is_empty() || request.label.len() > LABEL_BYTES_MAX {
        return Err(ApiError::invalid(
            "label must name the owner of the token, in 1 to 128 bytes",
        ));
    }
    let needs_upstream = request.role == Role::Registrar;
    if request.upstream.is_some() != needs_upstream {
        return Err(ApiError::invalid(
            "the role registrar needs an upstream (--upstream), and other roles take none",
        ));
    }
    if request.label.starts_with(model::controller::AUTHOR_PREFIX) {
        return Err(ApiError::invalid(
            "labels that begin with `kubernetes:` are for controllers: choose another",
        ));
    }
    if let Some(team) = &request.team {
        check_team(&node, &call, team, request.role).await?;
    }

    let expires_at_ms =
        parse_ttl_ms(request.ttl.as_deref())?.map(|ttl| Timestamp::now().as_millis() + ttl);
    let token = tokens::Admin::generate();
    let expires_at = expires_at_ms.map(Timestamp::from_millis);
    let stored = AdminToken {
        upstream: request.upstream,
        team: request.team,
        ..token.stored(request.role, request.label, expires_at)
    };
    let change = ClusterChange::PutAdminToken {
        id: token.id.clone(),
        token: stored,
    };

    let cluster = &*node.cluster()?;
    cluster::propose(cluster, &call, change).await?;
    reply::json(&NewAdminToken {
        id: token.id.clone(),
        token: token.text(),
    })
}

/// Fails if the team can't get a token with this role. The state machine also refuses an unknown
/// team, but only after the proposal has required a higher feature level.
async fn check_team(node: &Node, call: &Context, team: &Name, role: Role) -> Result<(), ApiError> {
    if !role.is_for_teams() {
        return Err(ApiError::invalid(format!(
            "role must be viewer or operator for a token of team {team}"
        )));
    }

    let cluster = &*node.cluster()?;
    let timeout = WriteOptions::read(call)?.timeout();
    catch_up(cluster, call, timeout).await?;
    let config = cluster.consensus.config().borrow().clone();
    if config.teams.contains_key(team) {
        return Ok(());
    }
    Err(ApiError::unknown_object(
        &config,
        &call.caller.visibility,
        Kind::Team,
        team,
    ))
}

async fn delete_admin(node: Arc<Node>, call: Call<DeleteAdminToken>) -> Answer<()> {
    let cluster = &*node.cluster()?;
    let id = call.parameters.id.clone();
    cluster::propose(cluster, &call, ClusterChange::DeleteAdminToken { id }).await?;
    Ok(reply::empty())
}
