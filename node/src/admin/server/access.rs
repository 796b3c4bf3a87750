//! Identifies the caller of the admin API, and checks its role and its team.

#[cfg(test)]
mod role_tests;

use std::net::IpAddr;

use base::clock::Timestamp;
use http::Request;
use model::{
    Kind, Name, Visibility,
    api::{Declaration, GetSession, Operation, ROLE_HEADER, TEAM_PARAMETER},
    cluster::{Cluster, Role, Secret},
    event::Action,
};

use super::{Origin, credentials, reply::ApiError};
use crate::{
    auth_failures::ADMIN_PORT,
    cluster::handle::ClusterHandle,
    node::{Node, refusals::RefusalReason},
    tokens::{admin_label, verify_admin},
};

/// The proof of a caller's identity.
#[derive(Debug, Clone)]
enum Credential {
    Token(Secret<String>),
    /// A session of the web console. A request needs both the cookie and the key from a header.
    Session {
        cookie: Secret<String>,
        key: Secret<String>,
    },
}

impl Credential {
    /// Returns the caller if the credential is valid now.
    fn verify(&self, cluster: &Cluster) -> Option<Caller> {
        let (id, token) = match self {
            Self::Token(token) => verify_admin(cluster, &token.0, Timestamp::now()),
            Self::Session { cookie, key } => {
                credentials::verify(cluster, &cookie.0, &key.0, Timestamp::now())
            }
        }?;
        Some(Caller {
            label: token.label.clone(),
            role: token.role,
            visibility: Visibility::new(token.team.clone()),
            has_team_token: token.team.is_some(),
            token_id: id.to_owned(),
            upstream: token.upstream.clone(),
            credential: Some(self.clone()),
        })
    }
}

/// The sender of a request.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// The label of the token, for the audit log.
    pub(crate) label: String,
    /// The role of the caller, which decides what the caller may do.
    pub(crate) role: Role,
    /// The objects that the caller may see and change, by its token or the parameter `team`.
    pub(crate) visibility: Visibility,
    /// True if the token itself is limited to a team.
    pub(crate) has_team_token: bool,
    /// Empty if the caller has no credential.
    pub(crate) token_id: String,
    /// For the role registrar: the only upstream whose targets the caller may register.
    upstream: Option<Name>,
    /// `None` on the local socket, and for operations that need no token.
    credential: Option<Credential>,
}

impl Caller {
    /// Returns a caller that needs no credential.
    pub(crate) fn new(label: &str, role: Role) -> Self {
        Self {
            label: label.to_owned(),
            role,
            visibility: Visibility::ALL,
            has_team_token: false,
            token_id: String::new(),
            upstream: None,
            credential: None,
        }
    }

    /// Returns the caller of a public operation that has sent no valid credential.
    fn anonymous() -> Self {
        Self::new("", Role::Viewer)
    }

    /// True if the request registers or deregisters a target of this registrar's upstream.
    fn may_register(&self, operation: &Declaration, path: &str) -> bool {
        if !operation.admits_registrar {
            return false;
        }
        let Some(upstream) = &self.upstream else {
            return false;
        };
        operation
            .match_path(path)
            .is_some_and(|values| values.contains(&("name", upstream.to_string())))
    }

    /// Fails if the caller's token or session has expired or was deleted since the request began,
    /// or if this node was removed. Long-running and streaming requests must repeat this check.
    pub(crate) fn check_credential(&self, cluster: &ClusterHandle) -> Result<(), ApiError> {
        let Some(credential) = &self.credential else {
            return Ok(());
        };
        if cluster.consensus.was_removed_itself() {
            return Err(ApiError::removed());
        }

        let caller = credential.verify(&cluster.consensus.cluster().borrow());
        if caller.is_none() {
            return Err(ApiError::unauthenticated(
                "the admin token or the session has expired or was revoked",
            ));
        }
        Ok(())
    }
}

/// True if the caller asks to be restricted to the viewer role.
fn is_read_only<B>(request: &Request<B>) -> bool {
    request
        .headers()
        .get(ROLE_HEADER)
        .is_some_and(|role| role == "viewer")
}

