//! Starts and stops maintenances. A caller only changes those of its own owner.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use base::command_line::shell_quote;
use model::{
    Config, HostPattern, Kind, Name, Visibility,
    api::{
        ListedMaintenance, MaintenanceRequest, NamedSwitch, StartMaintenance, StopMaintenance,
        SwitchResult,
    },
    check::{maintenance_host, maintenance_page},
    suggest::most_similar,
    switch::{
        EXCEPTIONS_MAX, Maintenance, MaintenanceScope, MaintenanceSubject, MaintenanceTerms,
        Network, RETRY_AFTER_DEFAULT, SwitchChange,
    },
};

use super::{commit, objects::fetch_newest_config, parse_networks, read_cause};
use crate::{
    admin::server::{Answer, ApiError, Call},
    node::Node,
};

/// The allowed values of `Retry-After`.
const RETRY_AFTER_RANGE: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(7 * 86_400);
/// The maximum number of hosts that a mistyped host is compared with.
const COMPARED_HOSTS_MAX: usize = 10_000;

/// Returns the maintenances that a caller sees.
pub(super) fn list(config: &Config, visibility: &Visibility) -> Vec<ListedMaintenance> {
    let mut items = Vec::new();
    for maintenance in find_visible(config, visibility) {
        let Maintenance {
            scope,
            terms,
            cause,
            since,
        } = maintenance;
        let (host, route) = match &scope.subject {
            MaintenanceSubject::Host(host) => (Some(host.clone()), None),
            MaintenanceSubject::Route(route) => (None, Some(route.clone())),
        };
        let mut item = ListedMaintenance {
            host,
            route,
            team: scope.team.clone(),
            except: Vec::new(),
            page_bytes: 0,
            retry_after_s: terms.retry_after.as_secs(),
            by: String::new(),
            reason: String::new(),
            since_ms: since.as_millis(),
        };
        if is_open_to(scope, visibility) {
            let except = terms.except.networks().map(Network::from);
            item.except = except.map(String::from).collect();
            item.page_bytes = terms.page_bytes();
            item.by.clone_from(&cause.by);
            item.reason.clone_from(&cause.reason);
        }
        items.push(item);
    }
    items
}

/// Returns a note of `doctor` for each maintenance that a caller sees.
pub(in crate::admin::api) fn note_maintenances(
    config: &Config,
    visibility: &Visibility,
) -> Vec<String> {
    let describe = |maintenance: &Maintenance| {
        let scope = &maintenance.scope;
        let since_s = i64::try_from(maintenance.since.as_secs()).unwrap_or_default();
        let since = jiff::Timestamp::from_second(since_s).unwrap_or_default();
        let author = if is_open_to(scope, visibility) {
            format!(", by {}", maintenance.cause.by)
        } else {
            String::new()
        };
        format!("Since {since}{author}: {}", advise_stop(scope, visibility))
    };
    let visible = find_visible(config, visibility);
    visible.into_iter().map(describe).collect()
}

/// True if the caller may read the terms of this maintenance, and has a way to stop it.
fn is_open_to(scope: &MaintenanceScope, visibility: &Visibility) -> bool {
    visibility.is_all() || scope.team.as_ref() == visibility.team()
}

/// Returns the maintenances that are open to a caller, and those that close its routes.
fn find_visible<'c>(config: &'c Config, visibility: &Visibility) -> Vec<&'c Maintenance> {
    let closes_own_route = |scope: &MaintenanceScope| {
        let mut routes = config.visible_names(visibility, Kind::Route);
        scope.team.is_none() && routes.any(|route| concerns(config, scope, &route))
    };
    let all = config.switches.maintenances.iter();
    all.filter(|found| is_open_to(&found.scope, visibility) || closes_own_route(&found.scope))
        .collect()
}

/// True if the route exists, and the scope covers some of its requests.
fn concerns(config: &Config, scope: &MaintenanceScope, route: &Name) -> bool {
    let entry = config.routes.get(route);
    entry.is_some_and(|entry| scope.concerns(route, &entry.spec))
}