/// Returns the caller if the operation is allowed. Records refused tokens and roles for the audit
/// log.
pub(crate) fn check_access(
    node: &Node,
    request: &Request<()>,
    operation: &Declaration,
    origin: &Origin,
    action: &Action,
) -> Result<Caller, ApiError> {
    let caller = authorize(node, request, operation, origin, action)?;
    check_membership(node, operation, origin)?;
    Ok(caller)
}

/// Fails if this node was removed, because its data and its list of tokens are out of date. It
/// still reports its own state. On the local socket, it also serves a few operations on itself.
fn check_membership(node: &Node, operation: &Declaration, origin: &Origin) -> Result<(), ApiError> {
    let is_local = matches!(origin, Origin::Socket);
    let is_exempt = operation.role.is_none()
        || operation.works_when_removed
        || (is_local && operation.works_locally_when_removed);
    let Some(cluster) = node.cluster.get() else {
        return Ok(());
    };
    if is_exempt || !cluster.consensus.was_removed_itself() {
        return Ok(());
    }

    let state = cluster.consensus.cluster().borrow().clone();
    let other = state
        .nodes
        .iter()
        .find(|(id, member)| **id != cluster.identity.node_id && !member.admin.is_empty());
    Err(match other {
        // The token of a remote caller may have been deleted since the removal.
        Some((_, member)) if is_local => ApiError::removed_with_member(&member.admin),
        _ => ApiError::removed(),
    })
}

/// Identifies the caller and checks its role. Returns the caller with its effective role.
fn authorize(
    node: &Node,
    request: &Request<()>,
    operation: &Declaration,
    origin: &Origin,
    action: &Action,
) -> Result<Caller, ApiError> {
    let mut caller = match origin {
        Origin::Socket => Caller::new("socket", Role::Admin),
        Origin::Network { address, .. } => {
            let identified = identify(node, request, operation, *address, action);
            // A valid token protects the connection from eviction.
            origin.set_has_token(matches!(identified, Ok(Some(_))));
            identified?.unwrap_or_else(Caller::anonymous)
        }
    };

    // Public operations ignore the query, but a known caller can ask for its session in a team.
    let is_known = !caller.label.is_empty();
    let requested_team = if operation.role.is_some() || (operation.admits_teams && is_known) {
        read_team(request)?
    } else {
        None
    };
    let checked = check_role(&caller, request, operation)
        .and_then(|()| check_team(&caller, requested_team.as_ref(), request, operation));
    if let Err(error) = checked {
        let label = caller.label.as_str();
        node.refusals
            .add(RefusalReason::RoleTooLow, Some(label), action.clone());
        return Err(error);
    }
    if is_read_only(request) {
        caller.role = Role::Viewer;
    }

    if let Some(team) = requested_team {
        let config = node.cluster()?.consensus.config().borrow().clone();
        if !config.teams.contains_key(&team) {
            return Err(ApiError::unknown_object(
                &config,
                &caller.visibility,
                Kind::Team,
                &team,
            ));
        }
        caller.visibility = Visibility::new(Some(team));
    }
    Ok(caller)
}

/// Returns the team that the query names.
fn read_team(request: &Request<()>) -> Result<Option<Name>, ApiError> {
    let query = request.uri().query().unwrap_or_default();
    let mut parameters = form_urlencoded::parse(query.as_bytes());
    let Some((_, team)) = parameters.find(|(name, _)| name == TEAM_PARAMETER) else {
        return Ok(None);
    };
    // `gwctl console --team` appends the parameter, so a browser must not get to send another.
    if parameters.any(|(name, _)| name == TEAM_PARAMETER) {
        return Err(ApiError::invalid("team: the parameter is repeated"));
    }
    Name::new(&team)
        .map(Some)
        .map_err(|error| ApiError::invalid(format!("team: {error}")))
}

/// Fails if the caller acts as a team that is not its own, or if the operation is closed to teams.
fn check_team(
    caller: &Caller,
    requested: Option<&Name>,
    request: &Request<()>,
    operation: &Declaration,
) -> Result<(), ApiError> {
    let Some(team) = caller.visibility.team().or(requested) else {
        return Ok(());
    };
    if requested.is_some_and(|requested| requested != team) {
        return Err(ApiError::denied(format!(
            "the token belongs to team {team}, and can't act as another team"
        )));
    }
    if operation.role.is_none() || operation.admits_teams_at(request.uri().path()) {
        return Ok(());
    }

    let advice = if caller.visibility.is_all() {
        "leave out --team"
    } else {
        "ask the platform"
    };
    Err(ApiError::denied(format!(
        "this operation is closed to teams, and the caller acts as team {team}: {advice}"
    )))
}

/// Fails if the caller's role, as the request restricts it, does not allow the operation.
fn check_role(
    caller: &Caller,
    request: &Request<()>,
    operation: &Declaration,
) -> Result<(), ApiError> {
    let path = request.uri().path();
    let is_read_only = is_read_only(request);

    // A registrar is outside the order of roles: it may not even read.
    if caller.role == Role::Registrar {
        if !is_read_only && caller.may_register(operation, path) {
            return Ok(());
        }
        let upstream = caller.upstream.as_ref().map_or("", Name::as_str);
        return Err(ApiError::denied(format!(
            "the token has the role registrar, and may only register and deregister targets of \
             upstream {upstream}"
        )));
    }

    let (role, role_origin) = if is_read_only {
        (Role::Viewer, "the request is limited to")
    } else {
        (caller.role, "the token has")
    };
    if let Some(needed) = operation.role_at(path)
        && role < needed
    {
        let role = format!("{role:?}").to_lowercase();
        let needed = format!("{needed:?}").to_lowercase();
        return Err(ApiError::denied(format!(
            "this needs the role {needed}, but {role_origin} the role {role}"
        )));
    }
    Ok(())
}

/// Identifies a caller on the admin port by its token or session cookie. Returns `None` for an
/// anonymous request to a public operation.
fn identify(
    node: &Node,
    request: &Request<()>,
    operation: &Declaration,
    address: IpAddr,
    action: &Action,
) -> Result<Option<Caller>, ApiError> {
    if operation.is_socket_only {
        return Err(ApiError::denied(
            "this is only possible on the node's local socket: gwctl --socket DIR/admin.sock",
        ));
    }
    // Of the public operations, only the session operations depend on the caller.
    let requires_token = operation.role.is_some();
    if !requires_token && operation.path != GetSession::declaration().path {
        return Ok(None);
    }

    let record_invalid = |owner: Option<&str>, detail: &str| {
        node.auth_failures
            .refuse(ADMIN_PORT, address, owner, detail);
        node.refusals
            .add(RefusalReason::TokenInvalid, owner, action.clone());
        ApiError::unauthenticated(detail)
    };
    let token = credentials::bearer(request.headers());
    let cookie = if node.settings.console {
        credentials::cookie(request.headers())
    } else {
        None
    };
    if token.is_none() && cookie.is_none() && requires_token {
        node.auth_failures
            .refuse(ADMIN_PORT, address, None, "the request has no admin token");
        node.refusals
            .add(RefusalReason::TokenMissing, None, action.clone());
        return Err(ApiError::unauthenticated(
            "an admin token is needed: Authorization: Bearer gwa1.…",
        ));
    }

    let cluster = &*node.cluster()?;
    let cluster_state = cluster.consensus.cluster().borrow().clone();
    if let Some(token) = token {
        let credential = Credential::Token(Secret(token.to_owned()));
        let Some(caller) = credential.verify(&cluster_state) else {
            let detail = "the admin token is unknown, expired or mistyped";
            return Err(record_invalid(admin_label(&cluster_state, token), detail));
        };
        return Ok(Some(caller));
    }

    let session = cookie.map(|cookie| Credential::Session {
        cookie: Secret(cookie.to_owned()),
        key: Secret(credentials::key(request.headers()).to_owned()),
    });
    match session.and_then(|session| session.verify(&cluster_state)) {
        // The origin check prevents cross-site request forgery.
        Some(caller) if credentials::is_same_origin(request) => Ok(Some(caller)),
        // For a public operation, a caller without a usable session is anonymous.
        _ if !requires_token => Ok(None),
        Some(caller) => {
            let detail = "the cookie of a session is only valid in requests of the console itself";
            Err(record_invalid(Some(&caller.label), detail))
        }
        None => Err(record_invalid(
            None,
            "the session has expired: log in again",
        )),
    }
}