pub(super) async fn start_maintenance(
    node: Arc<Node>,
    call: Call<StartMaintenance>,
) -> Answer<SwitchResult> {
    let visibility = &call.caller.visibility;
    let request = &call.body;
    let scope = read_scope(visibility, request.host.as_deref(), request.route.as_ref())?;
    let terms = read_terms(request)?;
    let cause = read_cause(&call)?;

    let config = fetch_newest_config(&node, &call).await?;
    let item = name_maintenance(&config, &scope);
    // The routes of a running maintenance may be gone by now.
    let warning = if item.was_on {
        None
    } else {
        check_subject(&config, visibility, &scope)?
    };

    let change = SwitchChange::StartMaintenance {
        scope,
        terms,
        cause,
    };
    let warnings = Vec::from_iter(warning);
    commit(&node, &call, Some(change), vec![item], warnings).await
}

pub(super) async fn stop_maintenance(
    node: Arc<Node>,
    call: Call<StopMaintenance>,
) -> Answer<SwitchResult> {
    let visibility = &call.caller.visibility;
    let request = &call.body;
    let scope = read_scope(visibility, request.host.as_deref(), request.route.as_ref())?;

    let config = fetch_newest_config(&node, &call).await?;
    let item = name_maintenance(&config, &scope);
    let warnings = check_stop(&config, visibility, &scope)?;
    let change = item
        .was_on
        .then_some(SwitchChange::StopMaintenance { scope });
    commit(&node, &call, change, vec![item], warnings).await
}

fn read_scope(
    visibility: &Visibility,
    host: Option<&str>,
    route: Option<&Name>,
) -> Result<MaintenanceScope, ApiError> {
    let subject = match (host, route) {
        (Some(host), None) => {
            MaintenanceSubject::Host(maintenance_host(host).map_err(ApiError::invalid)?)
        }
        (None, Some(route)) => MaintenanceSubject::Route(route.clone()),
        _ => return Err(ApiError::invalid("name either a host or a route")),
    };
    Ok(MaintenanceScope {
        team: visibility.team().cloned(),
        subject,
    })
}

fn read_terms(request: &MaintenanceRequest) -> Result<MaintenanceTerms, ApiError> {
    let retry_after = request.retry_after.unwrap_or(RETRY_AFTER_DEFAULT);
    if !RETRY_AFTER_RANGE.contains(&retry_after) {
        return Err(ApiError::invalid("retry_after must be from 1s to 7d"));
    }
    if let Some(page) = &request.page {
        maintenance_page(page).map_err(ApiError::invalid)?;
    }

    let except = parse_networks("except", &request.except, EXCEPTIONS_MAX)?;
    Ok(MaintenanceTerms {
        except: except.into_iter().map(Network::cidr).collect(),
        page: request.page.as_deref().map(Arc::from),
        retry_after: Duration::from_secs(retry_after.as_secs()),
    })
}

fn name_maintenance(config: &Config, scope: &MaintenanceScope) -> NamedSwitch {
    NamedSwitch {
        name: scope.subject.to_string(),
        was_on: config.switches.maintenances.get(scope).is_some(),
    }
}

/// Fails unless the scope concerns a route of the caller. Returns a warning if a host may be
/// mistyped, although a route for all hosts serves it.
fn check_subject(
    config: &Config,
    visibility: &Visibility,
    scope: &MaintenanceScope,
) -> Result<Option<String>, ApiError> {
    let host = match &scope.subject {
        MaintenanceSubject::Host(host) => host,
        MaintenanceSubject::Route(route) => {
            ApiError::unless_visible(config, visibility, Kind::Route, route)?;
            return Ok(None);
        }
    };

    let mut is_served = false;
    let mut known: Vec<&str> = Vec::new();
    for (name, entry) in &config.routes {
        let hosts = &entry.spec.hosts;
        if scope.concerns(name, &entry.spec) {
            if !hosts.is_empty() {
                return Ok(None);
            }
            is_served = true;
        } else if visibility.includes(name.as_str()) && known.len() < COMPARED_HOSTS_MAX {
            known.extend(hosts.iter().map(String::as_str));
        }
    }

    let suggestion = most_similar(host, known).map(|similar| format!(": did you mean {similar}?"));
    if is_served {
        return Ok(suggestion.map(|hint| format!("only a route for all hosts serves {host}{hint}")));
    }
    let routes = match visibility.team() {
        Some(team) => format!("no route of team {team}"),
        None => "no route".to_owned(),
    };
    let hint = suggestion.unwrap_or_default();
    Err(ApiError::not_found(format!(
        "{routes} serves the host {host}{hint}"
    )))
}

/// Returns a warning for each other maintenance that covers some of the same requests, or for a
/// mistyped name. Fails if only such a maintenance is running.
fn check_stop(
    config: &Config,
    visibility: &Visibility,
    scope: &MaintenanceScope,
) -> Result<Vec<String>, ApiError> {
    let is_on = config.switches.maintenances.get(scope).is_some();
    let visible = find_visible(config, visibility);
    let others = visible.iter().map(|other| &other.scope);

    let mut warnings = Vec::new();
    for other in others.clone() {
        if other == scope || !do_overlap(config, scope, other) {
            continue;
        }
        let advice = advise_stop(other, visibility);
        if is_on {
            warnings.push(advice);
        } else if is_open_to(other, visibility) {
            return Err(ApiError::invalid(format!("nothing was stopped: {advice}")));
        } else {
            return Err(ApiError::denied(advice));
        }
    }

    let names = others.map(|other| other.subject.name());
    if !is_on && let Some(similar) = most_similar(scope.subject.name(), names) {
        warnings.push(format!("{similar} is in maintenance: did you mean that?"));
    }
    Ok(warnings)
}

/// True if both scopes may cover the same request.
fn do_overlap(config: &Config, one: &MaintenanceScope, other: &MaintenanceScope) -> bool {
    use MaintenanceSubject::{Host, Route};

    match (&one.subject, &other.subject) {
        (Host(host), Host(other_host)) => HostPattern::new(host).overlaps(other_host),
        (Route(route), Route(other_route)) => route == other_route,
        (Route(route), Host(_)) => concerns(config, other, route),
        (Host(_), Route(route)) => concerns(config, one, route),
    }
}

/// Says that a maintenance is running, and how this caller can have it stopped.
fn advise_stop(scope: &MaintenanceScope, visibility: &Visibility) -> String {
    let subject = &scope.subject;
    if !is_open_to(scope, visibility) {
        return format!("the platform has {subject} in maintenance, and only it can stop that");
    }

    let kind = subject.kind();
    let name = shell_quote(subject.name());
    let team = scope.team.as_ref().map(|team| format!(" --team {team}"));
    let team = team.unwrap_or_default();
    format!("{subject} is still in maintenance: gwctl maintenance stop --{kind} {name}{team}")
}

#[cfg(test)]
mod tests {
    use base::clock::Timestamp;
    use model::{Op, document::canonical, switch::Cause};
    use serde_json::{Value, json};

    use super::*;

    fn name(text: &str) -> Name {
        Name::new(text).unwrap()
    }

    fn put(kind: Kind, object: &str, spec: &Value) -> Op {
        Op::Put {
            kind,
            name: name(object),
            doc: canonical(spec),
        }
    }

    fn config() -> Config {
        let route = |object: &str, host: &str| {
            let spec = json!({"hosts": [host], "respond": {"status": 200}});
            put(Kind::Route, object, &spec)
        };
        Config::default().with_ops(&[
            put(Kind::Team, "pay", &json!({})),
            route("pay.cards", "api.example"),
            route("intranet", "intranet.example"),
        ])
    }

    fn team(team: Option<&str>) -> Visibility {
        Visibility::new(team.map(name))
    }

    /// A subject that ends with `example` is a host, and any other a route.
    fn scope(owner: Option<&str>, subject: &str) -> MaintenanceScope {
        let scope = if subject.ends_with("example") {
            read_scope(&team(owner), Some(subject), None)
        } else {
            read_scope(&team(owner), None, Some(&name(subject)))
        };
        scope.unwrap()
    }

    fn start(config: &mut Config, owner: Option<&str>, subject: &str) {
        config.switches.maintenances.insert(Maintenance {
            scope: scope(owner, subject),
            terms: MaintenanceTerms {
                page: Some("secret".into()),
                ..MaintenanceTerms::default()
            },
            cause: Cause {
                by: "ana".to_owned(),
                reason: "secret".to_owned(),
            },
            since: Timestamp::EPOCH,
        });
    }

    /// Returns the warnings, or the detail of the error after `refused: `.
    fn describe(result: Result<impl IntoIterator<Item = String>, ApiError>) -> String {
        match result {
            Ok(warnings) => Vec::from_iter(warnings).join("; "),
            Err(error) => format!("refused: {}", error.into_violations().unwrap_err()),
        }
    }

    #[test]
    fn a_maintenance_needs_a_route_of_its_owner() {
        let mut config = config();
        let check = |config: &Config, owner: Option<&str>, subject: &str| {
            describe(check_subject(config, &team(owner), &scope(owner, subject)))
        };
        for (owner, subject, expected) in [
            (None, "*.example", ""),
            (Some("pay"), "api.example", ""),
            (
                None,
                "intrnet.example",
                "refused: no route serves the host intrnet.example: did you mean intranet.example?",
            ),
            (
                Some("pay"),
                "intranet.example",
                "refused: no route of team pay serves the host intranet.example",
            ),
            (
                None,
                "intrnet",
                "refused: there is no route intrnet: did you mean intranet?",
            ),
            (
                Some("pay"),
                "intranet",
                "refused: there is no route intranet",
            ),
        ] {
            assert_eq!(check(&config, owner, subject), expected);
        }

        let fallback = json!({"respond": {"status": 404}});
        config = config.with_ops(&[put(Kind::Route, "rest", &fallback)]);
        let warning = check(&config, None, "intrnet.example");
        assert!(warning.starts_with("only a route for all"), "{warning}");
    }

    #[test]
    fn a_stop_names_the_maintenance_that_stays() {
        let mut config = config();
        start(&mut config, None, "*.example");
        start(&mut config, Some("pay"), "pay.cards");
        for (owner, subject, expected) in [
            (None, "*.example", "stop --route pay.cards --team pay"),
            (
                None,
                "intranet",
                "refused: nothing was stopped: host *.example",
            ),
            (Some("pay"), "pay.cards", "the platform has host *.example"),
            (Some("pay"), "*.example", "refused: the platform has"),
            (
                None,
                "pay.card",
                "pay.cards is in maintenance: did you mean",
            ),
        ] {
            let text = describe(check_stop(&config, &team(owner), &scope(owner, subject)));
            assert!(text.contains(expected), "{subject}: {text}");
            assert_eq!(text.starts_with("refused"), expected.starts_with("refused"));
        }
    }

    #[test]
    fn a_team_sees_only_that_the_platform_has_closed_its_routes() {
        let mut config = config();
        start(&mut config, None, "api.example");
        start(&mut config, None, "intranet.example");
        start(&mut config, Some("shop"), "api.example");
        start(&mut config, Some("pay"), "pay.gone");
        assert_eq!(list(&config, &team(None)).len(), 4);

        let listed = list(&config, &team(Some("pay")));
        let seen: Vec<_> = listed
            .iter()
            .map(|item| (item.host.as_deref(), item.reason.as_str(), item.page_bytes))
            .collect();
        assert_eq!(seen, [(Some("api.example"), "", 0), (None, "secret", 6)]);
    }

    #[test]
    fn the_terms_of_a_maintenance_have_limits() {
        for (request, why) in [
            (json!({"retry_after": "999ms"}), "from 1s to 7d"),
            (json!({"retry_after": "8d"}), "from 1s to 7d"),
            (json!({"page": ""}), "the page is empty"),
            (json!({"except": ["office"]}), "not an IP address range"),
            (json!({"except": vec!["::1"; 257]}), "at most 256 items"),
        ] {
            let request = serde_json::from_value(request).unwrap();
            let text = describe(read_terms(&request).map(|_| None::<String>));
            assert!(text.contains(why), "{text}");
        }
    }

    #[test]
    fn a_note_tells_a_team_only_what_concerns_it() {
        let mut config = config();
        start(&mut config, None, "api.example");
        start(&mut config, None, "intranet");
        start(&mut config, Some("pay"), "pay.cards");
        assert_eq!(note_maintenances(&config, &team(None)).len(), 3);

        let notes = note_maintenances(&config, &team(Some("pay")));
        assert_eq!(notes.len(), 2, "{notes:?}");
        assert!(notes[0].contains("the platform has host api.example"));
        assert!(!notes[0].contains(", by "));
        assert!(notes[1].contains(", by "));
        assert!(notes[1].ends_with("gwctl maintenance stop --route pay.cards --team pay"));
    }
}
